"""Delivers the changes of one subscription to its handler: at least once, in order for each key, and in parallel across
keys.

The cursor is committed at most once a second, so a new follower repeats the changes that were finished since the last
commit. A follower that cannot reach the metadata stops delivering, because another steward may have taken over.
`api.core.feed.window` decides the order of deliveries.
"""

import math
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Protocol

import trio
from msgspec.structs import replace

from api.core.feed.watch import FeedWatch
from api.core.feed.window import BACKOFF, DeliveryWindow
from api.runtime.workers.worker import record_error
from cluster.errors import TrilithError
from cluster.limits import Timings
from cluster.log import get_logger
from cluster.tasks import open_unwrapping_nursery
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import TimedMetadata
from metaraft.protocol.commands.feeds import ReportProgress
from metaraft.protocol.feed import Change, Feed, FeedGap, Subscription, SubscriptionProgress
from metaraft.protocol.queries.feeds import ReadChanges
from metaraft.protocol.results import MESSAGE_CHARACTERS_MAX

COMMIT_INTERVAL_S = 1.0
"""The minimum time between two commits of a subscription's cursor."""

_log = get_logger("steward")


class ChangeHandler(Protocol):
    """Delivers the changes of a subscription to their target. The handler must enforce its own timeout on each call."""

    @property
    def parallel(self) -> int:
        """The maximum number of concurrent calls of `handle`."""

    def wants(self, change: Change) -> bool:
        """Return whether a change should be delivered. Other changes count as finished without a delivery."""

    async def handle(self, change: Change) -> None:
        """Deliver a change. If this raises an error, the change is retried."""

    async def handle_missed_changes(self, gap: FeedGap) -> None:
        """Handle changes that the subscription has missed. This is called before any call of `handle`, and is retried
        after an error."""


type OpenHandler = Callable[[Feed, Subscription], AbstractAsyncContextManager[ChangeHandler]]
"""A function that opens the handler that delivers a subscription's changes. It is called again after an error, and when
the subscription's generation (its version number) changes."""


class _WakeupEvent:
    """A reusable event that wakes one task. A call of `set` before the wait is not lost."""

    def __init__(self) -> None:
        self._event = trio.Event()

    def set(self) -> None:
        self._event.set()

    async def wait(self, until: float = math.inf) -> None:
        with trio.move_on_at(until):
            await self._event.wait()
        self._event = trio.Event()


class FeedFollower:
    """Reads a bucket's change feed and delivers the changes for one subscription. It is replaced when the
    subscription's generation (its version number) or the epoch of the steward's lease changes."""

    def __init__(
        self,
        meta: TimedMetadata,
        watch: FeedWatch,
        timings: Timings,
        epoch: int,
        feed: Feed,
        subscription: Subscription,
    ) -> None:
        self.generation = subscription.generation
        self._meta = MetaCalls(meta, timings)
        self._watch = watch
        self._timings = timings
        self._epoch = epoch
        self._feed = feed
        self._subscription = subscription
        self._gap = subscription.gap
        self._stored = subscription.progress, subscription.gap
        self._window = DeliveryWindow(subscription.progress.cursor, 1)
        self._delivered, self._failures = subscription.progress.delivered, subscription.progress.failures
        self._error = subscription.progress.error, subscription.progress.error_ms
        self._is_broken = False  # true while the handler cannot be opened, or fails to handle missed changes
        self._logged = ""
        self._work, self._capacity_available, self._progressed = _WakeupEvent(), _WakeupEvent(), _WakeupEvent()

    def skip_to_cursor(self, cursor: int) -> None:
        """Skip the changes up to the cursor stored in the metadata, which an operator may have moved forward."""
        self._window.skip_to_cursor(cursor)
        self._signal_progress()

    async def run(self, open_handler: OpenHandler) -> None:
        """Read and deliver changes, and commit the progress, until cancelled."""
        while True:
            try:
                async with open_unwrapping_nursery() as nursery:
                    nursery.start_soon(self._run_handler_with_retries, open_handler)
                    await self._commit_progress_forever()
            except TrilithError as error:
                self._record_metadata_error("progress_not_stored", error)
            await trio.sleep(self._timings.reconnect_s)

    async def _run_handler_with_retries(self, open_handler: OpenHandler) -> None:
        failures = 0
        while True:
            self._window = DeliveryWindow(self._window.cursor, 1)
            try:
                async with open_handler(self._feed, self._subscription) as handler:
                    if self._gap is not None:
                        await handler.handle_missed_changes(self._gap)
                    self._gap, self._is_broken = None, False
                    await self._dispatch_changes(handler)
            except Exception as error:  # noqa: BLE001 - a bug in one target's client library must not stop the steward
                failures, self._is_broken = failures + 1, True
                self._record_delivery_failure(error)
            await trio.sleep(BACKOFF.delay_after_failures(failures))

    async def _dispatch_changes(self, handler: ChangeHandler) -> None:
        window = self._window = DeliveryWindow(self._window.cursor, handler.parallel)
        self._signal_progress()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._read_changes_forever, handler)
            while True:
                while (change := window.take_next_change(trio.current_time())) is not None:
                    nursery.start_soon(self._deliver_change, handler, change)
                if window.has_capacity:
                    self._capacity_available.set()
                await self._work.wait(window.next_attempt_at)

    async def _read_changes_forever(self, handler: ChangeHandler) -> None:
        window, bucket_id = self._window, self._feed.bucket_id
        position, subscription = window.cursor, (self._subscription.name, self.generation)
        while True:
            while not window.has_capacity:
                await self._capacity_available.wait()
            try:
                query = ReadChanges(bucket_id, max(position, window.cursor), subscription=subscription)
                found = await self._meta.read(query)
            except TrilithError as error:
                self._record_metadata_error("feed_not_read", error)
                await trio.sleep(self._timings.reconnect_s)
                continue
            position = found.cursor
            window.add(found.changes, handler.wants)
            self._signal_progress()
            if not found.more:
                await self._watch.wait(bucket_id, position)

    async def _deliver_change(self, handler: ChangeHandler, change: Change) -> None:
        try:
            await handler.handle(change)
        except Exception as error:  # noqa: BLE001 - a bug in one target's client library must not stop the steward
            self._window.fail(change, trio.current_time())
            self._record_delivery_failure(error)
        else:
            self._window.finish(change)
            self._delivered += 1
            self._signal_progress()

    async def _commit_progress_forever(self) -> None:
        """Commit the subscription's progress whenever it changes, until cancelled. Raises the errors of the metadata
        client."""
        while True:
            window, gap = self._window, self._gap
            failing = window.failing or int(self._is_broken)
            progress = SubscriptionProgress(
                window.cursor,
                window.finished_changes_after_cursor,
                self._delivered,
                self._failures,
                failing,
                *self._error,
            )
            if (progress, gap) == self._stored:
                await self._progressed.wait()
                continue
            command = ReportProgress(self._subscription.id, self.generation, progress, gap is None, self._epoch)
            await self._meta.commit(command)
            self._stored = progress, gap
            self._subscription = replace(self._subscription, progress=progress, gap=gap)
            if not failing:
                self._logged = ""
            await trio.sleep(COMMIT_INTERVAL_S)

    def _signal_progress(self) -> None:
        self._work.set()
        self._progressed.set()

    def _record_delivery_failure(self, error: Exception) -> None:
        self._failures += 1
        self._error = _error_code_and_reason(error)[1][:MESSAGE_CHARACTERS_MAX], self._meta.client.state_time_ms
        self._log_error_once("delivery_failed", error)
        self._signal_progress()

    def _record_metadata_error(self, event: str, error: TrilithError) -> None:
        # SubscriptionChanged only means that the steward is about to replace this follower.
        if error.code != "SubscriptionChanged":
            self._log_error_once(event, error)
            record_error(error, f"bucket {self._feed.bucket}")

    def _log_error_once(self, event: str, error: Exception) -> None:
        code, reason = _error_code_and_reason(error)
        if code != self._logged:
            _log.warning(event, bucket=self._feed.bucket, target=self._subscription.name, code=code, reason=reason)
        self._logged = code


def _error_code_and_reason(error: Exception) -> tuple[str, str]:
    """Return the code and the message of an error, or of the first error in an exception group."""
    while isinstance(error, ExceptionGroup):
        error = error.exceptions[0]
    code = error.code if isinstance(error, TrilithError) else type(error).__name__
    reason = error.message if isinstance(error, TrilithError) else f"{code}: {error}"
    return code, reason.encode(errors="replace").decode()
