"""The row keys of replication and notification targets, and the lookups that queries and commands share. Only reads
rows."""

import msgspec

from metaraft.protocol.results import Failed, refused
from metaraft.protocol.targets import TARGET_NAME_BYTES_MAX, Target
from metaraft.rows.schema import Kind, Reader, kind_prefix, prefix_range_end

_TARGETS = kind_prefix(Kind.TARGET)

_decode = msgspec.msgpack.Decoder(Target).decode


def target_key(name: str) -> bytes:
    return _TARGETS + name.encode()


def find_target(rows: Reader, name: str) -> Target | Failed:
    """Return the target with this name, or the error NoSuchTarget if there is none. `name` may have any length."""
    row = rows.get(target_key(name)) if len(name) <= TARGET_NAME_BYTES_MAX else None
    return refused("NoSuchTarget", f"there is no target {name[:100]!r}") if row is None else _decode(row)


def all_targets(rows: Reader) -> tuple[Target, ...]:
    """Return all replication and notification targets, sorted by name."""
    return tuple(_decode(value) for _, value in rows.scan(_TARGETS, prefix_range_end(_TARGETS)))
