"""The status section for the metadata members: the quorum, each member's state, and the number of voters."""

from functools import partial
from typing import get_args

import msgspec

from api.operator.schema import MemberFacts
from api.operator.status.hosts import tcp_host
from api.operator.status.report import RootCause, SectionReport, StatusInputs, join_names
from api.runtime.http.counters import MetricDefinition
from cluster.text import human_seconds
from metaraft.protocol.client import MetaClient
from metaraft.protocol.map_use import MAP_WARNING_PERCENT, describe_map_usage
from metaraft.protocol.messages import MIRROR_UNAVAILABLE, MemberStatus, Role

_TERM: MetricDefinition[MemberFacts] = (
    "trilith_leader_term",
    "Raft term of the leader. It increases with each new leader.",
    lambda leader: leader.term,
)
_MEMBERS: tuple[MetricDefinition[MemberFacts], ...] = (
    ("trilith_member_up", "Whether the member responds.", lambda member: member.up),
    (
        "trilith_member_healthy",
        "Whether the member responds, has the same data as the others, and has free space.",
        lambda member: member.up and not member.error and not member.refusal,
    ),
)
_RUNNING_MEMBERS: tuple[MetricDefinition[MemberFacts], ...] = (
    ("trilith_member_term", "Raft term.", lambda member: member.term),
    ("trilith_member_commit_index", "Newest committed log index.", lambda member: member.commit),
    ("trilith_member_applied_index", "Newest applied log index.", lambda member: member.applied),
    ("trilith_member_log_bytes", "Size of the Raft log.", lambda member: member.log_bytes),
    ("trilith_member_free_bytes", "Free space on the member's drive.", lambda member: member.bytes_free),
    (
        "trilith_member_sync_seconds",
        "Typical duration of an fsync on the member's drive.",
        lambda member: member.sync_s,
    ),
    (
        "trilith_member_database_bytes",
        "Size of the data in the member's database.",
        lambda member: member.database_bytes or None,
    ),
    ("trilith_member_map_bytes", "Maximum size of the member's database.", lambda member: member.map_bytes or None),
    (
        "trilith_member_page_read_seconds",
        "Time to read a database page that is not in memory.",
        lambda member: member.page_s,
    ),
    (
        "trilith_member_catching_up",
        "Whether the member is far behind and catching up.",
        lambda member: member.catch_up is not None,
    ),
    ("trilith_member_rows", "Rows in the database.", lambda member: member.rows),
    (
        "trilith_member_scrub_seconds",
        "Duration of a scrub of the member's database, or 0.",
        lambda member: member.walk_s,
    ),
    (
        "trilith_member_clock_skew_seconds",
        "Largest difference between the leader's wall clock and another member's. Negative if that member is behind.",
        lambda member: member.skew_ms / 1000 if member.role == "leader" else None,
    ),
)


def read(survey: StatusInputs, report: SectionReport) -> None:
    """Report the loss of the quorum, each faulty member, and the member metrics."""
    _report_availability(survey, report)
    _report_each_member(survey, report)


def _report_availability(survey: StatusInputs, report: SectionReport) -> None:
    facts = survey.facts
    leaders = [one for one in facts.members if one.name == facts.leader]
    if survey.is_upgrading or survey.is_outdated:
        pass  # the section `level` or `mirrors` says why nothing is served
    elif survey.space is None and len(facts.members) == 1:
        report.add("unavailable", "the only metadata member is not available", is_effect=True)
        if not (facts.members[0].up or facts.members[0].is_foreign or survey.address.lost or survey.address.is_pending):
            report.add(
                "advice",
                "the member repairs itself when it starts; run a recovery only if its log says that it cannot",
                "recover",
            )
    elif survey.space is None:
        report.add("unavailable", "the metadata has no quorum: no leader has a majority of the members", is_effect=True)
        is_moving = survey.address.lost or survey.address.is_pending
        has_successor = any(one.is_foreign for one in facts.members)
        if not (is_moving or has_successor) and 2 * sum(one.up for one in facts.members) <= len(facts.members):
            report.add(
                "advice",
                "first start the other members; run a recovery only if most of them are permanently lost",
                "recover",
            )
    elif leaders and (leaders[0].drive_fault or leaders[0].refusal == MIRROR_UNAVAILABLE):
        report.add("unavailable", f"only reads work, because {leaders[0].shortage}", is_effect=True)
    elif _members_lack_free_space(survey):
        who = "the metadata member has no" if len(facts.members) == 1 else "too few metadata members have"
        report.add("unavailable", f"{who} free space, so changes that need space are refused")
    elif leaders and (mirror := leaders[0].mirror) and mirror.refuses_changes and mirror.state == "failed":
        text = "only reads and deletes work until a second drive has a mirror of the metadata again"
        report.add("degraded" if mirror.building else "unavailable", text, is_effect=True)


def _report_each_member(survey: StatusInputs, report: SectionReport) -> None:
    facts = survey.facts
    leaders = [one for one in facts.members if one.name == facts.leader]
    _report_metadata_scrub_period(survey, report)
    differing = {slot for one in survey.members for slot in one.differing}
    forks = _report_forks_and_rollbacks(survey, report)
    for member, own in zip(facts.members, survey.members, strict=True):
        if member.name not in survey.covered and member.slot not in forks:
            _report_member_faults(survey, member, report, differs=member.slot in differing, is_learner=own.is_learner)
        if member.catch_up is not None:
            text = member.catch_up.describe(member.name, {one.slot: one.name for one in facts.members})
            report.add("degraded", text, host=member.host, node=member.name, progress=True)
        for copy in own.copies:
            report.add("fact", copy.describe(member.name), host=member.host, node=member.name)
        if not member.refusal and 100 * member.database_bytes > MAP_WARNING_PERCENT * member.map_bytes:
            text = describe_map_usage(member.database_bytes, member.map_bytes, survey.config.limits)
            report.add("advice", f"{member.name}: {text}", host=member.host, node=member.name)
    _report_voters(facts.members, report)
    report.add_metrics([_TERM], leaders)
    report.add_metrics(_MEMBERS, facts.members, member="name")
    report.add_metrics(_RUNNING_MEMBERS, [one for one in facts.members if one.up], member="name")
    roles = [(one.name, one.role) for one in facts.members]
    report.add_state_metric("trilith_member_role", "Role in Raft.", ("member", "role"), get_args(Role.__value__), roles)


def _report_forks_and_rollbacks(survey: StatusInputs, report: SectionReport) -> set[int]:
    """Report the members that come from a fork of the cluster, or were rolled back to an older state.

    Return the slots (member positions) that certainly come from a fork.
    """
    members = {one.slot: one for one in survey.facts.members}
    rivals = {slot: [one.name for one in survey.members if slot in one.forks] for slot in members}
    forks = {slot for slot, names in rivals.items() if 2 * len(names) > len(members) or survey.facts.leader in names}
    for slot in sorted(forks):
        name = members[slot].name
        text = f"{name} is from a copy of this cluster that has run on its own (a fork), so it is not used"
        if name not in survey.covered:
            report.add("degraded", text, "member", "replace", name, host=members[slot].host, node=name)
    if not forks and (names := [members[slot].name for slot in members if rivals[slot] and members[slot].up]):
        text = (
            f"{join_names(names)} have different histories, because a copy of this cluster has run on its own, and no "
            "side has the majority: start the other members; if all run already, stop the host that is from the copy"
        )
        report.add("degraded", text)
    for one in survey.members:
        if one.is_set_back:
            text = (
                f"{one.name} was rolled back to an older state; until it has caught up, "
                "it votes only if all members are running"
            )
            report.add("degraded", text, host=members[one.slot].host, node=one.name, passing=True)
    return forks


def _members_lack_free_space(survey: StatusInputs) -> bool:
    """Return whether too few members have free space for the metadata to accept writes.

    A newly elected leader has not detected that yet, so the members' own reports count too.
    """
    full = [bool(one.refusal) and not one.drive_fault for one in survey.facts.members if not one.joining]
    is_refused = any(one.refusal for one in survey.members if one.name == survey.facts.leader)
    return is_refused or 2 * sum(full) >= len(full)


def _report_member_faults(
    survey: StatusInputs, member: MemberFacts, report: SectionReport, *, differs: bool, is_learner: bool
) -> None:
    name, add = member.name, partial(report.add, "degraded", host=member.host, node=member.name)
    if differs or (member.up and member.error):
        add(f"{name} is corrupt{member.error and ': '}{member.error}", "member", "replace", name)
    elif not member.up:
        force = ["--force"] * (survey.space is None)  # without --force, the command refuses while there is no quorum
        text = f"{name} does not respond{member.error and ': '}{member.error}"
        passing = member.joining or member.host in survey.restarting  # a new member is listed before its process starts
        add(text, "process", "restart", name, *force, passing=passing, is_effect=member.joining)
    elif member.drive_fault:
        add(f"{name}: {member.shortage}", cause=RootCause(name, [name]))
    elif member.refusal not in ("", MIRROR_UNAVAILABLE):
        add(f"{name}: {member.shortage or member.refusal}")
    if is_learner and not member.joining:
        add(
            f"{name} does not vote yet; if the command that replaces or moves it has exited, run it again",
            passing=True,
            is_effect=True,
        )


def _report_metadata_scrub_period(survey: StatusInputs, report: SectionReport) -> None:
    """Report the actual period of the metadata scrub, if it is longer than the configured period."""
    took_s = max((member.walk_s for member in survey.facts.members if member.up), default=0.0)
    if took_s > (interval_s := survey.config.timings.scrub_interval_s):
        period, wanted = human_seconds(took_s), human_seconds(interval_s)
        report.add(
            "fact", f"the metadata is verified every {period}, not every {wanted}, because a scrub takes that long"
        )


def _report_voters(members: list[MemberFacts], report: SectionReport) -> None:
    joining = ", ".join(member.name for member in members if member.joining)
    if joining and len(members) % 2:
        report.add("advice", f"{joining} will vote once all members are up and have caught up")
    elif joining:
        report.add("advice", f"{joining} will vote together with the next member that is added")
    elif (count := len(members)) % 2 == 0:
        remedy = "run `trilith member add` on a host without a member, or `trilith member remove NAME`"
        report.add(
            "advice", f"{count} members vote, which tolerates no more failures than {count - 1} members: {remedy}"
        )


def build_member_status(status: MemberStatus, leader: MemberStatus | None, meta: MetaClient) -> MemberFacts:
    """Combine a member's own status with what the leader and this process have observed about it."""
    channel, up = meta.channel(status.slot), status.role != "unreachable"
    error = status.error if up or channel.connected else channel.failure or "not connected yet"
    facts = msgspec.structs.asdict(status) | {
        "up": up,
        "shortage": status.shortage or "",
        "refusal": status.refusal if status.shortage is None else status.shortage and (status.refusal or "NoSpace"),
        "bytes_free": status.free_bytes,
        "error": error if leader is None else leader.differing.get(status.slot, error),
        "host": tcp_host(channel.dial),
        "is_foreign": not up and channel.is_foreign,
        "joining": status.slot in meta.membership.assignments.keys() - meta.membership.quorum_slots,
    }
    return msgspec.convert(facts, MemberFacts)
