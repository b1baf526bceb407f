"""The change feed of a bucket for clients: switch it, and read its changes as they come."""

from collections.abc import Callable

import trio
from msgspec.structs import replace

from api.core.access.call import Call
from api.core.feed.watch import FeedWatch
from api.core.operations.commits import commit, read
from cluster.errors import Refused, Unavailable
from cluster.fairness import FairSlots, current_caller
from cluster.limits import Limits
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.feeds import SwitchFeed
from metaraft.protocol.model import Bucket
from metaraft.protocol.queries.buckets import GetBucket
from metaraft.protocol.queries.feeds import ChangesFound, FeedState, GetFeed, ReadChanges

SWITCH_ACTION = "s3:PutBucketNotification"

ORIGIN_ACTION = "s3:GetBucketNotification"
"""Who has made a change, and from which address, is shown only to callers with this right."""


class Feeds:
    """Operations on feeds. Each raises the errors of the metadata client. `read_s` is the time that one read gets."""

    def __init__(self, meta: Metadata, limits: Limits, clock: Callable[[], float], read_s: float) -> None:
        self._meta = meta
        self._slots = FairSlots(lambda: limits.watchers_max)
        self._clock = clock
        self._read_s = read_s
        self._watch = FeedWatch(meta, read_s)
        self._waits: set[trio.CancelScope] = set()
        self.is_stopping = False

    @property
    def waiting(self) -> int:
        """The number of requests that wait for changes."""
        return len(self._waits)

    async def end_waits(self, stopping: trio.Event) -> None:
        """Once the process is stopping, let no request wait any longer."""
        await stopping.wait()
        self.is_stopping = True
        for scope in self._waits:
            scope.cancel()

    async def bucket(self, name: str, call: Call) -> Bucket:
        """The bucket of a name, as it is now. Raises Refused (NoSuchBucket; InvalidRequest for an alias)."""
        bucket = (await read(self._meta, GetBucket(name), call)).bucket
        if bucket.name != name:
            raise Refused("InvalidRequest", f"{name!r} is the alias of a snapshot, which has no changes")
        return bucket

    async def state(self, name: str, call: Call) -> FeedState | None:
        """The state of a feed, or None if it is off."""
        return (await read(self._meta, GetFeed(name), call)).state if (await self.bucket(name, call)).feed else None

    async def switch(self, name: str, call: Call, *, on: bool) -> int:
        """Switch a feed on or off, and return the cursor of that moment. It stays on while it has a subscription."""
        return (await commit(self._meta, SwitchFeed(name, on), call)).revision

    async def changes(self, bucket: Bucket, query: ReadChanges, wait_s: float, call: Call) -> ChangesFound:
        """The next changes, for which it waits up to `wait_s`. The caller's permissions are confirmed after each read.

        Raises Refused (FeedOff, CursorExpired), and Unavailable (SlowDown) if too many requests wait.
        """
        if not bucket.feed:
            raise Refused("FeedOff", f"the change feed of the bucket {bucket.name!r} is off")
        until = self._clock() + wait_s
        while True:
            call.deadline = max(call.deadline, self._clock() + self._read_s)
            found = await read(self._meta, query, call)
            call.check(bucket)
            if found.changes or self._clock() >= until or self.is_stopping:
                return found
            query = replace(query, after=found.cursor)
            if not found.more:
                await self._wait(bucket, found.cursor, until)

    async def _wait(self, bucket: Bucket, cursor: int, until: float) -> None:
        if not self._slots.take_nowait(caller := current_caller.get()):
            message = f"{self._slots.taken} requests wait for changes; try again"
            raise Unavailable("SlowDown", message, limit={"watchers_max": self._slots.most()}, retry_after_s=1)
        with trio.move_on_after(max(0.0, until - self._clock())) as scope:
            self._waits.add(scope)
            try:
                await self._watch.wait(bucket.bucket_id, cursor)
            finally:
                self._waits.remove(scope)
                self._slots.release(caller)
