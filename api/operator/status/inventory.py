"""The status section for the inventory reports of all buckets."""

import time

from api.operator.schema import Severity
from api.operator.status.report import FAILING_S, NAMES_MAX, SectionReport, StatusInputs
from api.runtime.http.counters import MetricDefinition
from cluster.text import plural
from metaraft.protocol.inventory import Inventory
from metaraft.protocol.model import SpaceInfo
from metaraft.protocol.queries.inventory import ListInventories

_INVENTORIES: tuple[MetricDefinition[list[Inventory]], ...] = (
    ("trilith_inventories", "Inventories of all buckets.", len),
    (
        "trilith_inventories_running",
        "Inventories whose report is being generated.",
        lambda found: sum(one.running is not None for one in found),
    ),
    (
        "trilith_inventories_failed",
        "Inventories whose latest attempt has failed.",
        lambda found: sum(bool(one.error) for one in found),
    ),
)


async def read(survey: StatusInputs, space: SpaceInfo, report: SectionReport) -> None:
    """Report the inventories that have failed or are running, and whether the due inventories are stalled."""
    found = [pair for page in await survey.calls.all_pages(ListInventories()) for pair in page.inventories]
    now_ms = int(time.time() * 1000)
    failed = [(bucket, one) for bucket, one in found if one.error]
    for bucket, one in sorted(failed, key=lambda pair: pair[1].running is None)[:NAMES_MAX]:
        # An inventory that has failed and is not running was denied by its user's permissions or quota. That is not a
        # fault of the cluster.
        severity: Severity = "degraded" if one.running and now_ms - one.error_ms >= FAILING_S * 1000 else "advice"
        text = f"the inventory {one.name} of the bucket {bucket.name} {'is blocked' if one.running else 'has failed'}"
        report.add(severity, f"{text}: {one.error!r}", "inventory", "list", bucket.name, since_ms=one.error_ms)
    if len(failed) > NAMES_MAX:
        report.add("advice", f"{len(failed):,} inventories have errors in total")
    due = [one for _, one in found if one.is_due(now_ms) and not one.error]
    if due and not space.paused:
        listed = sum(one.running.objects for one in due if one.running)
        text = f"generating {plural(len(due), 'inventory report')}: {plural(listed, 'object')} listed"
        if report.is_work_stalled(*(one.running for one in due)):
            report.add_stalled(f"{text}; the work is making no progress")
        else:
            report.add("fact", text)
    report.add_metrics(_INVENTORIES, [[one for _, one in found]])
