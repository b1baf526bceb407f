"""What slows the cluster, as measured: a drive, the processors or the memory of a host (`cluster.waits`), or a link."""

from functools import partial

from api.operator.schema import HostFacts
from api.operator.status.report import Report, Survey
from api.runtime.http.counters import Row
from cluster.waits import Pressure

MEMBER_SYNC_S = 0.025
"""An SSD syncs within a few milliseconds. Virtual disks often claim to spin, so only the measured time counts."""

PAGE_S = 0.002
"""An SSD reads a page in far less time, also over a network."""

DISK_SYNC_S = 0.25
"""Chosen: several times what a hard drive needs for a whole chunk."""

LINK_S = 0.02
"""Chosen: far more than a round trip within one region."""

BUSY_LINK_S = 0.1
"""Busy processors can delay each of several round trips by up to this time."""

_PRESSURE: tuple[Row[Pressure], ...] = (
    ("trilith_service_cpu_wait_ratio", "Share of the time that it waits for a processor.", lambda one: one.waiting),
    ("trilith_service_page_reads_per_second", "Pages read for lack of memory.", lambda one: one.faults_per_s),
)
_LINK: Row[float] = ("trilith_host_round_trip_seconds", "The quickest recent call to a disk of that host.", float)


def read(survey: Survey, report: Report) -> None:
    """Report each cause of slowness as advice."""
    facts, pressures = survey.facts, survey.workers.pressures
    trips, strained = dict[str, float](), set[str]()
    for host in facts.hosts:
        own = [pressures[name] for name in host.services if name in pressures]
        _report_host(survey, host, own, report)
        if any(one.lacks_processor or one.faults_per_s for one in own):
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


def _report_host(survey: Survey, host: HostFacts, pressures: list[Pressure], report: Report) -> None:
    name, advise = host.name or "this host", partial(report.add, "advice", host=host.name)
    waiting = max((one.waiting for one in pressures if one.lacks_processor), default=0.0)
    delays = [f"an API process waits for them {100 * waiting:.0f} % of the time"] if waiting else []
    if faults := sum(one.faults_per_s for one in pressures):
        advise(f"{name} lacks memory: its API processes read {faults:.0f} pages a second back from a drive; add memory")
        return  # that slows the syncs and keeps the processors busy
    for member in survey.members:
        if member.name in host.members and member.page_s > PAGE_S:
            text = f"the database of {member.name} does not fit into memory, and its drive is slow"
            advise(f"{text}: a page takes {1000 * member.page_s:.0f} ms; use an SSD, or add memory", node=member.name)
        if member.name in host.members and member.sync_s > MEMBER_SYNC_S:
            whole, part = f"{1000 * member.sync_s:.0f} ms", f"{1000 * member.drive_s:.1f} ms"
            if member.drive_s > MEMBER_SYNC_S:
                text = f"the drive of {member.name} needs {part} for a sync, which can slow all writes"
                advise(f"{text}; a member needs an SSD", node=member.name)
            elif member.processor_s > member.sync_s / 3:
                delays.append(f"a sync of {member.name} takes {whole}, although its drive needs only {part}")
    for node in survey.daemons:
        if node.name in host.disks and node.status and node.status.drive_s > DISK_SYNC_S:
            text = f"the drive of {node.name} needs {1000 * node.status.drive_s:.0f} ms for a sync"
            advise(f"{text}; it is overloaded or failing", node=node.name)
    if delays:
        advise(
            f"the processors of {name} are busy: {', and '.join(delays[:2])}; add cores, or move other programs away"
        )
