"""Encodes the values of rows, and the results of commands, which are stored in rows too. Pure.

Rows must be equal byte for byte on all members, and members may run different releases. So a struct is stored without
the added fields at its end that have their defaults (`metaraft.protocol.levels`): these are the bytes that a release
writes which does not know the fields. The same holds for a struct inside another one, such as a part of a version.
"""

from collections.abc import Callable, Iterable
from typing import Any

import msgspec
from msgspec.structs import astuple

from metaraft.protocol.levels import added_fields, fields_containing

type _Trim = Callable[[Any], object]

_encode = msgspec.msgpack.Encoder().encode


def encode_row(value: object) -> bytes:
    """The value as it is stored: MessagePack, without unused added fields."""
    trim = _trimmers[type(value)]
    return _encode(value if trim is None else trim(value))


class _Trimmers(dict[type, _Trim | None]):
    """The result of `_trimmer` for each type. A lookup here is faster than a call of `functools.cache` (measured)."""

    def __missing__(self, kind: type) -> _Trim | None:
        trim = self[kind] = _trimmer(kind)
        return trim


_trimmers = _Trimmers()


def _trimmed_items(items: Iterable[object]) -> list[object]:
    return [item if (trim := _trimmers[type(item)]) is None else trim(item) for item in items]


def _trimmer(kind: type) -> _Trim | None:
    """The function that removes unused added fields from values of a type; None if the type cannot have any."""
    if kind in (tuple, list):
        return _trimmed_items
    if kind is dict:
        return lambda items: dict(zip(items, _trimmed_items(items.values()), strict=True))
    return _struct_trimmer(kind) if issubclass(kind, msgspec.Struct) else None


def _struct_trimmer(kind: type[msgspec.Struct]) -> _Trim | None:
    config = kind.__struct_config__
    tag = () if config.tag is None else (config.tag,)
    names = (config.tag_field,) * len(tag) + kind.__struct_fields__
    keys = None if config.array_like else names[: len(tag)] + kind.__struct_encode_fields__
    defaults = tuple(default for _, default, _ in added_fields(kind))
    first = len(names) - len(defaults)
    nested = [names.index(name, len(tag)) for name in fields_containing(kind, lambda one: hasattr(one, "added"))]

    def trim(value: msgspec.Struct) -> object:
        values, count = tag + astuple(value), first
        if values[first:] != defaults:
            count = len(values)
            while values[count - 1] == defaults[count - first - 1]:
                count -= 1
        used: Any = values[:count]
        if nested:
            used = [*used]
            for at in nested:
                if at >= count:
                    break
                if (trim_inner := _trimmers[type(used[at])]) is not None:
                    used[at] = trim_inner(used[at])
        return used if keys is None else dict(zip(keys, used))  # noqa: B905 - the keys of unused fields are left over

    return trim if defaults or nested else None
