"""Compares the current versions of a bucket in two views, key by key. Pure reads."""

from collections.abc import Iterator
from typing import NamedTuple

from metaraft.protocol.encryption import Encryption
from metaraft.protocol.model import DeleteMarker, Version
from metaraft.rows.bucket_snapshots.view import Row, View
from metaraft.rows.schema import VERSION_HEAD_BYTES, VERSION_TAIL_BYTES, successor


class Compared(NamedTuple):
    """A key that was examined. If it has `changed`, `old` and `new` are its objects, or None where it has none."""

    key: bytes
    old: Version | None = None
    new: Version | None = None

    @property
    def changed(self) -> bool:
        return self.old is not None or self.new is not None


def differences(old: View, new: View, prefix: bytes, after: bytes, *, for_restore: bool = False) -> Iterator[Compared]:
    """One item for each key with a prefix after the key `after`, also if it is unchanged or in neither view. So the
    caller can bound the work, and continue after any item. Both arguments must be short enough for keys.

    A plain object differs from an encrypted one, unless the steward is going to encrypt it. With `for_restore` it does
    not if it is the one in `new`, so that no restore replaces an object only to decrypt it.
    """
    start = old.base + prefix
    position, stop = max(start, old.base + after + b"\x01") if after else start, successor(start)
    while steps := [step for view in (old, new) if (step := view.step(position, stop)) is not None]:
        key = min(step.row_key for step in steps)[VERSION_HEAD_BYTES:-VERSION_TAIL_BYTES]
        position = old.base + key + b"\x01"
        rows = old.current(key), new.current(key)
        if rows[0] == rows[1] and not old.has_former and not new.has_former:
            yield Compared(key)
            continue
        before, now = _object(old, rows[0]), _object(new, rows[1])
        is_equal = before is not None and now is not None and is_same_object(before, now)
        if is_equal and before is not None and now is not None and not old.bucket.encrypts_existing:
            was_plain, is_plain = before.encryption is None, now.encryption is None
            is_equal = was_plain == is_plain or (is_plain and for_restore)
        yield Compared(key) if is_equal else Compared(key, before, now)


def _object(view: View, row: Row | None) -> Version | None:
    version = None if row is None else view.version(row)
    return None if version is None or isinstance(version.body, DeleteMarker) else version


def is_same_object(one: Version, other: Version) -> bool:
    """Whether two versions have equal content, metadata and tags, and the same readers. A restored version equals the
    one that it copies."""
    if (one.tags, one.owner, one.acl) != (other.tags, other.owner, other.acl):
        return False
    if one.revision == other.revision:
        return True
    fields = ("size", "etag", "content_type", "headers", "user_metadata")
    if any(getattr(one, name) != getattr(other, name) for name in fields):
        return False
    if _has_other_key(one.encryption, other.encryption):
        return False
    # Different bytes can be made to have one MD5, and so one ETag.
    pairs = [(one.checksums[name], other.checksums[name]) for name in one.checksums.keys() & other.checksums.keys()]
    return all(first == second for first, second in pairs if first.type == second.type)


def _has_other_key(one: Encryption | None, other: Encryption | None) -> bool:
    """Whether two versions need different keys. A copy onto itself can change the key and keep the ETag.

    `differences` decides about a plain version and one under a named key.
    """
    if one is None or other is None:
        either = one or other
        return either is not None and either.mode == "customer"
    if "customer" in (one.mode, other.mode):
        return one.key != other.key
    return one.key.key_id != other.key.key_id
