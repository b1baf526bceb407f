"""`trilith member add` and `trilith member remove`: change the number of members while the cluster serves."""

from pathlib import Path

import click

from api.admin.session import operate_members
from api.cli.options import config_of, dir_option, yes_option
from api.cli.output import confirm, say
from api.host.new_node import free_addresses
from api.host.sharing import certify_node
from cluster.config import MEMBER, PLAN_SUFFIX, Config, MemberConfig
from cluster.errors import Refused
from cluster.identity import speaks_tcp
from cluster.local.hosts import is_this_host
from cluster.local.sections import write_members
from cluster.local.supervisor import RUN_NAME, ask_to_end
from cluster.ports import host_of
from metaraft.members.folders import incarnation_of
from metaraft.members.operator import Operator, member_of
from metaraft.members.replace import Replacement
from metaraft.members.replacement_state import make_note, noted, sole_command
from metaraft.members.resize import next_name, promote_joining, remove_slot
from metaraft.protocol.addresses import added_member, added_slot, new_address, with_members
from metaraft.raft.membership import RESIZE_LEVEL, SLOTS_MAX, Membership, RemoveSlot


@click.command()
@click.option("--socket", default="", metavar="tcp:HOST:PORT", help="Its address (default: a free one on this host).")
@dir_option()
def add(socket: str, directory: str | None) -> None:
    """Add a member on this host. New members begin to vote in pairs: one voter becomes three, and three become five.

    If the command was interrupted, run it again.
    """
    config = config_of(directory)
    membership = read_membership(config)
    config = with_members(config, membership)
    name = _unfinished(config, membership) or next_name(config, membership)
    if speaks_tcp(config):
        certify_node(config, name, MEMBER)
    add_member(config, name, socket or socket_here(config, name))
    click.echo(f"{name} is a member")


@click.command()
@click.argument("name")
@dir_option()
@yes_option
def remove(name: str, directory: str | None, yes: bool) -> None:
    """Remove member NAME for good. Its folder is not deleted.

    If the command was interrupted, run it again.
    """
    config = config_of(directory)
    membership = read_membership(config)
    node = _known(config, membership, name)
    if node.slot in membership.assignments:
        left = membership.changed(RemoveSlot(node.slot), 0)
        say(f"{name} leaves the cluster, and cannot return; {len(left.assignments)} of the members remain")
        if not yes:
            confirm()
    remove_member(config, name)
    click.echo(f"{name} is removed")


def read_membership(config: Config) -> Membership:
    """The membership in force at the leader. Raises Unavailable (NoQuorum)."""
    return operate_members(config, Operator.leader).in_force


def socket_here(config: Config, name: str) -> str:
    """A free address on this host for a member. Raises Refused (BadAddress, NoFreePorts)."""
    listen, dial = free_addresses(config, name)
    return dial or listen


def add_member(config: Config, name: str, address: str) -> Config:
    """Add the member `meta-SLOT` on this host, or resume its addition, and promote the members that are due. Returns
    the new configuration. Raises Refused (LevelTooLow, SlotTaken, TooManyMembers, ...), Unavailable."""
    slot = added_slot(name)
    if slot is None:
        raise Refused("BadName", f"a new member cannot be called {name!r}; its name is meta-NUMBER")
    if (host := host_of(new_address(config, address))) and not is_this_host(host):
        raise Refused("OtherHost", f"{address} is not an address of this host; run this command on {host}")
    node = added_member(slot, address)

    async def act(operator: Operator) -> Config:
        await operator.client.require_level(RESIZE_LEVEL, "Adding a member")
        membership, plan = (await operator.leader()).in_force, noted(config, node)
        if plan is None and not membership.is_assigned(slot, incarnation_of(config.path(node.directory))):
            _require_free(membership, node)
            plan = make_note(config, node, address=address, other_host=False)
        if plan is not None:
            await Replacement(operator, node, plan, say).run()
        say(describe_voters(operator.config, await promote_joining(operator)))
        return write_members(config.base, operator.config)

    with sole_command(config, node):
        return operate_members(config, act)


def remove_member(config: Config, name: str) -> Config:
    """Remove a member, and end its process if it runs on this host. Returns the new configuration. Raises Refused
    (LevelTooLow, UnknownNode, LastMember, CostsQuorum), Unavailable."""

    async def act(operator: Operator) -> Config:
        node = _known(config, (await operator.leader()).in_force, name)
        say(describe_voters(operator.config, await remove_slot(operator, node.slot)))
        if (folder := config.path(node.directory)).exists():
            say(f"the folder {folder} can be deleted")
        return write_members(config.base, operator.config)

    changed = operate_members(config, act)
    ask_to_end(Path(config.base, RUN_NAME), name)
    return changed


def describe_voters(config: Config, membership: Membership) -> str:
    """How many members vote, how many of them may fail, and what waits for a further member."""
    count = len(membership.counted)
    spare = count - membership.majority
    text = f"{count} {'member votes' if count == 1 else 'members vote'}, of which {spare or 'none'} may fail"
    joining = [
        member.name for member in config.member if member.slot in membership.assignments.keys() - membership.counted
    ]
    if joining and len(membership.assignments) % 2:
        return f"{text}; {', '.join(joining)} will vote once all members are up and have caught up"
    if joining:
        return f"{text}; {', '.join(joining)} will vote together with the next member that is added"
    return text if count % 2 else f"{text}; that is no better than {count - 1}, so add a member or remove another one"


def _known(config: Config, membership: Membership, name: str) -> MemberConfig:
    """The section of a present or removed member. Raises Refused (UnknownNode, WrongRole)."""
    slot = added_slot(name)
    if all(node.name != name for node in config.nodes):
        config = with_members(config, membership)
        if slot is not None and slot in membership.removed:
            return added_member(slot, "")
    return member_of(config, name)


def _unfinished(config: Config, membership: Membership) -> str | None:
    """The member whose addition on this host was interrupted."""
    for note in sorted(Path(config.home).glob(f"meta-*{PLAN_SUFFIX}")):
        slot = added_slot(note.stem)
        if slot is not None and slot not in (*membership.counted, *membership.removed):
            return note.stem
    if len(membership.assignments) % 2:  # then no member should be left joining
        for member in config.member:
            if (
                member.slot in membership.assignments.keys() - membership.counted
                and config.path(member.directory).exists()
            ):
                return member.name
    return None


def _require_free(membership: Membership, node: MemberConfig) -> None:
    if node.slot in membership.assignments or node.slot in membership.removed:
        raise Refused("SlotTaken", f"the cluster has, or had, a member {node.name}")
    if len(membership.assignments) >= SLOTS_MAX:
        raise Refused("TooManyMembers", f"the cluster has {SLOTS_MAX} members, which is the most; remove one first")
