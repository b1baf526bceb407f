"""Compiles each generated method of a dataclass only when it is first called.

This saves a sixth of the total import time, but slows down every call, so it is only suitable for a test server.
"""

import dataclasses
import sys
from collections.abc import Callable
from copy import copy
from functools import cache
from typing import Any


def compile_methods_lazily() -> None:
    """Make all dataclasses that are defined from now on compile their generated methods on first use.

    This relies on a private class of Python 3.13, and does nothing in other versions.
    """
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

        # The lambda delays compilation until the first call.
        return lambda *values, **named: compiled()(*values, **named)  # noqa: PLW0108

    def add_later(builder: Any, cls: type) -> None:
        for name, source in zip(builder.names, builder.src, strict=True):
            if builder.unconditional_adds.get(name) or name not in vars(cls):
                setattr(cls, name, lazy_method(builder, cls.__name__, name, source))

    builder_class.add_fns_to_class = add_later
