"""The backlog of garbage collection in the status, as the steward reports it (`api.steward.garbage_backlog`)."""

import time

from api.operator.schema import BacklogFacts, Severity
from api.operator.status.report import SectionReport, StatusInputs, join_names
from api.runtime.http.counters import MetricDefinition
from cluster.text import human_seconds, plural

BEHIND_S = 900.0
"""How long garbage must be overdue, in addition to `timings.horizon_s`, before the status reports that garbage
collection is behind.

A restarted daemon deletes nothing for `horizon_s`, and that delay needs no action by an administrator.
"""

_OLDEST: MetricDefinition[int] = (
    "trilith_garbage_oldest_due_seconds",
    "How long the oldest garbage has been due for deletion.",
    float,
)


def read(survey: StatusInputs, report: SectionReport) -> None:
    """Report the backlog of garbage collection. Falling behind is a problem only if a disk needs the space."""
    if (state := survey.workers.garbage) is None:
        return
    age_s = 0 if state.due_at is None or not state.chunks else max(0, int(time.time() - state.due_at))
    backlog = BacklogFacts.with_time_estimate("garbage", "chunk", state.chunks, state.per_s or None)
    backlog.oldest_s = age_s
    if state.chunks and not survey.serving_disks.keys() >= {*state.skipped_disks}:
        backlog.seconds_left = None
    report.backlogs.append(backlog)
    report.add_metrics([_OLDEST], [age_s])
    if state.chunks and age_s >= BEHIND_S + survey.config.timings.horizon_s:
        left = plural(state.chunks, "chunk is", "chunks are")
        text = f"garbage collection is behind: {left} due for deletion, the oldest for {human_seconds(age_s)}"
        if names := [node.name for node in survey.daemons if node.disk_id in state.skipped_disks]:
            text += f"; it is waiting for {join_names(names)}"
        severity: Severity = "degraded" if any(node.nearly_full for node in survey.daemons) else "advice"
        report.add(severity, text, "disk", "list")
