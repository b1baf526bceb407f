"""The client operations on a bucket's change feed: enable or disable the feed, and read changes as they happen."""

from collections.abc import Callable

import trio
from msgspec.structs import replace

from api.core.access.call import Call
from api.core.feed.watch import FeedWatch
from api.core.operations.commits import commit, read
from cluster.errors import Refused, Unavailable
from cluster.fairness import FairSemaphore, current_caller
from cluster.limits import Limits
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.feeds import SwitchFeed
from metaraft.protocol.model import Bucket
from metaraft.protocol.queries.buckets import GetBucket
from metaraft.protocol.queries.feeds import ChangesFound, FeedState, GetFeed, ReadChanges

SWITCH_ACTION = "s3:PutBucketNotification"

ORIGIN_ACTION = "s3:GetBucketNotification"
"""The permission that a caller needs to see who made a change, and from which address."""


class Feeds:
    """Operations on change feeds. `read_s` is the timeout of one read. Every method raises the errors of the metadata
    client."""

    def __init__(self, meta: Metadata, limits: Limits, clock: Callable[[], float], read_s: float) -> None:
        self._meta = meta
        self._slots = FairSemaphore(lambda: limits.watchers_max)
        self._clock = clock
        self._read_s = read_s
        self._watch = FeedWatch(meta, read_s)
        self._waits: set[trio.CancelScope] = set()
        self.is_stopping = False

    @property
    def waiting_request_count(self) -> int:
        """The number of requests that are waiting for changes."""
        return len(self._waits)

    async def cancel_waits_on_stop(self, stopping: trio.Event) -> None:
        """Wait until the process is stopping, and then wake all requests that are waiting for changes."""
        await stopping.wait()
        self.is_stopping = True
        for scope in self._waits:
            scope.cancel()

    async def find_bucket(self, name: str, call: Call) -> Bucket:
        """Return the bucket that currently has this name. Raises Refused (NoSuchBucket; InvalidRequest if the name is a
        snapshot alias)."""
        bucket = (await read(self._meta, GetBucket(name), call)).bucket
        if bucket.name != name:
            raise Refused("InvalidRequest", f"{name!r} is the alias of a snapshot, so it has no change feed")
        return bucket

    async def state(self, name: str, call: Call) -> FeedState | None:
        """Return the state of a bucket's change feed, or None if the feed is off."""
        return (
            (await read(self._meta, GetFeed(name), call)).state if (await self.find_bucket(name, call)).feed else None
        )

    async def set_enabled(self, name: str, call: Call, *, on: bool) -> int:
        """Turn a bucket's change feed on or off, and return the cursor for that moment. The feed stays on while it has
        a subscription."""
        return (await commit(self._meta, SwitchFeed(name, on), call)).revision

    async def read_changes(self, bucket: Bucket, query: ReadChanges, wait_s: float, call: Call) -> ChangesFound:
        """Return the next changes of a bucket, waiting up to `wait_s` for some to arrive. The caller's permissions are
        confirmed after each read.

        Raises Refused (FeedOff, CursorExpired), and Unavailable (SlowDown) if too many requests are waiting.
        """
        if not bucket.feed:
            raise Refused("FeedOff", f"the change feed of the bucket {bucket.name!r} is off")
        until = self._clock() + wait_s
        while True:
            call.deadline = max(call.deadline, self._clock() + self._read_s)
            found = await read(self._meta, query, call)
            call.check_bucket_not_recreated(bucket)
            if found.changes or self._clock() >= until or self.is_stopping:
                return found
            query = replace(query, after=found.cursor)
            if not found.more:
                await self._wait_for_change(bucket, found.cursor, until)

    async def _wait_for_change(self, bucket: Bucket, cursor: int, until: float) -> None:
        if not self._slots.acquire_nowait(caller := current_caller.get()):
            message = f"too many requests are waiting for changes ({self._slots.taken}); try again"
            raise Unavailable("SlowDown", message, limit={"watchers_max": self._slots.most()}, retry_after_s=1)
        with trio.move_on_after(max(0.0, until - self._clock())) as scope:
            self._waits.add(scope)
            try:
                await self._watch.wait(bucket.bucket_id, cursor)
            finally:
                self._waits.remove(scope)
                self._slots.release(caller)
