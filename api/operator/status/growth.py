"""The status section that forecasts when the drives will be full, and lists growing buckets (`api.operator.growth`)."""

from api.operator.growth import GrowthTracker
from api.operator.schema import GrowthFacts, StatusFacts
from api.operator.status.report import SectionReport
from api.runtime.http.counters import MetricDefinition
from cluster.text import human_seconds

WARNING_S = 14 * 86400
"""How long before the drives are full the status starts to warn. This leaves time to buy a drive."""

_GROWTH: tuple[MetricDefinition[GrowthFacts], ...] = (
    ("trilith_growth_bytes_per_day", "The recent growth of the used space.", lambda one: one.bytes_per_day),
    (
        "trilith_full_in_seconds",
        "The time until the drives are full at the recent growth rate.",
        lambda one: one.full_in_s,
    ),
)


def report_growth(growth: GrowthTracker, facts: StatusFacts, report: SectionReport) -> None:
    """Report the growth rate, and warn if the drives will be full soon. `facts` must already have the usable space."""
    facts.growth = found = growth.facts(_usable_free_bytes(facts))
    if found and found.full_in_s and found.full_in_s < WARNING_S:
        text = f"the drives will be full in about {human_seconds(found.full_in_s)} at the rate of the last"
        period = human_seconds(found.measured_s).removeprefix("1 ")
        report.add("advice", f"{text} {period}", "disk", "add", "NEW_FOLDER")
    report.add_metrics(_GROWTH, [found] if found else [])


def _usable_free_bytes(facts: StatusFacts) -> int | None:
    """Return the free space that replicas can use, or None. Zones of different sizes leave some space unusable."""
    if facts.capacity is None or not all(one.state in ("ok", "full") for one in facts.chunkds):
        return None
    if facts.usable_bytes is None or not all(one.shares_disks for one in facts.classes[1:]):
        return facts.capacity.bytes_free
    return min(facts.capacity.bytes_free, facts.usable_bytes * facts.copies)
