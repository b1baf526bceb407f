"""The status section that reports that a restored cluster is paused."""

from api.operator.status.report import SectionReport, StatusInputs, join_names
from api.runtime.http.counters import MetricDefinition
from metaraft.protocol.model import SpaceInfo

SECTIONS_SILENT_WHILE_PAUSED = ("replication", "notifications", "bucket_snapshots", "rewrites")
"""The status sections that report nothing while the cluster is paused after a restore.

Their work is suspended, and their stored errors are from before the restore.
"""

_PAUSED: MetricDefinition[bool] = ("trilith_paused", "Whether this restored cluster waits for `trilith resume`.", float)


async def read(survey: StatusInputs, space: SpaceInfo, report: SectionReport) -> None:
    """Report that the cluster is paused after a restore. A paused cluster deletes no files, which is a problem only if
    a disk needs the space."""
    survey.facts.paused = space.paused
    report.add_metrics([_PAUSED], [space.paused])
    if not space.paused:
        return
    text = (
        "this cluster was restored or promoted, so replication, notifications, the audit webhook, schedules, "
        "lifecycle, rewrites and garbage collection are paused; resume them unless this is a test restore"
    )
    report.add("advice", text, "resume")
    if full := [node.name for node in survey.daemons if node.nearly_full]:
        report.add(
            "degraded",
            f"free space is low on {join_names(full)}, and none is freed while the cluster is paused",
            "resume",
        )
