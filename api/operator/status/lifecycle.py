"""The state of lifecycle in the status: how far the scans are behind, and what they have done."""

from api.operations.lifecycle.stored import due_scans
from api.operator.schema import LifecycleFacts
from cluster.errors import TrilithError
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.queries.lifecycle import ScansFound

STALLED_S = 900
"""A backlog on which no scan has advanced for this long is stuck (chosen: a new steward takes over in seconds)."""


async def read_lifecycle(meta: Metadata, day_s: float, deadline: float) -> LifecycleFacts | None:
    """The facts, or None if the metadata does not respond."""
    day_ms = round(day_s * 1000)
    try:
        return lifecycle_facts(await due_scans(MetaCalls(meta, until=deadline), day_ms), day_ms)
    except TrilithError:
        return None


def lifecycle_facts(found: ScansFound, day_ms: int) -> LifecycleFacts:
    """The facts of the scans that are due."""
    totals, now_ms = found.totals, found.passed_ms
    due_ms = [
        scan.began_ms if scan.cursor is not None else (scan.began_ms // day_ms + 1) * day_ms for _, scan in found.due
    ]
    oldest_ms = min([now_ms, *due_ms])
    return LifecycleFacts(
        buckets=found.buckets,
        backlog=len(found.due),
        backlog_s=(now_ms - oldest_ms) // 1000,
        stalled_s=max(0, now_ms - max(oldest_ms, totals.changed_ms)) // 1000,
        examined=totals.rows,
        expired=totals.expired,
        skipped=totals.skipped,
        moved=totals.moved,
    )


def lifecycle_note(facts: LifecycleFacts, day_s: float) -> str:
    """The line of the status, if some bucket has rules."""
    state = "all scans are done"
    if facts.stalled_s >= STALLED_S:
        minutes = facts.stalled_s // 60
        state = f"{facts.backlog} due, but no scan has advanced for {minutes:,} minutes: see the steward's log"
    elif facts.backlog:
        state = f"{facts.backlog} being scanned"
    short = "" if day_s == 86400 else f"; a day has only {day_s:g} s (lifecycle_day_s)"
    buckets = f"{facts.buckets} bucket{'' if facts.buckets == 1 else 's'} with rules"
    moved = f" and {facts.moved:,} moved" if facts.moved else ""
    return f"lifecycle: {buckets}, {state}; {facts.expired:,} expired{moved} so far{short}"
