"""The status section for measured bottlenecks: a drive, a host's CPU or memory (`cluster.waits`), or a network link."""

from functools import partial

from api.operator.schema import HostFacts
from api.operator.status.report import SectionReport, StatusInputs
from api.runtime.http.counters import MetricDefinition
from cluster.waits import ResourcePressure

MEMBER_SYNC_S = 0.025
"""The fsync time above which the status shows a member's sync time. A healthy hard drive needs this long, so it is a
fact and not advice."""

PAGE_S = 0.002
"""The page read time above which the status shows that time, also as a fact."""

DISK_SYNC_S = 0.25
"""The fsync time above which a drive is reported as slow: several times what a hard drive needs for a chunk."""

LINK_S = 0.02
"""The round-trip time above which a link is reported as slow: far more than is usual within one region."""

BUSY_LINK_S = 0.1
"""The threshold that replaces `LINK_S` for overloaded hosts, whose busy CPUs can delay round trips by this much."""

_PRESSURE: tuple[MetricDefinition[ResourcePressure], ...] = (
    ("trilith_service_cpu_wait_ratio", "Share of the time that the process waits for a CPU.", lambda one: one.waiting),
    (
        "trilith_service_page_reads_per_second",
        "Pages per second that the process reads back for lack of memory.",
        lambda one: one.faults_per_s,
    ),
)
_LINK: MetricDefinition[float] = (
    "trilith_host_round_trip_seconds",
    "Duration of the fastest recent call to a disk of the host.",
    float,
)


def read(survey: StatusInputs, report: SectionReport) -> None:
    """Add an entry to the status report for each measured bottleneck."""
    facts, pressures = survey.facts, survey.workers.pressures
    trips, strained = dict[str, float](), set[str]()
    for host in facts.hosts:
        own = [pressures[name] for name in host.services if name in pressures]
        _report_host_bottlenecks(survey, host, own, report)
        if any(one.is_cpu_starved or one.faults_per_s for one in own):
            strained.add(host.name)
        daemons = (one for one in survey.daemons if host.state != "down" and one.name in host.disks)
        if times := [one.round_trip_s for one in daemons if one.round_trip_s]:
            trips[host.name] = min(times)
    here = facts.own_host.name if facts.own_host else ""
    for name, trip_s in trips.items():
        if trip_s - trips.get(here, trip_s) > (BUSY_LINK_S if strained & {name, here} else LINK_S):
            text = f"the link from {here} to {name} is slow: a round trip takes at least {1000 * trip_s:.0f} ms"
            report.add("advice", text, host=name)
    report.tables.append((("service",), _PRESSURE, [((name,), one) for name, one in pressures.items()]))
    report.tables.append((("host",), [_LINK], [((name,), one) for name, one in trips.items() if name != here]))


def _report_host_bottlenecks(
    survey: StatusInputs, host: HostFacts, pressures: list[ResourcePressure], report: SectionReport
) -> None:
    name, advise = host.name or "this host", partial(report.add, "advice", host=host.name)
    state_fact = partial(report.add, "fact", host=host.name)
    waiting = max((one.waiting for one in pressures if one.is_cpu_starved), default=0.0)
    delays = [f"an API process waits for a CPU {100 * waiting:.0f} % of the time"] if waiting else []
    if faults := sum(one.faults_per_s for one in pressures):
        advise(f"{name} lacks memory: its API processes read {faults:.0f} pages a second back from a drive; add memory")
        return  # lack of memory also slows syncs and loads the CPUs, so do not report those symptoms
    for member in survey.members:
        if member.name in host.members and member.page_s > PAGE_S:
            text = f"the database of {member.name} does not fit into memory"
            state_fact(f"{text}: reading a page from its drive takes {1000 * member.page_s:.0f} ms", node=member.name)
        if member.name in host.members and member.sync_s > MEMBER_SYNC_S:
            sync_time, drive_time = f"{1000 * member.sync_s:.0f} ms", f"{1000 * member.drive_s:.1f} ms"
            text = f"the drive of {member.name} needs {drive_time} for a sync"
            if member.drive_s > DISK_SYNC_S:
                advise(f"{text}, which can slow all writes; it is overloaded or failing", node=member.name)
            elif member.drive_s > MEMBER_SYNC_S:
                state_fact(f"{text}, which is usual for a hard drive", node=member.name)
            elif member.processor_s > member.sync_s / 3:
                delays.append(f"a sync of {member.name} takes {sync_time}, although its drive needs only {drive_time}")
    for node in survey.daemons:
        if node.name in host.disks and node.status and node.status.drive_s > DISK_SYNC_S:
            text = f"the drive of {node.name} needs {1000 * node.status.drive_s:.0f} ms for a sync"
            advise(f"{text}; it is overloaded or failing", node=node.name)
    if delays:
        advise(
            f"the processors of {name} are busy: {', and '.join(delays[:2])}; add cores, or move other programs away"
        )
