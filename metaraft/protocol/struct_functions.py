"""Generates and compiles a function that is specialized for one struct type, as `dataclasses` does for its methods.
Does no I/O.

Each command passes through such functions several times. A generated function accesses the fields by name, and needs no
loop over them. The source comes only from the definitions of the structs, never from a command.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, get_origin

from msgspec import Struct
from msgspec.structs import fields


def compile_struct_function(
    kind: type[Struct], lines: Iterable[str], names: Mapping[str, object]
) -> Callable[[Any], Any]:
    """Compile and return a function with the single argument `value`, whose body consists of `lines`. `names` are its
    global variables."""
    source = "\n    ".join(["def function(value):", *lines])
    found: dict[str, Any] = dict(names)
    exec(compile(source, f"{__file__}:{kind.__name__}", "exec"), found)  # noqa: S102 - the source is never user input
    function: Callable[[Any], Any] = found["function"]
    return function


def tuple_fields(kind: type[Struct]) -> set[str]:
    """Return the names of the struct's fields whose type is a tuple."""
    return {field.name for field in fields(kind) if get_origin(field.type) is tuple}


def differs_from_default_source(name: str, default: object) -> str:
    """Return the source of an expression that tests whether a field differs from its default. The expression expects
    the default in the variable `default_NAME`."""
    return f"value.{name} is not None" if default is None else f"value.{name} != default_{name}"
