"""The scrub of all disks in the status."""

import math

from api.http.counters import Row
from api.operator.schema import BacklogFacts
from api.operator.status.report import Report, Survey, listed
from chunkd.protocol.messages import NodeStatus
from cluster.text import human_seconds

LATE_SHARE = 0.1
"""A scrub that is behind by this share of its period does not keep that period (chosen). A smaller delay comes from a
busy day or from a repair."""

_LATE: Row[NodeStatus] = (
    "trilith_disk_scrub_late_seconds",
    "How far the scrub is behind its schedule.",
    lambda status: status.verifier.scrub_late_s,
)


def report_scrub(survey: Survey, report: Report) -> None:
    """Report what the present scrubs have left, and the disks whose scrub is late."""
    period_s = survey.config.timings.chunk_scrub_s
    if disks := [scrub_backlog(status, period_s) for status in survey.statuses]:
        times = [one.seconds_left for one in disks if one.seconds_left is not None]
        left, per_s = sum(one.left for one in disks), sum(one.per_s or 0 for one in disks)
        total = BacklogFacts.of("scrub", "replica", left, per_s)
        total.seconds_left = max(times) if len(times) == len(disks) else None  # no disk can scrub for another
        report.backlogs.append(total)
    behind = {one.name: one.verifier.scrub_late_s for one in survey.statuses if one.verifier.scrub_per_s is not None}
    if late := [name for name, late_s in behind.items() if late_s >= LATE_SHARE * period_s]:
        text = (
            f"the scrub of {listed(late)} is up to {human_seconds(max(behind.values()))} behind its period of "
            f"{human_seconds(period_s)}; add disks to spread the load, or raise timings.chunk_scrub_s"
        )
        report.add("advice", text)
    report.measure([_LATE], survey.statuses, disk="name")


def scrub_backlog(status: NodeStatus, period_s: float) -> BacklogFacts:
    """What the present scrub of one disk has left."""
    left, measured = math.ceil((1 - status.scrub_share) * status.chunks), status.verifier.scrub_per_s
    return BacklogFacts.of("scrub", "replica", left, status.chunks / max(1, period_s) if measured is None else measured)
