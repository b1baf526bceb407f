"""Runs the restores, clones and renames that clients have started. They take turns, one batch each."""

from collections.abc import Callable
from functools import partial

import trio

from api.core.data.readability import Readability
from api.runtime.workers.worker import Worker
from cluster.config import Config
from cluster.sealing import Sealer
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.queries.jobs import JobsFound, ListJobs

POLL_S = 1.0
"""How often the steward looks for new jobs, and tries those that wait (a person waits for the job)."""

type NoteDue = Callable[[int | None], None]


def jobs_worker(
    config: Config, meta: AccessMetadata, sealer: Sealer, readability: Readability, note_inventory: NoteDue, epoch: int
) -> Worker:
    """`note_inventory` gets the date from which an inventory is due, which the same query returns."""
    return Worker("bucket_jobs", partial(_step, config, meta, sealer, readability, note_inventory, epoch), POLL_S)


async def _step(
    config: Config, meta: AccessMetadata, sealer: Sealer, readability: Readability, note_inventory: NoteDue, epoch: int
) -> float:
    until = trio.current_time() + POLL_S
    found = await MetaCalls(meta, config.timings).read_or(ListJobs(), JobsFound(()))
    note_inventory(found.inventory_due_ms)
    if jobs := [*found.jobs]:
        from api.steward.job_batches import JobTurns  # imported late: most stewards never need access control

        turns = JobTurns(config, meta, sealer, readability)
        while jobs := [job for job in jobs if await turns.turn(job, epoch)]:
            if trio.current_time() >= until:
                break
    return until - trio.current_time()
