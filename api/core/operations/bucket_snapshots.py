"""Takes and removes the snapshots of a bucket, sets its history and its schedules, and finds points in time."""

import time
from collections.abc import Callable

from api.core.access.call import Call
from api.core.operations.commits import commit, read
from api.core.operations.listings import listing_until
from api.runtime.http.timestamps import iso_time, parse_iso_ms
from cluster.errors import Refused
from metaraft.protocol.bucket_snapshots import Point, Snapshot
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.bucket_snapshots import AddSnapshot, EraseKey, RemoveSnapshot, SetHistory, SetSchedules
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.model import Bucket
from metaraft.protocol.queries.bucket_snapshots import GetSnapshots, SnapshotsFound
from metaraft.protocol.results import Erased

_LABELS_NAMED = 3


class Snapshots:
    """Operations on the snapshots and history of a bucket. Each raises Refused (NoSuchBucket, LevelTooLow), and as its
    command."""

    def __init__(self, meta: Metadata, clock: Callable[[], float]) -> None:
        self._meta = meta
        self._clock = clock

    async def find(self, bucket: str, call: Call) -> SnapshotsFound:
        """The snapshots and history of a bucket."""
        return await read(self._meta, GetSnapshots(bucket), call)

    async def take(self, bucket: str, label: str, call: Call) -> Snapshot:
        """Take a snapshot."""
        key = call.commit_key("AddSnapshot", bucket, "", label)
        return (await commit(self._meta, AddSnapshot(bucket, label), call, key)).snapshot

    async def change(self, command: RemoveSnapshot | SetHistory | SetSchedules, call: Call) -> None:
        """Change what a bucket keeps."""
        await commit(self._meta, command, call, call.commit_key("ChangePast", command.bucket, "", command))

    async def erase(self, bucket: str, key: str, call: Call) -> Erased:
        """Erase a key from snapshots and history, or as many of its versions as the time of one request allows."""
        until, versions = listing_until(self._clock(), call), 0
        while True:
            done = await commit(self._meta, EraseKey(bucket, key), call)
            versions += done.versions
            if not done.more or self._clock() >= until:
                return Erased(versions, done.more)

    async def point(self, bucket: str, text: str, call: Call) -> Point:
        """The point that a label or a time names. Raises as `locate`."""
        return (await self.locate(bucket, text, call))[1]

    async def locate(self, bucket: str, text: str, call: Call) -> tuple[Bucket, Point, int]:
        """The bucket, the point that a label or a time in ISO 8601 names, and the time of that point.

        A label is resolved to its revision, so the point never names a later snapshot with the same label. Raises
        Refused (NoSuchSnapshot, InvalidTime, OutsideHistory).
        """
        found = await self.find(bucket, call)
        snapshots = [listed.snapshot for listed in found.snapshots]
        if ":" not in text:
            snapshot = _labeled(bucket, snapshots, text)
            return found.past.bucket, Point(revision=snapshot.revision), snapshot.created_ms
        time_ms, oldest_ms = _past_time(text), found.past.oldest_ms
        if oldest_ms is None or time_ms < oldest_ms:
            reason = "keeps no history" if oldest_ms is None else f"has a history that begins at {iso_time(oldest_ms)}"
            earlier = [one for one in snapshots if one.created_ms <= time_ms]
            other = f"; the last snapshot before it is {earlier[-1].label!r}" if earlier else ""
            raise Refused("OutsideHistory", f"the bucket {bucket!r} {reason}, so it lacks {iso_time(time_ms)}{other}")
        await commit(self._meta, Touch(), call)  # a time can be read once the log has an entry after it
        return found.past.bucket, Point(time_ms=time_ms), time_ms


def _labeled(bucket: str, snapshots: list[Snapshot], label: str) -> Snapshot:
    for snapshot in snapshots:
        if snapshot.label == label:
            return snapshot
    newest = ", ".join(repr(one.label) for one in reversed(snapshots[-_LABELS_NAMED:]))
    others = f"its newest: {newest}" if newest else "it has none"
    raise Refused("NoSuchSnapshot", f"the bucket {bucket!r} has no snapshot {label[:100]!r}; {others}")


def _past_time(text: str) -> int:
    """A time with a zone that has passed. Raises Refused (InvalidTime)."""
    time_ms, now_ms = parse_iso_ms(text), int(time.time() * 1000)
    if time_ms is None or time_ms < 0 or not any(sign in text.partition(":")[2] for sign in "Z+-"):
        example = "a time in ISO 8601 with a zone, such as 2026-12-26T14:30:00Z"
        raise Refused("InvalidTime", f"{text[:100]!r} is neither a label nor {example}")
    if time_ms > now_ms:
        raise Refused("InvalidTime", f"{text[:100]} is in the future; the cluster's time is {iso_time(now_ms)}")
    return time_ms
