"""Finds the hosts of a cluster's members and disks. A node's host is the one in the address that other nodes dial."""

from collections import Counter
from collections.abc import Collection, Mapping

import msgspec
import trio

from api.core.data.nodes import NodeState
from api.core.data.space import disks_in_use, disks_of_node, host_of_disk
from cluster.config import MEMBER, Address, Config, TcpAddress, parse_address
from cluster.errors import Refused, Unavailable
from cluster.node_keys.registry import Registry
from cluster.ports import routable_host_of
from metaraft.protocol.addresses import config_with_membership, dial_address
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.classes import describe_disk_shortage
from metaraft.protocol.client import MetaClient, Metadata
from metaraft.protocol.commands.disks import RegisterDisk
from metaraft.protocol.messages import Method, decode_members
from metaraft.protocol.model import Disk, Scheme, SpaceInfo

_MEMBERSHIP_S = 5.0
"""The timeout of a request for the list of metadata members."""


_HOSTS_MIN = 3
"""With fewer hosts than this, one host runs at least half of the metadata members, so losing that host loses the
quorum."""


class MemberLocation(msgspec.Struct, frozen=True):
    """The name, address and state of a metadata member.

    `up` means that it responds, `votes` that it has caught up, and `joining` that it does not count towards the quorum
    yet. `retired` lists its previous incarnations (the ids that it had before its data was wiped).
    """

    name: str
    address: Address
    up: bool = True
    votes: bool = True
    joining: bool = False
    retired: tuple[str, ...] = ()

    @property
    def host(self) -> str:
        """The host part of the member's address, or the empty string for a Unix socket."""
        return self.address.host if isinstance(self.address, TcpAddress) else ""


class LostHost(msgspec.Struct, frozen=True):
    """The nodes of a host that does not respond."""

    addresses: frozenset[str]
    members: tuple[str, ...]
    chunkds: tuple[str, ...]


async def read_members(meta: MetaClient, config: Config) -> list[MemberLocation]:
    """Return all members according to the leader. Raises Unavailable (NoQuorum) if there is no leader."""
    statuses = {status.slot: status for status in await meta.status()}
    leader = next((slot for slot, status in statuses.items() if status.role == "leader"), None)
    if leader is None:
        raise Unavailable(
            "NoQuorum", "the metadata members have no quorum and no leader; `trilith status` shows which are down"
        )
    until = trio.current_time() + _MEMBERSHIP_S
    membership = decode_members(await meta.channel(leader).call(Method.MEMBERS, b"", deadline=until)).in_force
    return [
        MemberLocation(
            name=member.name,
            address=dial_address(config, member, membership),
            up=statuses[member.slot].role != "unreachable",
            votes=membership.assignments[member.slot].voter,
            joining=membership.assignments[member.slot].joining,
            retired=membership.assignments[member.slot].retired,
        )
        for member in config_with_membership(config, membership).member
        if member.slot in statuses and member.slot in membership.assignments
    ]


def member_to_move(members: Collection[MemberLocation], moving: Mapping[str, str], wanted: str) -> str | None:
    """Choose a member to move from the host that runs the most members. Returns None if no host runs more than one.

    The member `wanted` is preferred if it is on that host. `moving` maps the members that are about to move to their
    new hosts.
    """
    hosts = {member.name: moving.get(member.name, member.host) for member in members}
    host, count = Counter(hosts.values()).most_common(1)[0]
    there = [name for name in hosts if hosts[name] == host and name not in moving]
    if count == 1 or not there:
        return None
    return wanted if wanted in there else max(there)


def invited_members(registry: Registry, members: Collection[MemberLocation], own_host: str) -> dict[str, str]:
    """Map each member that an invitation has assigned to another host to that host.

    Such a host already has the key of a member, but does not run a member yet.
    """
    settled = {own_host, *(member.host for member in members), *(member.name for member in members)}
    newest = {entry.host: entry.key.name for entry in registry.active if entry.key.role == MEMBER}
    return {name: host for host, name in newest.items() if host not in settled}


def hosts_of_disks(info: SpaceInfo) -> dict[str, str]:
    """Map each chunk daemon whose disk is in use to its host, if the metadata has the daemon's address."""
    found = {disk.node: parse_address(disk.address) for disk in disks_in_use(info) if disk.address}
    return {name: node_address.host for name, node_address in found.items() if isinstance(node_address, TcpAddress)}


def find_lost_host(
    host: str, members: Collection[MemberLocation], info: SpaceInfo, states: Collection[NodeState]
) -> LostHost:
    """Return the nodes of a lost host, which is specified by its address or by the zone of its disks.

    Raises Refused if there is no such host (UnknownHost), or if one of its nodes still responds (HostResponds).
    """
    disks = hosts_of_disks(info)
    known = {*disks.values(), *(member.host for member in members)}
    named = {disks[disk.node] for disk in disks_in_use(info) if disk.zone == host and disk.node in disks}
    addresses = frozenset({host} if host in known else named)
    if len(addresses) != 1:
        raise Refused("UnknownHost", f"there is no host named {host}; the hosts are: {', '.join(sorted(known))}")
    lost = LostHost(
        addresses,
        tuple(member.name for member in members if member.host in addresses),
        tuple(name for name, where in disks.items() if where in addresses),
    )
    up = {member.name for member in members if member.up} | {state.name for state in states if state.connected}
    if responding := sorted(up.intersection(lost.members + lost.chunkds)):
        raise Refused(
            "HostResponds",
            f"{', '.join(responding)} of {host} still respond; a host can be replaced only if it is lost or was "
            "stopped with `trilith down`",
        )
    return lost


def why_new_disks_protect_less(
    lost: LostHost, zone: str, count: int, disks: Collection[Disk], buckets: Mapping[Scheme, list[str]]
) -> str | None:
    """Return the reason why `count` new disks in `zone` protect a bucket less than the lost host's disks, or None."""
    after = [disk for disk in disks if disk.node not in lost.chunkds]
    after += [Disk(number.to_bytes(2), "", zone, 1) for number in range(count)]
    for scheme, names in buckets.items():
        if (reason := describe_disk_shortage(scheme, after)) and not describe_disk_shortage(scheme, disks):
            subject = f"the bucket {names[0]}" if names else "objects that are waiting to be rewritten"
            return f"{subject} would lose protection: {reason}"
    return None


def require_unshared_member_keys(
    register: Registry, members: Collection[MemberLocation], leaving: Collection[str]
) -> None:
    """Check that revoking the keys of the `leaving` hosts does not lock out a remaining member.

    Raises Refused (HostNeeded) if a remaining member has only keys of those hosts, as after a move with a copied key.
    """
    for member in members:
        owners = {entry.host for entry in register.active if entry.key.name == member.name}
        if member.host not in leaving and owners and owners <= {*leaving}:
            raise Refused(
                "HostNeeded",
                f"{member.name} shares its key with {', '.join(sorted(owners))}, and would be locked out when that "
                f"key is revoked. Run `trilith process cert {member.name} --renew` on {member.host} first",
            )


async def publish_chunk_daemon_addresses(meta: Metadata, config: Config, info: SpaceInfo) -> None:
    """Store the address of each configured chunk daemon with its disk in the metadata. Other hosts need the addresses,
    because their cluster.toml has no sections for these daemons."""
    for node in config.chunkd:
        for disk in disks_of_node(info, node.name, bytes.fromhex(node.disk_id)):
            node_address = node.dial or node.listen
            if not disk.address or (
                routable_host_of(parse_address(node_address, config.base)) and not host_of_disk(disk)
            ):
                located = msgspec.structs.replace(disk, address=node_address)
                await MetaCalls(meta, config.timings).commit(RegisterDisk(located))


def describe_host_fault_tolerance(members: Collection[MemberLocation]) -> str:
    """Describe in a sentence whether the metadata survives the loss of any one host."""
    waiting = sum(member.joining for member in members)
    members = [member for member in members if not member.joining]
    catching_up = [member.name for member in members if not member.votes]
    if catching_up:
        return f"{', '.join(catching_up)} is catching up; until then all other members are needed"
    hosts = Counter(member.host for member in members)
    host, most = hosts.most_common(1)[0]
    if 2 * (len(members) - most) > len(members):
        return "The metadata survives the loss of any one host"
    if len(members) == 1 and not waiting:
        return f"The only metadata member is on {host}, without which the cluster stops"
    if waiting and (len(members) + waiting) % 2:
        return f"Without {host} the cluster stops, until the new members are all up and have caught up"
    more = max(1, _HOSTS_MIN - len(hosts) - waiting)
    return f"Without {host} the cluster stops, until {more} more {'host has' if more == 1 else 'hosts have'} joined"
