"""The status section that reports that a restored cluster is paused."""

from api.operator.status.report import Report, Survey, listed
from api.runtime.http.counters import Row
from metaraft.protocol.model import SpaceInfo

SILENCED = ("replication", "notifications", "bucket_snapshots", "rewrites")
"""The sections that report no findings while the cluster is paused.

Their work is suspended, and their stored errors are from before the restore.
"""

_PAUSED: Row[bool] = ("trilith_paused", "Whether this restored cluster waits for `trilith resume`.", float)


async def read(survey: Survey, space: SpaceInfo, report: Report) -> None:
    """Report that the cluster is paused, which is a problem only if a disk needs the space."""
    survey.facts.paused = space.paused
    report.measure([_PAUSED], [space.paused])
    if not space.paused:
        return
    text = (
        "this cluster was restored, so replication, notifications, the audit webhook, schedules, lifecycle, "
        "rewrites and garbage collection are paused; resume them unless this is a test restore"
    )
    report.add("advice", text, "resume")
    if full := [node.name for node in survey.daemons if node.nearly_full]:
        report.add(
            "degraded", f"free space is low on {listed(full)}, and none is freed while the cluster is paused", "resume"
        )
