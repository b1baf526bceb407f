"""The background jobs of the steward, and the one loop that runs them.

A step may fail or be cancelled at any point, so it must be safe to repeat. A job that has to continue under another
steward stores its cursor and its progress in the metadata, through commands that carry the epoch of the lease.
"""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass

import trio

from cluster.errors import TrilithError
from cluster.limits import Timings
from cluster.log import get_logger

_log = get_logger("steward")


@dataclass(frozen=True, slots=True)
class Job:
    """Work that the steward repeats. `step` does what is due, and returns the seconds until the next step.

    A step that raises TrilithError is retried after `timings.reconnect_s`. That backoff doubles with each further
    failure, up to `backoff_s_max`. The first step runs after `delay_s`.
    """

    name: str
    step: Callable[[], Awaitable[float]]
    backoff_s_max: float
    delay_s: float = 0.0


async def run_jobs(jobs: Iterable[Job], timings: Timings) -> None:
    """Run jobs concurrently until cancelled. Returns when a step finds that another steward holds the lease."""
    async with trio.open_nursery() as nursery:
        for job in jobs:
            nursery.start_soon(_repeat, job, timings, nursery.cancel_scope)


async def _repeat(job: Job, timings: Timings, all_jobs: trio.CancelScope) -> None:
    """Run one job. An error code is logged once, until a step succeeds or fails with another code."""
    wait_s, logged = job.delay_s, ""
    while True:
        await trio.sleep(max(0.0, wait_s))
        try:
            wait_s, logged = await job.step(), ""
        except TrilithError as error:
            if error.code != logged:
                _log.warning("job_failed", job=job.name, code=error.code, reason=error.message)
            if error.code == "StaleSteward":
                all_jobs.cancel()
            wait_s = min(2 * wait_s if logged else timings.reconnect_s, job.backoff_s_max)
            logged = error.code
