"""Merges the findings that a failed drive or a lost host causes into one finding with details. Does no I/O.

* The merged finding states whether clients are served and whether data is at risk, and ends with the only remedy.
* A consequence is a problem of a node on that drive or host, or a problem that any such loss causes, such as missing
  replicas.
* With several causes, an outage remains a separate finding, because no single cause explains it.
* A change of a server's drives is a cause too, but it absorbs only the consequences that no failure has absorbed.
"""

from collections.abc import Sequence
from textwrap import shorten

from msgspec.structs import replace

from api.operator.schema import Finding
from api.operator.status.report import ClassifiedFinding, StatusInputs, join_names
from cluster.work_folder import KEEP_DRIVE

DRIVE_LOSS_NOT_TOLERATED_YET = "The loss of a drive cannot be tolerated yet"

_KEEP_FAILED_DRIVES = "Try to bring the failed disks back before you replace any, because some objects need them"

DETAILS_MAX = 8
_DETAIL_CHARACTERS_MAX = 200


def merge_findings_by_root_cause(survey: StatusInputs, noted: Sequence[ClassifiedFinding]) -> list[Finding]:
    """Return the status findings (reported problems), with each consequence of a failure moved into the details of the
    finding for that failure."""
    causes = sorted((one for one in noted if one.cause is not None), key=lambda one: one.finding.progress)
    for one in [*causes]:  # a metadata member and a disk on the same failed drive may both report that drive as a cause
        if any(other is not one and _is_on_affected_drive_or_host(one, other) for other in causes):
            causes.remove(one)
    failures = sum(not one.finding.progress for one in causes)
    effects: list[list[Finding]] = [[] for _ in causes]
    others = []
    for one in (one for one in noted if one not in causes):
        cause_indexes = [number for number, cause in enumerate(causes) if _is_on_affected_drive_or_host(one, cause)]
        if one.is_effect and causes and _may_be_consequence(one.finding, failures):
            cause_indexes.append(0)
        if cause_indexes and (one.finding.is_problem or one.is_effect):
            effects[cause_indexes[0]].append(one.finding)
        else:
            others.append(one.finding)
    is_blocked = any(one.finding.severity == "unavailable" for one in noted)
    folded = [_merge_into_cause(survey, *pair, is_blocked=is_blocked) for pair in zip(causes, effects, strict=True)]
    # An upgrade that waits comes first, because no other remedy works before it has finished.
    return sorted([*folded, *others], key=lambda one: not (survey.is_upgrading and one.subject == "level"))


def _may_be_consequence(effect: Finding, failures: int) -> bool:
    """Return whether a status finding can be a consequence of a failed drive, a lost host or a change of drives.
    `failures` is the number of such causes that are failures.

    Without a failure, only temporary problems and informational findings qualify. A change of drives is reported as
    progress and sends no alert, so it must not hide a real problem.
    """
    if not failures:
        return effect.passing or effect.severity == "fact"
    return effect.severity in ("degraded", "advice") or (failures == 1 and effect.is_problem)


def _is_on_affected_drive_or_host(one: ClassifiedFinding, cause: ClassifiedFinding) -> bool:
    assert cause.cause is not None
    return one.node in cause.cause.nodes or one.finding.host == cause.cause.host


def _merge_into_cause(
    survey: StatusInputs, noted: ClassifiedFinding, effects: Sequence[Finding], *, is_blocked: bool
) -> Finding:
    finding, cause = noted.finding, noted.cause
    assert cause is not None
    effects = sorted(effects, key=lambda one: one.severity != "unavailable")
    details = [one.text.partition(". ")[0] for one in effects]
    if not finding.progress and len(cause.nodes) > 1:
        details.append(f"the affected processes are {join_names([*cause.nodes])}")
    verdict = (
        _describe_drive_loss_tolerance(survey, cause.drives or len(survey.facts.chunkds))
        if finding.progress
        else _describe_client_and_data_impact(survey, is_blocked=is_blocked)
    )
    is_disk_needed = survey.facts.needs_failed_disks and any(one.name in cause.nodes for one in survey.facts.chunkds)
    warning = _KEEP_FAILED_DRIVES * bool(is_disk_needed and not finding.progress and KEEP_DRIVE not in cause.remedy)
    return replace(
        finding,
        severity="unavailable" if any(one.severity == "unavailable" for one in effects) else finding.severity,
        text=". ".join(filter(None, (finding.text, verdict, warning, cause.remedy))),
        cause=cause.name,
        details=tuple(shorten(one, _DETAIL_CHARACTERS_MAX) for one in dict.fromkeys(details))[:DETAILS_MAX],
    )


def _describe_client_and_data_impact(survey: StatusInputs, *, is_blocked: bool) -> str:
    """Return a sentence that states whether clients are served, and whether data is at risk."""
    facts, under_replicated = survey.facts, survey.facts.under_replicated
    if survey.space is None:
        return "Clients are not served, and the state of the data is not known"
    if facts.role != "primary":
        return "This site is not the primary, so no client is affected"
    service = "Clients can only read" if is_blocked else "Clients are served"
    if "replicas" in facts.unknown:
        return f"{service}, and the state of the data is not known"
    if under_replicated is not None and (under_replicated.unreachable or under_replicated.lost):
        return f"{service}, but some objects are unreachable"
    if facts.at_risk is None:
        return f"{service}, and it is not known yet whether data is at risk"
    if facts.at_risk:
        return f"{service}, {'and' if is_blocked else 'but'} data is at risk: another failure can lose objects"
    return f"{service}, and no data is at risk"


def _describe_drive_loss_tolerance(survey: StatusInputs, drives: int) -> str:
    """Return a sentence that states whether a server can tolerate the loss of a drive while its drives are changing.

    The loss is tolerated if all members vote, all disks work, and all chunks have the replicas of the final layout. The
    sentence is empty if there will be fewer than three `drives`, because such a server never keeps serving without one.
    """
    facts, space = survey.facts, survey.space
    if drives < 3:
        return ""
    layout, under_replicated = facts.protection, facts.under_replicated
    is_safe = (
        all(one.role != "unreachable" and not one.catch_up and not one.is_learner for one in survey.members)
        and all(one.state == "ok" for one in facts.chunkds)
        and facts.at_risk is False
        and not (under_replicated or facts.rewrites or space is None or space.converting)
        and layout is not None
        and layout.survives_drive
        and not layout.single_copy_buckets
    )
    return "The loss of any one drive can already be tolerated" if is_safe else DRIVE_LOSS_NOT_TOLERATED_YET
