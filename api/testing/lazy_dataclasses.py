"""Compiles each generated method of a dataclass at its first call. That saves a sixth of the time of all imports, and
slows each call, so it suits only a server for tests."""

import dataclasses
import sys
from collections.abc import Callable
from copy import copy
from functools import cache
from typing import Any


def compile_methods_lazily() -> None:
    """Applies to later classes. This uses a private class of Python 3.13, and does nothing in other versions."""
    if sys.version_info[:2] != (3, 13):
        return
    builder_class = vars(dataclasses)["_FuncBuilder"]
    add_now = builder_class.add_fns_to_class

    def lazy_method(builder: Any, owner: str, name: str, source: str) -> Callable[..., Any]:
        @cache
        def compiled() -> Any:
            single, holder = copy(builder), type(owner, (), {})
            single.names, single.src = [name], [source]
            add_now(single, holder)
            return vars(holder)[name]

        return lambda *values, **named: compiled()(*values, **named)  # noqa: PLW0108 - not before the first call

    def add_later(builder: Any, cls: type) -> None:
        for name, source in zip(builder.names, builder.src, strict=True):
            if builder.unconditional_adds.get(name) or name not in vars(cls):
                setattr(cls, name, lazy_method(builder, cls.__name__, name, source))

    builder_class.add_fns_to_class = add_later
