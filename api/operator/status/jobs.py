"""The running restores, clones and renames in the status."""

import time
from collections.abc import Sequence

from api.operations.jobs.running import running_jobs
from api.operator.schema import JobFacts
from cluster.errors import TrilithError
from cluster.text import plural
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata

STALLED_S = 60
"""A job that has not advanced for this long is stuck (chosen: a new steward takes over in seconds)."""

_NAMED_MAX = 5


async def read_jobs(meta: Metadata, deadline: float) -> list[JobFacts] | None:
    """The facts of each running job, or None if the metadata does not respond."""
    try:
        jobs = await running_jobs(MetaCalls(meta, until=deadline))
    except TrilithError:
        return None
    now_ms = int(time.time() * 1000)
    return [
        JobFacts(
            id=job.job_id,
            kind=job.scope.kind,
            bucket=job.scope.bucket,
            changed=job.counts.changed,
            skipped=job.counts.skipped,
            stalled_s=max(0, now_ms - job.changed_ms) // 1000,
            obstacle=job.error,
        )
        for job in jobs
    ]


def job_notes(jobs: Sequence[JobFacts]) -> list[str]:
    """A line for each of the first jobs; those that are stuck come first."""
    notes = [_note(one) for one in sorted(jobs, key=lambda one: -one.stalled_s)[:_NAMED_MAX]]
    more = len(jobs) - len(notes)
    return [*notes, f"{plural(more, 'more job is', 'more jobs are')} running"] if more else notes


def _note(facts: JobFacts) -> str:
    note = f"job {facts.id}, a {facts.kind} of the bucket {facts.bucket}: {plural(facts.changed, 'key')} done"
    note += f", {facts.skipped:,} skipped" if facts.skipped else ""
    if facts.obstacle:
        return f"{note}; it waits: {facts.obstacle!r}"
    if facts.stalled_s >= STALLED_S:
        return f"{note}; it has not advanced for {facts.stalled_s:,} s: see the steward's log"
    return note
