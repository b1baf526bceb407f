"""The status section for metadata mirrors: where they are, how current they are, and the risk if there is none."""

import time
from functools import partial
from typing import get_args

from api.core.data.layout import group_by
from api.operator.schema import MemberFacts, Severity
from api.operator.status.report import FAILING_S, SectionReport, StatusInputs, join_names
from api.runtime.http.counters import MetricDefinition
from metaraft.protocol.messages import MirrorState, MirrorStatus

REPAIRED_S = 7 * 86400.0
"""How long the status reports that a metadata member has repaired itself. This is longer than a holiday weekend."""

_CURRENT: tuple[MetricDefinition[MirrorStatus], ...] = (
    ("trilith_mirror_lag_seconds", "Age of the oldest change that the mirror may lack.", lambda one: one.behind_s),
    ("trilith_mirror_bytes", "Size of the mirror.", lambda one: one.bytes_used),
)


def read(survey: StatusInputs, report: SectionReport) -> None:
    """Report the metadata mirror of each member that responds."""
    members = survey.facts.members
    mirrors = {one.name: one.mirror for one in members if one.mirror is not None}
    for member in members:
        if member.mirror is not None:
            _report_mirror_faults(member, member.mirror, report)
    _report_newer_metadata_on_drives(survey, report)
    names = group_by(list(mirrors), lambda name: mirrors[name].state)
    current = {name: mirrors[name] for name in names.get("current", ())}
    shared = [name for name, one in current.items() if one.shares_drive]
    if current:
        locations = ", ".join(f"{name} on {one.disk}" for name, one in current.items())
        limit = (
            " (on the member's own drive: this allows repairing damaged files, "
            "but only a backup survives the loss of that drive)"
        ) * bool(shared)
        report.add("fact", f"mirrors of the metadata: {locations}{limit}")
    if starting := [name for name in names.get("starting", ()) if not mirrors[name].is_missing]:
        report.add("fact", f"no mirror of the metadata yet for {', '.join(starting)}")
    without = [*names.get("none", ()), *names.get("off", ())]
    cause = "`mirror.enabled` is false" if "off" in names else "there is no disk on another drive"
    if len(without) == len(members):
        report.add(
            "fact", f"no mirror of the metadata ({cause}): only a backup survives the loss of the members' drives"
        )
    elif without and not shared:
        report.add("fact", f"no mirror of the metadata for {', '.join(without)} ({cause})")
    report.tables.append((("member",), _CURRENT, [((name,), one) for name, one in current.items()]))
    states, possible = [(name, one.state) for name, one in mirrors.items()], get_args(MirrorState.__value__)
    report.add_state_metric(
        "trilith_mirror_state", "State of a member's mirror.", ("member", "state"), possible, states
    )


def _report_mirror_faults(member: MemberFacts, mirror: MirrorStatus, report: SectionReport) -> None:
    name, add = member.name, partial(report.add, "degraded", host=member.host, node=member.name)
    if (fault := mirror.describe_problem(name)) and mirror.state == "starting" and mirror.building:
        add(fault, progress=True)
    elif fault:
        add(fault, "disk", "list", passing=mirror.state == "starting", is_effect=True)
    elif mirror.behind_s >= FAILING_S:
        behind = f"the mirror of {name} is {mirror.behind_s:.0f} s behind"
        add(f"{behind}: the drive of {mirror.disk} is slow or hangs", "disk", "list", is_effect=True)
    if (repaired := mirror.mended) and abs(time.time() - repaired.time_ms / 1000) < REPAIRED_S:
        text = repaired.describe(name) + ("" if repaired.is_copy or repaired.is_failover else "; check its drive")
        is_plain = (repaired.is_copy or repaired.is_failover) and not repaired.doubt
        report.add("fact" if is_plain else "advice", text, host=member.host, node=name, since_ms=repaired.time_ms)


def _report_newer_metadata_on_drives(survey: StatusInputs, report: SectionReport) -> None:
    """Report that nothing is served or no space is freed, because a drive has, or may have, newer metadata.

    The status entry states the reason, and both ways to resolve it.
    """
    members = survey.facts.members
    effect = "nothing is served" if survey.is_outdated else "no space is freed"
    severity: Severity = "unavailable" if survey.is_outdated else "degraded"
    for member in members:
        for folder in member.mirror.ahead if member.mirror else ():
            text = (
                f"the folder of {member.name} was rolled back, or a drive is from a copy of the cluster that was "
                f"started. The mirror {folder} has changes that {member.name} lacks, so {effect}: to discard "
                "the changes, delete that mirror; to use them instead of the member's state, "
                "stop the cluster and recover"
            )
            report.add(severity, text, "recover", "--from", folder, host=member.host, node=member.name)
    unsure = [one for one in members if one.role == "unreachable" or (one.mirror and one.mirror.awaited)]
    disks = sorted({disk for one in unsure if one.mirror for disk in one.mirror.awaited})
    if disks and 2 * len(unsure) >= len(members):
        text = (
            f"no space is freed for up to a day, because newer metadata may be on {join_names(disks)}, "
            "which could not be read since startup: mount the drive, or else replace or remove the disk"
        )
        report.add(
            "degraded" if any(node.nearly_full for node in survey.daemons) else "advice",
            text,
            "disk",
            "list",
            # Name the disk, so that this status entry is merged into the entry about refilling that disk, if there is
            # one.
            node=disks[0] if len(disks) == 1 else "",
            is_effect=True,
        )
