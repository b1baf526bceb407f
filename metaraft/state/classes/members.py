"""The class of a version or an upload, and the exact counts of each class. Pure."""

from msgspec.structs import replace

from metaraft.protocol.model import Bucket, StorageClass, Upload, Version
from metaraft.protocol.results import Failed, refused
from metaraft.rows.classes import class_key, find_class
from metaraft.rows.encoding import encode_row
from metaraft.state.conversion import convert_version
from metaraft.state.counters import Counters


def named_class(counters: Counters, name: str) -> StorageClass | Failed | None:
    """The class that a command names; None for the empty name of STANDARD. Refused: InvalidStorageClass."""
    if not name:
        return None
    found = find_class(counters.rows, name)
    if found is None:
        return refused("InvalidStorageClass", f"the storage class {name[:40]!r} is not defined")
    return found.storage_class


def count_member(counters: Counters, stored: Version | Upload, sign: int) -> None:
    """Count a version or an upload that enters (1) or leaves (-1) its class."""
    if stored.storage_class is None:
        return
    row = find_class(counters.rows, stored.storage_class.name)
    assert row is not None, "a class in use is not removed"
    if isinstance(stored, Upload):
        row = replace(row, uploads=row.uploads + sign)
    else:
        row = replace(row, bytes=row.bytes + sign * stored.size, objects=row.objects + sign)
    counters.rows.put(class_key(stored.storage_class.name), encode_row(row))


def set_class(
    counters: Counters, bucket: Bucket, row_key: bytes, version: Version, storage_class: StorageClass | None
) -> Version:
    """Write a version's row with another class, and start the move of its data. Returns the changed version."""
    changed = replace(version, storage_class=storage_class)
    count_member(counters, version, -1)
    count_member(counters, changed, 1)
    counters.rows.put(row_key, encode_row(changed))
    convert_version(counters, bucket, row_key, version.revision)
    return changed
