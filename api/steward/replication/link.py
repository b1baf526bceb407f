"""Sends one steward's part of a link's backlog: different keys in parallel, and the versions of each key in order.

A link connects one bucket to one target. After an error, the target is probed. If the target is unusable, all keys
wait, and no version counts as failed. Otherwise only the affected key is held back, and is retried with backoff.

While existing versions are being copied, the keys that clients change have priority: a second loop over the backlog
(`express`) sends them over separate connections.
Such a key takes its older versions along, unless it has more than 32. All other keys are sent in order.

A version is always sent with rules and target settings that were read after the version entered the backlog.
"""

import dataclasses
import math
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, nullcontext, suppress
from functools import partial

import trio
from msgspec.structs import replace

from api.runtime.workers.throttle import SLEEP_PER_STEP
from api.runtime.workers.worker import record_error
from api.steward.replication.batches import CommitBatcher
from api.steward.replication.replica import Replica
from api.steward.replication.retries import RetrySchedule
from api.steward.replication.source import SourceCluster
from api.steward.replication.target import PARALLEL_KEYS_MAX, RemoteTarget
from api.steward.replication.transfer import Transfer
from api.steward.replication.verifier import Verifier
from cluster.errors import Corrupt, Refused, TrilithError
from cluster.log import get_logger
from metaraft.protocol.commands.replication import (
    RecordDeliveries,
    RecordDelivery,
    RecordLinkChecked,
    RecordLinkError,
    RequeueKey,
)
from metaraft.protocol.model import VersionSelector
from metaraft.protocol.queries.replication import GetReplication, ListBacklog
from metaraft.protocol.queries.targets import GetTarget
from metaraft.protocol.replication import (
    BacklogEntry,
    Delivery,
    Link,
    ReplicationRoute,
    matching_replication_rule,
)
from trilith._backoff import Backoff

PROBE_S_MAX = 10.0
"""The maximum backoff for probing an unusable target, and also the probe interval while a link has a backlog."""

IDLE_PROBE_S = 60.0
"""How often the target of a link without a backlog is checked."""

RETRY_S_MAX = 60.0
"""The maximum backoff for retrying a key that has failed."""

_RELOAD_VERSION_AFTER_S = 5.0
"""If a transfer has waited longer than this for a connection, the version is read again before it is sent, to check
that it still exists."""

_RECHECK_TIMEOUT_S = 2.0
"""How long a stopping steward tries to queue a key for replication again, because its interrupted request for that key
may reach the target late."""

_CONCURRENT_CHANGE_CODES = ("NoSuchVersion", "NoSuchBucket", "NoSuchTarget", "LinkChanged")
"""Error codes that are not logged, because they only mean that something was deleted or changed during a step."""

_log = get_logger("steward")


class LinkSender:
    """Sends the backlog of a link, probes its target, and runs its verifications.

    `open_remote` returns the client for the target, and may raise a TrilithError.
    """

    def __init__(self, cluster: SourceCluster, link: Link, open_remote: Callable[[], RemoteTarget]) -> None:
        self._cluster = cluster
        self._link = link
        self._open_remote = open_remote
        self._error = link.obstacles.reason_for_work_share(cluster.share)
        self._is_usable = False
        self._routes: tuple[ReplicationRoute, ...] = ()
        # Backlog entries whose `turn` is at most this value were queued before the replication rules and the target's
        # settings were last read, so they need no reload.
        self._checked_turn = 0
        self._busy: dict[str, trio.CancelScope] = {}
        # the keys that are waiting for a connection, which the loop for high-priority keys may take over
        self._queued: set[str] = set()
        self._delivery_batches = CommitBatcher[RecordDelivery](
            lambda notes: cluster.meta.commit(RecordDeliveries(notes, cluster.epoch))
        )
        self._retries = RetrySchedule(Backoff(cluster.timings.reconnect_s, RETRY_S_MAX))
        self._checked_at, self._failed_checks = -math.inf, 0
        self._handled_check_request, self._has_failed_since = 0, False
        self._is_repairing = False

    async def run(self, next_poll: Callable[[], Awaitable[Link]]) -> None:
        """Replicate until cancelled. `next_poll` waits for the steward's next poll, and returns the updated link."""
        async with trio.open_nursery() as nursery:
            # An early first attempt avoids waiting for the first poll; the main loop retries and logs errors.
            with suppress(TrilithError):
                await self._maybe_check_target(self._link)
            nursery.start_soon(self._repeat_after_each_poll, self._maybe_check_target, next_poll)
            nursery.start_soon(self._repeat_after_each_poll, self._maybe_run_verification, next_poll)
            for express in (False, True):
                nursery.start_soon(
                    self._repeat_after_each_poll, partial(self._scan_backlog, nursery, express=express), next_poll
                )

    async def _repeat_after_each_poll(
        self, step: Callable[[Link], Awaitable[None]], next_poll: Callable[[], Awaitable[Link]]
    ) -> None:
        failures = 0
        while True:
            try:
                await step(await next_poll())
                failures = 0
            except TrilithError as error:
                self._log_failure(error)
                failures += 1
                await trio.sleep(self._backoff_s(failures))

    def _backoff_s(self, failures: int) -> float:
        return Backoff(self._cluster.timings.reconnect_s, PROBE_S_MAX).delay_after_failures(failures)

    # ---- checking the target

    async def _maybe_check_target(self, link: Link) -> None:
        """Check the replication target if a check is due or the operator has requested one.

        A requested check is recorded as completed only once the stored replication failures are up to date, which means
        that each failed version has been retried, or one has failed again.
        """
        pause_s = PROBE_S_MAX if link.waiting else IDLE_PROBE_S
        if not self._is_usable:
            pause_s = self._backoff_s(self._failed_checks)
        if link.asked > self._handled_check_request or trio.current_time() >= self._checked_at + pause_s:
            await self._check_target(link)
        if link.asked > self._handled_check_request:
            # A key whose replication has failed counts as still failing while the limit on repeated uploads delays its
            # retry.
            self._handled_check_request, self._has_failed_since = (
                link.asked,
                not self._retries.retry_all_keys_early(trio.current_time()),
            )
        still_fails = (link.failed > 0 and self._has_failed_since) or not self._is_usable
        if link.asked and (still_fails or (not link.failed and self._cluster.share.slices & ~link.answered)):
            checked = RecordLinkChecked(link.link_id, link.asked, epoch=self._cluster.epoch, still_fails=still_fails)
            await self._cluster.meta.commit(checked)

    async def _check_target(self, link: Link) -> None:
        """Probe the target, and check that it still has the last replica that was sent.

        A target that was restored or recreated responds normally, but has lost that replica.
        """
        if is_usable := await self._probe_target():
            await self._reload_settings(self._open_remote(), self._checked_turn)
            if self._cluster.is_responsible_for(link) and await self._has_lost_last_replica(link):
                await self._cluster.meta.commit(
                    RecordLinkChecked(link.link_id, has_lost=True, epoch=self._cluster.epoch)
                )
        self._is_usable = is_usable and not self._error
        self._checked_at, self._failed_checks = trio.current_time(), 0 if is_usable else self._failed_checks + 1

    async def _has_lost_last_replica(self, link: Link) -> bool:
        key, revision = link.last_sent or ("", None)
        if not key or (found := await self._cluster.find_version(link.bucket, key, VersionSelector(revision))) is None:
            return False
        replica = Replica(self._cluster, self._open_remote(), link.link_id, key, found)
        with suppress(TrilithError):  # a single unreadable key must not stop the link
            is_gone = replica.delivery.state == "completed" and await replica.find() is None
            return is_gone and await replica.is_retained_by_target() and await replica.is_source_unchanged()
        return False

    async def _probe_target(self) -> bool:
        """Return whether the target is usable, and record the link's error whenever it changes."""
        try:
            await self._open_remote().probe()
            error = ""
        except TrilithError as failure:
            error = failure.message
        self._is_usable &= not error
        if error != self._error:
            await self._cluster.meta.commit(RecordLinkError(self._link.link_id, error, self._cluster.epoch))
            self._error = error
            _log.info("replication_target", bucket=self._link.bucket, target=self._link.target, error=error)
        return not error

    async def _maybe_run_verification(self, link: Link) -> None:
        is_repairing = link.is_verifying and link.verification is not None and link.verification.repairs
        if is_repairing and not self._is_repairing:
            self._retries.clear()
        self._is_repairing = is_repairing
        if link.is_verifying and self._is_usable and self._cluster.is_responsible_for(link):
            await Verifier(self._cluster, self._open_remote(), link, self._probe_target).run()

    # ---- sending the backlog

    async def _scan_backlog(self, nursery: trio.Nursery, link: Link, *, express: bool) -> None:
        """Go through the backlog once, and start a task for each key that is due and has no task yet. With `express`,
        list only the high-priority keys that clients have changed during the initial copy.

        This function does not wait for the tasks, so a large object does not delay other objects.
        """
        if not link.waiting:
            self._retries.clear()
            return
        if express and not (link.copying or link.scan):
            return
        share, start, with_others = self._cluster.share, "", trio.current_time() >= self._retries.others_at
        while self._is_usable:
            remote, began = self._open_remote(), trio.current_time()
            found = await self._cluster.meta.read(ListBacklog(link.link_id, start, express=express, epoch=share.epoch))
            if not (page := found.waiting) and not found.skipped:
                break
            start = (found.skipped or page[-1].key) + "\x01"
            if not page:  # pause: reading pages of only other stewards' keys must not overload the Raft leader
                await trio.sleep(SLEEP_PER_STEP * (trio.current_time() - began) / share.fraction)
                continue
            await self._reload_settings(remote, max(self._checked_turn, *(waiting.turn for waiting in page)))
            if any(waiting.error for waiting in page):  # throttle: rereading failed keys must not overload the leader
                await trio.sleep((trio.current_time() - began) / share.fraction)
            for waiting in page:
                if express and waiting.key in self._queued:
                    self._queued.remove(waiting.key)
                    self._busy.pop(waiting.key).cancel()
                if self._is_due(waiting, with_others):
                    await self._start_sending_key(nursery, remote, waiting, express)

    def _is_due(self, waiting: BacklogEntry, with_others: bool) -> bool:
        is_free = self._is_usable and waiting.key not in self._busy
        return is_free and self._retries.is_due(waiting, trio.current_time(), with_others=with_others)

    async def _reload_settings(self, remote: RemoteTarget, turn: int) -> None:
        """Reload the bucket's replication rules, and confirm that the target's settings are unchanged. The result is
        valid for all backlog entries whose own `turn` is at most the argument `turn`.

        Raises Refused (LinkChanged) if `remote` is outdated. The steward then replaces this sender at its next poll.
        """
        found = await self._cluster.meta.read(GetReplication(self._link.bucket))
        if (await self._cluster.meta.read(GetTarget(self._link.target))).targets != (remote.target,):
            raise Refused("LinkChanged", f"the target {self._link.target!r} has been changed")
        self._cluster = dataclasses.replace(self._cluster, ancestors=found.ancestors)
        if turn >= self._checked_turn:  # another task may have loaded newer replication rules in the meantime
            routes = () if found.rules is None else found.rules.routes
            if routes != self._routes:
                self._retries.clear()
            self._checked_turn, self._routes = turn, routes

    async def _start_sending_key(
        self, nursery: trio.Nursery, remote: RemoteTarget, waiting: BacklogEntry, express: bool
    ) -> None:
        """Acquire a concurrency permit, and start the task that sends a key.

        If a permit is free, this does not yield to other trio tasks. Otherwise keys would finish as fast as they start,
        and their results would never fill a commit batch.
        """
        semaphore = remote.express_slots if express else remote.window
        try:
            semaphore.acquire_nowait()
        except trio.WouldBlock:
            await semaphore.acquire()
        nursery.start_soon(self._send_key, remote, waiting, express, semaphore)

    async def _send_key(
        self, remote: RemoteTarget, waiting: BacklogEntry, express: bool, semaphore: trio.Semaphore
    ) -> None:
        try:
            # Two loops scan the backlog (normal and high-priority), and the other may have started this key meanwhile.
            if self._is_due(waiting, with_others=True):
                with trio.CancelScope() as self._busy[waiting.key]:
                    await self._send_versions(remote, waiting, express)
                    del self._busy[waiting.key]
        finally:
            semaphore.release()

    async def _send_versions(self, remote: RemoteTarget, waiting: BacklogEntry, express: bool) -> None:
        try:
            while self._is_usable and await self._send_version(remote, waiting, express):
                query = ListBacklog(self._link.link_id, waiting.key, 1, express, epoch=0)
                page = (await self._cluster.meta.read(query)).waiting
                if not page or page[0].key != waiting.key:
                    break
                waiting = page[0]
        except TrilithError as error:
            self._log_failure(error)

    async def _send_version(self, remote: RemoteTarget, waiting: BacklogEntry, express: bool) -> bool:
        """Send one version and record the result. Returns whether the key may have more versions to send."""
        if waiting.turn > self._checked_turn:
            await self._reload_settings(remote, waiting.turn)
        cluster, link, key = self._cluster, self._link, waiting.key
        found = await cluster.find_version(
            link.bucket, key, VersionSelector(None if waiting.null else waiting.revision)
        )
        found_at = trio.current_time()
        if found is None or not _is_version_still_pending(waiting, found.version.delivery_on_link(link.link_id)):
            return False
        replica = Replica(cluster, remote, link.link_id, key, found)
        route = matching_replication_rule(self._routes, link.target, key, found.version.tags) or ReplicationRoute(
            link.target
        )
        record_progress = partial(self._record_delivery_progress, waiting)
        transfer = Transfer(remote, cluster.reads, cluster.new_call, record_progress, replica=replica, route=route)
        try:
            try:
                async with nullcontext() if express else self._connection_permit(remote, key):
                    is_stale = (
                        trio.current_time() > found_at + _RELOAD_VERSION_AFTER_S
                        and not await replica.is_source_unchanged()
                    )
                    if is_stale or not self._is_usable:
                        return True
                    result = await transfer.run()
            except TrilithError as error:
                if error.code == "StaleSteward":
                    raise
                await self._record_delivery_failure(waiting, transfer.delivery, error, transfer.wasted_uploads)
                return False
            await (
                self._record_missing_replica(waiting)
                if result is None
                else self._record_delivery_result(waiting, result, express)
            )
        except BaseException:
            if transfer.has_written and not remote.is_trilith:
                await self._requeue_key(key)
            raise
        if result is not None:
            self._retries.record_success(key)
        return not found.current

    @asynccontextmanager
    async def _connection_permit(self, remote: RemoteTarget, key: str) -> AsyncIterator[None]:
        """Hold one of the target's connection permits for a key. While the key waits for the permit, the loop that
        sends high-priority keys may take the key over."""
        self._queued.add(key)
        async with remote.slots:
            await trio.lowlevel.checkpoint_if_cancelled()
            self._queued.remove(key)
            yield

    async def _record_delivery_result(self, waiting: BacklogEntry, delivery: Delivery, express: bool) -> None:
        """Commit the result of replicating a version.

        The commit is batched with others only while more keys are in progress than there are connections, so that the
        wait for the batch leaves no connection idle.
        """
        if len(self._busy) > PARALLEL_KEYS_MAX and not express:
            await self._delivery_batches.add(RecordDelivery(waiting.key, waiting.revision, waiting.turn, delivery))
        else:
            await self._record_delivery(waiting, delivery)

    async def _record_delivery(
        self, waiting: BacklogEntry, delivery: Delivery, error: str = "", *, is_missing: bool = False
    ) -> None:
        version = (waiting.key, waiting.revision, waiting.turn)
        await self._cluster.meta.commit(RecordDelivery(*version, delivery, error, self._cluster.epoch, is_missing))

    async def _record_delivery_progress(self, waiting: BacklogEntry, delivery: Delivery) -> None:
        """Record the progress of an unfinished attempt. The state and the error of the previous attempt are kept."""
        await self._record_delivery(
            waiting, replace(delivery, state="failed" if waiting.failed else "pending"), waiting.error
        )

    async def _record_missing_replica(self, waiting: BacklogEntry) -> None:
        """Record that a version's replica is missing at the target, so that the version is sent again."""
        await self._record_delivery(waiting, Delivery(self._link.link_id, "superseded"), is_missing=True)

    async def _record_delivery_failure(
        self, waiting: BacklogEntry, delivery: Delivery, error: TrilithError, uploads: int
    ) -> None:
        """Record a failed attempt, unless the entire target is unusable.

        The version is marked FAILED only if a retry is unlikely to succeed.
        """
        if await self._probe_target():
            lasts = self._retries.record_failure(waiting, trio.current_time(), uploads=uploads)
            has_failed = lasts or waiting.failed or isinstance(error, Refused | Corrupt)
            delivery = replace(delivery, state="failed" if has_failed else "pending")
            await self._record_delivery(waiting, delivery, f"{error.code}: {error.message}")
            self._has_failed_since |= has_failed

    async def _requeue_key(self, key: str) -> None:
        """Mark a key for a recheck, so that the next steward sends its newest version again.

        An interrupted request may reach the target after another steward has sent newer versions, and not every store
        refuses such a late request.
        """
        with trio.move_on_after(_RECHECK_TIMEOUT_S, shield=True), suppress(TrilithError):
            await self._cluster.meta.commit(RequeueKey(self._link.link_id, key))

    def _log_failure(self, error: TrilithError) -> None:
        if error.code not in _CONCURRENT_CHANGE_CODES:
            _log.warning("replication_interrupted", bucket=self._link.bucket, code=error.code, reason=error.message)
            record_error(error, f"bucket {self._link.bucket}")


def _is_version_still_pending(waiting: BacklogEntry, delivery: Delivery | None) -> bool:
    """Return whether a version still needs to be sent as its backlog entry says.

    A version that was queued again since the entry was read may have to wait until an older version is sent.
    """
    if delivery is None or delivery.state in ("completed", "superseded"):
        return False
    return delivery.origin is None or delivery.origin.revision <= waiting.turn
