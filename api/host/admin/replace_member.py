"""Replaces a metadata member with an empty successor while the cluster runs, and moves the leadership."""

from collections.abc import Iterator
from pathlib import Path

from api.host.session import run_with_members
from api.host.sharing import create_node_certificate
from api.operator.admin.action import SILENT_OBSERVER, ActionObserver
from cluster.config import MEMBER, Config, MemberConfig, TcpAddress, check_folder_available
from cluster.errors import Refused, Unavailable
from cluster.identity import any_node_uses_tcp
from cluster.local.hosts import is_this_host, local_nodes_only
from cluster.local.sections import write_member_sections
from cluster.local.sudo import give_drive_to_owner
from cluster.text import plural
from metaraft.members.folders import create_successor_folder, read_folder_incarnation
from metaraft.members.operator import MembershipClient, describe_unresponsive_members, find_member_config
from metaraft.members.replace import MemberReplacement
from metaraft.members.replacement_state import (
    ReplacementPlan,
    create_replacement_plan,
    lock_replacement,
    read_replacement_plan,
)
from metaraft.protocol.addresses import (
    config_with_membership,
    dial_address,
    load_cached_membership,
    parse_member_address,
    slot_of_added_member,
)
from metaraft.protocol.messages import MembersResponse
from metaraft.raft.membership import Membership, SlotAssignment, is_incarnation


def replace_member(
    config: Config,
    name: str,
    address: str = "",
    observer: ActionObserver = SILENT_OBSERVER,
    *,
    other_host: bool = False,
    new_successor: bool = False,
) -> None:
    """Replace a member with an empty successor, or resume its replacement. The successor uses `address`, if given.

    With `other_host`, the successor's folder is created on that host, by `prepare_member`. `new_successor` abandons the
    successor of an unfinished replacement. Raises Refused (LastMember, CostsQuorum) if too few other members are
    available.
    """
    node = _find_member_config(config, name)
    if address:
        parse_member_address(config, address)
    if not other_host:
        check_folder_available(node)
    if other_host and not address:
        raise Refused(
            "NoAddress", "--other-host needs --socket, the address at which the other members can reach the new member"
        )
    if len(config_with_membership(config, load_cached_membership(config)).member) == 1:
        raise Refused(
            "LastMember",
            f"{name} is the only member, so there is no other member to copy the metadata from. It repairs itself "
            "when it starts. If that fails, run `trilith recover DIRECTORY`, "
            "or `trilith backup restore FILE DIRECTORY`",
        )
    if not other_host:
        give_drive_to_owner(config.path(node.directory))
    with lock_replacement(config, node):
        _confirm_and_replace_member(config, node, address, observer, other_host=other_host, new_successor=new_successor)


def prepare_member(config: Config, name: str, incarnation: str, listen: str = "") -> Path:
    """Create and return the folder of a replacement member or a new member on this host.

    Raises Refused (NotSeated, MadeBefore) unless the cluster is waiting for a member with this incarnation id, which
    identifies one instance of a member.
    """
    node = _find_member_config(config, name)
    if not is_incarnation(incarnation):
        raise Refused(
            "BadIncarnation",
            f"{incarnation!r} is not an incarnation id; give the 32 hex digits that `trilith member replace` printed",
        )
    if listen:
        parse_member_address(config, listen)
    give_drive_to_owner(config.path(node.directory))

    async def act(operator: MembershipClient) -> SlotAssignment:
        assigned = (await operator.wait_for_leader()).in_force.assignments.get(node.slot)
        if assigned is None:
            raise _member_removed_error(node)
        _require_expected_incarnation(node, incarnation, assigned)
        write_member_sections(config.base, operator.config)
        return assigned

    with lock_replacement(config, node):
        is_new = read_folder_incarnation(config.path(node.directory)) != incarnation
        if is_new and run_with_members(config, act).joining and any_node_uses_tcp(config):
            create_node_certificate(config, name, MEMBER)
        create_successor_folder(config, node, incarnation, listen=listen)
    return config.path(node.directory)


def move_leadership(config: Config, name: str) -> None:
    """Make a member the leader. Raises Unavailable (NotMoved) if another member wins the election."""
    slot = _find_member_config(config, name).slot

    async def act(operator: MembershipClient) -> None:
        await operator.transfer_leadership(slot)
        if (await operator.wait_for_leader()).slot != slot:
            raise Unavailable(
                "NotMoved", f"{name} did not become the leader, because another member was elected in the meantime"
            )

    run_with_members(config, act)


def _find_member_config(config: Config, name: str) -> MemberConfig:
    """Return the configuration of a member, even if the member was added on another host.

    Raises Refused: UnknownNode if no node has this name, and WrongRole if the node is not a member.
    """
    if slot_of_added_member(name) is not None and all(node.name != name for node in config.nodes):
        run_with_members(config, MembershipClient.fetch_membership_views)
    return find_member_config(config_with_membership(config, load_cached_membership(config)), name)


def _confirm_and_replace_member(
    config: Config, node: MemberConfig, address: str, observer: ActionObserver, *, other_host: bool, new_successor: bool
) -> None:
    found = read_replacement_plan(config, node)
    plan = None if new_successor else found
    if plan is not None and (address not in ("", plan.address) or other_host != plan.other_host):
        raise Refused(
            "OtherReplacement",
            f"an unfinished replacement of {node.name} uses {plan.address or 'the same address'}; finish it first "
            f"with `trilith member replace {node.name}{_command_options_for_resuming(plan)}`, "
            "or abandon it and start over with --new-successor",
        )

    async def read(operator: MembershipClient) -> Membership:
        leader = await operator.wait_for_leader()
        if node.slot not in leader.in_force.assignments:
            raise _member_removed_error(node)
        if not address and plan is None:
            _require_local_address(config, node, leader.in_force)
        _require_quorum_without_member(config_with_membership(config, leader.in_force), leader, node)
        return leader.in_force

    membership = run_with_members(config, read)
    for line in _describe_replacement(config, node, plan, plan.address if plan else address, other_host=other_host):
        observer.notice(line)
    observer.notice(f"  {describe_required_voters(membership, node)}")
    if new_successor and found is not None:
        observer.notice(f"  the abandoned replacement {found.successor} is also excluded from the cluster")
    observer.confirm()
    made = plan or create_replacement_plan(config, node, address=address, other_host=other_host)
    run_with_members(config, lambda operator: MemberReplacement(operator, node, made, observer.notice).run())


def _command_options_for_resuming(plan: ReplacementPlan) -> str:
    return (f" --socket {plan.address}" if plan.address else "") + (" --other-host" if plan.other_host else "")


def _member_removed_error(node: MemberConfig) -> Refused:
    return Refused("NoSuchSlot", f"{node.name} was removed; `trilith member add` adds a new member")


def _require_local_address(config: Config, node: MemberConfig, membership: Membership) -> None:
    """Refuse to create a replacement member on this host if its address belongs to another host."""
    endpoint = dial_address(config, node, membership)
    if (
        isinstance(endpoint, TcpAddress)
        and not is_this_host(endpoint.host)
        and node not in local_nodes_only(config).member
    ):
        raise Refused(
            "OtherHost",
            f"{node.name} belongs to the host {endpoint.host}, so run this there. If that host is lost, "
            f"run `trilith host replace {endpoint.host}` here",
        )


def _require_quorum_without_member(config: Config, leader: MembersResponse, node: MemberConfig) -> None:
    """Check that the other voters can form a majority without `node`. Raises Refused (CostsQuorum) otherwise.

    The leader checks this too, but only after the user has confirmed.
    """
    membership = leader.in_force
    there = (membership.voters - {node.slot}) & {leader.slot, *leader.lacking}
    if len(there) < membership.majority and membership.assignments[node.slot].voter:
        raise Refused(
            "CostsQuorum",
            f"without {node.name} only {plural(len(there), 'voter responds', 'voters respond')}, and "
            f"{membership.majority} of {len(membership.quorum_slots)} are needed. "
            f"{describe_unresponsive_members(config, membership.voters - there - {node.slot})}First start another "
            "member",
        )


def _describe_replacement(
    config: Config, node: MemberConfig, plan: ReplacementPlan | None, address: str, *, other_host: bool
) -> Iterator[str]:
    yield f"{node.name} is {'being ' if plan else ''}replaced by a successor with an empty disk:"
    yield "  its current disk is permanently excluded from the cluster, even if it comes back"
    if other_host:
        yield f"  the successor runs on another host, at {address}; the folder here is not changed"
    else:
        yield f"  {describe_folder_change(config.path(node.directory), is_resumed=plan is not None)}"
        if address:
            yield f"  the address of the successor is {address}"


def describe_folder_change(folder: Path, *, is_resumed: bool) -> str:
    """Return a line that tells the user what will happen to a member's folder on this host.

    `is_resumed` means that the replacement is being resumed.
    """
    if folder.exists():
        return f"its folder {folder} is renamed, not deleted"
    if is_resumed:
        return f"there is no folder at {folder}; the interrupted replacement may have renamed it"
    return (
        f"there is no folder at {folder}: it is lost, or on another host. In the latter case, run this command there, "
        "or use --other-host"
    )


def describe_required_voters(membership: Membership, node: MemberConfig) -> str:
    """Return a line that says how many other members must stay available until the new member can vote."""
    left = len(membership.voters - {node.slot})
    return (
        f"until the new member has caught up and can vote, {membership.majority} of the other {left} voters must be "
        "available"
    )


def _require_expected_incarnation(node: MemberConfig, incarnation: str, assigned: SlotAssignment) -> None:
    """Check that the member's slot (its position in the Raft group) is assigned to `incarnation`, the id of this
    instance of the member, and that the member is not a voter yet.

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
