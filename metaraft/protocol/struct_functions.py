"""Compiles a function for one type of struct, as `dataclasses` does for its methods. Pure.

Each command passes through such functions several times. A function that names the fields needs no loop over
the fields. The source comes only from the definitions of the structs, never from a command.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, get_origin

from msgspec import Struct
from msgspec.structs import fields


def compiled(kind: type[Struct], lines: Iterable[str], names: Mapping[str, object]) -> Callable[[Any], Any]:
    """The function of one argument `value` whose body has these lines. `names` are its global variables."""
    source = "\n    ".join(["def function(value):", *lines])
    found: dict[str, Any] = dict(names)
    exec(compile(source, f"{__file__}:{kind.__name__}", "exec"), found)  # noqa: S102 - see the module's docstring
    function: Callable[[Any], Any] = found["function"]
    return function


def tuple_fields(kind: type[Struct]) -> set[str]:
    """The fields of a struct that are always tuples."""
    return {field.name for field in fields(kind) if get_origin(field.type) is tuple}


def is_set(name: str, default: object) -> str:
    """The expression that tells whether a field differs from its default, which is the variable `default_NAME`."""
    return f"value.{name} is not None" if default is None else f"value.{name} != default_{name}"
