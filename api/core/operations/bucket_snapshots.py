"""Creates and removes the snapshots of a bucket, configures its history and snapshot schedules, and resolves labels and
timestamps to points in time.

Nobody without `trilith:ManageSnapshots` can remove a snapshot indirectly: a bucket policy cannot grant that action, a
new snapshot cannot replace one with the same label, and manual snapshots do not push out scheduled ones. A lifecycle
transition needs no such permission, because only operators define classes, and every class has at least two copies.

After a key is erased, the snapshots look as if it had never existed, except for their recorded counts and sizes.
"""

import time
from collections.abc import Callable

from api.core.access.call import Call
from api.core.operations.commits import commit, read
from api.core.operations.listings import listing_deadline
from api.runtime.http.timestamps import iso_time, parse_iso_ms
from cluster.errors import Refused
from metaraft.protocol.bucket_snapshots import Point, Snapshot
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.bucket_snapshots import AddSnapshot, EraseKey, RemoveSnapshot, SetHistory, SetSchedules
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.model import Bucket
from metaraft.protocol.queries.bucket_snapshots import GetSnapshots, SnapshotsFound
from metaraft.protocol.results import KeyErased

_LABELS_IN_ERROR_MAX = 3


class Snapshots:
    """Operations on the snapshots and the history of a bucket.

    Every method raises Refused if the bucket does not exist (NoSuchBucket), and passes on the errors of the command
    that it commits.
    """

    def __init__(self, meta: Metadata, clock: Callable[[], float]) -> None:
        self._meta = meta
        self._clock = clock

    async def find(self, bucket: str, call: Call) -> SnapshotsFound:
        """Return the snapshots of a bucket and the state of its history."""
        return await read(self._meta, GetSnapshots(bucket), call)

    async def create(self, bucket: str, label: str, call: Call) -> Snapshot:
        """Create a snapshot of the bucket with this label, and return it."""
        key = call.idempotency_key("AddSnapshot", bucket, "", label)
        return (await commit(self._meta, AddSnapshot(bucket, label), call, key)).snapshot

    async def commit_snapshot_command(self, command: RemoveSnapshot | SetHistory | SetSchedules, call: Call) -> None:
        """Commit a command that removes a snapshot, or sets the history or the snapshot schedules of a bucket."""
        await commit(self._meta, command, call, call.idempotency_key("ChangePast", command.bucket, "", command))

    async def erase(self, bucket: str, key: str, call: Call) -> KeyErased:
        """Erase the versions of a key from the bucket's snapshots and history.

        Stops early if the request runs out of time; the result then has `more` set.
        """
        until, versions = listing_deadline(self._clock(), call), 0
        while True:
            done = await commit(self._meta, EraseKey(bucket, key), call)
            versions += done.versions
            if not done.more or self._clock() >= until:
                return KeyErased(versions, done.more)

    async def resolve_point_in_time(self, bucket: str, text: str, call: Call) -> Point:
        """Return the point in the bucket's past for a snapshot label or a timestamp. See `resolve_point_and_timestamp`
        for the errors."""
        return (await self.resolve_point_and_timestamp(bucket, text, call))[1]

    async def resolve_point_and_timestamp(self, bucket: str, text: str, call: Call) -> tuple[Bucket, Point, int]:
        """Resolve a snapshot label or an ISO 8601 timestamp. Return the bucket, the point in its past, and the time of
        that point.

        A label is resolved to its revision, so the point never refers to a later snapshot with the same label. Raises
        Refused if the label is unknown (NoSuchSnapshot), the timestamp is invalid (InvalidTime), or the history does
        not cover it (OutsideHistory).
        """
        found = await self.find(bucket, call)
        snapshots = [listed.snapshot for listed in found.snapshots]
        if ":" not in text:
            snapshot = _find_snapshot_by_label(bucket, snapshots, text)
            return found.past.bucket, Point(revision=snapshot.revision), snapshot.created_ms
        time_ms, oldest_ms = _parse_past_time(text), found.past.oldest_ms
        if oldest_ms is None or time_ms < oldest_ms:
            reason = "keeps no history" if oldest_ms is None else f"has a history that begins at {iso_time(oldest_ms)}"
            earlier = [one for one in snapshots if one.created_ms <= time_ms]
            other = f"; the last snapshot before that time is {earlier[-1].label!r}" if earlier else ""
            raise Refused(
                "OutsideHistory",
                f"the bucket {bucket!r} {reason}, so its state at {iso_time(time_ms)} is not available{other}",
            )
        # Append an empty log entry: a point in time is only readable once the Raft log has a later entry.
        await commit(self._meta, Touch(), call)
        return found.past.bucket, Point(time_ms=time_ms), time_ms


def _find_snapshot_by_label(bucket: str, snapshots: list[Snapshot], label: str) -> Snapshot:
    for snapshot in snapshots:
        if snapshot.label == label:
            return snapshot
    newest = ", ".join(repr(one.label) for one in reversed(snapshots[-_LABELS_IN_ERROR_MAX:]))
    others = f"its newest snapshots are {newest}" if newest else "it has no snapshots"
    raise Refused("NoSuchSnapshot", f"the bucket {bucket!r} has no snapshot {label[:100]!r}; {others}")


def _parse_past_time(text: str) -> int:
    """Parse a timestamp and return it in Unix milliseconds.

    Raises Refused (InvalidTime) if it is malformed, lacks a time zone, or is in the future.
    """
    time_ms, now_ms = parse_iso_ms(text), int(time.time() * 1000)
    if time_ms is None or time_ms < 0 or not any(sign in text.partition(":")[2] for sign in "Z+-"):
        example = "an ISO 8601 time with a time zone, such as 2026-12-26T14:30:00Z"
        raise Refused("InvalidTime", f"{text[:100]!r} is neither a snapshot label nor {example}")
    if time_ms > now_ms:
        raise Refused("InvalidTime", f"{text[:100]} is in the future; the cluster's time is {iso_time(now_ms)}")
    return time_ms
