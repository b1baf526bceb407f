"""Decides whether a host can be removed from the cluster, and where its members go. Does no I/O."""

from collections.abc import Collection, Mapping, Sequence

import msgspec

from api.core.data.layout import natural_sort_key
from api.core.data.space import host_of_disk
from api.operator.admin.hosts.locations import MemberLocation, require_unshared_member_keys
from cluster.config import TcpAddress
from cluster.errors import Refused
from cluster.node_keys.registry import Registry
from cluster.ports import FIRST_NODE_PORT, INVITATION_PORT, NODE_PORT_COUNT
from cluster.text import plural
from metaraft.protocol.model import Disk
from metaraft.protocol.zones import ZONES_MIN, Zones

_MEMBERS_MIN = 3
"""The smallest number of members that survives the loss of one member."""


class HostRemovalPlan(msgspec.Struct, frozen=True):
    """A plan to remove a host.

    `disks` are the host's disks in use, and `chunkds` the names of all chunk daemons that it ever had. `members` maps
    each of its members to the address of the successor, or to None if the cluster has enough members without it.
    """

    host: str
    disks: tuple[Disk, ...]
    chunkds: tuple[str, ...]
    members: dict[str, TcpAddress | None]


def plan_removal(
    name: str,
    members: Sequence[MemberLocation],
    disks: Sequence[Disk],
    working: Collection[bytes],
    copies: int,
    registry: Registry,
) -> HostRemovalPlan:
    """Plan the removal of the host whose address or zone is `name`.

    `disks` include the removed disks, and `working` has the ids of the disks that work. `copies` is the highest replica
    count of any bucket. Raises Refused if there is no such host (UnknownHost), or if the cluster needs it (HostNeeded).
    """
    in_use = [disk for disk in disks if disk.state != "removed"]
    host = _find_host_address(name, members, in_use, disks, registry)
    own = [disk for disk in in_use if host_of_disk(disk) == host]
    is_up = any(disk.disk_id in working for disk in own) or any(one.up and one.host == host for one in members)
    advice = "Add a host first, with `trilith host add`" if is_up else f"Run `trilith host replace {host}` instead"
    staying = [disk for disk in in_use if disk not in own and disk.state == "active" and disk.weight]
    successors = _choose_replacement_members(
        host, members, in_use, [disk for disk in staying if disk.disk_id in working]
    )
    reason = _why_disks_are_needed(own, staying, copies) or _why_members_are_needed(members, successors)
    if reason is not None:
        raise Refused("HostNeeded", f"without {host}, {reason}. {advice}")
    require_unshared_member_keys(registry, members, [host])
    return HostRemovalPlan(
        host, tuple(own), tuple(disk.node for disk in disks if host_of_disk(disk) == host), successors
    )


def _find_host_address(
    name: str, members: Sequence[MemberLocation], in_use: Sequence[Disk], disks: Sequence[Disk], registry: Registry
) -> str:
    """Return the address of the host whose address or zone is `name`.

    A host whose removal was interrupted in its last step is identified by its removed disks. A host with neither disk
    nor member, such as one that has begun to join, is found only in the key registry.
    """

    def in_zone(some: Sequence[Disk]) -> set[str]:
        return {host_of_disk(disk) for disk in some if disk.zone == name} - {""}

    chunkds = {disk.node for disk in in_use}
    # The key registry may use a different name for a host that has a disk or a member. Do not accept that name, because
    # the removal would then skip moving the host's disks and members.
    serving = {entry.host for entry in registry.active if entry.key.name in chunkds} | {one.name for one in members}
    registered = {entry.host for entry in registry.active} - serving
    known = {*map(host_of_disk, in_use), *(member.host for member in members), *registered} - {""}
    gone = {*map(host_of_disk, disks), *registry.revoked_hosts} - {""}
    found = {name} & (known | gone) or in_zone(in_use) or in_zone(disks)
    if len(found) == 1:
        return found.pop()
    others = (
        f"the hosts are: {', '.join(sorted(known, key=natural_sort_key))}"
        if known
        else "the cluster runs on one machine"
    )
    raise Refused("UnknownHost", f"there is no host named {name}; {others}")


def _why_disks_are_needed(own: Sequence[Disk], staying: Sequence[Disk], copies: int) -> str | None:
    if not own:
        return None
    standard = [disk for disk in staying if not disk.pool]
    hosts = {host_of_disk(disk) for disk in standard}
    if len(hosts) < ZONES_MIN:
        return (
            f"only {plural(len(hosts), 'host')} would store data, but {ZONES_MIN} are needed to survive the loss of one"
        )
    if Zones.from_disks(standard).count < ZONES_MIN <= Zones.from_disks([*standard, *own]).count:
        return f"fewer than {ZONES_MIN} zones would remain, so a write could be lost if one zone fails"
    if len(standard) < copies:
        return f"only {plural(len(standard), 'disk')} would remain, but a bucket needs {copies} copies"
    return None


def _choose_replacement_members(
    host: str, members: Sequence[MemberLocation], in_use: Sequence[Disk], working: Collection[Disk]
) -> dict[str, TcpAddress | None]:
    """Map each member of `host` to the address of its successor, or to None if it needs or gets no successor.

    Members that are already joining are used first, and then new members on hosts that have none.
    """
    addresses = [
        one.address for one in members if one.joining and one.host != host and isinstance(one.address, TcpAddress)
    ]
    taken = {disk.address for disk in in_use}
    for spare in sorted(
        {*map(host_of_disk, working)} - {"", *(member.host for member in members)}, key=natural_sort_key
    ):
        possible = (
            TcpAddress(spare, port)
            for port in range(FIRST_NODE_PORT, FIRST_NODE_PORT + NODE_PORT_COUNT)
            if port != INVITATION_PORT
        )
        addresses += [candidate for candidate in possible if str(candidate) not in taken][:1]
    counted = sum(not member.joining for member in members)
    found: dict[str, TcpAddress | None] = {}
    for member in members:
        if member.host == host:
            # If four members count towards the quorum, the member that replaces this one may already be among them.
            is_surplus = member.joining or counted == _MEMBERS_MIN + 1
            found[member.name] = None if is_surplus or not addresses else addresses.pop(0)
            counted -= not member.joining and found[member.name] is None
    return found


def _why_members_are_needed(
    members: Sequence[MemberLocation], successors: Mapping[str, TcpAddress | None]
) -> str | None:
    before = [member for member in members if not member.joining]
    after = sum(member.name not in successors or successors[member.name] is not None for member in before)
    if after < min(len(before), _MEMBERS_MIN):
        return (
            f"only {plural(after, 'member')} would keep the metadata, because no other running host is free to run a "
            "member"
        )
    return None
