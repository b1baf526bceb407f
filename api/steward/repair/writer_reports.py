"""Restores the chunks that writers have reported as under-replicated (`api.core.data.late_acks.ShortReports`).

A daemon keeps a report until the steward has handled it, so a new steward finds the remaining reports.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

import trio

from api.core.data.nodes import Nodes
from api.runtime.workers.worker import note_error
from api.steward.repair.replicas import Work
from api.steward.repair.scan_triggers import CountTriggers
from cluster.errors import TrilithError
from cluster.limits import Timings

TRIES = 3
"""Number of attempts to copy a reported chunk, `timings.reconnect_s` apart. After that, the chunk waits for a replica
scan."""

type Restore = Callable[[Sequence[bytes]], Awaitable[Work]]
"""A function that restores the missing replicas of the chunks with the given ids."""

type OnLeft = Callable[[int], Awaitable[None]]
"""A callback that receives the number of chunks that are still under-replicated."""


async def restore_short(nodes: Nodes, timings: Timings, restore: Restore, on_left: OnLeft) -> bool:
    """Restore the under-replicated chunks in one page of each daemon's reports, and return whether more reports are
    waiting.

    `on_left` is called if a chunk still has too few replicas, or has a replica that should move to another zone. Raises
    the errors of `restore` and `on_left`; the daemon then keeps its reports.
    """
    reporting = {state.disk_id for state in nodes.status() if state.status is not None and state.status.short}
    waiting = False
    for node in [node for node in nodes.responding() if node.disk_id in reporting]:
        try:
            chunk_ids, more = await node.next_short(deadline=trio.current_time() + timings.metadata_deadline_s)
        except TrilithError as error:
            note_error(error, node.name)
            continue
        if not chunk_ids:
            continue
        await _restore_all(chunk_ids, timings, restore, on_left)
        with suppress(TrilithError):  # after an error the same reports are read again
            await node.next_short(chunk_ids, deadline=trio.current_time() + timings.metadata_deadline_s)
            waiting |= more
    return waiting


async def confirm_count(nodes: Nodes, timings: Timings, triggers: CountTriggers) -> None:
    """Notify each daemon that has lost reports once a replica scan has covered the loss. Until then, the status is
    degraded."""
    for node in nodes.responding():
        if (status := nodes.last_status(node)) and status.awaits_count and triggers.is_counted(status):
            with suppress(TrilithError):  # the next call tries again
                await node.next_short(counted=status.short_dropped, deadline=trio.current_time() + timings.connect_s)


async def _restore_all(chunk_ids: Sequence[bytes], timings: Timings, restore: Restore, on_left: OnLeft) -> None:
    """Restore the chunks, retrying those that fail, and call `on_left` if work remains."""
    work = await restore(chunk_ids)
    crowded, without_disk = work.crowded, 0
    for _ in range(TRIES - 1):
        if not work.failed:
            break
        without_disk += work.short - len(work.failed)
        await trio.sleep(timings.reconnect_s)
        work = await restore(work.failed)
    if work.short or without_disk or crowded:
        await on_left(work.short + without_disk)
