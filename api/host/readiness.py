"""Decides whether a host that has started is ready, and otherwise what is missing.

A host serves if its API reaches a leader and a disk. It is ready if the cluster also accepts writes, and all processes
of this host work. Nodes of other hosts may be down, but no host is ready while the cluster waits for a host to join.
"""

from collections.abc import Collection, Mapping
from typing import Any

from cluster.config import Config
from cluster.exit_codes import CommandExit
from cluster.limits import MIB
from cluster.local.address import address_change_advice, find_local_address_and_nodes
from cluster.local.endpoints import NotReadyReasons
from cluster.local.hints import other_cluster_advice

type StatusJson = dict[str, Any]
"""The decoded JSON response to `GET /status`."""

_UNREGISTERED_MESSAGE = "the cluster is not ready for objects yet"
HOSTS_JOINING_MESSAGE = "not all hosts have joined yet; `trilith status` lists them"
_FORK_MARKER = "has run on its own"
_UNWRITABLE_CODES = ("DriveReadOnly", "DriveHangs", "MirrorUnavailable")
# Writing a mirror (backup copy) of a metadata database of this size takes a few seconds.
_SMALL_DATABASE_BYTES = 32 * MIB
_UNUSABLE_DISK_STATES = ("failed", "read_only", "new_disk")


def nodes_with_lost_address(cluster_config: Config) -> dict[str, str]:
    """Return, by node name, why members and disks of this folder are not started because the host has lost their
    address."""
    names, advice = (
        [node.name for node in find_local_address_and_nodes(cluster_config)[1]],
        address_change_advice(cluster_config),
    )
    return dict.fromkeys(names, f"{', '.join(names)}: not started, because {advice}") if advice else {}


def startup_wait_reason(facts: StatusJson, own: Collection[str], failed: Collection[str]) -> str | None:
    """Return what a starting host should still wait for, or None.

    It waits only for things that need neither an operator nor another host.
    """
    nodes = _is_up_by_node(facts)
    if down := sorted(name for name, up in nodes.items() if not up and name in own and name not in failed):
        return f"{', '.join(down)} not up"
    if upgrade := _upgrade_finding(facts):
        return str(upgrade["text"]) if upgrade["progress"] else None
    voters = [member["up"] for member in facts["members"] if not member.get("joining")]
    if nodes.keys() - own or 2 * sum(voters) <= len(voters):
        return None
    if facts["leader"] is None:
        return "no leader yet"
    is_refused = any(
        member.get("refusal") in _UNWRITABLE_CODES for member in facts["members"] if member["name"] == facts["leader"]
    )
    is_refused |= _is_older_than_mirror(facts)
    return None if facts["ready"] or is_refused or nodes.keys() & failed else _UNREGISTERED_MESSAGE


def may_discover_more_nodes(facts: StatusJson, own: Collection[str]) -> bool:
    """Return whether the status lacks a node or a quorum that the API process may simply not have contacted yet."""
    if facts.get("role") == "waiting":  # the operator may have to act
        return False
    is_blocked = facts["state"] == "unavailable" and not _is_cluster_forming(facts)
    return is_blocked or not all(up or name in own for name, up in _is_up_by_node(facts).items())


def should_wait_for_mirrors(facts: StatusJson, own: Collection[str]) -> bool:
    """Return whether a member of this host is about to write its first mirror (a backup copy of the metadata database),
    and its database is small enough that the startup can wait for the mirror."""
    small = (
        one for one in facts["members"] if one["name"] in own and one.get("database_bytes", 0) <= _SMALL_DATABASE_BYTES
    )
    mirrors = [one.get("mirror") or {} for one in small]
    return any(one.get("is_undecided") or one.get("state") == "starting" for one in mirrors)


def find_not_ready_reasons(
    facts: StatusJson, own: Collection[str], failed: Mapping[str, str]
) -> NotReadyReasons | None:
    """Return what keeps this host from being ready, or None if it is ready.

    `own` lists the supervised nodes, and `failed` has the reason for each node of this host that is not running.
    """
    up = _is_up_by_node(facts)
    others = [up[name] for name in up if name not in own]
    nodes = {name: why for name, why in failed.items() if not up.get(name)}  # a member may have moved to another host
    for disk in facts["chunkds"]:
        if disk["name"] in own and disk["state"] in _UNUSABLE_DISK_STATES:
            nodes[disk["name"]] = f"{disk['name']} has the state {disk['state']}: {disk['reason']}"
    for member in facts["members"]:
        if member["name"] in own and member["name"] != facts["leader"] and member.get("refusal") in _UNWRITABLE_CODES:
            nodes[member["name"]] = f"{member['name']}: {member['shortage']}"
    nodes |= _public_port_errors(facts, own)
    if foreign := [member["host"] for member in facts["members"] if member.get("is_foreign")]:
        return NotReadyReasons(facts["leader"] is not None, nodes, other_cluster_advice(foreign[0]), False)
    if upgrade := _upgrade_finding(facts):
        return NotReadyReasons(False, nodes, upgrade["text"])
    if _is_older_than_mirror(facts):
        return NotReadyReasons(False, nodes, facts["reasons"][0])
    if facts["leader"] is None:
        cluster = _describe_lost_quorum(facts)
    elif facts["state"] == "unavailable":
        cluster = facts["reasons"][0]
    else:
        cluster = "" if facts["ready"] or others else _UNREGISTERED_MESSAGE
    if not nodes and not cluster:
        return (
            NotReadyReasons(True, {}, HOSTS_JOINING_MESSAGE, waits_for_hosts=True)
            if _is_waiting_for_hosts_to_join(facts)
            else None
        )
    if facts.get("role") == "waiting":  # counts as started, or else a service manager would stop the host
        return NotReadyReasons(False, nodes, _describe_wait_for_standbys(facts) or cluster, waits_for_hosts=True)
    reads = facts.get("role") != "replaced" and any(map(_serves_reads, facts["chunkds"]))
    serves = facts["leader"] is not None and reads and all(name in own for name in nodes)
    return NotReadyReasons(
        serves, nodes, cluster, _is_cluster_forming(facts) or (bool(others) and not (serves and all(others)))
    )


def exit_code(found: NotReadyReasons | None) -> CommandExit:
    """Return the exit code of a start command.

    Hosts start one after the other, so a host that only waits for other hosts counts as a success.
    """
    if found is None or (found.waits_for_hosts and not found.nodes):
        return CommandExit.OK
    return CommandExit.INCOMPLETE if found.serves else CommandExit.UNAVAILABLE


def describe_not_ready_reasons(found: NotReadyReasons) -> str:
    """Return a heading, followed by one line for each thing that is missing.

    The heading avoids the word "ready", because scripts look for that word.
    """
    heading = (
        "Trilith is serving requests, but something is missing:"
        if found.serves
        else "Trilith is running, but does not serve yet:"
    )
    if found.serves and found.waits_for_hosts and not found.nodes:
        heading = "Trilith is running, and waits for other hosts:"
    return "\n  ".join(filter(None, (heading, *dict.fromkeys(found.nodes.values()), found.cluster)))


def _describe_lost_quorum(facts: StatusJson) -> str:
    down = ", ".join(member["name"] for member in facts["members"] if not member["up"])
    text = "no quorum: " + (f"no response from {down}" if down else "the members have elected no leader")
    for one in facts["findings"]:
        if (one["subject"], one["severity"]) == ("members", "advice") and one["command"]:
            text += f"\n  {one['text']}: `{one['command']}`"
        elif one["subject"] == "members" and _FORK_MARKER in one["text"]:
            text += f"\n  {one['text']}" + f": `{one['command']}`" * bool(one["command"])
    return text


def _describe_wait_for_standbys(facts: StatusJson) -> str:
    found = (one for one in facts["findings"] if (one["subject"], one["severity"]) == ("standbys", "unavailable"))
    return next((f"{one['text']}: `{one['command']}`" for one in found), "")


def _upgrade_finding(facts: StatusJson) -> StatusJson | None:
    """Return the finding that says why the store has not raised its feature level yet, if there is one."""
    return next(
        (one for one in facts["findings"] if (one["subject"], one["severity"]) == ("level", "unavailable")), None
    )


def _is_older_than_mirror(facts: StatusJson) -> bool:
    """Return whether nothing is served because a mirror has changes that the members lack."""
    return any((one["subject"], one["severity"]) == ("mirrors", "unavailable") for one in facts["findings"])


def _public_port_errors(facts: StatusJson, own: Collection[str]) -> dict[str, str]:
    return {
        one["process"]: f"{one['process']} does not listen for other machines: {one['error']}"
        for one in facts.get("workers", ())
        if one["process"] in own and one["name"].endswith("_public_port") and one["state"] in ("retrying", "failing")
    }


def _serves_reads(disk: StatusJson) -> bool:
    """Return whether a disk serves reads. A disk that is marked as failed still serves the chunks that its daemon has
    found on it."""
    has_chunks = disk["state"] != "failed" or disk.get("chunks") or disk.get("loading")
    return bool(disk["up"] and disk["state"] != "new_disk" and has_chunks)


def _is_cluster_forming(facts: StatusJson) -> bool:
    """Return whether the cluster has fewer disks than its number of replicas per chunk, as is normal until more hosts
    have joined the first host."""
    return facts["leader"] is not None and len(facts["chunkds"]) < (facts.get("copies") or 0)


def _is_waiting_for_hosts_to_join(facts: StatusJson) -> bool:
    """Return whether a host is joining, or is listed for `autojoin` and has not joined yet.

    This is detected by an entry about hosts in the cluster status that is temporary (`passing`) and has no `cause`. The
    only other temporary entry about hosts is for a host that is down, and it has a `cause`.
    """
    findings = facts["findings"]
    return any(one["subject"] == "hosts" and one.get("passing") and not one.get("cause") for one in findings)


def _is_up_by_node(facts: StatusJson) -> dict[str, bool]:
    return {node["name"]: node["up"] for kind in ("members", "chunkds") for node in facts[kind]}
