"""Classes of which each request makes many objects."""

from dataclasses import dataclass, field
from typing import dataclass_transform


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def record[T](cls: type[T]) -> type[T]:
    """A dataclass that is frozen for type checkers only: a frozen one takes seven times as long to make (measured)."""
    return dataclass(slots=True, unsafe_hash=True)(cls)
