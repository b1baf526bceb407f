"""`trilith disk set` and `trilith disk drain`: change a disk while the cluster runs."""

import sys
from collections.abc import Iterable

import click
import msgspec
import trio

from api.admin.disks.movement import (
    deadline,
    leaving,
    loses_coding,
    rebalancing,
    why_needed,
)
from api.cli.options import Size, config_of, dir_option, plan_option
from api.cli.output import command, meter, say
from api.cli.session import operate
from api.client.progress import Meter
from api.data.layout import Layout, Site
from api.data.nodes import Nodes
from api.data.space import disks_in_use, disks_of_node
from cluster.config import Config, address
from cluster.errors import Refused, Unavailable
from cluster.limits import CHUNK_BYTES
from cluster.ports import host_of
from cluster.text import human_bytes
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.disks import ChangeDisk
from metaraft.protocol.model import Disk, SpaceInfo
from metaraft.protocol.zones import ZONES_MIN, Zones

WEIGHT = click.IntRange(0, 2**63 - 1)

COUNT_S = 600.0
"""How long a daemon may take to sum up the sizes of its files (chosen)."""


def first_disk(config: Config, name: str) -> bytes:
    """The configured disk of a node; empty if the node is not configured."""
    return next((bytes.fromhex(node.disk_id) for node in config.chunkd if node.name == name), b"")


def find_disk(info: SpaceInfo, name: str, config: Config) -> Disk:
    """Find the disk of a node. An adopted disk may be registered under another name, and is then found by its
    configured id. Raises Refused (UnknownNode, WhichDisk)."""
    found = disks_of_node(info, name, first_disk(config, name))
    if not found:
        known = ", ".join(sorted(disk.node for disk in disks_in_use(info)))
        raise Refused("UnknownNode", f"no disk in use is called {name}; there are: {known}")
    if len(found) > 1:
        several = ", ".join(disk.disk_id.hex() for disk in found)
        raise Refused("WhichDisk", f"several disks are registered under {name}: {several}")
    return found[0]


@click.command("set", short_help="Change the weight, the zone or the capacity of a disk.")
@click.argument("name")
@click.option("--weight", type=WEIGHT, help="Its share of the chunks, relative to other disks.")
@click.option("--zone", help="Its failure zone.")
@click.option("--capacity", type=Size(), help="The most that it stores, such as 500G; 0: all that its disk has.")
@click.option("--force", is_flag=True, help="Even if the disks are then too few or too full for a bucket.")
@plan_option
@dir_option()
@command
def change(
    name: str,
    weight: int | None,
    zone: str | None,
    capacity: int | None,
    force: bool,
    plan: bool,
    directory: str | None,
) -> None:
    """Change the weight, the zone or the capacity of the disk NAME.

    After a change of weight or zone the steward moves the replicas that belong elsewhere. The cluster keeps the values:
    they win over those in cluster.toml. A disk at its capacity is full, and keeps the chunks that it has.
    """
    if weight is None and zone is None and capacity is None:
        raise click.UsageError("give --weight, --zone or --capacity")
    config = config_of(directory)
    with meter(quiet=not plan, in_bytes=False) as progress:

        async def act(meta: MetaClient, nodes: Nodes) -> list[str]:
            info = await nodes.space.read(since=trio.current_time())
            disk = find_disk(info, name, config)
            changed = msgspec.structs.replace(
                disk, weight=disk.weight if weight is None else weight, zone=disk.zone if zone is None else zone
            )
            risk = (await _check_drain(meta, nodes, config, disk, progress))[1] if weight == 0 else None
            if risk is not None and not (plan or force):
                raise _cannot_drain(risk)
            if risk is None and zone is not None:
                risk = await loses_coding(meta, config, info.disks, changed)
                if risk is not None and not (plan or force):
                    raise Refused("CodingNotCarried", f"{risk}. Add a node first, or use --force")
            lines = [] if capacity is None else [await _set_capacity(nodes, config, disk, capacity, plan=plan)]
            if weight is None and zone is None:
                return lines
            if zone is not None:
                warn_of_zones(config, info.disks, changed)
            if not plan:
                await meta.commit(ChangeDisk(disk.disk_id, weight=weight, zone=zone), deadline=deadline(config))
                return [*lines, f"{name} has weight {changed.weight} and zone {changed.zone}"]
            after = [changed if other is disk else other for other in info.disks]
            progress.start("chunks", None)
            found = await rebalancing(meta, config, info.disks, after, progress.add)
            lines.append(f"{name} would have weight {changed.weight} and zone {changed.zone}; {found.describe(config)}")
            return lines if risk is None else [*lines, f"at risk: {risk}"]

        text = "\n".join(operate(config, act))
    click.echo(text)


async def _set_capacity(nodes: Nodes, config: Config, disk: Disk, capacity: int, *, plan: bool) -> str:
    """Send the capacity to the disk's daemon. Raises Refused (CapacityTooSmall), Unavailable (NotConnected)."""
    least = config.limits.disk_reserve_bytes + 2 * CHUNK_BYTES
    if 0 < capacity < least:
        raise Refused(
            "CapacityTooSmall",
            f"a capacity is at least {human_bytes(least)}, not {human_bytes(capacity)}: limits.disk_reserve_bytes "
            "of it stay free",
        )
    node = nodes.node(disk.disk_id)
    if node is None or not node.connected:
        raise Unavailable(
            "NotConnected", f"{disk.node} stores its capacity on its disk, and does not respond: start it"
        )
    if not plan:
        await node.set_capacity(min(capacity, sys.maxsize), deadline=trio.current_time() + COUNT_S)
    what = f"a capacity of {human_bytes(capacity)}" if capacity else "the capacity of its disk"
    return f"{disk.node} {'would have' if plan else 'has'} {what}"


@click.command(short_help="Move all data of a disk to others, before you remove it.")
@click.argument("name")
@click.option("--cancel", is_flag=True, help="Use the disk again; chunks that were moved stay where they are.")
@click.option("--force", is_flag=True, help="Drain it even if the other disks are too few or too full.")
@plan_option
@dir_option()
@command
def drain(name: str, cancel: bool, force: bool, plan: bool, directory: str | None) -> None:
    """Move all chunks of the disk NAME to others, so that it can be removed.

    It gets no new chunks, and serves reads until `trilith disk remove`. `trilith disk list` shows how many chunks are
    left.
    """
    config = config_of(directory)
    with meter(quiet=cancel, in_bytes=False) as progress:

        async def act(meta: MetaClient, nodes: Nodes) -> str:
            disk = find_disk(await nodes.space.read(since=trio.current_time()), name, config)
            if cancel:
                if not plan:
                    await meta.commit(ChangeDisk(disk.disk_id, state="active"), deadline=deadline(config))
                return f"{name} {'would get' if plan else 'gets'} new chunks again"
            text, reason = await _check_drain(meta, nodes, config, disk, progress)
            if plan:
                return text if reason is None else f"{text}\nat risk: {reason}"
            if reason is not None and not force:
                raise _cannot_drain(reason)
            await meta.commit(ChangeDisk(disk.disk_id, state="draining"), deadline=deadline(config))
            return f"{name} is being drained: {text}"

        text = operate(config, act)
    click.echo(text)


def _cannot_drain(reason: str) -> Refused:
    return Refused("CannotDrain", f"{reason}. Add a node first, or use --force")


async def _check_drain(
    meta: MetaClient, nodes: Nodes, config: Config, disk: Disk, progress: Meter
) -> tuple[str, str | None]:
    """Return a description of what a drain would move, and the reason why the other disks cannot take it (None if they
    can)."""
    progress.start("chunks", None)
    found = await leaving(meta, config, disk.disk_id, progress.add)
    return found.describe(config), await why_needed(meta, nodes, config, disk, found.bytes)


def warn_of_zones(config: Config, disks: Iterable[Disk], changed: Disk) -> None:
    """Print what the zone of a new or changed disk costs in protection. `disks` are those before the change."""
    before = [disk for disk in disks if disk.state != "removed"]
    after = [*(disk for disk in before if disk.disk_id != changed.disk_id), changed]
    configured = {node.name: node.dial or node.listen for node in config.chunkd}
    sites = []
    for disk in after:
        place = configured.get(disk.node, disk.address)
        sites.append(Site(disk.node, disk.disk_id, disk.zone, place and host_of(address(place, config.base))))
    for wrong in Layout(sites).wrong_zones(config.copies):
        if changed.node in (wrong.name, wrong.beside):
            say(f"warning: {wrong.describe(config.base)}")
    if Zones.of(after).count < ZONES_MIN <= Zones.of(before).count:
        say(
            f"warning: this leaves fewer than {ZONES_MIN} zones, so a write may be stored in one zone alone and be "
            "lost with it"
        )
