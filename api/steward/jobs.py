"""Runs the restore, clone and rename jobs that clients have started. Jobs are served round-robin, one batch each."""

from collections.abc import Callable
from functools import partial

import trio

from api.core.data.readability import ReadabilityChecker
from api.runtime.workers.worker import Worker
from cluster.config import Config
from cluster.sealing import Sealer
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.queries.jobs import ListJobs
lazy from api.steward.job_batches import JobBatchRunner

POLL_S = 1.0
"""How often the steward checks for new jobs and retries waiting jobs. It is short because a person is waiting for the
job."""

type OnInventoryDue = Callable[[int | None], None]


def jobs_worker(
    config: Config,
    meta: AccessMetadata,
    sealer: Sealer,
    readability: ReadabilityChecker,
    on_inventory_due: OnInventoryDue,
    epoch: int,
) -> Worker:
    """Return the worker that runs bucket jobs. `on_inventory_due` is called with the time at which the next inventory
    is due, which the query for jobs also returns."""
    return Worker("bucket_jobs", partial(_run_jobs, config, meta, sealer, readability, on_inventory_due, epoch), POLL_S)


async def _run_jobs(
    config: Config,
    meta: AccessMetadata,
    sealer: Sealer,
    readability: ReadabilityChecker,
    on_inventory_due: OnInventoryDue,
    epoch: int,
) -> float:
    until = trio.current_time() + POLL_S
    found = await MetaCalls(meta, config.timings).read(ListJobs())
    on_inventory_due(found.inventory_due_ms)
    if jobs := [*found.jobs]:
        turns = JobBatchRunner(config, meta, sealer, readability)
        while jobs := [job for job in jobs if await turns.run_next_batch(job, epoch)]:
            if trio.current_time() >= until:
                break
    return until - trio.current_time()
