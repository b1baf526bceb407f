"""The background work that waits for `trilith resume` in a cluster that was restored, promoted or copied.

* Replication, notifications, scheduled backups and the audit webhook would write to the targets of the original.
* Garbage collection would delete files that a newer state of the metadata references.
* Lifecycle rules, and the schedules and the expiry of snapshots, would remove the old data that the owner wants back.
* Rewrites and inventory reports would use space that cannot be freed during the pause.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from urllib.parse import urlsplit

import msgspec
import trio

from api.core.data.nodes import Nodes
from api.core.data.space import PAUSE_POLL_S
from api.core.events.notifications.lag import group_subscriptions_by_target
from api.core.feed.watch import read_feeds
from api.core.operations.replication.states import read_replication_progress, replication_link_states
from api.runtime.workers.worker import Worker, record_worker_paused
from cluster.config import Config
from cluster.errors import TrilithError
from cluster.local.copied import is_marked_as_copy, remove_copy_mark
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.queries.backups import ListBackups
from metaraft.protocol.queries.targets import ListTargets


class PausedWork(msgspec.Struct, frozen=True):
    """Background work that is paused after a restore and starts when the cluster is resumed, for some `buckets` or for
    the whole cluster.

    `target` is the external system that the work sends data to, if any.
    """

    kind: str
    buckets: tuple[str, ...] = ()
    target: str = ""


def pausable(worker: Worker, nodes: Nodes, while_paused: Callable[[], Awaitable[None]] | None = None) -> Worker:
    """Wrap a worker so that it does nothing until a paused cluster is resumed. Use it for workers that contact other
    systems or delete data.

    While the cluster is paused, `while_paused` is called instead of the worker's step.
    """

    async def step() -> float:
        is_paused = await nodes.space.is_paused()
        record_worker_paused(is_paused=is_paused)
        if is_paused and while_paused is not None:
            await while_paused()
        return PAUSE_POLL_S if is_paused else await worker.step()

    return replace(worker, step=step)


async def resume_harmless_copy(config: Config, meta: MetaCalls) -> None:
    """End the pause of a copied server that sends nothing to other systems, so that such a move needs no command."""
    while is_marked_as_copy(config):
        with suppress(TrilithError, OSError):
            if not await list_outgoing_work(meta, config):
                remove_copy_mark(config)
            return
        await trio.sleep(PAUSE_POLL_S)


async def list_outgoing_work(meta: MetaCalls, config: Config) -> list[PausedWork]:
    """List the background work that sends data to other systems."""
    work = []
    links, subscribed = (
        replication_link_states(await read_replication_progress(meta)),
        group_subscriptions_by_target(await read_feeds(meta)),
    )
    addresses = {}
    for target in (await meta.read(ListTargets())).targets:
        addresses[target.name] = f"{_server_url(target.url)}/{target.bucket}".rstrip("/")
        named = f"{target.name} ({addresses[target.name]})"
        if buckets := tuple(link.bucket for link in links if link.target == target.name):
            work.append(PausedWork("replication", buckets, named))
        if buckets := tuple(feed.bucket for feed, _ in subscribed.get(target.name, ())):
            work.append(PausedWork("notifications", buckets, named))
    for record in (await meta.read(ListBackups())).records:
        if record.schedule is not None:
            address = addresses.get(record.destination.removeprefix("target:").partition("/")[0])
            work.append(PausedWork("scheduled backups", (), record.destination + (f" ({address})" if address else "")))
    if config.audit.enabled and config.audit.webhook:
        work.append(PausedWork("audit log", (), _server_url(config.audit.webhook)))
    return work


def _server_url(url: str) -> str:
    """Return the scheme, host and port of a URL, without its credentials and its path, which may be secret too."""
    parts = urlsplit(url)
    return f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"
