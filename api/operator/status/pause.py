"""The pause of a restored cluster in the status."""

from api.operator.status.report import Report, Survey, listed
from api.runtime.http.counters import Row
from metaraft.protocol.model import SpaceInfo

SILENCED = ("replication", "notifications", "bucket_snapshots", "rewrites")
"""Subjects without findings during the pause. Their work stands still, and their errors are the old cluster's."""

_PAUSED: Row[bool] = ("trilith_paused", "Whether this restored cluster waits for `trilith resume`.", float)


async def read(survey: Survey, space: SpaceInfo, report: Report) -> None:
    """Report the pause, which is a problem only if a disk needs the space."""
    survey.facts.paused = space.paused
    report.measure([_PAUSED], [space.paused])
    if not space.paused:
        return
    text = (
        "this cluster was restored, so replication, notifications, the audit webhook, schedules, lifecycle, rewrites "
        "and garbage collection are paused; resume them unless this is a practice"
    )
    report.add("advice", text, "resume")
    if full := [node.name for node in survey.daemons if node.nearly_full]:
        report.add("degraded", f"space is short on {listed(full)}, and none is freed during the pause", "resume")
