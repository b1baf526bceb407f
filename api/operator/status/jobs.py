"""The status section for running restore, clone and rename jobs."""

import time

from api.core.operations.jobs.running import running_jobs
from api.operator.schema import JobFacts, Severity
from api.operator.status.report import FAILING_S, SectionReport, StatusInputs
from api.runtime.http.counters import MetricDefinition
from cluster.text import plural
from metaraft.protocol.model import SpaceInfo

STALLED_S = 60
"""The time without progress after which a job counts as stuck. If the steward (the process that runs the job) fails,
another one takes over within seconds."""

_JOBS: tuple[MetricDefinition[list[JobFacts]], ...] = (
    ("trilith_jobs", "Running restores, clones and renames.", len),
    (
        "trilith_jobs_changed_keys",
        "Object keys that the running jobs have changed.",
        lambda jobs: sum(one.changed for one in jobs),
    ),
    (
        "trilith_jobs_skipped_keys",
        "Object keys that the running jobs have skipped.",
        lambda jobs: sum(one.skipped for one in jobs),
    ),
    (
        "trilith_jobs_stalled_seconds",
        "The longest time for which a running job has made no progress.",
        lambda jobs: max((one.stalled_s for one in jobs), default=0),
    ),
)


async def read(survey: StatusInputs, _space: SpaceInfo, report: SectionReport) -> None:
    """Report each running job."""
    found = []
    for job in await running_jobs(survey.calls):
        scope, counts, idle_s = job.scope, job.counts, int(abs(time.time() - job.changed_ms / 1000))
        found.append(JobFacts(job.job_id, scope.kind, scope.bucket, counts.changed, counts.skipped, idle_s, job.error))
        text = f"job {job.job_id}, a {scope.kind} of the bucket {scope.bucket}: {plural(counts.changed, 'key')} done"
        text += f", {counts.skipped:,} skipped" if counts.skipped else ""
        if job.error:
            severity: Severity = "degraded" if idle_s >= FAILING_S else "advice"
            words = ("job", "show", scope.bucket, str(job.job_id))
            report.add(severity, f"{text}; it is blocked: {job.error!r}", *words, since_ms=job.changed_ms)
        elif idle_s >= STALLED_S:
            report.add_stalled(f"{text}; it is making no progress", job.changed_ms)
        else:
            report.add("fact", text)
    survey.facts.jobs = found
    report.add_metrics(_JOBS, [found])
