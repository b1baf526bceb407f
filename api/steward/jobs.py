"""Runs the restore, clone and rename jobs that clients have started. Jobs are served round-robin, one batch each."""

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
"""How often the steward checks for new jobs and retries waiting jobs. It is short because a person is waiting for the
job."""

type NoteDue = Callable[[int | None], None]


def jobs_worker(
    config: Config, meta: AccessMetadata, sealer: Sealer, readability: Readability, note_inventory: NoteDue, epoch: int
) -> Worker:
    """Return the worker that runs bucket jobs. `note_inventory` is called with the time at which the next inventory is
    due, which the query for jobs also returns."""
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
