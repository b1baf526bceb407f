"""Maps the id of a version to its revision (`metaraft.protocol.originals`). Only reads rows.

An import or replication can give a version the id of its original, which does not contain the revision. GIVEN_ID rows
index these ids.

**A version has a GIVEN_ID row if and only if its stored id does not begin with its revision.** The row stays while a
snapshot or the history preserves the version. So an id that was deleted and used again may have several rows.
"""

from collections.abc import Iterator

from blake3 import blake3

from metaraft.protocol.model import Bucket, Version, Which
from metaraft.protocol.new_ids import own_revision
from metaraft.protocol.originals import REVISION_DIGITS, revision_in
from metaraft.rows.bucket_snapshots.versions import REVISION_BYTES, revision_of
from metaraft.rows.schema import REVISION_MAX, Kind, Reader, prefix, successor, version_key

_KIND = prefix(Kind.GIVEN_ID)

_HASH_BYTES = 8


def given_id_key(row_key: bytes, version: Version) -> bytes | None:
    """Return the key of the GIVEN_ID row that indexes a version by its id, or None if the id already contains the
    version's revision.

    `row_key` is the key of the live or preserved version's row.
    """
    if not version.stored_id or revision_in(version.stored_id) == version.revision:
        return None
    return version_key(_rows_of_id(row_key[:-REVISION_BYTES], version.stored_id), version.revision)


def candidates(rows: Reader, versions: bytes, which: Which) -> Iterator[int]:
    """Yield the revisions that the version `which` of a key may have. The caller must check each with `Which.names`.

    `which` must not be the null version. `versions` is the result of `versions_key`.
    """
    revision = which.revision or revision_in(which.version_id)
    if 0 < revision <= REVISION_MAX:
        yield revision
    if which.version_id:
        start = _rows_of_id(versions, which.version_id)
        stop = successor(start)
        while (row := rows.first(start, stop)) is not None:
            yield revision_of(row[0])
            start = row[0] + b"\x00"


def former_revision(rows: Reader, bucket: Bucket, versions: bytes, version_id: str) -> int:
    """Return the revision after which a listing continues if the version in its marker has been deleted.

    If the version id does not reveal the revision, the listing starts at the key's newest version. Listing some
    versions twice is better than missing some.
    """
    given = _KIND + versions[1:]
    if len(version_id) == REVISION_DIGITS and rows.first(given, successor(given)) is None:
        return revision_in(version_id) or REVISION_MAX
    return own_revision(bucket, version_id) or REVISION_MAX


def _rows_of_id(versions: bytes, version_id: str) -> bytes:
    return _KIND + versions[1:] + blake3(version_id.encode()).digest(_HASH_BYTES)
