"""The row keys and lookups of jobs, and the comparison that finds the object keys that a job has to change. Only reads
rows.

A running job is stored as a `BucketJob` in a JOB row, and a finished job in an ENDED_JOB row. The row keys consist of
the space and the job's id.
"""

from collections.abc import Iterator
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from cluster.limits import KEY_BYTES_MAX, KIB
from metaraft.protocol.commands.jobs import STEPS_MAX
from metaraft.protocol.commands.transactions import TRANSACTION_PIECES_MAX
from metaraft.protocol.jobs import BucketJob, JobScope
from metaraft.protocol.model import DeleteMarker, Inline, Parts, Version
from metaraft.protocol.queries.jobs import SourceTargetPair
from metaraft.rows.bucket_snapshots.differences import compare_bucket_views
from metaraft.rows.bucket_snapshots.view import BucketView
from metaraft.rows.schema import Kind, Reader, bucket_key, prefix_range_end, space_key

PAGE_KEYS_MAX = 1000
"""The maximum number of keys that are examined for one page of a job's work. The limit bounds the time to read the
page."""

PAGE_REFERENCES_MAX = 1000
"""The number of chunk references after which a page of a job's work ends, as for all background work. The first page of
a rename may have as many references as a transaction, because a rename that fits in one page is atomic."""

PAGE_BYTES_MAX = 256 * KIB
"""The maximum size of one page of a job's work. A page with long keys, many tags or long ACLs ends early, so that its
steps and errors fit into one command."""

decode_job = msgspec.msgpack.Decoder(BucketJob).decode
_encode = msgspec.msgpack.Encoder().encode
_NO_BODY, _NO_CHUNKS = Inline(b""), Parts(())


class JobPage(NamedTuple):
    """One page of a job's work: the `pairs` of objects to change, and the number of `unchanged` keys between them.

    `until` is the last key that was examined, or None if no keys are left.
    """

    pairs: tuple[SourceTargetPair, ...]
    unchanged: int
    until: str | None


def job_key(space: int, job_id: int, kind: Kind = Kind.JOB) -> bytes:
    """Return the row key of a running job (JOB) or a finished job (ENDED_JOB)."""
    return bucket_key(space, job_id, kind)


def find_job(rows: Reader, space: int, job_id: int) -> BucketJob | None:
    """Return the running or finished job with this id, or None."""
    if not 0 < job_id < 1 << 64:
        return None
    row = rows.get(job_key(space, job_id)) or rows.get(job_key(space, job_id, Kind.ENDED_JOB))
    return None if row is None else decode_job(row)


def jobs_of(rows: Reader, space: int, kind: Kind = Kind.JOB) -> list[BucketJob]:
    """Return the running jobs, or the finished jobs if `kind` is ENDED_JOB, oldest first."""
    start = space_key(space, kind)
    return [decode_job(value) for _, value in rows.scan(start, prefix_range_end(start))]


def current_object_in_view(view: BucketView, key: str) -> Version | None:
    """Return the current version of a key in a view (the bucket's state at one revision), or None if there is none or
    it is a delete marker."""
    encoded = key.encode()
    row = view.current_version_row(encoded) if 0 < len(encoded) <= KEY_BYTES_MAX else None
    version = None if row is None else view.decode_version(row)
    return None if version is None or isinstance(version.body, DeleteMarker) else version


def read_job_page(scope: JobScope, source: BucketView, target: BucketView, after: str) -> JobPage:
    """Return the next page of keys that a job has to change, starting after the key `after`."""
    pairs: list[SourceTargetPair] = []
    unchanged = pieces = size = 0
    pieces_max = TRANSACTION_PIECES_MAX if scope.kind == "rename" and not after else PAGE_REFERENCES_MAX
    for examined, (key, pair, is_equal) in enumerate(_compare_source_and_target(scope, source, target, after)):
        if examined == PAGE_KEYS_MAX or (pair and (len(pairs) == STEPS_MAX or pieces > pieces_max)):
            return JobPage(tuple(pairs), unchanged, after)
        unchanged, after = unchanged + is_equal, key
        if pair is not None:
            pieces += _count_chunk_references(pair.source)
            fields = key, _version_without_content(pair.source), _version_without_content(pair.target)
            has_chunks = pair.source is not None and isinstance(pair.source.body, Parts)
            pairs.append(
                SourceTargetPair(
                    key,
                    _version_without_content(pair.source, _NO_CHUNKS) if has_chunks else fields[1],
                    fields[2],
                    unchanged,
                )
            )
            if (size := size + len(_encode(fields))) > PAGE_BYTES_MAX:
                return JobPage(tuple(pairs), unchanged, after)
    return JobPage(tuple(pairs), unchanged, None)


def _compare_source_and_target(
    scope: JobScope, source: BucketView, target: BucketView, after: str
) -> Iterator[tuple[str, SourceTargetPair | None, bool]]:
    """Yield each key that has ever existed in the source, with two values: its pair of objects if the job must change
    the key, and whether the source and the target have equal objects."""
    is_restore = scope.kind == "restore"
    other = target if is_restore else BucketView(source.rows, source.bucket, 0)
    for one in compare_bucket_views(other, source, scope.prefix.encode(), after.encode(), for_restore=is_restore):
        key = one.key.decode()
        if not one.changed:
            yield key, None, is_restore and current_object_in_view(source, key) is not None
        else:
            old = current_object_in_view(target, scope.target_key(key)) if scope.kind == "rename" else one.old
            yield key, SourceTargetPair(key, one.new, old), False


def _count_chunk_references(version: Version | None) -> int:
    """Return how many chunk rows a copy of a version changes. The result is 0 for a multipart upload, whose parts are
    shared as a unit."""
    if version is None or not isinstance(version.body, Parts):
        return 0
    return sum(len(part.chunks) for part in version.body.parts)


def _version_without_content(version: Version | None, body: Inline | Parts = _NO_BODY) -> Version | None:
    return version and replace(version, body=body, headers={}, user_metadata={}, checksums={}, replicas=None)
