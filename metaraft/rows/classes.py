"""The row keys of storage classes, and the lookups that queries and commands share. Only reads rows."""

import msgspec

from metaraft.protocol.classes import CLASS_NAMES
from metaraft.protocol.model import DefinedClass
from metaraft.rows.schema import Kind, Reader, kind_prefix, prefix_range_end

_CLASSES = kind_prefix(Kind.CLASS)

_decode = msgspec.msgpack.Decoder(DefinedClass).decode


def storage_class_key(name: str) -> bytes:
    return _CLASSES + name.encode()


def find_class(rows: Reader, name: str) -> DefinedClass | None:
    """Return the storage class with this name, or None. `name` need not be a valid class name."""
    row = rows.get(storage_class_key(name)) if name in CLASS_NAMES else None
    return None if row is None else _decode(row)


def all_storage_classes(rows: Reader) -> dict[str, DefinedClass]:
    """Return all storage classes except STANDARD, keyed by name."""
    return {key[1:].decode(): _decode(value) for key, value in rows.scan(_CLASSES, prefix_range_end(_CLASSES))}
