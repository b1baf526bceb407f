"""The status section for usage and quotas. A quota that is reached works as intended, so it does not affect the
cluster's health state."""

from contextlib import suppress

from api.core.operations.quotas import all_quotas
from api.operator.status.report import SectionReport, StatusInputs
from api.runtime.http.counters import MetricDefinition
from cluster.errors import Refused
from metaraft.protocol.model import SpaceInfo
from metaraft.protocol.queries.buckets import GetUsage, UsageFound
from metaraft.protocol.quotas import Quota

NEARLY_FULL = 0.9

_USAGE: tuple[MetricDefinition[UsageFound], ...] = (
    ("trilith_buckets", "Buckets.", lambda found: found.buckets),
    ("trilith_objects", "Objects, with all versions.", lambda found: found.usage.objects),
    ("trilith_object_bytes", "Bytes of the objects, each counted once.", lambda found: found.usage.bytes),
    ("trilith_compression_saved_bytes", "Bytes that compression saves in all objects.", lambda one: one.saved_bytes),
)
_BUCKET_USAGE: tuple[MetricDefinition[UsageFound], ...] = (
    ("trilith_bucket_objects", "Objects in a bucket that is listed in [metrics].", lambda found: found.usage.objects),
    ("trilith_bucket_object_bytes", "Bytes of the objects in the bucket.", lambda found: found.usage.bytes),
    (
        "trilith_bucket_compression_saved_bytes",
        "Bytes that compression saves in the bucket.",
        lambda one: one.saved_bytes,
    ),
)
_QUOTAS: tuple[MetricDefinition[Quota], ...] = (
    ("trilith_quota_bytes", "Size quota of a bucket, or of a user's buckets.", lambda one: one.limit.bytes or None),
    (
        "trilith_quota_objects",
        "Quota for the number of objects, including all versions.",
        lambda one: one.limit.objects or None,
    ),
    ("trilith_quota_used_bytes", "Bytes that count against a quota.", lambda one: one.used.bytes),
    ("trilith_quota_used_objects", "Objects that count against a quota.", lambda one: one.used.objects),
)


async def read(survey: StatusInputs, _space: SpaceInfo, report: SectionReport) -> None:
    """Report the quotas that are nearly full, the fullest first, and the rate limits that are reached."""
    quotas = await all_quotas(survey.calls)
    for one in sorted((one for one in quotas if one.used_fraction >= NEARLY_FULL), key=lambda one: -one.used_fraction):
        is_size = one.used.bytes >= NEARLY_FULL * one.limit.bytes > 0
        text = f"the quota of {one.kind} {one.name} is {int(100 * one.used_fraction)} % full"
        report.add("advice", text, one.kind, "set", one.name, "--quota" if is_size else "--quota-objects", "LIMIT")
    for kind, name in survey.workers.limited:
        trace = ("trace", "--user", name) if kind == "user" else ("trace", "--bucket", name)
        report.add("advice", f"the rate limit of {kind} {name} is rejecting requests", *trace)
    report.add_metrics(_QUOTAS, quotas, kind="kind", name="name")
    usage = {}
    for bucket in ("", *survey.config.metrics.buckets):
        with suppress(Refused):  # the bucket does not exist
            usage[bucket] = await survey.calls.read(GetUsage(bucket))
    report.add_metrics(_USAGE, [usage.pop("")] if "" in usage else [])
    report.tables.append((("bucket",), _BUCKET_USAGE, [((name,), one) for name, one in usage.items()]))
