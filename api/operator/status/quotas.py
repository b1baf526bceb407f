"""The quotas in the status. A quota that is reached works as intended, so it does not change the state."""

from api.http.counters import Row
from api.operations.quotas import all_quotas
from api.operator.status.report import Report, Survey
from metaraft.protocol.model import SpaceInfo
from metaraft.protocol.quotas import Quota

NEARLY_FULL = 0.9

_QUOTAS: tuple[Row[Quota], ...] = (
    ("trilith_quota_bytes", "Most bytes of a bucket, or of a user's buckets.", lambda one: one.limit.bytes or None),
    ("trilith_quota_objects", "Most objects, with all versions.", lambda one: one.limit.objects or None),
    ("trilith_quota_used_bytes", "Bytes that count against a quota.", lambda one: one.used.bytes),
    ("trilith_quota_used_objects", "Objects that count against a quota.", lambda one: one.used.objects),
)


async def read(survey: Survey, _space: SpaceInfo, report: Report) -> None:
    """Report the quotas that are nearly full, the fullest first."""
    quotas = await all_quotas(survey.calls)
    for one in sorted((one for one in quotas if one.share >= NEARLY_FULL), key=lambda one: -one.share):
        is_size = one.used.bytes >= NEARLY_FULL * one.limit.bytes > 0
        text = f"the quota of {one.kind} {one.name} is {int(100 * one.share)} % full"
        report.add("advice", text, one.kind, "set", one.name, "--quota" if is_size else "--quota-objects", "LIMIT")
    report.measure(_QUOTAS, quotas, kind="kind", name="name")
