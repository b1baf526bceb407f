"""The status section for hosts: groups the nodes by host, and reports the hosts that are down or have not joined."""

import os
import time
from collections.abc import Callable, Container, Mapping
from contextlib import suppress
from pathlib import Path

import msgspec
import trio

from api.core.data.layout import natural_sort_key
from api.operator.schema import HostFacts, StatusFacts
from api.operator.status.report import STARTING_S, AddressCheck, RootCause, SectionReport, StatusInputs, StatusPollState
from api.steward.host_sync.registration import own_peer_check
from cluster.config import Address, Config, TcpAddress
from cluster.errors import UNDECODABLE, Refused
from cluster.local.address import ADDRESS_CHANGE_PENDING_MESSAGE, guess_new_address, missing_configured_address
from cluster.local.hints import other_cluster_advice, replace_host_command, status_command
from cluster.local.hosts import pending_address_change
from cluster.local.listed_hosts import LISTED_VARIABLE, read_hosts
from cluster.local.restored import JOINING_FILE
from cluster.master_key import read_secret_file
from cluster.volumes import Capacity

type _CapacityOf = Callable[[list[bytes]], Capacity]

_LOOKUP_TIMEOUT_S = 1.0

_NODES_START_S = 20.0
"""The time after the start of a host's API processes within which its other nodes are expected to be up."""


async def check_this_host_address(config: Config, memory: StatusPollState) -> AddressCheck:
    """Check whether this host has lost or changed its address. Reports no problem if the check fails or times out."""

    def inspect_address() -> AddressCheck:
        lost = missing_configured_address(config)
        return AddressCheck(lost, lost and guess_new_address(lost), pending_address_change(config) is not None)

    with trio.move_on_after(_LOOKUP_TIMEOUT_S), suppress(OSError):
        return await trio.to_thread.run_sync(inspect_address, abandon_on_cancel=True, limiter=memory.address_limiter)
    return AddressCheck()


async def reload_autojoin_hosts(memory: StatusPollState) -> None:
    """Reread autojoin's list of hosts into `memory`, because hosts may have been added to the file."""
    if hosts := os.environ.get(LISTED_VARIABLE):
        try:
            with trio.move_on_after(_LOOKUP_TIMEOUT_S):
                names = await trio.to_thread.run_sync(
                    read_hosts, hosts, abandon_on_cancel=True, limiter=memory.host_list_limiter
                )
                memory.listed_hosts, memory.listing_error = names, ""
        except Refused as error:
            memory.listing_error = error.message


def read(survey: StatusInputs, report: SectionReport) -> None:
    """Report each host that is down or joining. The other sections then skip the nodes of these hosts."""
    if (own := survey.address).lost:
        text = (
            f"this host does not have the address {own.lost}, which the other hosts use to reach its members and disks"
        )
        report.add("degraded", text, "up", "--detach", "--address", own.likely)
    elif own.is_pending:
        report.add("degraded", ADDRESS_CHANGE_PENDING_MESSAGE)
    _report_autojoin_hosts(survey, report)
    foreign = {one.host for one in survey.facts.members if one.is_foreign}
    for host in survey.facts.hosts:
        is_joining = host.state != "up" and host.name in survey.workers.joining
        if is_joining or host.state == "down":
            survey.covered.update(host.members, host.disks, host.services)
        if is_joining:
            _report_joining_host(host.name, report)
            host.remedy = ""
        elif host.name in foreign:
            report.add("degraded", other_cluster_advice(host.name), host=host.name)
        elif host.state == "down" and host.name != own.lost:
            times = [one.down_since_ms for one in survey.facts.chunkds if one.name in host.disks]
            since_ms = max(filter(None, times), default=None) if all(times) else None
            likely = "autojoin" if host.name in survey.memory.listed_hosts else "up"
            runs = survey.memory.commands.get(host.name, likely)
            # Suggest a command only for `trilith up`, because only the administrator knows the options of `server` and
            # `autojoin`.
            words = ("up", "--detach") if runs == "up" else ()
            remedy = _host_down_remedy(host, "" if words else f", with the same `{runs}` command as before")
            report.add(
                "degraded",
                f"the host {host.name} is down",
                *words,
                host=host.name,
                since_ms=since_ms,
                passing=host.name in survey.restarting,
                cause=RootCause(host.name, (*host.members, *host.disks, *host.services), remedy, host.name),
            )


def _report_joining_host(host: str, report: SectionReport) -> None:
    text = f"the host {host} is joining; if the join command has exited, run it again"
    report.add("degraded", text, host=host, passing=True)


def _report_autojoin_hosts(survey: StatusInputs, report: SectionReport) -> None:
    """Report the hosts in autojoin's list that have not joined, or are still joining. Removed hosts are skipped."""
    # Report an error only if it persists: autojoin's list of hosts may have been read while it was being written.
    if (error := survey.memory.listing_error) and report.is_work_failing_persistently("listing", age_s=0):
        report.add("degraded", f"this host cannot let other hosts join: {error}")
    listed, states = survey.memory.listed_hosts, {one.name: one.state for one in survey.facts.hosts}
    # The cluster may know the hosts in autojoin's list by other names.
    if survey.space is None or states.keys().isdisjoint(listed):
        return
    removed = own_peer_check(survey.config).current_registry().revoked_hosts
    known = {*states, *removed, *(one.host for one in survey.facts.services)}
    for name in listed:
        if name in survey.workers.joining:
            if states.get(name, "up") == "up":  # `read` reports the joining hosts that are not up
                _report_joining_host(name, report)
        elif name not in known:
            start = "Start autojoin there, and check its output for what it is waiting for"
            text = f"the host {name} has not joined. {start}, or remove it from --hosts on the host that reports this"
            report.add("degraded", text, host=name, passing=True)


def describe_down_host(host: HostFacts) -> str:
    """Return a message that says that a host is down, and what to do about it."""
    return f"the host {host.name} is down. {_host_down_remedy(host)}"


def _host_down_remedy(host: HostFacts, how: str = "") -> str:
    replace = f". If it is permanently lost, invite a new host with `{host.remedy}` on a host that is up"
    return f"Start the machine, and Trilith on it{how}{replace * bool(host.remedy)}"


def host_address_while_joining(config: Config) -> str:
    """Return the address of this host while it is joining the cluster, and otherwise the empty string."""
    with suppress(OSError, KeyError, *UNDECODABLE):
        return str(msgspec.json.decode(read_secret_file(Path(config.base, JOINING_FILE)))["address"])
    return ""


def restarting_hosts(facts: StatusFacts, started_s: Mapping[str, float], stopped: Container[str]) -> set[str]:
    """Return the hosts that appear to be restarting: all their API processes were `stopped` cleanly or just started.

    Shortly after this process has started, hosts from which it has not heard yet count as restarting too.
    """
    found, now = set(), time.time()
    for host in facts.hosts:
        apis = [one.name for one in facts.services if one.role == "api" and one.name in host.services]
        in_order = all(name in stopped or abs(now - started_s.get(name, 0.0)) < _NODES_START_S for name in apis)
        if in_order if apis else facts.api.up_s < STARTING_S:
            found.add(host.name)
    return found


def tcp_host(node_address: Address) -> str:
    """Return the host of a TCP address, or the empty string for a Unix socket."""
    return node_address.host if isinstance(node_address, TcpAddress) else ""


def group_nodes_by_host(facts: StatusFacts, folder: str, capacity_of: _CapacityOf) -> list[HostFacts]:
    """Group the nodes by host, and return the hosts sorted by name.

    `capacity_of` returns the capacity for a list of disk ids. With several hosts, a node whose host is unknown is
    omitted.
    """
    names = {member.host for member in facts.members} | {chunkd.host for chunkd in facts.chunkds}
    named = sorted(names - {""}, key=natural_sort_key) or [""]
    return [_build_host_status(name, facts, folder, capacity_of, is_alone=len(named) == 1) for name in named]


def _build_host_status(
    name: str, facts: StatusFacts, folder: str, capacity_of: _CapacityOf, *, is_alone: bool
) -> HostFacts:
    members = [one for one in facts.members if is_alone or one.host == name]
    disks = [one for one in facts.chunkds if is_alone or one.host == name]
    services = [one for one in facts.services if is_alone or one.host == name]
    responds = [*(one.up for one in members), *(one.up for one in disks), *(one.state == "up" for one in services)]
    works = [
        *(one.up and not one.error and not one.refusal for one in members),
        *(one.state == "ok" for one in disks),
        *(one.state != "down" for one in services),
    ]
    if not is_alone and not any(responds):
        state, remedy = "down", replace_host_command(name, folder) if facts.leader else ""
    else:
        state, remedy = ("up", "") if all(works) else ("degraded", status_command(folder))
    capacity = capacity_of([bytes.fromhex(one.disk_id) for one in disks])
    return HostFacts(
        name=name,
        state=state,
        members=[one.name for one in members],
        disks=[one.name for one in disks],
        services=[one.name for one in services],
        total_bytes=capacity.bytes_total,
        free_bytes=capacity.bytes_free,
        remedy=remedy.strip("`"),
    )
