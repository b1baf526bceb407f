"""Replaces a metadata member with an empty successor while the cluster runs, and moves the leadership."""

from collections.abc import Iterator
from pathlib import Path

from api.host.session import operate_members
from api.host.sharing import certify_node
from api.operator.admin.action import UNOBSERVED, Observer
from cluster.config import MEMBER, Config, MemberConfig, TcpAddress, refuse_missing
from cluster.errors import Refused, Unavailable
from cluster.identity import speaks_tcp
from cluster.local.hosts import is_this_host, local_nodes_only
from cluster.local.sections import write_members
from cluster.local.sudo import provide_drive
from cluster.text import plural
from metaraft.members.folders import incarnation_of, prepare_successor
from metaraft.members.operator import Operator, describe_silent, member_of
from metaraft.members.replace import Replacement
from metaraft.members.replacement_state import Plan, make_note, noted, sole_command
from metaraft.protocol.addresses import added_slot, dial_address, new_address, remembered, with_members
from metaraft.protocol.messages import MembersResponse
from metaraft.raft.membership import Membership, SlotAssignment, is_incarnation


def replace_member(
    config: Config,
    name: str,
    address: str = "",
    observer: Observer = UNOBSERVED,
    *,
    other_host: bool = False,
    new_successor: bool = False,
) -> None:
    """Replace a member with an empty successor, or resume its replacement. The successor uses `address`, if given.

    With `other_host`, the successor's folder is created on that host, by `prepare_member`. `new_successor` abandons the
    successor of an unfinished replacement. Raises Refused (LastMember, CostsQuorum) if too few other members are
    available.
    """
    node = _member(config, name)
    if address:
        new_address(config, address)
    if not other_host:
        refuse_missing(node)
    if other_host and not address:
        raise Refused(
            "NoAddress", "--other-host needs --socket, the address at which the other members can reach the new member"
        )
    if len(with_members(config, remembered(config)).member) == 1:
        raise Refused(
            "LastMember",
            f"{name} is the only member, so there is no other member to copy the metadata from. It repairs itself "
            "when it starts. If that fails, run `trilith recover DIRECTORY`, "
            "or `trilith backup restore FILE DIRECTORY`",
        )
    if not other_host:
        provide_drive(config.path(node.directory))
    with sole_command(config, node):
        _replace(config, node, address, observer, other_host=other_host, new_successor=new_successor)


def prepare_member(config: Config, name: str, incarnation: str, listen: str = "") -> Path:
    """Create and return the folder of a replacement member or a new member on this host.

    Raises Refused (NotSeated, MadeBefore) unless the cluster is waiting for a member with this incarnation id.
    """
    node = _member(config, name)
    if not is_incarnation(incarnation):
        raise Refused(
            "BadIncarnation",
            f"{incarnation!r} is not an incarnation id; give the 32 hex digits that `trilith member replace` printed",
        )
    if listen:
        new_address(config, listen)
    provide_drive(config.path(node.directory))

    async def act(operator: Operator) -> SlotAssignment:
        assigned = (await operator.leader()).in_force.assignments.get(node.slot)
        if assigned is None:
            raise _removed(node)
        _require_expected(node, incarnation, assigned)
        write_members(config.base, operator.config)
        return assigned

    with sole_command(config, node):
        is_new = incarnation_of(config.path(node.directory)) != incarnation
        if is_new and operate_members(config, act).joining and speaks_tcp(config):
            certify_node(config, name, MEMBER)
        prepare_successor(config, node, incarnation, listen=listen)
    return config.path(node.directory)


def move_leadership(config: Config, name: str) -> None:
    """Make a member the leader. Raises Unavailable (NotMoved) if another member wins the election."""
    slot = _member(config, name).slot

    async def act(operator: Operator) -> None:
        await operator.move(slot)
        if (await operator.leader()).slot != slot:
            raise Unavailable(
                "NotMoved", f"{name} did not become the leader, because another member was elected in the meantime"
            )

    operate_members(config, act)


def _member(config: Config, name: str) -> MemberConfig:
    """Return the configuration of a member, even if the member was added on another host.

    Raises Refused: UnknownNode if no node has this name, and WrongRole if the node is not a member.
    """
    if added_slot(name) is not None and all(node.name != name for node in config.nodes):
        operate_members(config, Operator.views)
    return member_of(with_members(config, remembered(config)), name)


def _replace(
    config: Config, node: MemberConfig, address: str, observer: Observer, *, other_host: bool, new_successor: bool
) -> None:
    found = noted(config, node)
    plan = None if new_successor else found
    if plan is not None and (address not in ("", plan.address) or other_host != plan.other_host):
        raise Refused(
            "OtherReplacement",
            f"an unfinished replacement of {node.name} uses {plan.address or 'the same address'}; finish it first "
            f"with `trilith member replace {node.name}{_options(plan)}`, or abandon it and start over with "
            "--new-successor",
        )

    async def read(operator: Operator) -> Membership:
        leader = await operator.leader()
        if node.slot not in leader.in_force.assignments:
            raise _removed(node)
        if not address and plan is None:
            _require_here(config, node, leader.in_force)
        _require_quorum_without(with_members(config, leader.in_force), leader, node)
        return leader.in_force

    membership = operate_members(config, read)
    for line in _describe(config, node, plan, plan.address if plan else address, other_host=other_host):
        observer.note(line)
    observer.note(f"  {needed(membership, node)}")
    if new_successor and found is not None:
        observer.note(f"  the abandoned replacement {found.successor} is also excluded from the cluster")
    observer.confirm()
    made = plan or make_note(config, node, address=address, other_host=other_host)
    operate_members(config, lambda operator: Replacement(operator, node, made, observer.note).run())


def _options(plan: Plan) -> str:
    return (f" --socket {plan.address}" if plan.address else "") + (" --other-host" if plan.other_host else "")


def _removed(node: MemberConfig) -> Refused:
    return Refused("NoSuchSlot", f"{node.name} was removed; `trilith member add` adds a new member")


def _require_here(config: Config, node: MemberConfig, membership: Membership) -> None:
    """Refuse to create a successor on this host with the address of another host."""
    place = dial_address(config, node, membership)
    if isinstance(place, TcpAddress) and not is_this_host(place.host) and node not in local_nodes_only(config).member:
        raise Refused(
            "OtherHost",
            f"{node.name} belongs to the host {place.host}, so run this there. If that host is lost, "
            f"run `trilith host replace {place.host}` here",
        )


def _require_quorum_without(config: Config, leader: MembersResponse, node: MemberConfig) -> None:
    """Check that the other voters can form a majority without `node`. Raises Refused (CostsQuorum) otherwise.

    The leader checks this too, but only after the user has confirmed.
    """
    membership = leader.in_force
    there = (membership.voters - {node.slot}) & {leader.slot, *leader.lacking}
    if len(there) < membership.majority and membership.assignments[node.slot].voter:
        raise Refused(
            "CostsQuorum",
            f"without {node.name} only {plural(len(there), 'voter responds', 'voters respond')}, and "
            f"{membership.majority} of {len(membership.counted)} are needed. "
            f"{describe_silent(config, membership.voters - there - {node.slot})}First start another member",
        )


def _describe(
    config: Config, node: MemberConfig, plan: Plan | None, address: str, *, other_host: bool
) -> Iterator[str]:
    yield f"{node.name} is {'being ' if plan else ''}replaced by a successor with an empty disk:"
    yield "  its current disk is permanently excluded from the cluster, even if it comes back"
    if other_host:
        yield f"  the successor runs on another host, at {address}; the folder here is not changed"
    else:
        yield f"  {folder_to_be(config.path(node.directory), begun=plan is not None)}"
        if address:
            yield f"  the address of the successor is {address}"


def folder_to_be(folder: Path, *, begun: bool) -> str:
    """Return a line that tells the user what will happen to a member's folder on this host.

    `begun` means that the replacement is being resumed.
    """
    if folder.exists():
        return f"its folder {folder} is renamed, not deleted"
    if begun:
        return f"there is no folder at {folder}; the interrupted replacement may have renamed it"
    return (
        f"there is no folder at {folder}: it is lost, or on another host. In the latter case, run this command there, "
        "or use --other-host"
    )


def needed(membership: Membership, node: MemberConfig) -> str:
    """Return a line that says how many other members must stay available until the new member can vote."""
    left = len(membership.voters - {node.slot})
    return (
        f"until the new member has caught up and can vote, {membership.majority} of the other {left} voters must be "
        "available"
    )


def _require_expected(node: MemberConfig, incarnation: str, assigned: SlotAssignment) -> None:
    """Check that the member's slot in the quorum is assigned to `incarnation`, and that it is not a voter yet.

    Raises Refused (NotSeated, MadeBefore) otherwise. A voter's folder must not be created a second time, because the
    new folder would lack the votes that the voter has cast.
    """
    if assigned.incarnation != incarnation:
        raise Refused(
            "NotSeated",
            f"the cluster expects the incarnation id {assigned.incarnation} for {node.name}, not {incarnation}",
        )
    if assigned.voter:
        raise Refused(
            "MadeBefore",
            f"{node.name} is already a voting member with the incarnation id {incarnation}; if its disk is lost, "
            f"run `trilith member replace {node.name}` to get a new id",
        )
