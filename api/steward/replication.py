"""Replicates buckets: runs a sender for each link, and the searches for existing versions.

Each link has tasks of its own, so a target that is down or slow delays no other.
"""

from collections.abc import Collection
from functools import partial
from typing import TYPE_CHECKING

import trio

from api.events.registry import read_targets
from api.events.targets import destination_of
from api.operations.object_reads import Reads
from api.operations.replication.states import read_links
from api.replication.source import Cluster
from api.workers.throttle import throttled
from api.workers.worker import Worker, note_error, note_round
from cluster import import_lazily
from cluster.config import Config
from cluster.errors import TrilithError
from cluster.log import get_logger
from cluster.sealing import Sealer
from cluster.tasks import open_tasks
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.replication import AdvanceLink
from metaraft.protocol.replication import Link
from metaraft.protocol.targets import Target

if TYPE_CHECKING:
    from api.replication import link as senders
    from api.replication import target as remotes
else:  # the S3 client takes megabytes, and most clusters replicate nothing
    senders = import_lazily("api.replication.link")
    remotes = import_lazily("api.replication.target")

POLL_S = 0.25
"""How often the steward reads the links (chosen). It bounds the delay of a version in an idle link."""

IDLE_POLL_S = 0.5
"""The same while the cluster has no links. It bounds the delay of the first link."""

RETRY_S = 2.0
"""The pause after an error (chosen)."""

SLEEP_PER_STEP = 1.0
"""The search for existing versions works half of the time (chosen)."""

_log = get_logger("steward")


def replication_worker(config: Config, meta: Metadata, reads: Reads, sealer: Sealer, epoch: int) -> Worker:
    cluster = Cluster(config.cluster_id, MetaCalls(meta, config.timings), reads, config.timings, epoch)
    return Worker("replication", _Links(cluster, sealer).run, RETRY_S)


class _Links:
    """The tasks of all links."""

    def __init__(self, cluster: Cluster, sealer: Sealer) -> None:
        self._cluster = cluster
        self._sealer = sealer
        self._links: dict[int, Link] = {}
        self._polled = trio.Event()
        self._tasks: dict[int, tuple[Target, trio.CancelScope]] = {}
        self._remotes: dict[Target, remotes.Remote] = {}

    async def run(self) -> float:
        """Work until the metadata fails. All transfers stop then, because another steward may take over."""
        try:
            async with open_tasks() as nursery:
                nursery.start_soon(self._advance)
                while True:
                    await self._poll(nursery)
                    note_round()
                    await trio.sleep(POLL_S if self._links else IDLE_POLL_S)
        finally:
            self._tasks.clear()
            self._close_remotes(())

    async def _poll(self, nursery: trio.Nursery) -> None:
        """Start the senders of new links, and stop those whose link or target has changed."""
        cluster = self._cluster
        links = {link.link_id: link for link, _ in (await read_links(cluster.meta)).links}
        targets = {one.name: one for one in await read_targets(cluster.meta)} if links else {}
        wanted = {
            one.link_id: targets[one.target] for one in links.values() if not one.removed and one.target in targets
        }
        self._links = links
        for link_id, (target, scope) in list(self._tasks.items()):
            if wanted.get(link_id) != target:
                scope.cancel()
        for link_id in wanted.keys() - self._tasks.keys():
            self._tasks[link_id] = wanted[link_id], trio.CancelScope()
            nursery.start_soon(self._send, links[link_id])
        self._close_remotes({target for target, _ in self._tasks.values()})
        self._polled.set()
        self._polled = trio.Event()

    async def _send(self, link: Link) -> None:
        target, scope = self._tasks[link.link_id]
        with scope:
            sender = senders.LinkSender(self._cluster, link, partial(self._remote, target))
            await sender.run(partial(self._next_poll, link.link_id))
        del self._tasks[link.link_id]

    async def _next_poll(self, link_id: int) -> Link:
        while True:
            await self._polled.wait()
            if (link := self._links.get(link_id)) is not None:
                return link

    def _remote(self, target: Target) -> "remotes.Remote":
        """The links to one target share its connections and its bandwidth. Raises Refused (NoClusterKey)."""
        if target not in self._remotes:
            self._remotes[target] = remotes.Remote(target, destination_of(target, self._sealer))
        return self._remotes[target]

    def _close_remotes(self, but: Collection[Target]) -> None:
        for target in self._remotes.keys() - but:
            self._remotes.pop(target).close()

    async def _advance(self) -> None:
        """Search for existing versions, and delete the backlogs of removed links."""
        while True:
            due = [link for link in self._links.values() if link.removed or link.scan is not None]
            for link in due:
                try:
                    async with throttled(SLEEP_PER_STEP):
                        await self._cluster.meta.commit(AdvanceLink(link.link_id, self._cluster.epoch))
                except TrilithError as error:
                    _log.warning("replication_interrupted", code=error.code, reason=error.message)
                    note_error(error, f"bucket {link.bucket}")
                    await trio.sleep(RETRY_S)
            if not due:
                await self._polled.wait()
