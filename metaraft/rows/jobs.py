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
from metaraft.protocol.commands.transactions import PIECES_MAX
from metaraft.protocol.jobs import BucketJob, Scope
from metaraft.protocol.model import DeleteMarker, Inline, Parts, Version
from metaraft.protocol.queries.jobs import Pair
from metaraft.rows.bucket_snapshots.differences import differences
from metaraft.rows.bucket_snapshots.view import View
from metaraft.rows.schema import Kind, Reader, bucket_key, space_key, successor

EXAMINED_MAX = 1000
"""The maximum number of keys that are examined for one page of a job's work. The limit bounds the time to read the
page."""

REFERENCES_MAX = 1000
"""The number of chunk references after which a page of a job's work ends, as for all background work. The first page of
a rename may have as many references as a transaction, because a rename that fits in one page is atomic."""

PAGE_BYTES_MAX = 256 * KIB
"""The maximum size of one page of a job's work. A page with long keys, many tags or long ACLs ends early, so that its
steps and errors fit into one command."""

decode_job = msgspec.msgpack.Decoder(BucketJob).decode
_encode = msgspec.msgpack.Encoder().encode
_NO_BODY, _NO_CHUNKS = Inline(b""), Parts(())


class Page(NamedTuple):
    """One page of a job's work: the `pairs` of objects to change, and the number of `unchanged` keys between them.

    `until` is the last key that was examined, or None if no keys are left.
    """

    pairs: tuple[Pair, ...]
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
    return [decode_job(value) for _, value in rows.scan(start, successor(start))]


def object_in(view: View, key: str) -> Version | None:
    """Return the current version of a key in a view, or None if there is none or it is a delete marker."""
    encoded = key.encode()
    row = view.current(encoded) if 0 < len(encoded) <= KEY_BYTES_MAX else None
    version = None if row is None else view.version(row)
    return None if version is None or isinstance(version.body, DeleteMarker) else version


def page_of(scope: Scope, source: View, target: View, after: str) -> Page:
    """Return the next page of keys that a job has to change, starting after the key `after`."""
    pairs: list[Pair] = []
    unchanged = pieces = size = 0
    pieces_max = PIECES_MAX if scope.kind == "rename" and not after else REFERENCES_MAX
    for examined, (key, pair, is_equal) in enumerate(_compared(scope, source, target, after)):
        if examined == EXAMINED_MAX or (pair and (len(pairs) == STEPS_MAX or pieces > pieces_max)):
            return Page(tuple(pairs), unchanged, after)
        unchanged, after = unchanged + is_equal, key
        if pair is not None:
            pieces += _pieces(pair.source)
            fields = key, _bare(pair.source), _bare(pair.target)
            has_chunks = pair.source is not None and isinstance(pair.source.body, Parts)
            pairs.append(Pair(key, _bare(pair.source, _NO_CHUNKS) if has_chunks else fields[1], fields[2], unchanged))
            if (size := size + len(_encode(fields))) > PAGE_BYTES_MAX:
                return Page(tuple(pairs), unchanged, after)
    return Page(tuple(pairs), unchanged, None)


def _compared(scope: Scope, source: View, target: View, after: str) -> Iterator[tuple[str, Pair | None, bool]]:
    """Yield each key that has ever existed in the source, with two values: its pair of objects if the job must change
    the key, and whether the source and the target have equal objects."""
    is_restore = scope.kind == "restore"
    other = target if is_restore else View(source.rows, source.bucket, 0)
    for one in differences(other, source, scope.prefix.encode(), after.encode(), for_restore=is_restore):
        key = one.key.decode()
        if not one.changed:
            yield key, None, is_restore and object_in(source, key) is not None
        else:
            old = object_in(target, scope.target_key(key)) if scope.kind == "rename" else one.old
            yield key, Pair(key, one.new, old), False


def _pieces(version: Version | None) -> int:
    """Return how many chunk rows a copy of a version changes. The result is 0 for a multipart upload, whose parts are
    shared as a unit."""
    if version is None or not isinstance(version.body, Parts):
        return 0
    return sum(len(part.chunks) for part in version.body.parts)


def _bare(version: Version | None, body: Inline | Parts = _NO_BODY) -> Version | None:
    return version and replace(version, body=body, headers={}, user_metadata={}, checksums={}, replicas=None)
