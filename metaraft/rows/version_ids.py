"""Maps the id of a version to its revision (`metaraft.protocol.originals`). Only reads rows.

An import or replication can give a version the id of its original, which does not contain the revision. GIVEN_ID rows
index these ids.

**A version has a GIVEN_ID row if and only if its stored id does not begin with its revision.** The row stays while a
snapshot or the history preserves the version. So an id that was deleted and used again may have several rows.
`trilith check` compares these rows with the versions, and a salvage rebuilds them.
"""

from collections.abc import Iterator

from blake3 import blake3

from metaraft.protocol.model import Bucket, Version, VersionSelector
from metaraft.protocol.new_ids import revision_of_generated_id
from metaraft.protocol.originals import REVISION_DIGITS, revision_from_version_id
from metaraft.rows.bucket_snapshots.versions import REVISION_BYTES, revision_from_row_key
from metaraft.rows.schema import REVISION_MAX, Kind, Reader, kind_prefix, prefix_range_end, version_key

_GIVEN_ID_PREFIX = kind_prefix(Kind.GIVEN_ID)

_HASH_BYTES = 8


def version_id_index_key(row_key: bytes, version: Version) -> bytes | None:
    """Return the key of the GIVEN_ID row that indexes a version by its id, or None if the id already contains the
    version's revision.

    `row_key` is the key of the live or preserved version's row.
    """
    if not version.stored_id or revision_from_version_id(version.stored_id) == version.revision:
        return None
    return version_key(_id_index_prefix(row_key[:-REVISION_BYTES], version.stored_id), version.revision)


def candidate_revisions_of_version(rows: Reader, versions: bytes, which: VersionSelector) -> Iterator[int]:
    """Yield the revisions that the version `which` of a key may have. The caller must check each with
    `VersionSelector.matches`.

    `which` must not be the null version. `versions` is the result of `versions_prefix`.
    """
    revision = which.revision or revision_from_version_id(which.version_id)
    if 0 < revision <= REVISION_MAX:
        yield revision
    if which.version_id:
        start = _id_index_prefix(versions, which.version_id)
        stop = prefix_range_end(start)
        while (row := rows.first(start, stop)) is not None:
            yield revision_from_row_key(row[0])
            start = row[0] + b"\x00"


def listing_resume_revision(rows: Reader, bucket: Bucket, versions: bytes, version_id: str) -> int:
    """Return the revision after which a listing continues if the version in its marker has been deleted.

    If the version id does not reveal the revision, the listing starts at the key's newest version. Listing some
    versions twice is better than missing some.
    """
    given = _GIVEN_ID_PREFIX + versions[1:]
    if len(version_id) == REVISION_DIGITS and rows.first(given, prefix_range_end(given)) is None:
        return revision_from_version_id(version_id) or REVISION_MAX
    return revision_of_generated_id(bucket, version_id) or REVISION_MAX


def _id_index_prefix(versions: bytes, version_id: str) -> bytes:
    return _GIVEN_ID_PREFIX + versions[1:] + blake3(version_id.encode()).digest(_HASH_BYTES)
