"""The invariants of change feeds, and simulated notification targets that fail.

* feed: after each command, replaying the changes that it recorded turns the bucket's previous versions into its new
  versions.
* order: when a target receives a change, it has received all earlier changes of that key, unless the feed's size limit
  has trimmed them.
* delivery: a target eventually receives every change, or a gap (a report that changes were trimmed) that covers it. A
  blocking target, whose undelivered changes must not be trimmed, never receives a gap.
"""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

import trio

from chaos.sim.chunks.world import Process
from chaos.sim.lifecycle.invariants import BucketContents
from chaos.sim.lifecycle.metadata import SkewedClockWorld
from cluster.errors import Unavailable
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.lifecycle import ApplyExpiries
from metaraft.protocol.feed import Change, Feed, FeedGap, Subscription
from metaraft.protocol.model import Bucket, DeleteMarker, Version
from metaraft.rows.feeds import decode_change, feed_changes_after_cursor, feed_of
from metaraft.rows.lookups import find_bucket
from metaraft.rows.schema import Reader

_ADDING = frozenset({"put", "post", "copy", "complete"})
_MARKING, _REMOVING = ("marker", "expire_marker"), ("delete", "expire")

type _VersionSummary = tuple[int, bool, bool, int, str]


class FeedChecker:
    """Checks the feed entries that each command records, and keeps all changes that were ever recorded."""

    def __init__(self, world: SkewedClockWorld, rows: Reader) -> None:
        self._world = world
        self._rows = rows
        self._last: dict[str, BucketContents] = {}
        self.changes: dict[str, list[Change]] = {}

    def feed_trimmed_up_to_revision(self, bucket: str) -> int:
        """Return the revision up to which the bucket's change feed has been trimmed."""
        found = find_bucket(self._rows, bucket)
        feed = feed_of(self._rows, found.space, found.bucket_id) if isinstance(found, Bucket) else None
        return 0 if feed is None else feed.floor

    @contextmanager
    def checking_command_effects(self, command: AnyCommand) -> Iterator[None]:
        """Wrap the application of a command, and check afterwards that the recorded changes match its effect."""
        yield
        bucket = find_bucket(self._rows, getattr(command, "bucket", ""))
        if not isinstance(bucket, Bucket) or not bucket.feed:
            return
        after = BucketContents(self._rows, bucket.name)
        before, self._last[bucket.name] = self._last.get(bucket.name, after), after
        known = self.changes.setdefault(bucket.name, [])
        rows = feed_changes_after_cursor(self._rows, bucket.space, bucket.bucket_id, known[-1].revision if known else 0)
        new = [decode_change(value) for _, value in rows]
        known += new
        for change in new:
            self._world.counts[f"change: {change.kind}"] += 1
            if change.kind.startswith("expire") != isinstance(command, ApplyExpiries):
                self._world.fail("feed", f"{command} recorded a change of the wrong kind: {change}")
        for key in sorted(before.versions.keys() | after.versions.keys() | {change.key for change in new}):
            old, now = before.versions.get(key, []), after.versions.get(key, [])
            if not _changes_explain_versions([change for change in new if change.key == key], old, now):
                self._world.fail(
                    "feed", f"{command} turned {old} into {now}, which does not match its recorded changes {new}"
                )


def _changes_explain_versions(changes: list[Change], before: list[Version], after: list[Version]) -> bool:
    """Return whether replaying these changes of one key turns the versions `before` into the versions `after`."""
    versions = [_version_summary(version) for version in before]
    for change in changes:
        named = change.version, change.null, change.is_marker, change.size, change.etag
        if change.kind in _ADDING or change.kind in _MARKING:
            if change.is_marker != (change.kind in _MARKING):
                return False
            versions = [named, *(one for one in versions if not (one[1] and change.null))]
        elif named not in versions:
            return False
        elif change.kind in _REMOVING:
            versions.remove(named)
    old = {version.revision: version for version in before}
    changed = {version.revision for version in after if old.get(version.revision, version) != version}
    return versions == [*map(_version_summary, after)] and changed <= {change.version for change in changes}


def _version_summary(version: Version) -> _VersionSummary:
    return version.revision, version.null, isinstance(version.body, DeleteMarker), version.size, version.etag


class SimulatedFeedTarget:
    """A simulated notification target that records what one change feed subscription has delivered.

    It rejects all deliveries while it is down, and the changes of the key in `rejected_key`.
    """

    def __init__(self, world: SkewedClockWorld, checker: FeedChecker, bucket: str, *, blocks: bool) -> None:
        self._world = world
        self._checker = checker
        self._bucket = bucket
        self._blocks = blocks
        self._received_revisions: set[int] = set()
        self._gaps: list[FeedGap] = []
        self.down_until = 0.0
        self.rejected_key = ""

    async def receive(self, what: Change | FeedGap, sender: Process) -> None:
        """Receive a change, or a gap (a report that changes were trimmed from the feed before delivery). A simulated
        failure may occur before or after the target has recorded it."""
        world = self._world
        await world.clock.sleep(world.random_message_delay())
        await sender.wait_until_resumed()
        is_rejected = trio.current_time() < self.down_until or getattr(what, "key", None) == self.rejected_key
        if (world.is_faulty and is_rejected) or world.should_inject_fault(0.05):
            raise Unavailable("TargetDown", "the target is down")
        if isinstance(what, FeedGap):
            self._record_gap(what)
        else:
            self._record_change(what)
        await world.clock.sleep(world.random_message_delay())
        if world.should_inject_fault(0.05):
            raise Unavailable("TargetDown", "the acknowledgement was lost")

    def _record_gap(self, gap: FeedGap) -> None:
        self._world.counts["gaps"] += 1
        self._gaps.append(gap)
        if self._blocks:
            self._world.fail(
                "delivery", f"a blocking target of bucket {self._bucket} received {gap}, but must never miss changes"
            )

    def _record_change(self, change: Change) -> None:
        self._world.counts[
            "repeated deliveries" if change.revision in self._received_revisions else "first deliveries"
        ] += 1
        self._received_revisions.add(change.revision)
        floor = self._checker.feed_trimmed_up_to_revision(self._bucket)
        for earlier in reversed(self._checker.changes[self._bucket]):
            if earlier.key == change.key and earlier.revision < change.revision:
                if earlier.revision > floor and earlier.revision not in self._received_revisions:
                    self._world.fail("order", f"{change} arrived before the earlier change {earlier}")
                return

    def first_missing_change(self) -> Change | None:
        """Return a change that was neither delivered nor reported to the target as trimmed from the feed, or None."""
        for change in self._checker.changes.get(self._bucket, ()):
            if change.revision not in self._received_revisions and not any(
                gap.from_ms <= change.time_ms <= gap.to_ms for gap in self._gaps
            ):
                return change
        return None


class FeedDeliveryHandler:
    """Passes the changes of one subscription from a steward to its simulated target. It implements
    `api.core.feed.follower.ChangeHandler`."""

    parallel = 4

    def __init__(self, target: SimulatedFeedTarget, sender: Process) -> None:
        self._target = target
        self._sender = sender

    def wants(self, _change: Change) -> bool:
        return True

    async def handle(self, change: Change) -> None:
        await self._target.receive(change, self._sender)

    async def handle_missed_changes(self, gap: FeedGap) -> None:
        await self._target.receive(gap, self._sender)


@asynccontextmanager
async def open_feed_delivery_handler(
    targets: dict[tuple[str, str], SimulatedFeedTarget], sender: Process, feed: Feed, subscription: Subscription
) -> AsyncIterator[FeedDeliveryHandler]:
    """Yield a handler that delivers to the subscription's target. `targets` is keyed by bucket and subscription
    name."""
    yield FeedDeliveryHandler(targets[feed.bucket, subscription.name], sender)
