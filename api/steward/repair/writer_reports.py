"""Restores the chunks that writers have reported as under-replicated
(`api.core.data.late_acks.UnderReplicationReporter`).

A daemon keeps a report until the steward has handled it, so a new steward finds the remaining reports.

If a chunk cannot be restored, the steward records that in the metadata before the reports are discarded. The status is
then degraded until a replica scan finds all replicas.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

import trio

from api.core.data.nodes import Nodes
from api.runtime.workers.worker import record_error
from api.steward.repair.replicas import RestoreResult
from api.steward.repair.scan_triggers import ReplicaScanTriggers
from cluster.errors import TrilithError
from cluster.limits import Timings

COPY_ATTEMPTS = 3
"""Number of attempts to copy a chunk that a writer has reported as under-replicated, `timings.reconnect_s` apart. After
that, the chunk waits for a replica scan."""

type RestoreChunks = Callable[[Sequence[bytes]], Awaitable[RestoreResult]]
"""A function that restores the missing replicas of the chunks with the given ids."""

type OnUnrepaired = Callable[[int], Awaitable[None]]
"""A callback that receives the number of chunks that are still under-replicated."""


async def restore_under_replicated(
    nodes: Nodes, timings: Timings, restore: RestoreChunks, on_unrepaired: OnUnrepaired
) -> bool:
    """Restore the under-replicated chunks in one page of each daemon's reports, and return whether more reports are
    waiting.

    `on_unrepaired` is called if a chunk still has too few replicas, or has a replica that should move to another zone.
    Raises the errors of `restore` and `on_unrepaired`; the daemon then keeps its reports.
    """
    reporting = {state.disk_id for state in nodes.status() if state.status is not None and state.status.short}
    waiting = False
    for node in [node for node in nodes.responding_daemons() if node.disk_id in reporting]:
        try:
            chunk_ids, more = await node.next_under_replicated(
                deadline=trio.current_time() + timings.metadata_deadline_s
            )
        except TrilithError as error:
            record_error(error, node.name)
            continue
        if not chunk_ids:
            continue
        await _restore_with_retries(chunk_ids, timings, restore, on_unrepaired)
        with suppress(TrilithError):  # after an error the same reports are read again
            await node.next_under_replicated(chunk_ids, deadline=trio.current_time() + timings.metadata_deadline_s)
            waiting |= more
    return waiting


async def confirm_replica_scan(nodes: Nodes, timings: Timings, triggers: ReplicaScanTriggers) -> None:
    """If a daemon has lost reports of under-replicated chunks, notify it once a replica scan has run since then,
    because that scan finds the same chunks. Until then, the cluster's status is degraded."""
    for node in nodes.responding_daemons():
        if (
            (status := nodes.last_status(node))
            and status.awaits_count
            and triggers.has_scanned_since_lost_reports(status)
        ):
            with suppress(TrilithError):  # the next attempt to confirm the result of the replica scan retries this
                await node.next_under_replicated(
                    dropped_before_scan=status.short_dropped, deadline=trio.current_time() + timings.connect_s
                )


async def _restore_with_retries(
    chunk_ids: Sequence[bytes], timings: Timings, restore: RestoreChunks, on_unrepaired: OnUnrepaired
) -> None:
    """Restore the chunks, retrying those that fail, and call `on_unrepaired` if work remains."""
    work = await restore(chunk_ids)
    crowded, without_disk = work.crowded, 0
    for _ in range(COPY_ATTEMPTS - 1):
        if not work.failed:
            break
        without_disk += work.under_replicated - len(work.failed)
        await trio.sleep(timings.reconnect_s)
        work = await restore(work.failed)
    if work.under_replicated or without_disk or crowded:
        await on_unrepaired(work.under_replicated + without_disk)
