"""The status section for the API processes and stewards of all hosts, and for this host's memory limit.

The processes are known from the reports of the chunk daemons (`chunkd.pollers`).
"""

from collections import defaultdict
from collections.abc import Container, Sequence

from api.core.data.layout import natural_sort_key
from api.operator.schema import ChunkdFacts, ServiceFacts, StatusFacts
from api.operator.status.report import SectionReport, StatusInputs, join_names
from api.runtime.http.counters import MetricDefinition
from chunkd.protocol.messages import PollerReport
from cluster.config import Config
from cluster.limits import MIB
from cluster.memory import MemoryBudget, describe_memory_shortage, memory_budget

_UP: MetricDefinition[ServiceFacts] = (
    "trilith_service_up",
    "Whether the API process or steward is running.",
    lambda one: one.state == "up",
)
_MEMORY: tuple[MetricDefinition[MemoryBudget], ...] = (
    ("trilith_memory_limit_bytes", "The memory limit of this host's processes.", lambda one: one.limit),
    ("trilith_memory_budget_bytes", "The part of the memory limit for buffers and caches.", lambda one: one.host_bytes),
)


def read(survey: StatusInputs, report: SectionReport) -> None:
    """Report the API processes and stewards that are down, or that are waiting for a restart to apply new settings."""
    known = [one for one in survey.facts.services if one.state != "unknown"]
    for one in known:
        if one.state == "down" and one.name not in survey.covered:
            report.add(
                "degraded",
                f"{one.name} is down",
                "process",
                "restart",
                one.name,
                host=one.host,
                passing=one.host in survey.restarting,
            )
    phases = survey.workers.phases
    if waiting := sorted(name for name, phase in phases.items() if phase == "waiting"):
        unhealthy = [one.name for one in known if one.role == "api" and phases.get(one.name, "starting") == "starting"]
        when = f"once {join_names(unhealthy)} has started and is healthy" if unhealthy else "one after another"
        text = f"the previous settings are still in use by {join_names(waiting)}; they will be restarted {when}"
        if survey.workers.restarts_stalled:
            report.add("degraded", f"a change of settings is stalled: {text}", "settings", "list")
        else:
            report.add("advice", text)
    if extras := survey.facts.api.extra_processes:
        report.add("fact", f"{survey.facts.api.name} serves with {1 + extras} processes, because of its recent load")
    report.add_metrics([_UP], known, service="name", role="role")
    _report_memory_limit(survey, report)


def _report_memory_limit(survey: StatusInputs, report: SectionReport) -> None:
    """Report the memory limit of this host, if it has one."""
    if (limit := memory_budget.limit) is None:
        return
    if text := describe_memory_shortage(limit, memory_budget.roles):
        report.add("advice", text)
    transfer_bytes = memory_budget.transfer_memory_bytes_max(survey.config.limits)
    report.add(
        "fact",
        f"this host's memory limit of {limit // MIB} MiB leaves {memory_budget.host_bytes // MIB} MiB for buffers and "
        f"caches; {survey.facts.api.name} has {transfer_bytes // MIB} MiB for transfers",
    )
    report.add_metrics(_MEMORY, [memory_budget])


def infer_host_of_this_process(facts: StatusFacts, local_disks: Container[str]) -> None:
    """Set the host of this process from its local disks (those on Unix sockets), if the reports do not reveal it."""
    hosts = {one.host for one in facts.chunkds if one.name in local_disks}
    for one in facts.services:
        if one.name == facts.api.name and not one.host and len(hosts) == 1:
            [one.host] = hosts


def list_services(
    config: Config, own_name: str, reports: Sequence[tuple[ChunkdFacts, PollerReport]]
) -> list[ServiceFacts]:
    """Return the API processes and stewards in the configuration of this host or of any daemon's host.

    `reports` has each daemon's latest report. A process is `up` if a daemon receives its polls, and `down` if none does
    although one has listened for long enough. Otherwise it is `unknown`: the daemons have just started, or are down.
    """
    roles = {node.name: "api" for node in config.api} | {node.name: "steward" for node in config.steward}
    hosts = defaultdict[str, set[str]](set)
    for daemon, report in reports:
        roles |= dict.fromkeys(report.apis, "api") | dict.fromkeys(report.stewards, "steward")
        for name in (*report.apis, *report.stewards):
            hosts[name].add(daemon.host)
    current = [report for daemon, report in reports if daemon.up]
    heard = {own_name}.union(*(report.heard for report in current))
    otherwise = "down" if any(report.is_complete for report in current) else "unknown"
    return [
        ServiceFacts(
            name=name,
            role=roles[name],
            state="up" if name in heard else otherwise,
            # The host is unknown if several hosts' configurations list this process.
            host=hosts[name].pop() if len(hosts[name]) == 1 else "",
        )
        for name in sorted(roles, key=lambda name: (roles[name], natural_sort_key(name)))
    ]
