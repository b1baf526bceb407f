"""The status section for rewrites of existing objects: their progress, and what blocks them."""

import msgspec
from msgspec.structs import asdict

from api.operator.schema import RewriteFacts, Severity
from api.operator.status.report import SectionReport, StatusInputs
from api.operator.status.slices import read_steward_partitions
from api.runtime.http.counters import MetricDefinition
from cluster.text import plural
from metaraft.protocol.model import SpaceInfo
from metaraft.protocol.queries.rewrites import ListQueuedRewrites, ListRewrites

_BUCKETS: MetricDefinition[int] = ("trilith_rewrite_buckets", "Buckets with versions that must be rewritten.", float)
_SUMS: tuple[MetricDefinition[RewriteFacts], ...] = (
    (
        "trilith_rewrite_waiting_buckets",
        "Buckets whose rewrite waits for a key, disks or space.",
        lambda one: bool(one.obstacle),
    ),
    ("trilith_rewrite_left_versions", "Versions that are still to be rewritten.", lambda one: one.left),
    (
        "trilith_rewrite_left_bytes",
        "Bytes that are still to be rewritten.",
        lambda one: one.left_bytes - one.staged_bytes,
    ),
    ("trilith_rewrite_failed_versions", "Versions whose last rewrite attempt failed.", lambda one: one.failed),
)


async def read(survey: StatusInputs, space: SpaceInfo, report: SectionReport) -> None:
    """Report each bucket that has object versions to rewrite. A failing conversion of objects to a new scheme or
    encryption is reported in the workers section instead."""
    survey.facts.rewrites = rewrites = await survey.read_once_per_poll(read_rewrites)
    for one in rewrites:
        if one.obstacle or one.failed:
            severity: Severity = "degraded" if report.is_work_failing_persistently(one.bucket) else "advice"
            report.add(severity, _describe_rewrite(one), "bucket", "show", one.bucket)
        elif report.is_work_stalled(one.bucket, one.done, one.staged_bytes):
            report.add_stalled(
                f"{_describe_rewrite(one)}; it is making no progress",
                holder=await _steward_with_backlog(survey, one.bucket),
            )
        else:
            report.add("fact", _describe_rewrite(one), is_effect=True)
    if space.converting:
        report.add(
            "fact", "objects are being converted to the new scheme or encryption of their bucket", is_effect=True
        )
    report.add_metrics([_BUCKETS], [len(rewrites)])
    for name, text, value_of in _SUMS:
        report.add_metrics([(name, text, float)], [sum(value_of(one) or 0 for one in rewrites)])


async def read_rewrites(survey: StatusInputs) -> list[RewriteFacts]:
    """Return the rewrite progress of each bucket that has versions to rewrite."""
    found = await survey.calls.read(ListRewrites())
    return [
        msgspec.convert(asdict(one) | {"bucket": name}, RewriteFacts) for name, one in sorted(found.buckets.items())
    ]


async def _steward_with_backlog(survey: StatusInputs, bucket: str) -> str | None:
    """Return the name of a steward that has versions of the bucket to rewrite, or None."""
    for holder, share in (await survey.read_once_per_poll(read_steward_partitions)).items():
        if (await survey.calls.read(ListQueuedRewrites(bucket, limit=1, epoch=share.epoch))).versions:
            return holder
    return None


def _describe_rewrite(facts: RewriteFacts) -> str:
    percent = 100 * (facts.done_bytes + facts.staged_bytes) // max(1, facts.done_bytes + facts.left_bytes)
    text = f"rewriting the bucket {facts.bucket}: {min(percent, 99)} % done, {plural(facts.left, 'version')} left"
    if facts.obstacle:
        text += f"; it is blocked: {facts.obstacle!r}"
    return text + (f"; {facts.failed} failed, such as {facts.failure!r}" if facts.failed else "")
