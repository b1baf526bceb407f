"""`trilith disk add`: a new chunk daemon on this host joins the running cluster.

The command first runs the steps of `api.host.new_node`. Then the supervisor starts the process, and the command
registers the disk with its daemon's address, by which APIs and stewards find the disk. If the command is interrupted at
any point, repeating it completes the node.

On a host without the keys of a member, API or steward, the command only sets up the daemon. `--remote` then registers
the daemon from another host.
"""

import os
from contextlib import suppress
from pathlib import Path

import click
import msgspec
import trio

from api.admin.action import Admin
from api.admin.disks.add import apply_addition, plan_addition
from api.admin.disks.listing import listed
from api.admin.disks.movement import rebalancing
from api.admin.local.replace_disk import pid_file, wait_started
from api.admin.session import administer, operate
from api.cli.disks.commands import WEIGHT
from api.cli.disks.requests import Printer, takes_printer
from api.cli.grammar import Renamed, variant
from api.cli.options import config_of, dir_option, plan_option
from api.cli.output import say
from api.data.nodes import Nodes
from api.data.space import awaited_disks, disks_in_use
from api.host.new_node import add_node, claim_folder, has_disk, plan_node
from api.host.owner import prepare_folder
from api.recovery.remains import Remains, find_sources, free_aside, move_aside, old_settings
from api.recovery.returning import is_old_disk, refuse_newer
from chunkd.adopt import adopt
from chunkd.protocol.client import ChunkClient
from chunkd.protocol.messages import NodeStatus
from chunkd.store.layout import read_format
from cluster.config import FILE_NAME, ChunkdConfig, Config, TcpAddress, address
from cluster.errors import Refused, Unavailable
from cluster.identity import operator_identity, speaks_tcp
from cluster.local.hints import recover
from cluster.local.hosts import local_nodes_only
from cluster.local.restored import find_restored
from cluster.local.role_logs import last_reason
from cluster.local.supervisor import PID_FILE, RUN_NAME, ask_to_start, wait_until_stored
from cluster.local.weights import weight_for
from cluster.ports import is_taken
from cluster.process import read_pid
from cluster.twin_files import has_format
from metaraft.protocol.client import MetaClient
from metaraft.protocol.model import Disk, SpaceInfo

_LEVEL = 2
"""Feature level at which the metadata knows the addresses of disks."""


discard_option = click.option(
    "--discard-newer", is_flag=True, help="After a recovery: go on although old files have changes that it lacks."
)


@click.command(short_help="Add a chunk daemon on this host.")
@click.argument("name", required=False)
@click.option("--directory", help="Folder of its disk (default: NAME, beside cluster.toml).")
@click.option("--zone", help="Its failure zone (default: that of this host; on a single machine, a new one).")
@click.option("--weight", type=WEIGHT, help="Its share of the chunks (default: by its size).")
@click.option(
    "--socket",
    "listen",
    cls=Renamed,
    formerly="--listen",
    metavar="SOCKET",
    help="Where its process listens: tcp:HOST:PORT or unix:PATH (default: like the others here).",
)
@click.option(
    "--remote", metavar="SOCKET", help="Only register the named disk, which is at this socket of another host."
)
@discard_option
@plan_option
@dir_option(name="directory_option")
@takes_printer
def add(
    name: str | None,
    directory: str | None,
    zone: str | None,
    weight: int | None,
    listen: str | None,
    remote: str | None,
    discard_newer: bool,
    plan: bool,
    directory_option: str | None,
    printer: Printer,
) -> None:
    """Add chunk daemon NAME (default: the next free chunk-N) on this host, while the cluster runs.

    If no cluster runs here, the node joins at the next start. If the command was interrupted, run it again.
    """
    config = config_of(directory_option)
    if remote is None and directory is not None:
        prepare_folder(Path(config.home), Path(config.home, directory), plan=plan)
    if remote is not None:
        if name is None:
            raise click.UsageError("--remote needs the name of the disk")
        zone = zone or _zone_at(config, remote) or name
        _register(
            config,
            ChunkdConfig(name=name, disk_id="", listen=remote, directory="", zone=zone),
            weight,
            printer,
            plan=plan,
        )
    elif directory is None or _adopt_old(
        config, config.path(directory), printer, plan=plan, discard_newer=discard_newer
    ):
        add_daemon(config, name, listen, zone, directory=directory, weight=weight, plan=plan, printer=printer)


def _adopt_old(config: Config, folder: Path, printer: Printer, *, plan: bool, discard_newer: bool) -> bool:
    """Adopt the folder if it is a disk of the cluster from which this one was restored. Returns False if that was only
    planned. Raises Refused (NewerState, DiskInUse)."""
    restored = find_restored(Path(config.base))
    if restored is None:
        return True
    if not has_format(folder):
        if old := old_settings(folder, restored.snapshot.cluster_id):
            printer.line(f"the settings of the old cluster {'would go' if plan else 'go'} to {free_aside(folder)}")
            if not plan:
                move_aside(folder, free_aside(folder), old)
        return not (old and plan)
    if (disk := read_format(folder)).cluster_id == config.cluster_id or not is_old_disk(disk, restored):
        return True
    if not discard_newer:
        found = Remains(folder, None, {folder: disk})
        found.sources = find_sources(found)
        again = recover(config.base, [str(folder)], options=("--from", disk.cluster_id))
        advice = f"--discard-newer drops them. To drop all since the recovery instead: `trilith down`, then {again}"
        refuse_newer(found, config.cluster_id, restored.snapshot, advice)
    if plan:
        printer.line(f"{folder} is a disk of the old cluster, and would be adopted with its chunks")
    else:
        adopt(folder, config.cluster_id)
    return not plan


def _returning(config: Config, disks: list[Disk], directory: str | None) -> Disk | None:
    """The one of these disks that is in the folder."""
    with suppress(Refused, OSError):
        disk_id = directory and read_format(config.path(directory)).disk_id
        return next((disk for disk in disks if disk.disk_id.hex() == disk_id), None)
    return None


def _disk_folder(_ctx: click.Context, _parameter: click.Parameter, text: str | None) -> str | None:
    if text is not None and "/" not in text and not Path(text).is_dir():
        raise click.BadParameter(f"there is no folder {text!r}; write ./{text} to create it, or --name {text}")
    return text and os.path.abspath(text)


add_disk = variant(
    add,
    """Add a disk of this host, while the cluster runs.

    FOLDER is an empty folder on the disk, such as /mnt/disk-2; by default a new one in the cluster's folder. The data
    spreads to the disk by itself. After a recovery, FOLDER may be a disk of the old cluster.

    If the command was interrupted, run it again.
    """,
    click.Argument(["directory"], required=False, metavar="[FOLDER]", callback=_disk_folder),
    click.Option(["--name"], help="Name of the disk (default: the next free chunk-N)."),
    *("zone", "weight", "listen", "remote", "discard_newer", "plan"),
)


def add_daemon(
    config: Config,
    name: str | None,
    listen: str | None,
    zone: str | None,
    *,
    directory: str | None = None,
    weight: int | None = None,
    plan: bool = False,
    is_admitted: bool = False,
    printer: Printer | None = None,
) -> None:
    """Add a chunk daemon on this host, as `trilith disk add` does. A disk that `is_admitted` by an invitation may still
    be registered for a lost host."""
    printer = printer or Printer()
    may_register = _may_register(config)
    info, scale = _read_space(config) if may_register else (None, [])
    if info and (
        old := _returning(config, disks_in_use(info) if is_admitted else awaited_disks(info, config), directory)
    ):
        name, zone, weight = name or old.node, old.zone, old.weight
        info = msgspec.structs.replace(info, disks=tuple(disk for disk in info.disks if disk != old))
    node = None if info is None else find_unfinished(config, info, name, directory)
    is_planned = node is not None
    if node is None:
        taken = None if info is None else _taken(info, name)
        zones = None if info is None else {disk.node: disk.zone for disk in disks_in_use(info)}
        node = plan_node(
            config,
            name,
            directory=directory,
            zone=zone,
            weight=weight,
            listen=listen,
            taken=taken,
            zones=zones,
            scale=scale,
        )
        if info is None and may_register and has_disk(config, node):
            raise Refused(
                "NotRunning",
                f"{config.path(node.directory)} is a disk already, which the running cluster must take back; start it, "
                "and run this again",
            )
    if plan or info is None:  # otherwise the registration warns
        disks = map(_disk, config.chunkd) if info is None else info.disks
        # Only the daemon knows its present disk, so a disk with the same name is no conflict yet.
        printer.warn(plan_addition(config, [disk for disk in disks if disk.node != node.name], _disk(node)))
    in_use = {} if info is None else {disk.disk_id.hex(): disk.node for disk in disks_in_use(info)}
    if plan:
        if not is_planned:
            claim_folder(config, node, in_use, only_check=True)
        printer.line(_describe_plan(config, info, node))
        return
    if not is_planned:
        config, node = add_node(config, node, in_use)
    if info is None:
        joins = "it joins when the cluster starts" if may_register else "start it, if no supervisor runs here"
        printer.line(f"{node.name} was added to {config.home}/{FILE_NAME}; {joins}")
        if not may_register:
            ask_to_start(Path(config.base, RUN_NAME), node.name)
            printer.line(
                "then register it on a host with the keys of a member: "
                f"trilith disk add --name {node.name} --remote {node.dial or node.listen} "
                f"--zone {node.zone or node.host}{'' if weight is None else f' --weight {weight}'}"
            )
        return
    wait_until_stored(Path(config.base))  # after a power cut, no registered disk may lack its section
    if read_pid(pid_file(config, node)) is None and not ask_to_start(Path(config.base, RUN_NAME), node.name):
        program = f"`python -P -m chunkd --config {config.home}/{FILE_NAME} --node {node.name}`"
        say(f"no supervisor runs here; start {program}")
    _register(config, node, node.weight, printer)


def _zone_at(config: Config, remote: str) -> str | None:
    """The zone of the other disks at this address, or the host's name if it has none. None for a Unix socket."""
    place = address(remote, config.base)
    if not isinstance(place, TcpAddress):
        return None
    info, _ = _read_space(config)
    for disk in () if info is None else disks_in_use(info):
        other = address(disk.address, config.base) if disk.address else None
        if isinstance(other, TcpAddress) and other.host == place.host:
            return disk.zone
    return place.host


def _may_register(config: Config) -> bool:
    """Whether this host has a key that gives access to the metadata."""
    folder = config.path(config.identity.tls)
    others = [node.name for node in config.nodes if not isinstance(node, ChunkdConfig)]
    return not speaks_tcp(config) or any((folder / f"{name}.key").exists() for name in others)


def _read_space(config: Config) -> tuple[SpaceInfo | None, list[tuple[int, int]]]:
    """Read the cluster's disks and their `_scale`. None means that the cluster is not running. Raises Refused
    (LevelTooLow), Unavailable."""

    async def act(meta: MetaClient, nodes: Nodes) -> tuple[SpaceInfo, list[tuple[int, int]]]:
        info = await nodes.space.read(since=trio.current_time())
        if max(member.level for member in await meta.status()) < _LEVEL:
            raise Refused(
                "LevelTooLow", f"nodes can be added from feature level {_LEVEL} on; `trilith level --raise` raises it"
            )
        return info, _scale(info, nodes)

    is_supervised = read_pid(Path(config.base, RUN_NAME, PID_FILE)) is not None
    all_here = local_nodes_only(config).member == config.member
    listening = any(is_taken(address(member.listen, config.base)) for member in config.member)
    if all_here and not is_supervised and not listening:
        return None, []  # the cluster is certainly down, so do not wait for timeouts
    try:
        # Connect without the configured chunk daemons, because unfinished daemons must not be registered yet.
        return operate(msgspec.structs.replace(config, chunkd=()), act)
    except Unavailable:
        if is_supervised:
            raise
        return None, []


def _scale(info: SpaceInfo, nodes: Nodes) -> list[tuple[int, int]]:
    """The weight and the size of each disk that responds."""
    return [(one.weight, one.bytes_total) for one in listed(info, nodes.status(), 0) if one.bytes_total]


def _taken(info: SpaceInfo, name: str | None) -> list[str]:
    """The names that a new node may not have. The name of a removed node is allowed only if it is given explicitly."""
    return [disk.node for disk in info.disks if disk.state != "removed" or name is None]


def find_unfinished(
    config: Config, info: SpaceInfo, name: str | None, directory: str | None = None
) -> ChunkdConfig | None:
    """Find this host's node with the given name or folder. If neither is given, find a node that an interrupted command
    left unregistered."""
    if name is None and directory is not None:
        here = local_nodes_only(config).chunkd
        return next((node for node in here if config.path(node.directory) == config.path(directory)), None)
    names = {disk.node for disk in disks_in_use(info)}
    first = {disk.disk_id.hex() for disk in info.disks}
    for node in local_nodes_only(config).chunkd:
        if node.name == name or (name is None and node.name not in names and node.disk_id not in first):
            return node
    return None


def _describe_plan(config: Config, info: SpaceInfo | None, node: ChunkdConfig) -> str:
    text = (
        f"{node.name} would use {config.path(node.directory)} in zone {node.zone or node.host}, with weight "
        f"{node.weight}, at {node.dial or node.listen}"
    )
    if info is None:
        return f"{text}; no cluster runs here, so it would join at the next start"
    return f"{text}; {administer(config, lambda admin: rebalancing(admin, _disk(node))).describe(config)}"


def _disk(node: ChunkdConfig) -> Disk:
    return Disk(
        disk_id=bytes.fromhex(node.disk_id),
        node=node.name,
        zone=node.zone or node.host,
        weight=node.weight,
        address=node.dial or node.listen,
    )


def _register(config: Config, node: ChunkdConfig, weight: int | None, printer: Printer, *, plan: bool = False) -> None:
    """Wait until the daemon responds, and register its disk. Without a `weight`, the disk gets one by its size."""

    async def act(admin: Admin) -> bytes:
        status, info = await _wait_for_disk(admin, node), await admin.space()
        chosen = weight_for(status.bytes_total, _scale(info, admin.nodes)) if weight is None else weight
        disk = msgspec.structs.replace(_disk(node), disk_id=status.disk_id, weight=chosen)
        planned = plan_addition(config, info.disks, disk)
        printer.warn(planned)
        if not plan:
            await apply_addition(admin.meta, planned)
        return disk.disk_id

    try:
        disk_id = administer(msgspec.structs.replace(config, chunkd=()), act, quiet=True)
    except Unavailable as error:
        if error.code != "NotStarted":
            raise
        reason = last_reason(config.log_file(node.name))
        raise Unavailable(error.code, f"{error.message}{': ' + reason if reason else ''}") from None
    printer.line(f"{node.name} {'would be' if plan else 'is'} part of the cluster, with disk {disk_id.hex()}")


async def _wait_for_disk(admin: Admin, node: ChunkdConfig) -> NodeStatus:
    """The status of the daemon, once it responds. Raises Unavailable (NotStarted)."""
    client = ChunkClient(node, admin.config, operator_identity(admin.config))
    found: NodeStatus | None = None
    async with trio.open_nursery() as nursery:
        await nursery.start(client.run)
        await wait_started(client.wait_connected, pid_file(admin.config, node))
        with suppress(Unavailable):
            found = await client.status(deadline=admin.meta.deadline())
        nursery.cancel_scope.cancel()
    if found is None:
        raise Unavailable(
            "NotStarted", f"{node.name} does not respond at {client.address}; run this again when it does"
        )
    return found
