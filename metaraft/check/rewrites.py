"""Compares the rows of rewrites with the rows that they name and count. Pure reads."""

from collections import Counter
from collections.abc import Iterator

from metaraft.rows.bucket_snapshots.versions import stored_version
from metaraft.rows.lookups import rows_below
from metaraft.rows.rewrites import decode_progress, decode_queued
from metaraft.rows.schema import VERSION_HEAD_BYTES, Kind, Reader, assembly_key, object_key_of, space_key

_SUMS = ("left", "left_bytes", "staged_bytes", "failed")
_SPACE_BYTES = len(space_key(0))


def wrong_rewrites(rows: Reader, space: int) -> Iterator[str]:
    """Describe each queued version or draft that does not exist, and each wrong sum of a bucket."""
    differences: Counter[tuple[int, str]] = Counter()
    for key, value in rows_below(rows, space_key(space, Kind.REWRITE)):
        queued, bucket_id = decode_queued(value), int.from_bytes(key[_SPACE_BYTES:VERSION_HEAD_BYTES])
        name = f"{object_key_of(key)!r} in bucket {bucket_id}"
        if stored_version(rows, key) is None:
            yield f"a version of {name} waits for a rewrite, but does not exist"
        if queued.draft is not None and rows.get(assembly_key(space, queued.draft.upload_id)) is None:
            yield f"the draft of a rewrite of {name} has no ASSEMBLY row"
        counted = (1, queued.size, 0 if queued.draft is None else queued.draft.staged_bytes, bool(queued.error))
        differences.update({(bucket_id, one): count for one, count in zip(_SUMS, counted, strict=True)})
    for key, value in rows_below(rows, space_key(space, Kind.REWRITE_PROGRESS)):
        progress = decode_progress(value)
        differences.subtract({(int.from_bytes(key[_SPACE_BYTES:]), one): getattr(progress, one) for one in _SUMS})
    for (bucket_id, one), difference in sorted(differences.items()):
        if difference:
            yield f"the sum `{one}` over the rewrites of bucket {bucket_id} is off by {-difference:+}"
