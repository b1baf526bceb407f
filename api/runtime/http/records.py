"""Provides a fast dataclass decorator for classes that each request instantiates many times."""

from dataclasses import dataclass, field
from typing import dataclass_transform


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def record[T](cls: type[T]) -> type[T]:
    """Make a class a dataclass that is frozen only for type checkers.

    Creating an instance of a really frozen dataclass takes seven times as long (measured).
    """
    return dataclass(slots=True, unsafe_hash=True)(cls)
