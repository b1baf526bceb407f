"""`trilith host remove`: takes a host out of the cluster, and moves its members, which no API process may do."""

import secrets
from functools import partial

import click

from api.admin.action import Admin
from api.admin.hosts.places import publish_addresses, read_members
from api.admin.hosts.removal_plan import RemovalPlan
from api.admin.hosts.remove import apply_host_removal, plan_host_removal
from api.admin.local.voters import describe_voters
from api.admin.session import operate
from api.cli.options import config_of, dir_option, json_option, plan_option, yes_option
from api.cli.output import confirm, print_json, say
from api.data.nodes import Nodes
from api.host.first_start import stale_url_advice
from api.host_sync.registration import rotation_advice
from cluster.config import Config, TcpAddress
from cluster.errors import Unavailable
from cluster.local.hints import status
from cluster.local.hosts import own_host
from cluster.local.sections import write_members
from metaraft.members.operator import Operator, member_of
from metaraft.members.resize import add_learner, next_name, remove_slot, wait_caught_up
from metaraft.protocol.addresses import added_slot
from metaraft.protocol.client import MetaClient
from metaraft.raft.membership import RESIZE_LEVEL, SLOTS_MAX, AddLearner


@click.command(short_help="Remove a host that runs or is lost.")
@click.argument("host")
@click.option("--lose-chunks", is_flag=True, help="Remove a lost host even if it has chunks that no other host has.")
@plan_option
@dir_option()
@yes_option
@json_option
def remove(host: str, lose_chunks: bool, plan: bool, directory: str | None, yes: bool, as_json: bool) -> None:
    """Remove HOST from the cluster: move its data and its member to the other hosts, and lock it out.

    Run it on any host. It waits until the data is moved. If it was interrupted, run it again.
    """
    config = config_of(directory)
    planned = operate(config, partial(_plan, config, host))
    for line in _describe(planned):
        (click.echo if plan and not as_json else say)(line)
    members = [{"name": name, "moves_to": place and place.host} for name, place in planned.members.items()]
    facts = {"host": planned.host, "disks": [disk.node for disk in planned.disks], "members": members}
    if plan:
        if as_json:
            print_json(facts | {"removed": False, "locked_out": False})
        return
    if not yes:
        confirm()
    is_locked_out = operate(config, partial(_remove, config, planned.host, lose_chunks=lose_chunks))
    if as_json:
        print_json(facts | {"removed": True, "locked_out": is_locked_out})
    else:
        click.echo(f"{planned.host} is removed{' and locked out' if is_locked_out else ''}")
    say(f"If it still runs, stop it with `trilith down` there. Keep its drives until {status(config.base)} reports ok.")
    if advice := stale_url_advice(config, [planned.host], own_host(config)):
        say(advice)
    say(rotation_advice() if is_locked_out else "Its keys still work, so erase its drives then.")


async def _plan(config: Config, host: str, meta: MetaClient, nodes: Nodes) -> RemovalPlan:
    """Raises Refused (UnknownHost, HostNeeded, LevelTooLow), Unavailable."""
    admin, members = Admin(config, meta, nodes), await read_members(meta, config)
    await publish_addresses(meta, config, await admin.space())
    plan = await plan_host_removal(admin, host, members)
    if plan.members:
        await meta.require_level(RESIZE_LEVEL, "Removing a host with a member")
    return plan


def _describe(plan: RemovalPlan) -> list[str]:
    lines = [f"{plan.host} leaves the cluster:"]
    lines += [f"  the data of its disk {disk.node} moves to the other hosts" for disk in plan.disks]
    for name, place in plan.members.items():
        lines.append(f"  its member {name} {f'is succeeded by one on {place.host}' if place else 'is removed'}")
    return [*lines, "  its keys are withdrawn, so it can return only as a new host with an empty folder"]


async def _remove(config: Config, host: str, meta: MetaClient, nodes: Nodes, *, lose_chunks: bool) -> bool:
    plan = await _plan(config, host, meta, nodes)  # the confirmation may have taken long
    hand_over = partial(_hand_over, Operator(meta))
    return await apply_host_removal(Admin(config, meta, nodes), plan, hand_over, say, lose_chunks=lose_chunks)


async def _hand_over(operator: Operator, name: str, place: TcpAddress | None) -> None:
    """Remove a member, once its successor at `place` has caught up."""
    slot = member_of(operator.config, name).slot
    if place is not None:
        membership = (await operator.leader()).in_force
        successor = next((at for at, one in membership.assignments.items() if one.address == str(place)), None)
        if successor is None:
            if len(membership.assignments) >= SLOTS_MAX:  # the four others survive a failure meanwhile
                membership = await remove_slot(operator, slot)
            successor = added_slot(next_name(operator.config, membership))
            assert successor is not None
            await add_learner(operator, AddLearner(successor, secrets.token_hex(16), str(place)))
        say(f"copying the metadata to {place.host}")
        if not await wait_caught_up(operator, successor):
            await remove_slot(operator, successor)
            raise Unavailable(
                "NotStarted",
                f"no new member has started at {place}; run `trilith member add` on that host, and then this again",
            )
    say(f"{name} is removed; {describe_voters(operator.config, await remove_slot(operator, slot))}")
    write_members(operator.config.base, operator.config)
