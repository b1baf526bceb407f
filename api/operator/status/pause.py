"""The status section that reports that a restored or copied cluster is paused."""

from api.operator.status.report import SectionReport, StatusInputs, join_names
from api.runtime.http.counters import MetricDefinition
from cluster.local.copied import is_marked_as_copy
from metaraft.protocol.model import SpaceInfo

SECTIONS_SILENT_WHILE_PAUSED = ("replication", "notifications", "bucket_snapshots", "rewrites")
"""The status sections that report nothing while the cluster is paused after a restore.

Their work is suspended, and their stored errors are from before the restore.
"""

_WORK = "replication, notifications, the audit webhook, schedules, lifecycle, rewrites and garbage collection"

_PAUSED: MetricDefinition[bool] = ("trilith_paused", "Whether this cluster waits for `trilith resume`.", float)


async def read(survey: StatusInputs, space: SpaceInfo, report: SectionReport) -> None:
    """Report that the cluster is paused. That is a problem for a copy, because a move pauses a server unasked.

    A paused cluster deletes no files, which is a problem only if a disk needs the space.
    """
    survey.facts.paused = space.paused
    report.add_metrics([_PAUSED], [space.paused])
    if not space.paused:
        return
    if is_marked_as_copy(survey.config):
        text = f"this server runs on a copy of its folders, so {_WORK} are paused; resume them if the original is gone"
        report.add("degraded", text, "resume")
    else:
        text = (
            f"this cluster was restored or promoted, so {_WORK} are paused; resume them unless this is a test restore"
        )
        report.add("advice", text, "resume")
    if full := [node.name for node in survey.daemons if node.nearly_full]:
        report.add(
            "degraded",
            f"free space is low on {join_names(full)}, and none is freed while the cluster is paused",
            "resume",
        )
