"""Encodes the values of rows, and the results of commands, which are stored in rows too. Pure.

Rows must be equal byte for byte on all members, and members may run different releases. So a struct is stored without
the added fields at its end that have their defaults (`metaraft.protocol.levels`): these are the bytes that a release
writes which does not know the fields. The same holds for a struct inside another one, such as a part of a version.
"""

from collections.abc import Callable
from functools import cache
from typing import Any

import msgspec
from msgspec.structs import astuple

from metaraft.protocol.levels import added_fields, fields_containing

_encode = msgspec.msgpack.Encoder().encode


def encode_row(value: object) -> bytes:
    """The value as it is stored: MessagePack, without unused added fields."""
    kind: type = type(value)
    trim = _trimmer(kind)
    return _encode(value if trim is None else trim(value))


def _trimmed(value: object) -> object:
    kind: type = type(value)
    trim = _trimmer(kind)
    return value if trim is None else trim(value)


@cache
def _trimmer(kind: type) -> Callable[[Any], object] | None:
    """The function that removes unused added fields from values of a type; None if the type cannot have any."""
    if kind in (tuple, list):
        return lambda items: [*map(_trimmed, items)]
    if kind is dict:
        return lambda items: {key: _trimmed(item) for key, item in items.items()}
    return _struct_trimmer(kind) if issubclass(kind, msgspec.Struct) else None


def _struct_trimmer(kind: type[msgspec.Struct]) -> Callable[[Any], object] | None:
    names, config = kind.__struct_fields__, kind.__struct_config__
    last_first = [default for _, default, _ in reversed(added_fields(kind))]
    nested = {names.index(name) for name in fields_containing(kind, lambda one: hasattr(one, "added"))}
    tag = {} if config.tag is None else {config.tag_field: config.tag}
    count, array_like = len(names), config.array_like

    def trim(value: msgspec.Struct) -> object:
        values, used = astuple(value), count
        for default in last_first:
            if values[used - 1] != default:
                break
            used -= 1
        values = values[:used]
        if nested:
            values = tuple(_trimmed(one) if index in nested else one for index, one in enumerate(values))
        if array_like:
            return (config.tag, *values) if tag else values
        return tag | dict(zip(kind.__struct_encode_fields__, values, strict=False))

    return trim if last_first or nested else None
