"""Decodes MinIO's JSON files strictly, rejecting unknown fields. Does no I/O.

Forks of MinIO write to the same files, and add fields without changing the format version. Such a field may revoke a
permission or change a name, so a reader must not ignore it.
"""

from typing import Any

import msgspec

_GO_ZERO_TIME = "0001-01-01T00:00:00Z"
"""The zero time, which Go writes for a time that is not set."""


class StrictStruct(msgspec.Struct, forbid_unknown_fields=True):
    """The base class for the known fields of one of MinIO's JSON files. Unknown fields are rejected. Each field has a
    default, unless the file is meaningless without it."""


def decode_json_strictly[T: StrictStruct](raw: bytes, shape: type[T]) -> T:
    """Decode a JSON file as `shape`. Raises ValueError or msgspec.DecodeError if the file is damaged, or if an unknown
    field has a value."""
    return msgspec.convert(_drop_unset_fields(msgspec.json.decode(raw)), shape)


def _drop_unset_fields(value: Any) -> Any:
    """Recursively remove the fields that are false, empty or Go's zero time, because they mean the same as missing
    fields."""
    if not isinstance(value, dict):
        return value
    return {name: _drop_unset_fields(one) for name, one in value.items() if one and one != _GO_ZERO_TIME}
