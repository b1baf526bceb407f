"""The status section for the registry of node keys, and for the files that are synchronized between hosts."""

from collections.abc import Collection
from functools import partial

from api.operator.schema import Severity
from api.operator.status.report import SectionReport, StatusInputs
from api.steward.host_sync.registration import SyncState, own_peer_check, read_sync_state
from api.steward.host_sync.sharing import APPLIED_FILE, hosts_not_up_to_date
from cluster.node_keys.host_keys import reload_config
from metaraft.protocol.model import SpaceInfo
from metaraft.protocol.node_keys import HostState


async def read(survey: StatusInputs, _space: SpaceInfo, report: SectionReport) -> None:
    """Report the synchronization between hosts, if the cluster has several hosts."""
    facts = survey.facts
    if len(facts.hosts) > 1 or len(own_peer_check(survey.config).current_registry().recipients) > 1:
        names = [node.name for nodes in (facts.members, facts.chunkds, facts.services) for node in nodes]
        if synced := await read_sync_state(reload_config(survey.config), survey.meta):
            report_out_of_sync_hosts(synced, names, report)


def report_out_of_sync_hosts(synced: SyncState, nodes: Collection[str], report: SectionReport) -> None:
    """Report each host whose keys or shared files are out of date.

    `nodes` are the names of the cluster's processes.
    """
    if not synced.registry.enforced:
        missing = sorted({*nodes} - {entry.key.name for entry in synced.registry.entries})
        waits = f"the keys of {', '.join(missing)} are registered" if missing else "all members and disks respond"
        report.add("advice", f"a host that was removed is not locked out until {waits}")
    states = {state.recipient: state for state in synced.hosts}
    late = {name: hosts_not_up_to_date(synced, {name: version}) for name, version in synced.files.versions.items()}
    for entry in synced.registry.recipients:
        host, state = entry.host, states.get(entry.key.public, HostState(entry.key.public))
        add = partial(report.add, host=host)
        if state.problem:
            add("degraded", f"{host} cannot apply the {state.problem}", "settings", "list")
        elif lacking := ", ".join(sorted(name for name, hosts in late.items() if host in hosts)):
            severity: Severity = "degraded" if report.is_work_failing_persistently(host, lacking, age_s=0) else "advice"
            add(
                severity,
                f"{host} has not received the current {lacking}; it will be updated when it is running",
                passing=True,
            )
        if state.differing:
            remedy = f"to discard the local change, delete {APPLIED_FILE} in its cluster folder"
            add("advice", f"{host} differs from the other hosts in the {', '.join(state.differing)}; {remedy}")
        if names := ", ".join(state.foreign_keys):
            remedy = "delete them, or run `trilith process cert NAME --renew` there if the process has moved to it"
            add("advice", f"{host} has the private keys of {names}, which belong to other hosts; {remedy}")
        if state.needs_restart:
            add("advice", f"{host} needs a restart to use the current settings: `trilith down`, then `trilith up`")
