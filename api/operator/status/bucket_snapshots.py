"""The status section for bucket snapshots and histories: what they preserve, and whether snapshots are on schedule."""

import time
from collections.abc import Sequence

from api.operator.schema import PastFacts
from api.operator.status.report import SectionReport, StatusInputs
from api.runtime.http.counters import MetricDefinition
from cluster.limits import MIB
from cluster.text import human_seconds, plural
from metaraft.protocol.model import SpaceInfo
from metaraft.protocol.queries.bucket_snapshots import ListSnapshotSummaries, SnapshotSummary

LATE_S = 60
"""The delay after which a scheduled snapshot counts as stuck. A failover of the steward (the process that runs
background work) does not cause such a delay, because it takes only seconds."""

_SNAPSHOTS: tuple[MetricDefinition[PastFacts], ...] = (
    ("trilith_snapshots", "Snapshots of all buckets.", lambda one: one.snapshots),
    ("trilith_snapshots_late_seconds", "How long a scheduled snapshot has been due.", lambda one: one.late_s),
    ("trilith_past_buckets", "Buckets with snapshots, a schedule or a history.", lambda one: one.buckets),
    (
        "trilith_past_freeing_buckets",
        "Buckets with preserved versions that are waiting to be freed.",
        lambda one: one.freeing,
    ),
    (
        "trilith_past_kept_objects",
        "Replaced and deleted versions that snapshots and histories preserve.",
        lambda one: one.kept_objects,
    ),
    (
        "trilith_past_kept_bytes",
        "Bytes of the versions that snapshots and histories preserve.",
        lambda one: one.kept_bytes,
    ),
)


async def read(survey: StatusInputs, _space: SpaceInfo, report: SectionReport) -> None:
    """Report each overdue snapshot, and the totals of snapshots and histories over all buckets."""
    buckets = [one for page in await survey.calls.all_pages(ListSnapshotSummaries(0)) for one in page.pasts]
    now_ms = int(time.time() * 1000)
    survey.facts.past = facts = summarize_snapshots(buckets, now_ms)
    for one in buckets:
        if (late_s := _snapshot_overdue_s(one, now_ms)) >= LATE_S:
            report.add_stalled(
                f"a scheduled snapshot of {one.bucket.name} is {human_seconds(late_s)} late", one.next_ms
            )
    if facts.buckets:
        counts = f"{plural(facts.snapshots, 'snapshot')} and {plural(facts.histories, 'history', 'histories')}"
        most = f", most of it in {facts.largest}" if facts.largest else ""
        report.add("fact", f"{counts} preserve {facts.kept_bytes / MIB:,.1f} MiB of replaced and deleted objects{most}")
    report.add_metrics(_SNAPSHOTS, [facts])


def summarize_snapshots(buckets: Sequence[SnapshotSummary], now_ms: int) -> PastFacts:
    """Return the totals of snapshots and histories over all buckets."""
    largest = max(buckets, key=lambda one: one.kept.bytes, default=None)
    latest = max(buckets, key=lambda one: _snapshot_overdue_s(one, now_ms), default=None)
    late_s = 0 if latest is None else _snapshot_overdue_s(latest, now_ms)
    return PastFacts(
        buckets=len(buckets),
        snapshots=sum(one.snapshots for one in buckets),
        histories=sum(one.oldest_ms is not None for one in buckets),
        kept_objects=sum(one.kept.objects for one in buckets),
        kept_bytes=sum(one.kept.bytes for one in buckets),
        largest="" if largest is None or not largest.kept.bytes else largest.bucket.name,
        freeing=sum(one.trimming for one in buckets),
        late_s=late_s,
        late_bucket=latest.bucket.name if latest and late_s else "",
    )


def _snapshot_overdue_s(bucket: SnapshotSummary, now_ms: int) -> int:
    return 0 if bucket.next_ms is None else max(0, now_ms - bucket.next_ms) // 1000
