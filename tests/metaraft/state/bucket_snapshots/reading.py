"""What the rows say about a bucket's snapshots and history, read in the plainest way."""

import msgspec

from metaraft.check.references import find_wrong_counters
from metaraft.protocol.bucket_snapshots import Point
from metaraft.protocol.check import WrongCounters
from metaraft.protocol.commands.bucket_snapshots import MaintainSnapshots
from metaraft.protocol.commands.chunks import ConvertChunks
from metaraft.protocol.model import Version
from metaraft.protocol.queries.bucket_snapshots import GetSnapshots
from metaraft.protocol.results import Failed
from metaraft.rows.bucket_snapshots.timeline import revision_at_snapshot_or_time
from metaraft.rows.bucket_snapshots.versions import version_as_of_revision
from metaraft.rows.lookups import find_bucket
from metaraft.rows.schema import Kind, bucket_key, object_key_of, prefix_range_end
from tests.metaraft.versions import dereference

PAST_KINDS = range(Kind.PAST, Kind.TIMELINE + 1)


def stored(meta, kind):
    """The VERSION rows or PAST rows of the bucket `b`."""
    start = bucket_key(1, 1, kind)
    return [
        (key, msgspec.msgpack.decode(row, type=Version)) for key, row in meta.rows.scan(start, prefix_range_end(start))
    ]


def state_at(meta, point):
    """The versions at a point by (key, revision), or the code of the refusal."""
    revision = revision_at_snapshot_or_time(meta.rows, find_bucket(meta.rows, "b"), point)
    if isinstance(revision, Failed):
        return revision.code
    return {
        (object_key_of(key), one.revision): version_as_of_revision(meta.rows, key, one, revision)
        for key, one in stored(meta, Kind.VERSION) + stored(meta, Kind.PAST)
        if one.revision <= revision and (not one.ended or revision < one.ended)
    }


def data_at(meta, **point):
    """The data of the small objects at a point by key, or the code of the refusal."""
    state = state_at(meta, Point(**point))
    return state if isinstance(state, str) else {key: one.body.data for (key, _), one in state.items()}


def labels(meta):
    return [one.snapshot.label for one in meta.ask(GetSnapshots("b")).snapshots]


def settle(meta):
    """Do the steward's work, and check all counters."""
    meta.do(ConvertChunks(1))  # an entry, which carries the time
    while meta.ask(GetSnapshots("b")).past.due:
        meta.do(MaintainSnapshots("b"))
    while meta.do(ConvertChunks(1000)).more or dereference(meta)[1]:
        pass
    assert find_wrong_counters(meta.rows) == WrongCounters()


def past_rows(meta):
    """The kinds of all rows of any bucket's snapshots and history."""
    return [Kind(key[0]) for key, _ in meta.rows.items() if key[0] in PAST_KINDS]
