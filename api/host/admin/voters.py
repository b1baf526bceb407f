"""Adds and removes metadata members while the cluster is serving requests, including when a host is removed."""

import secrets
from functools import partial
from pathlib import Path

import msgspec

from api.core.data.nodes import Nodes
from api.host.new_node import choose_free_node_addresses
from api.host.session import run_with_members
from api.host.sharing import create_node_certificate
from api.operator.admin.action import SILENT_OBSERVER, ActionObserver, Admin
from api.operator.admin.hosts.locations import publish_chunk_daemon_addresses, read_members
from api.operator.admin.hosts.removal_plan import HostRemovalPlan
from api.operator.admin.hosts.remove import apply_host_removal, plan_host_removal
from cluster.config import MEMBER, PLAN_SUFFIX, Config, MemberConfig, TcpAddress
from cluster.errors import Refused, Unavailable
from cluster.identity import any_node_uses_tcp
from cluster.local.hosts import is_this_host
from cluster.local.sections import write_member_sections
from cluster.local.standby import refuse_on_standby
from cluster.local.supervisor import RUN_NAME, request_node_removal
from cluster.ports import routable_host_of
from metaraft.members.folders import read_folder_incarnation
from metaraft.members.operator import MembershipClient, find_member_config
from metaraft.members.replace import MemberReplacement
from metaraft.members.replacement_state import create_replacement_plan, lock_replacement, read_replacement_plan
from metaraft.members.resize import (
    add_learner,
    next_member_name,
    promote_joining_members,
    remove_member_slot,
    wait_until_member_caught_up,
)
from metaraft.protocol.addresses import (
    added_member_config,
    config_with_membership,
    parse_member_address,
    slot_of_added_member,
)
from metaraft.protocol.client import MetaClient
from metaraft.raft.membership import SLOTS_MAX, AddLearner, Membership, RemoveSlot


def add_next_member(config: Config, address: str, observer: ActionObserver) -> str:
    """Add a member on this host under the next free name, or resume an interrupted addition. Returns the member's name.

    If `address` is empty, a free address is chosen.
    """
    membership = run_with_members(config, MembershipClient.wait_for_leader).in_force
    config = config_with_membership(config, membership)
    name = _find_partly_added_member(config, membership) or next_member_name(config, membership)
    if any_node_uses_tcp(config):
        create_node_certificate(config, name, MEMBER)
    listen, dial = (address, "") if address else choose_free_node_addresses(config, name)
    add_member(config, name, dial or listen, observer)
    return name


def add_member(
    config: Config, name: str, address: str, observer: ActionObserver = SILENT_OBSERVER, *, folder: Path | None = None
) -> None:
    """Add the member `meta-N` on this host, or resume its addition, and promote the members that are ready to vote.

    The member's files go into `folder`, by default the cluster folder. Raises Refused (LevelTooLow, SlotTaken,
    TooManyMembers) if the cluster cannot accept this member, and Unavailable if there is no leader.
    """
    refuse_on_standby(config.base, "add members after its promotion")
    slot = slot_of_added_member(name)
    if slot is None:
        raise Refused("BadName", f"a new member cannot be called {name!r}; the name must have the form meta-NUMBER")
    if (host := routable_host_of(parse_member_address(config, address))) and not is_this_host(host):
        raise Refused("OtherHost", f"{address} is not an address of this host; run this command on {host}")
    node = added_member_config(slot, address)
    if folder is not None:
        node = msgspec.structs.replace(node, directory=str(folder / name))
        members = (*(one for one in config.member if one.name != name), node)
        founders = tuple(incarnation for _, incarnation in sorted(config.founding_member_incarnations.items()))
        config = msgspec.structs.replace(config, member=members, founders=founders)

    async def act(operator: MembershipClient) -> None:
        membership, plan = (await operator.wait_for_leader()).in_force, read_replacement_plan(config, node)
        if plan is None and not membership.is_assigned(slot, read_folder_incarnation(config.path(node.directory))):
            _require_free_member_slot(membership, node)
            plan = create_replacement_plan(config, node, address=address, other_host=False)
        if plan is not None:
            await MemberReplacement(operator, node, plan, observer.notice).run()
        observer.notice(describe_voters(operator.config, await promote_joining_members(operator)))
        write_member_sections(config.base, operator.config)

    with lock_replacement(config, node):
        run_with_members(config, act)


def remove_member(config: Config, name: str, observer: ActionObserver = SILENT_OBSERVER) -> None:
    """Remove a member from the cluster, and stop its process if it runs on this host.

    Raises Refused (LevelTooLow, UnknownNode, LastMember, CostsQuorum) if the member cannot be removed, and Unavailable
    if there is no leader.
    """
    membership = run_with_members(config, MembershipClient.wait_for_leader).in_force
    if (slot := _find_current_or_removed_member(config, membership, name).slot) in membership.assignments:
        left = len(membership.with_change(RemoveSlot(slot), 0).assignments)
        observer.notice(f"{name} leaves the cluster, and cannot return; {left} of the members remain")
        observer.confirm()

    async def act(operator: MembershipClient) -> None:
        node = _find_current_or_removed_member(config, (await operator.wait_for_leader()).in_force, name)
        observer.notice(describe_voters(operator.config, await remove_member_slot(operator, node.slot)))
        if (folder := config.path(node.directory)).exists():
            observer.notice(f"the folder {folder} can be deleted")
        write_member_sections(config.base, operator.config)

    run_with_members(config, act)
    request_node_removal(Path(config.base, RUN_NAME), name)


async def plan_removal_of_host(config: Config, host: str, meta: MetaClient, nodes: Nodes) -> HostRemovalPlan:
    """Return the plan for removing a host from the cluster.

    Raises Refused (UnknownHost, HostNeeded, LevelTooLow) if the host cannot be removed.
    """
    admin, members = Admin(config, meta, nodes), await read_members(meta, config)
    await publish_chunk_daemon_addresses(meta, config, await admin.read_space())
    return await plan_host_removal(admin, host, members)


async def remove_host(
    config: Config, host: str, observer: ActionObserver, meta: MetaClient, nodes: Nodes, *, lose_chunks: bool
) -> bool:
    """Move a host's data and members to other hosts. Returns whether the host's keys are now locked out of the
    cluster."""
    # Plan the host's removal again, because the user may have taken long to confirm.
    plan = await plan_removal_of_host(config, host, meta, nodes)
    hand_over = partial(_hand_over_member, MembershipClient(meta), observer)
    return await apply_host_removal(
        Admin(config, meta, nodes), plan, hand_over, observer.notice, lose_chunks=lose_chunks
    )


async def _hand_over_member(
    operator: MembershipClient, observer: ActionObserver, name: str, successor_address: TcpAddress | None
) -> None:
    """Remove the member `name`. If `successor_address` is given, first start a successor at that address, and wait
    until it catches up."""
    slot = find_member_config(operator.config, name).slot
    if successor_address is not None:
        membership = (await operator.wait_for_leader()).in_force
        successor = next(
            (at for at, one in membership.assignments.items() if one.address == str(successor_address)), None
        )
        if successor is None:
            # If the cluster already has the maximum of five members, remove the old member before adding its successor;
            # the other four can still tolerate a failure.
            if len(membership.assignments) >= SLOTS_MAX:
                membership = await remove_member_slot(operator, slot)
            successor = slot_of_added_member(next_member_name(operator.config, membership))
            assert successor is not None
            await add_learner(operator, AddLearner(successor, secrets.token_hex(16), str(successor_address)))
        observer.notice(f"copying the metadata to {successor_address.host}")
        if not await wait_until_member_caught_up(operator, successor):
            await remove_member_slot(operator, successor)
            raise Unavailable(
                "NotStarted",
                f"no new member has started at {successor_address}; run `trilith member add` on that host, "
                "and then run this command again",
            )
    observer.notice(f"{name} is removed; {describe_voters(operator.config, await remove_member_slot(operator, slot))}")
    write_member_sections(operator.config.base, operator.config)


def describe_voters(config: Config, membership: Membership) -> str:
    """Return a sentence that says how many members vote, how many of them may fail, and which members cannot vote
    yet."""
    count = len(membership.quorum_slots)
    spare = count - membership.majority
    text = f"{count} {'member votes' if count == 1 else 'members vote'}, of which {spare or 'none'} may fail"
    joining = [
        member.name
        for member in config.member
        if member.slot in membership.assignments.keys() - membership.quorum_slots
    ]
    if joining and len(membership.assignments) % 2:
        return f"{text}; {', '.join(joining)} will vote once all members are up and have caught up"
    if joining:
        return f"{text}; {', '.join(joining)} will vote together with the next member that is added"
    return (
        text
        if count % 2
        else f"{text}; that tolerates no more failures than {count - 1} would, so add a member or remove another one"
    )


def _find_current_or_removed_member(config: Config, membership: Membership, name: str) -> MemberConfig:
    """Return the configuration of a current or removed member.

    Raises Refused: UnknownNode if no node has this name, and WrongRole if the node is not a member.
    """
    slot = slot_of_added_member(name)
    if all(node.name != name for node in config.nodes):
        config = config_with_membership(config, membership)
        if slot is not None and slot in membership.removed:
            return added_member_config(slot, "")
    return find_member_config(config, name)


def _find_partly_added_member(config: Config, membership: Membership) -> str | None:
    """Return the name of the member whose addition on this host was interrupted, or None."""
    for plan_file in sorted(Path(config.home).glob(f"meta-*{PLAN_SUFFIX}")):
        slot = slot_of_added_member(plan_file.stem)
        if slot is not None and slot not in (*membership.quorum_slots, *membership.removed):
            return plan_file.stem
    if len(membership.assignments) % 2:  # with an odd number of members, all of them should be voters
        for member in config.member:
            if (
                member.slot in membership.assignments.keys() - membership.quorum_slots
                and config.path(member.directory).exists()
            ):
                return member.name
    return None


def _require_free_member_slot(membership: Membership, node: MemberConfig) -> None:
    if node.slot in membership.assignments or node.slot in membership.removed:
        raise Refused("SlotTaken", f"the name {node.name} is taken by a current or removed member")
    if len(membership.assignments) >= SLOTS_MAX:
        raise Refused("TooManyMembers", f"the cluster already has the maximum of {SLOTS_MAX} members; remove one first")
