"""Encodes the values of rows, and the results of commands, which are stored in rows too. Pure.

Rows must be equal byte for byte on all members, and members may run different releases. So a struct is stored without
the added fields at its end that have their defaults (`metaraft.protocol.levels`): these are the bytes that a release
writes which does not know the fields. The same holds for a struct inside another one, such as a part of a version.
"""

from collections.abc import Callable
from typing import Any

import msgspec
from msgspec.structs import astuple

from metaraft.protocol.levels import added_fields, fields_containing

type _Trim = Callable[[Any], object]

_encode = msgspec.msgpack.Encoder().encode

_trimmers: dict[type, _Trim | None] = {}
"""The result of `_trimmer` for each type. A lookup here is faster than a call of `functools.cache` (measured)."""


def encode_row(value: object) -> bytes:
    """The value as it is stored: MessagePack, without unused added fields."""
    trim = _trimmers.get(type(value), _trimmed)
    return _encode(value if trim is None else trim(value))


def _trimmed(value: object) -> object:
    kind = type(value)
    if kind not in _trimmers:
        _trimmers[kind] = _trimmer(kind)
    trim = _trimmers[kind]
    return value if trim is None else trim(value)


def _trimmer(kind: type) -> _Trim | None:
    """The function that removes unused added fields from values of a type; None if the type cannot have any."""
    if kind in (tuple, list):
        return lambda items: [*map(_trimmed, items)]
    if kind is dict:
        return lambda items: {key: _trimmed(item) for key, item in items.items()}
    return _struct_trimmer(kind) if issubclass(kind, msgspec.Struct) else None


def _struct_trimmer(kind: type[msgspec.Struct]) -> _Trim | None:
    names, config = kind.__struct_fields__, kind.__struct_config__
    defaults = tuple(default for _, default, _ in added_fields(kind))
    first = len(names) - len(defaults)
    nested = [names.index(name) for name in fields_containing(kind, lambda one: hasattr(one, "added"))]
    tag = {} if config.tag is None else {config.tag_field: config.tag}

    def used_values(value: msgspec.Struct) -> tuple[object, ...]:
        values = astuple(value)
        if values[first:] == defaults:  # the common case
            return values[:first]
        while values[-1] == defaults[len(values) - first - 1]:
            values = values[:-1]
        return values

    def trim(value: msgspec.Struct) -> object:
        values = list(used_values(value))
        for index in nested:
            if index >= len(values):
                break
            if values[index] is not None:
                values[index] = _trimmed(values[index])
        if config.array_like:
            return [*tag.values(), *values]
        return tag | dict(zip(kind.__struct_encode_fields__, values, strict=False))

    if not defaults and not nested:
        return None
    return used_values if config.array_like and not tag and not nested else trim
