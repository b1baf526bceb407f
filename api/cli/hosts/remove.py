"""`trilith host remove`: takes a host out of the cluster, whether it runs or is lost.

Each run plans anew from what the metadata has, so a repeated command continues an interrupted one. The steps:

1. Begin to drain the host's disks.
2. Add a member on another host, which the steward of that host creates (`api.steward.new_members`). Then remove the
   host's member.
3. Remove each disk when it is drained or does not respond, with the checks of `trilith disk remove`.
4. Withdraw the host's keys.
"""

import secrets
from functools import partial

import click
import msgspec
import trio

from api.admin.disks.last_replicas import restore_if_needed
from api.admin.disks.movement import copies_needed, deadline, leaving, loses_coding
from api.admin.hosts.places import publish_addresses, read_members
from api.admin.hosts.removal_plan import RemovalPlan, plan_removal
from api.cli.disks.remove import DiskRemoval, last_replicas
from api.cli.local.first_start import stale_url_advice
from api.cli.metadata.voters import describe_voters
from api.cli.options import config_of, dir_option, plan_option, yes_option
from api.cli.output import command, confirm, say
from api.cli.session import operate
from api.data.nodes import Nodes, NodeState
from api.host_sync.registration import read_registry, rotation_advice, withdraw_host
from cluster.config import Config, TcpAddress
from cluster.errors import Refused, Unavailable
from cluster.local.hints import status
from cluster.local.hosts import own_host
from cluster.local.sections import write_members
from cluster.text import human_bytes, plural
from metaraft.members.operator import Operator, member_of
from metaraft.members.resize import add_learner, next_name, remove_slot, wait_caught_up
from metaraft.protocol.addresses import added_slot
from metaraft.protocol.classes import taking_disks
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.disks import ChangeDisk
from metaraft.protocol.model import Disk, SpaceInfo
from metaraft.raft.membership import RESIZE_LEVEL, SLOTS_MAX, AddLearner

POLL_S = 1.0
"""Pause between two looks at a drain."""

REPORT_S = 10.0
"""Pause between two lines about a drain."""


@click.command(short_help="Remove a host that runs or is lost.")
@click.argument("host")
@click.option("--lose-chunks", is_flag=True, help="Remove a lost host even if it has chunks that no other host has.")
@plan_option
@dir_option()
@yes_option
@command
def remove(host: str, lose_chunks: bool, plan: bool, directory: str | None, yes: bool) -> None:
    """Remove HOST from the cluster: move its data and its member to the other hosts, and lock it out.

    Run it on any host. It waits until the data is moved. If it was interrupted, run it again.
    """
    config = config_of(directory)
    planned = operate(config, partial(_plan, config, host))
    for line in _describe(planned):
        (click.echo if plan else say)(line)
    if plan:
        return
    if not yes:
        confirm()
    is_locked_out = operate(config, partial(_remove, config, planned.host, lose_chunks=lose_chunks))
    click.echo(f"{planned.host} is removed{' and locked out' if is_locked_out else ''}")
    say(f"If it still runs, stop it with `trilith down` there. Keep its drives until {status(config.base)} reports ok.")
    if advice := stale_url_advice(config, [planned.host], own_host(config)):
        say(advice)
    say(rotation_advice() if is_locked_out else "Its keys still work, so erase its drives then.")


async def _plan(config: Config, host: str, meta: MetaClient, nodes: Nodes) -> RemovalPlan:
    """Raises Refused (UnknownHost, HostNeeded, LevelTooLow), Unavailable."""
    members = await read_members(meta, config)
    await publish_addresses(meta, config, await _space(nodes))
    info = await _space(nodes)
    free = {
        state.disk_id: max(0, state.status.bytes_free - config.limits.disk_reserve_bytes)
        for state in nodes.status()
        if state.status is not None and _works(state)
    }
    copies, _ = await copies_needed(meta, config)
    plan = plan_removal(host, members, info.disks, free.keys(), copies, await read_registry(config, meta))
    disks = list(info.disks)
    for disk in plan.disks:
        closed = msgspec.structs.replace(disk, weight=0)
        if reason := await loses_coding(meta, config, disks, closed):
            raise Refused("HostNeeded", f"without {plan.host}, {reason}. Add a host first, or replace this one")
        disks[disks.index(disk)] = closed
    for pool in {disk.pool for disk in plan.disks}:
        own = [disk for disk in plan.disks if disk.pool == pool]
        size = sum([(await leaving(meta, config, disk.disk_id, lambda _count: None)).bytes for disk in own])
        if (room := sum(free.get(disk.disk_id, 0) for disk in taking_disks(disks, pool))) < size:
            reason = f"the other disks would have to take {human_bytes(size)}, and have {human_bytes(room)} free"
            raise Refused("HostNeeded", f"without {plan.host}, {reason}. Add a disk or a host first")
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
    """Returns whether the host is locked out."""
    plan, operator = await _plan(config, host, meta, nodes), Operator(meta)  # the confirmation may have taken long
    for disk in plan.disks:
        if not _serves(nodes, disk):
            await _checked(config, meta, nodes, disk, lose_chunks=lose_chunks)  # before anything changes
    for disk in plan.disks:
        if disk.state == "active":
            await meta.commit(ChangeDisk(disk.disk_id, state="draining"), deadline=deadline(config))
    for name, place in plan.members.items():
        await _hand_over(operator, name, place)
        write_members(config.base, operator.config)
    for disk in plan.disks:
        await _remove_disk(config, meta, nodes, disk, lose_chunks=lose_chunks)
    # An earlier run may have ended between the removal of a disk and this check.
    removed = {disk.disk_id: disk.node for disk in (await _space(nodes)).disks if disk.node in plan.chunkds}
    earlier = removed.keys() - {disk.disk_id for disk in plan.disks}
    if not lose_chunks and (restored := await restore_if_needed(meta, config, sorted(earlier))) is not None:
        raise last_replicas(removed[restored])
    # Without the disks that are withdrawn already, the keys of a successor that never finished joining go too.
    counting = {entry.key.name for entry in (await read_registry(config, meta)).active}
    return await withdraw_host(config, meta, [host, *plan.members], counting.intersection(plan.chunkds))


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


async def _remove_disk(config: Config, meta: MetaClient, nodes: Nodes, disk: Disk, *, lose_chunks: bool) -> None:
    """Wait until a disk is drained or does not respond, and remove it."""
    report_at = 0.0
    while True:
        info = await _space(nodes)
        left = None if info.repair is None else info.repair.draining.get(disk.disk_id)
        serves = _serves(nodes, disk)
        if left == 0 or not serves:
            may_lose = lose_chunks and not serves
            try:
                draining = msgspec.structs.replace(disk, state="draining")
                removal = await _checked(config, meta, nodes, draining, lose_chunks=may_lose)
                await removal.run(lose_chunks=may_lose)
            except Refused:
                if not serves:  # otherwise a late upload has added a chunk, which is moved too
                    raise
            else:
                say(f"{disk.node} is removed")
                return
        if trio.current_time() >= report_at:
            report_at = trio.current_time() + REPORT_S
            say(f"draining {disk.node}{f': {plural(left, "chunk")} left' if left else ''}")
        await trio.sleep(POLL_S)


async def _checked(config: Config, meta: MetaClient, nodes: Nodes, disk: Disk, *, lose_chunks: bool) -> DiskRemoval:
    """The removal of a disk. Raises Refused (NotDrained, LastCopies) if it would lose chunks."""
    removal = DiskRemoval(meta, nodes, config, disk, lambda _count: None)
    await removal.check()
    removal.refuse_loss(lose_chunks=lose_chunks)
    return removal


def _serves(nodes: Nodes, disk: Disk) -> bool:
    return any(state.disk_id == disk.disk_id and _works(state) for state in nodes.status())


def _works(state: NodeState) -> bool:
    return state.connected and not state.silent and state.status is not None and state.status.state != "failed"


async def _space(nodes: Nodes) -> SpaceInfo:
    return await nodes.space.read(since=trio.current_time())
