"""The status section for standbys, at the primary and at a standby itself."""

from api.operator.schema import StandbyFacts
from api.operator.standby.facts import read_standbys
from api.operator.status.report import SectionReport, StatusInputs, join_names
from api.protocols.origin.link_tls import PLAIN_ADVICE
from api.runtime.http.counters import MetricDefinition
from cluster.local.lost_changes import read_lost_changes
from cluster.tasks import in_thread
from cluster.text import human_bytes, plural
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.model import SpaceInfo

SECTIONS_SILENT_ON_STANDBY = ("protection", "layout", "backups", "mirrors", "codings", "classes")
"""The sections that would describe the standby's own cluster, which has no objects."""

_NAMED_MAX = 3

_STANDBYS: tuple[MetricDefinition[StandbyFacts], ...] = (
    ("trilith_standby_current", "1 if the standby is intact and follows closely.", lambda one: one.state == "current"),
    ("trilith_standby_lag_seconds", "Age of the newest state that the standby has.", lambda one: one.lag_s),
    ("trilith_standby_lag_bytes", "Bytes that the standby knows it has yet to fetch.", lambda one: one.lag_bytes),
    ("trilith_standby_missing_chunks", "Chunks that the primary could not supply.", lambda one: one.missing_chunks),
    ("trilith_standby_received_bytes_total", "Bytes that this standby has received.", lambda one: one.received_bytes),
)


async def read(survey: StatusInputs, space: SpaceInfo, report: SectionReport) -> None:
    """Report the lag and the problems of the standbys, and whether another site has replaced this one."""
    facts = survey.facts
    if facts.role == "standby":
        if not facts.standbys:
            report.add("degraded", "this standby is starting", progress=True)
    elif space.fenced_by:
        facts.role = "replaced"
        _report_fence(space, report)
    elif space.standbys:
        if space.awaited_standbys:
            facts.role = "waiting"
            text = f"this site serves no clients until it hears from the standby {join_names(space.awaited_standbys)}"
            advice = "a standby may have replaced it while it was down. Start the standby, or serve without it"
            report.add("unavailable", f"{text}: {advice}", "standby", "skip")
        facts.standbys = await read_standbys(MetaCalls(survey.meta, until=survey.calls.deadline()))
    facts.standbys = facts.standbys or []
    for one in facts.standbys:
        _report_standby(one, report)
        if one.is_plain:
            report.add("degraded", f"the link of the standby {one.name} is not encrypted: {PLAIN_ADVICE}")
    if (fence := survey.pending_fence) and fence.cause:
        text = f"the old primary is not fenced, and may serve clients at {fence.url}: {fence.cause}"
        advice = "Stop it, or make it a standby. If it is gone for good, end the attempts to fence it"
        report.add("degraded", f"{text}. {advice}", "standby", "remove", fence.name)
    if lost := (await in_thread(read_lost_changes, survey.config.base)).pending:
        named = ", ".join(one.text for one in lost[:_NAMED_MAX]) + " and more" * (len(lost) > _NAMED_MAX)
        text = f"a forced promotion has lost changes to users, keys or policies: {named}; repeat and confirm them"
        report.add("degraded", text, "standby", "lost")
    report.add_metrics(_STANDBYS, facts.standbys, standby="name")


def _report_fence(space: SpaceInfo, report: SectionReport) -> None:
    who = f"the standby {space.fenced_by}"
    if space.is_handing_over:
        outcome = "it finishes or gives up by itself while the sites have contact"
        report.add("unavailable", f"{who} is replacing this site, which serves no clients: {outcome}")
    else:
        advice = "To make this site its standby, run `trilith standby add NAME` there"
        report.add("unavailable", f"{who} has replaced this site, which serves no clients. {advice}")


def _report_standby(one: StandbyFacts, report: SectionReport) -> None:
    who = f"the standby {one.name}"
    has = f"it has all changes up to {one.complete_until}" if one.complete_until else "it has no complete copy"
    match one.state:
        case "new":
            report.add("degraded", f"{who} has never connected: start it with its token, or remove it")
        case "connecting":
            report.add("degraded", f"{who} is connecting", progress=True)
        case "silent":
            cause = one.problem if one.primary else "start it, or remove it"
            if one.complete_until and not one.primary:
                cause += ". After its next start, this site serves no clients until it hears from that standby"
            report.add("degraded", f"{who} has no contact with the primary: {has}; {cause}".removesuffix("; "))
        case "failing":
            report.add("degraded", f"{who} has a problem: {one.problem}; {has}")
        case "incomplete":
            lost = f"the primary cannot supply {plural(one.missing_chunks, 'chunk')}"
            report.add("degraded", f"{who} lacks content: {lost}; `trilith check` at the primary lists the objects")
        case "copying":
            left = f"about {human_bytes(one.lag_bytes or 0)} are left"
            report.add("degraded", f"{who} is copying the primary: {left}; {has}", progress=True)
        case "behind":
            report.add("degraded", f"{who} is behind: {has}; check the link and its bandwidth limit")
        case _:
            report.add("fact", f"{who} is current")
