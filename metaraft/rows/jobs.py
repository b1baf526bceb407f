"""Keys and lookups of jobs, and the comparison of the keys that a job has to change. Pure reads.

A running job is a `BucketJob` in a JOB row, and an ended one in an ENDED_JOB row. Their keys have the space and the id.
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
"""Keys that one page examines, which bounds the time to read it."""

REFERENCES_MAX = 1000
"""References after which a page ends, as for all background work. The first page of a rename may have as many as a
transaction, because the rename is atomic if that is its only page."""

PAGE_BYTES_MAX = 256 * KIB
"""A page with long keys, many tags or long ACLs ends early, so that its steps and refusals fit into one command."""

decode_job = msgspec.msgpack.Decoder(BucketJob).decode
_encode = msgspec.msgpack.Encoder().encode
_NO_BODY, _NO_CHUNKS = Inline(b""), Parts(())


class Page(NamedTuple):
    """As `PairsFound`."""

    pairs: tuple[Pair, ...]
    unchanged: int
    until: str | None


def job_key(space: int, job_id: int, kind: Kind = Kind.JOB) -> bytes:
    """Key of a JOB row or an ENDED_JOB row."""
    return bucket_key(space, job_id, kind)


def find_job(rows: Reader, space: int, job_id: int) -> BucketJob | None:
    """A running or an ended job."""
    if not 0 < job_id < 1 << 64:
        return None
    row = rows.get(job_key(space, job_id)) or rows.get(job_key(space, job_id, Kind.ENDED_JOB))
    return None if row is None else decode_job(row)


def jobs_of(rows: Reader, space: int, kind: Kind = Kind.JOB) -> list[BucketJob]:
    """The running jobs, or the ended ones, the oldest first."""
    start = space_key(space, kind)
    return [decode_job(value) for _, value in rows.scan(start, successor(start))]


def object_in(view: View, key: str) -> Version | None:
    """The current version of a key, unless that is a delete marker."""
    encoded = key.encode()
    row = view.current(encoded) if 0 < len(encoded) <= KEY_BYTES_MAX else None
    version = None if row is None else view.version(row)
    return None if version is None or isinstance(version.body, DeleteMarker) else version


def page_of(scope: Scope, source: View, target: View, after: str) -> Page:
    """The next keys that a job has to change."""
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
    """Each key that was ever in the source, its pair if it has to change, and whether its objects are equal."""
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
    """The chunk rows that a copy of a version changes. The parts of an upload are shared as a whole."""
    if version is None or not isinstance(version.body, Parts):
        return 0
    return sum(len(part.chunks) for part in version.body.parts)


def _bare(version: Version | None, body: Inline | Parts = _NO_BODY) -> Version | None:
    return version and replace(version, body=body, headers={}, user_metadata={}, checksums={}, replicas=None)
