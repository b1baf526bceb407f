"""Snapshots and histories in the status: what they keep, and whether the schedules are followed."""

import time
from collections.abc import Sequence

from api.operator.schema import PastFacts
from cluster.errors import TrilithError
from cluster.limits import MIB
from cluster.text import plural
from metaraft.protocol.client import Metadata
from metaraft.protocol.queries.bucket_snapshots import ListSnapshotSummaries, SnapshotSummary

LATE_S = 60
"""A schedule that is this late is stuck (chosen: a new steward takes over in seconds)."""


async def read_past(meta: Metadata, deadline: float) -> PastFacts | None:
    """The facts, or None if the metadata does not respond."""
    pasts: list[SnapshotSummary] = []
    after: int | None = 0
    while after is not None:
        try:
            page = await meta.read(ListSnapshotSummaries(after), deadline=deadline)
        except TrilithError:
            return None
        pasts += page.pasts
        after = page.next_after
    return past_facts(pasts, int(time.time() * 1000))


def past_facts(pasts: Sequence[SnapshotSummary], now_ms: int) -> PastFacts:
    """The sums over all buckets."""
    largest = max(pasts, key=lambda one: one.kept.bytes, default=None)
    latest = max(pasts, key=lambda one: _late_s(one, now_ms), default=None)
    late_s = 0 if latest is None else _late_s(latest, now_ms)
    return PastFacts(
        buckets=len(pasts),
        snapshots=sum(one.snapshots for one in pasts),
        histories=sum(one.oldest_ms is not None for one in pasts),
        kept_objects=sum(one.kept.objects for one in pasts),
        kept_bytes=sum(one.kept.bytes for one in pasts),
        largest="" if largest is None or not largest.kept.bytes else largest.bucket.name,
        freeing=sum(one.trimming for one in pasts),
        late_s=late_s,
        late_bucket=latest.bucket.name if latest and late_s else "",
    )


def _late_s(past: SnapshotSummary, now_ms: int) -> int:
    return 0 if past.next_ms is None else max(0, now_ms - past.next_ms) // 1000


def past_notes(facts: PastFacts) -> list[str]:
    """The lines of the status; none if no bucket keeps snapshots or a history."""
    if not facts.buckets:
        return []
    keepers = f"{plural(facts.snapshots, 'snapshot')} and {plural(facts.histories, 'history', 'histories')}"
    line = f"{keepers} keep {facts.kept_bytes / MIB:,.1f} MiB of replaced and deleted objects"
    if facts.largest:
        line += f": see `trilith bucket snapshots {facts.largest}`"
    minutes = plural(facts.late_s // 60, "minute")
    late = f"a scheduled snapshot of {facts.late_bucket} is {minutes} late: check that a steward runs, and read its log"
    return [line, late] if facts.late_s >= LATE_S else [line]
