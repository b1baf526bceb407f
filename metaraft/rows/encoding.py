"""Encodes the values of rows, and the results of commands, which are stored in rows too. Does no I/O.

Rows must be equal byte for byte on all members, and members may run different releases. Later releases may add fields
at the end of a struct (`metaraft.protocol.levels`). While such fields have their default values, they are omitted,
which gives the same bytes as a release that lacks the fields. The same holds for a nested struct, such as a part of a
version.
"""

from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from metaraft.protocol.levels import fields_added_in_later_levels, fields_containing_type
from metaraft.protocol.struct_functions import compile_struct_function, differs_from_default_source, tuple_fields

type _FieldTrimmer = Callable[[Any], object]

_encode = msgspec.msgpack.Encoder().encode


def encode_row(value: object) -> bytes:
    """Encode a row's value as MessagePack, omitting trailing fields of later releases that have their default
    values."""
    trim = _trimmers[type(value)]
    return _encode(value if trim is None else trim(value))


class _FieldTrimmerCache(dict[type, _FieldTrimmer | None]):
    """Caches the result of `_make_field_trimmer` for each type. A lookup in this dictionary is faster than a call of
    `functools.cache` (measured)."""

    def __missing__(self, kind: type) -> _FieldTrimmer | None:
        trim = self[kind] = _make_field_trimmer(kind)
        return trim


_trimmers = _FieldTrimmerCache()


def _trim_item_fields(items: Iterable[object]) -> list[object]:
    return [item if (trim := _trimmers[type(item)]) is None else trim(item) for item in items]


def _make_field_trimmer(kind: type) -> _FieldTrimmer | None:
    """Return a function that strips the unused fields of later releases from values of a type, or None if the type
    cannot have such fields."""
    if kind in (tuple, list):
        return _trim_item_fields
    if kind is dict:
        return lambda items: dict(zip(items, _trim_item_fields(items.values()), strict=True))
    return _compile_struct_trimmer(kind) if issubclass(kind, msgspec.Struct) else None


def _compile_struct_trimmer(kind: type[msgspec.Struct]) -> _FieldTrimmer | None:
    config, added, names = kind.__struct_config__, fields_added_in_later_levels(kind), kind.__struct_fields__
    nested, tuples = fields_containing_type(kind, lambda one: hasattr(one, "added")), tuple_fields(kind)
    if not (added or nested):
        return None

    def field_expression(name: str) -> str:
        if name not in nested:
            return f"value.{name}"
        if name in tuples:
            return f"[item if (trim := trimmers[type(item)]) is None else trim(item) for item in value.{name}]"
        return f"(value.{name} if (trim := trimmers[type(value.{name})]) is None else trim(value.{name}))"

    def first_fields_expression(count: int) -> str:
        items = [] if config.tag is None else [(config.tag_field, repr(config.tag))]
        items += zip(kind.__struct_encode_fields__[:count], map(field_expression, names[:count]), strict=True)
        if config.array_like:
            return "(" + "".join(f"{item}, " for _, item in items) + ")"
        return "{" + ", ".join(f"{key!r}: {item}" for key, item in items) + "}"

    lines = [
        f"if {differs_from_default_source(name, default)}: return {first_fields_expression(names.index(name) + 1)}"
        for name, default, _ in reversed(added)
    ]
    defaults = {f"default_{name}": default for name, default, _ in added}
    return compile_struct_function(
        kind, [*lines, f"return {first_fields_expression(len(names) - len(added))}"], {"trimmers": _trimmers} | defaults
    )
