"""Compares the objects of a bucket at two points in time, key by key. Only reads rows."""

from collections.abc import Iterator
from typing import NamedTuple

from metaraft.protocol.encryption import Encryption
from metaraft.protocol.model import DeleteMarker, Version
from metaraft.rows.bucket_snapshots.view import BucketView, Row
from metaraft.rows.schema import VERSION_HEAD_BYTES, VERSION_TAIL_BYTES, prefix_range_end


class KeyComparison(NamedTuple):
    """The result of comparing one key in two views of a bucket.

    If the key has `changed`, `old` and `new` are its objects in the two views, or None where it has no object.
    Otherwise both are None.
    """

    key: bytes
    old: Version | None = None
    new: Version | None = None

    @property
    def changed(self) -> bool:
        return self.old is not None or self.new is not None


def compare_bucket_views(
    old: BucketView, new: BucketView, prefix: bytes, after: bytes, *, for_restore: bool = False
) -> Iterator[KeyComparison]:
    """Compare two views of a bucket, and yield a result for each key that has `prefix` and sorts after `after`.

    Keys that are unchanged or in neither view are yielded too, so the caller can bound the work and continue after any
    result. `prefix` and `after` must not be longer than an object key.

    An unencrypted object differs from an encrypted object, unless the steward is going to encrypt it. With
    `for_restore`, an unencrypted object in `new` does not differ either, so that no restore replaces an object only to
    decrypt it.
    """
    start = old.base + prefix
    position, stop = max(start, old.base + after + b"\x01") if after else start, prefix_range_end(start)
    while steps := [step for view in (old, new) if (step := view.next_merged_row(position, stop)) is not None]:
        key = min(step.row_key for step in steps)[VERSION_HEAD_BYTES:-VERSION_TAIL_BYTES]
        position = old.base + key + b"\x01"
        rows = old.current_version_row(key), new.current_version_row(key)
        if rows[0] == rows[1] and not old.has_previous_attributes and not new.has_previous_attributes:
            yield KeyComparison(key)
            continue
        before, now = _object_from_row(old, rows[0]), _object_from_row(new, rows[1])
        is_equal = before is not None and now is not None and is_same_object(before, now)
        if is_equal and before is not None and now is not None and not old.bucket.encrypts_existing:
            was_plain, is_plain = before.encryption is None, now.encryption is None
            is_equal = was_plain == is_plain or (is_plain and for_restore)
        yield KeyComparison(key) if is_equal else KeyComparison(key, before, now)


def _object_from_row(view: BucketView, row: Row | None) -> Version | None:
    version = None if row is None else view.decode_version(row)
    return None if version is None or isinstance(version.body, DeleteMarker) else version


def is_same_object(one: Version, other: Version) -> bool:
    """Return whether two versions have the same content, metadata, tags and access. A restored version equals its
    source."""
    if (one.tags, one.owner, one.acl) != (other.tags, other.owner, other.acl):
        return False
    if one.revision == other.revision:
        return True
    fields = ("size", "etag", "content_type", "headers", "user_metadata")
    if any(getattr(one, name) != getattr(other, name) for name in fields):
        return False
    if _need_different_encryption_keys(one.encryption, other.encryption):
        return False
    # Equal ETags do not prove equal content, because an MD5 collision can be crafted. So the checksums are compared
    # too.
    pairs = [(one.checksums[name], other.checksums[name]) for name in one.checksums.keys() & other.checksums.keys()]
    return all(first == second for first, second in pairs if first.type == second.type)


def _need_different_encryption_keys(one: Encryption | None, other: Encryption | None) -> bool:
    """Return whether two versions need different encryption keys. Copying an object onto itself can change the key and
    keep the ETag.

    The case of an unencrypted version and a version under a named key is left to `compare_bucket_views`.
    """
    if one is None or other is None:
        either = one or other
        return either is not None and either.mode == "customer"
    if "customer" in (one.mode, other.mode):
        return one.key != other.key
    return one.key.key_id != other.key.key_id
