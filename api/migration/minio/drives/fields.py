"""Decodes MinIO's JSON files strictly. Pure.

MinIO's successors write to the same files, and add fields without changing the format's number. Such a field may
revoke a right or change a name, so a reader must not skip it.
"""

from typing import Any

import msgspec

_NEVER = "0001-01-01T00:00:00Z"
"""How Go writes a time that is not set."""


class Known(msgspec.Struct, forbid_unknown_fields=True):
    """The base of a file's known fields. Each field has a default, unless the file makes no sense without it."""


def decode_known[T: Known](raw: bytes, shape: type[T]) -> T:
    """Raises ValueError or msgspec.DecodeError for a file that is damaged, or in which an unknown field has a value."""
    return msgspec.convert(_without_unset(msgspec.json.decode(raw)), shape)


def _without_unset(value: Any) -> Any:
    """A field that is false, empty or a time that is not set means the same as a missing field."""
    if not isinstance(value, dict):
        return value
    return {name: _without_unset(one) for name, one in value.items() if one and one != _NEVER}
