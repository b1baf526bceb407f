"""Rows of targets: their keys, and lookups that queries and commands share. Pure reads."""

import msgspec

from metaraft.protocol.results import Failed, refused
from metaraft.protocol.targets import TARGET_NAME_BYTES_MAX, Target
from metaraft.rows.schema import Kind, Reader, prefix, successor

_TARGETS = prefix(Kind.TARGET)

_decode = msgspec.msgpack.Decoder(Target).decode


def target_key(name: str) -> bytes:
    return _TARGETS + name.encode()


def find_target(rows: Reader, name: str) -> Target | Failed:
    """The target of a name, which may have any length, or the refusal NoSuchTarget."""
    row = rows.get(target_key(name)) if len(name) <= TARGET_NAME_BYTES_MAX else None
    return refused("NoSuchTarget", f"there is no target {name[:100]!r}") if row is None else _decode(row)


def all_targets(rows: Reader) -> tuple[Target, ...]:
    """All targets, in the order of their names."""
    return tuple(_decode(value) for _, value in rows.scan(_TARGETS, successor(_TARGETS)))
