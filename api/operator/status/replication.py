"""The status section for the replication of buckets to other stores."""

import math

from api.core.operations.replication.states import (
    LinkState,
    read_replication_progress,
    replication_link_state,
    replication_link_states,
)
from api.operator.schema import Severity
from api.operator.status.report import SectionReport, StatusInputs
from api.operator.status.slices import read_steward_partitions
from api.runtime.http.counters import MetricDefinition
from cluster.text import plural
from metaraft.protocol.model import SpaceInfo
from metaraft.protocol.queries.replication import ListBacklog
from metaraft.protocol.replication import Link

KEYS_EXAMINED = 100
"""The number of keys at the start of a replication backlog that the status checks for an error."""

BYTES_PER_S_MIN = 100_000
"""The lowest assumed transfer rate.

A version shows no progress while it is being sent, so replication counts as stalled only after the time that the
version would take at this rate.
"""

_REPLICATION: tuple[MetricDefinition[LinkState], ...] = (
    ("trilith_replication_lag_versions", "Versions that the target does not have yet.", lambda one: one.waiting),
    (
        "trilith_replication_lag_bytes",
        "Bytes of the versions that the target does not have yet.",
        lambda one: one.waiting_bytes,
    ),
    ("trilith_replication_lag_seconds", "How long the oldest unreplicated version has waited.", lambda one: one.lag_s),
    (
        "trilith_replication_failed_versions",
        "Versions whose replication has failed and will be retried.",
        lambda one: one.failed,
    ),
    ("trilith_replication_target_up", "Whether the target was usable when last checked.", lambda one: not one.error),
    ("trilith_replication_sent_versions_total", "Versions that have been replicated.", lambda one: one.sent),
    (
        "trilith_replication_sent_bytes_total",
        "Bytes of the versions that have been replicated.",
        lambda one: one.sent_bytes,
    ),
    (
        "trilith_replication_unsendable_versions_total",
        "Versions that were not replicated because of their encryption or a conflict.",
        lambda one: one.unsendable,
    ),
    (
        "trilith_replication_left_out_versions",
        "Existing versions that were not replicated because of their encryption or a conflict.",
        lambda one: one.left_out,
    ),
    ("trilith_replication_verifying", "Whether a verification is in progress.", lambda one: one.is_verifying),
    (
        "trilith_replication_verified_versions",
        "Versions that the latest verification has compared.",
        lambda one: one.verification.checked if one.verification else 0,
    ),
    (
        "trilith_replication_differences",
        "Missing or wrong objects on the target that the latest verification found.",
        lambda one: one.differences,
    ),
)


async def read(survey: StatusInputs, _space: SpaceInfo, report: SectionReport) -> None:
    """Report the replication of each bucket to each target, starting with the one that is farthest behind."""
    found = await read_replication_progress(survey.calls)
    for link, since_ms in sorted(found.links, key=lambda pair: pair[1] or math.inf):
        if not link.removed:
            await _report_bucket_replication(
                survey, link, replication_link_state(link, since_ms, found), since_ms, report
            )
    survey.facts.replication = replication_link_states(found)
    report.add_metrics(_REPLICATION, survey.facts.replication, bucket="bucket", target="target")


async def _report_bucket_replication(
    survey: StatusInputs, link: Link, state: LinkState, since_ms: int | None, report: SectionReport
) -> None:
    key, error = "", link.error
    # Look for an error in the backlog, because the replication's own counters cover only versions that the target has
    # rejected.
    if link.waiting and not error:
        page = await survey.calls.read(ListBacklog(link.link_id, "", KEYS_EXAMINED, epoch=0))
        key, error = next(((one.key, one.error) for one in page.waiting if one.error), ("", ""))
    severity: Severity = "advice" if error or state.left_out or state.is_verifying_suspect_replicas else "fact"
    if link.failed or state.differences:
        severity = "degraded"
    version_s = link.waiting_bytes / max(1, link.waiting) / BYTES_PER_S_MIN
    if error and report.is_work_failing_persistently(
        link.link_id, key, age_s=state.lag_s if link.waiting else math.inf
    ):
        severity = "degraded"
    is_stalled = (link.waiting or state.searching) and report.is_work_stalled(
        link.link_id, link.sent, link.scan, extra_s=version_s
    )
    if (job := link.verification) and link.is_verifying and not (job.reads or link.waiting):
        is_stalled = report.is_work_stalled(link.link_id, job.turn, link.scan, "verifying") or is_stalled
    words = ("target", "test", link.target) if link.error else ("replication", "list", link.bucket)
    text = f"replication of {link.bucket} to {link.target}: {_describe_replication_state(state, error)}"
    if is_stalled and not error:
        report.add_stalled(f"{text}; it is making no progress", since_ms, await _steward_with_backlog(survey, link))
    else:
        report.add(
            "degraded" if is_stalled else severity, text, *(() if severity == "fact" else words), since_ms=since_ms
        )


async def _steward_with_backlog(survey: StatusInputs, link: Link) -> str | None:
    """Return the name of a steward that has versions to send for this replication of a bucket to a target, or None."""
    for holder, share in (await survey.read_once_per_poll(read_steward_partitions)).items():
        if (await survey.calls.read(ListBacklog(link.link_id, "", 1, epoch=share.epoch))).waiting:
            return holder
    return None


def _describe_replication_state(link: LinkState, error: str) -> str:
    states = ["searching for existing versions"] if link.searching else []
    if link.waiting:
        states.append(f"{plural(link.waiting, 'version')} and {link.lag_s:,.0f} s behind")
    states += link.problem_descriptions
    return "; ".join([*states, error] if error else states) or "up to date"
