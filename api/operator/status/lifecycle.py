"""The status section for lifecycle rules: how far the scans are behind, and whether the clock delays expiry."""

from api.core.operations.lifecycle.stored import list_due_lifecycle_scans
from api.operator.schema import LifecycleFacts
from api.operator.status.report import STALLED_S, SectionReport, StatusInputs
from api.runtime.http.counters import MetricDefinition
from cluster.text import human_seconds, plural
from metaraft.protocol.model import SpaceInfo
from metaraft.protocol.queries.lifecycle import LifecycleScansFound

_LIFECYCLE: tuple[MetricDefinition[LifecycleFacts], ...] = (
    ("trilith_lifecycle_buckets", "Buckets with lifecycle rules.", lambda one: one.buckets),
    (
        "trilith_lifecycle_backlog_buckets",
        "Buckets whose lifecycle scan is due or in progress.",
        lambda one: one.backlog,
    ),
    (
        "trilith_lifecycle_backlog_seconds",
        "How long the oldest unfinished lifecycle scan has been due.",
        lambda one: one.backlog_s,
    ),
    (
        "trilith_lifecycle_stalled_seconds",
        "How long no due lifecycle scan has made progress.",
        lambda one: one.stalled_s,
    ),
    (
        "trilith_lifecycle_examined_total",
        "Versions and uploads that lifecycle scans have examined.",
        lambda one: one.examined,
    ),
    (
        "trilith_lifecycle_expired_total",
        "Versions and uploads that lifecycle rules have expired.",
        lambda one: one.expired,
    ),
    (
        "trilith_lifecycle_moved_total",
        "Versions that lifecycle rules have moved to another storage class.",
        lambda one: one.moved,
    ),
    (
        "trilith_lifecycle_skipped_total",
        "Due versions that were skipped because they were locked or had changed.",
        lambda one: one.skipped,
    ),
)
_CLOCK: MetricDefinition[int] = (
    "trilith_clock_unconfirmed_seconds",
    "How far the leader's clock is ahead of the cluster's confirmed time, or 0.",
    float,
)


async def read(survey: StatusInputs, space: SpaceInfo, report: SectionReport) -> None:
    """Report the progress of the lifecycle scans, and an unconfirmed jump of the clock."""
    day_s = survey.config.timings.lifecycle_day_s
    found = await list_due_lifecycle_scans(survey.calls, round(day_s * 1000))
    survey.facts.lifecycle = facts = summarize_lifecycle_scans(found, round(day_s * 1000))
    if not space.paused and facts.backlog and facts.stalled_s >= STALLED_S:
        report.add_stalled(describe_lifecycle(facts, day_s), found.passed_ms - 1000 * facts.stalled_s)
    elif not space.paused and facts.buckets:
        report.add("fact", describe_lifecycle(facts, day_s))
    if space.clock is not None and space.clock.unconfirmed_wall_offset_ms:
        survey.facts.clock_unconfirmed_s = space.clock.unconfirmed_wall_offset_ms // 1000
        report.add("advice", space.clock.untrusted_clock_advice)
    report.add_metrics(_LIFECYCLE, [facts])
    report.add_metrics([_CLOCK], [survey.facts.clock_unconfirmed_s])


def summarize_lifecycle_scans(found: LifecycleScansFound, day_ms: int) -> LifecycleFacts:
    """Compute the backlog and the totals of the lifecycle scans."""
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


def describe_lifecycle(facts: LifecycleFacts, day_s: float) -> str:
    """Return the status line about lifecycle scans, for a cluster in which a bucket has lifecycle rules."""
    state = "all scans are done"
    if facts.stalled_s >= STALLED_S:
        minutes = facts.stalled_s // 60
        state = f"{facts.backlog} due, but no scan has advanced for {minutes:,} minutes"
    elif facts.backlog:
        state = f"{facts.backlog} being scanned"
        if facts.backlog_s > max(day_s, STALLED_S):
            state += f", the oldest for {human_seconds(facts.backlog_s)}"
    day_remark = "" if day_s == 86400 else f"; a lifecycle day lasts only {day_s:g} s (lifecycle_day_s)"
    moved = f" and {facts.moved:,} moved" if facts.moved else ""
    buckets = plural(facts.buckets, "bucket")
    return f"lifecycle: {buckets} with rules, {state}; {facts.expired:,} expired{moved} so far{day_remark}"
