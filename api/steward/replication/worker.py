"""Replicates buckets: runs a sender for each link (a bucket and a target), and the scans for existing versions.

Each link has its own tasks, so a target that is down or slow does not delay other targets. Each steward sends the
object keys in its slices (its assigned parts of all keys). It hands slices over to another steward only after the
target has responded to all its requests, so that requests cannot arrive out of order.

Two tasks of a link are not divided: the scan for existing versions, and the verification. They belong to one slice,
which follows from the link's id. An error is stored with the affected slices, so the status can name the stewards that
have it, and a requested check is complete only when all slices have answered.
"""

from collections.abc import Collection
from functools import partial

import trio

from api.core.events.registry import read_targets
from api.core.events.targets import decrypt_target_destination
from api.core.operations.object_reads import ObjectReads
from api.core.operations.replication.states import read_replication_progress
from api.runtime.workers.throttle import SharedBandwidthLimiter, throttled
from api.runtime.workers.worker import Worker, record_error, record_worker_loop_iteration
from api.steward.replication.source import SourceCluster
from cluster.config import Config
from cluster.errors import TrilithError, Unavailable
from cluster.idle import record_activity, sleep_while_idle
from cluster.log import get_logger
from cluster.sealing import Sealer
from cluster.tasks import open_unwrapping_nursery
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.replication import AdvanceLink
from metaraft.protocol.replication import Link
from metaraft.protocol.slices import Share
from metaraft.protocol.targets import Target
lazy from api.steward.replication import link as senders
lazy from api.steward.replication import target as remotes

POLL_S = 0.25
"""How often the steward polls the replication links. It bounds the delay of a new version in an idle link."""

IDLE_POLL_S = 0.5
"""How often the steward polls while the cluster has no replication links. It bounds the delay of the first link."""

SLOW_POLLING_AFTER_S = 10.0
"""The idle time after which each steward polls the replication links less often, so that all stewards together poll
only as often as one.

Idle means that no link has a backlog or has changed.
"""

RETRY_S = 2.0
"""The pause before the replication worker retries after an error."""

SLEEP_PER_STEP = 1.0
"""The ratio of sleep to work in the scan for existing versions. With 1.0, the scan is active half of the time."""

_log = get_logger("steward")


def replication_worker(config: Config, meta: Metadata, reads: ObjectReads, sealer: Sealer, share: Share) -> Worker:
    cluster = SourceCluster(config.cluster_id, MetaCalls(meta, config.timings), reads, config.timings, share)
    links = _LinkManager(cluster, sealer)
    return Worker("replication", links.run, RETRY_S, finish=links.finish)


class _LinkManager:
    """Starts and stops the sender tasks of all replication links."""

    def __init__(self, cluster: SourceCluster, sealer: Sealer) -> None:
        self._cluster = cluster
        self._sealer = sealer
        self._links: dict[int, Link] = {}
        self._polled = trio.Event()
        self._tasks: dict[int, tuple[Target, trio.CancelScope]] = {}
        self._remotes: dict[Target, remotes.RemoteTarget] = {}
        self._changed_at = trio.current_time()
        self._is_finishing = False

    async def run(self) -> float:
        """Replicate until a metadata request fails. All transfers then stop, because another steward may take over."""
        try:
            async with open_unwrapping_nursery() as nursery:
                nursery.start_soon(self._scan_for_existing_versions)
                while True:
                    await self._poll_links(nursery)
                    record_worker_loop_iteration()
                    is_quiet = trio.current_time() > self._changed_at + SLOW_POLLING_AFTER_S
                    pause_s = POLL_S if self._links else IDLE_POLL_S
                    await sleep_while_idle(pause_s / self._cluster.share.fraction if is_quiet else pause_s)
        finally:
            self._tasks.clear()
            self._close_unused_target_clients(())

    async def finish(self) -> None:
        """Stop sending, and wait for the outstanding responses, up to the timeout of a connection to a target."""
        self._is_finishing, began = True, trio.current_time()
        for remote in self._remotes.values():
            remote.stop()
        for remote in list(self._remotes.values()):
            with trio.move_on_at(began + remotes.CONNECTION_TIMEOUT_S):
                await remote.wait_for_responses()

    async def _poll_links(self, nursery: trio.Nursery) -> None:
        """Start the senders of new links, and stop those whose link or target has changed."""
        cluster = self._cluster
        # Apply a fixed timeout: slow disk syncs extend the deadline of a metadata read, but not the time for which this
        # steward stays responsible for its share of the object keys.
        with trio.move_on_at(cluster.meta.deadline() + POLL_S) as reading:
            links = {link.link_id: link for link, _ in (await read_replication_progress(cluster.meta)).links}
            targets = {one.name: one for one in await read_targets(cluster.meta)} if links else {}
        if reading.cancelled_caught:
            raise Unavailable("DeadlineExceeded", "the metadata members respond too slowly for replication to continue")
        wanted = {
            one.link_id: targets[one.target] for one in links.values() if not one.removed and one.target in targets
        }
        if links != self._links or any(link.waiting for link in links.values()):
            self._links, self._changed_at = links, trio.current_time()
            record_activity()
        for link_id, (target, scope) in list(self._tasks.items()):
            if wanted.get(link_id) != target:
                scope.cancel()
        for link_id in wanted.keys() - self._tasks.keys():
            self._tasks[link_id] = wanted[link_id], trio.CancelScope()
            nursery.start_soon(self._run_sender, links[link_id])
        self._close_unused_target_clients({target for target, _ in self._tasks.values()})
        self._polled.set()
        self._polled = trio.Event()

    async def _run_sender(self, link: Link) -> None:
        target, scope = self._tasks[link.link_id]
        with scope:
            sender = senders.LinkSender(self._cluster, link, partial(self._get_target_client, target))
            await sender.run(partial(self._wait_for_next_link_poll, link.link_id))
        del self._tasks[link.link_id]

    async def _wait_for_next_link_poll(self, link_id: int) -> Link:
        while True:
            await self._polled.wait()
            if (link := self._links.get(link_id)) is not None:
                return link

    def _get_target_client(self, target: Target) -> remotes.RemoteTarget:
        """Return the client for a target. All links to one target share its connections and its bandwidth limit.

        Raises Refused (NoClusterKey) if the target's credentials cannot be decrypted.
        """
        if target not in self._remotes:
            share = self._cluster.share
            pace = SharedBandwidthLimiter(self._cluster.meta, share, f"target {target.name} {target.bytes_per_s}")
            self._remotes[target] = remotes.RemoteTarget(
                target, decrypt_target_destination(target, self._sealer), pace, share.fraction
            )
            if self._is_finishing:
                self._remotes[target].stop()
        return self._remotes[target]

    def _close_unused_target_clients(self, keep: Collection[Target]) -> None:
        for target in self._remotes.keys() - keep:
            self._remotes.pop(target).close()

    async def _scan_for_existing_versions(self) -> None:
        """Run the scans for existing versions, and delete the backlogs of removed links, until cancelled."""
        while True:
            tended = filter(self._cluster.is_responsible_for, self._links.values())
            due = [link for link in tended if link.removed or link.scan is not None]
            for link in due:
                try:
                    async with throttled(SLEEP_PER_STEP):
                        await self._cluster.meta.commit(AdvanceLink(link.link_id, self._cluster.epoch))
                except TrilithError as error:
                    _log.warning("replication_interrupted", code=error.code, reason=error.message)
                    record_error(error, f"bucket {link.bucket}")
                    await trio.sleep(RETRY_S)
            if not due:
                await self._polled.wait()
