"""Adds a chunk daemon on this host to the running cluster, and changes or removes a disk.

To add a daemon, the steps of `api.host.new_node` run first. Then the supervisor starts the process, and the disk is
registered with its daemon's address, which API processes and stewards use to find the disk. If this is interrupted at
any point, running the command again completes it.

On a host without the keys of a member, API process or steward, the daemon is only set up. `register_remote_disk` then
registers the daemon from another host.
"""

from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec
import trio

from api.core.data.nodes import Nodes
from api.core.data.space import disks_in_use, disks_missing_after_restore
from api.host.admin.replace_disk import pid_file, wait_for_daemon_start
from api.host.background import wait_until
from api.host.new_node import add_node, format_folder_as_disk, is_folder_formatted_as_disk, plan_chunk_daemon
from api.host.owner import make_folder_writable_for_cluster
from api.host.recovery.returning import is_disk_of_old_cluster, refuse_if_newer_metadata_survives
from api.host.recovery.surviving_files import (
    SurvivingFiles,
    find_old_config_files,
    find_sources,
    move_paths_aside,
    next_aside_folder,
)
from api.host.session import run_with_admin, run_with_cluster
from api.operator.admin.action import SILENT_OBSERVER, ActionObserver, Admin, Plan
from api.operator.admin.disks.add import apply_disk_addition, plan_disk_addition
from api.operator.admin.disks.listing import describe_disks
from api.operator.admin.disks.movement import estimate_rebalancing
from api.operator.admin.disks.requests import execute_disk_request, report_outcome
from api.operator.admin.schema import DiskRemoval, DiskRequest
from chunkd.adopt import adopt
from chunkd.protocol.client import ChunkClient
from chunkd.protocol.messages import NodeStatus
from chunkd.store.layout import read_format
from cluster.config import FILE_NAME, ChunkdConfig, Config, TcpAddress, parse_address
from cluster.errors import Refused, Unavailable
from cluster.identity import any_node_uses_tcp, operator_identity
from cluster.local.hints import recover_command, status_command
from cluster.local.hosts import local_nodes_only
from cluster.local.restored import find_restore_record
from cluster.local.role_logs import last_logged_reason
from cluster.local.sections import remove_chunkd_section
from cluster.local.supervisor import (
    PID_FILE,
    RUN_NAME,
    request_node_removal,
    request_node_start,
    wait_until_host_files_saved,
)
from cluster.local.weights import placement_weight_for_size
from cluster.ports import is_address_in_use
from cluster.process import read_pid
from cluster.twin_files import has_format_file
from metaraft.protocol.client import MetaClient
from metaraft.protocol.model import Disk, SpaceInfo


class NewDiskOptions(NamedTuple):
    """The operator's options for a new disk. `plan_chunk_daemon` fills in a default for each option that is None."""

    name: str | None = None
    directory: str | None = None
    zone: str | None = None
    weight: int | None = None
    listen: str | None = None


def add_disk_in_folder(
    config: Config, new: NewDiskOptions, observer: ActionObserver, *, plan: bool, discard_newer: bool
) -> None:
    """Prepare the folder that the operator specified, and add a chunk daemon for it with `add_daemon`.

    After a recovery, the folder may be a disk of the old cluster, which is then adopted first.
    """
    if new.directory is not None:
        make_folder_writable_for_cluster(Path(config.home), Path(config.home, new.directory), plan=plan)
        if not adopt_old_cluster_disk(
            config, config.path(new.directory), observer, plan=plan, discard_newer=discard_newer
        ):
            return
    add_daemon(config, new, observer, plan=plan)


def add_daemon(
    config: Config,
    new: NewDiskOptions,
    observer: ActionObserver = SILENT_OBSERVER,
    *,
    plan: bool = False,
    is_admitted: bool = False,
) -> None:
    """Set up a chunk daemon on this host, start it, and register its disk. With `plan`, only print what would happen.

    `is_admitted` means that an invitation admitted the disk, which may then still be registered for a lost host. Raises
    Refused if the name or the folder cannot be used, and Unavailable (NotStarted) if the daemon does not respond.
    """
    name, directory, zone, weight, listen = new
    may_register = _can_register_disks(config)
    info, scale = _read_registered_disks(config) if may_register else (None, [])
    if info and (
        old := _find_disk_in_folder(
            config, disks_in_use(info) if is_admitted else disks_missing_after_restore(info, config), directory
        )
    ):
        name, zone, weight = name or old.node, old.zone, old.weight
        info = msgspec.structs.replace(info, disks=tuple(disk for disk in info.disks if disk != old))
    node = None if info is None else find_daemon_being_added(config, info, name, directory)
    is_planned = node is not None
    if node is None:
        taken = None if info is None else _reserved_node_names(info, name)
        zones = None if info is None else {disk.node: disk.zone for disk in disks_in_use(info)}
        node = plan_chunk_daemon(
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
        if info is None and may_register and is_folder_formatted_as_disk(config, node):
            raise Refused(
                "NotRunning",
                f"{config.path(node.directory)} is a disk already, and can only be added back while the cluster is "
                "running; start the cluster, and run this command again",
            )
    if plan or info is None:  # otherwise `_register_disk` prints the warnings about the new disk
        disks = map(_disk_from_config, config.chunkd) if info is None else info.disks
        # Only the daemon can report its current disk id, so a disk with the same name is not a conflict yet.
        observer.warn_about_plan(
            plan_disk_addition(config, [disk for disk in disks if disk.node != node.name], _disk_from_config(node))
        )
    in_use = {} if info is None else {disk.disk_id.hex(): disk.node for disk in disks_in_use(info)}
    if plan:
        if not is_planned:
            format_folder_as_disk(config, node, in_use, only_check=True)
        observer.result_line(_describe_planned_disk(config, info, node))
        return
    if not is_planned:
        config, node = add_node(config, node, in_use)
    if info is None:
        joins = (
            "it joins when the cluster starts"
            if may_register
            else "start its process unless a supervisor is running on this host"
        )
        observer.result_line(f"{node.name} was added to {config.home}/{FILE_NAME}; {joins}")
        if not may_register:
            request_node_start(Path(config.base, RUN_NAME), node.name)
            observer.result_line(
                "then register it on a host with the keys of a member: "
                f"trilith disk add --name {node.name} --remote {node.dial or node.listen} "
                f"--zone {node.zone or node.host}{'' if weight is None else f' --weight {weight}'}"
            )
        return
    # Flush the configuration first, so that a registered disk is still in cluster.toml after a power cut.
    wait_until_host_files_saved(Path(config.base))
    if read_pid(pid_file(config, node)) is None and not request_node_start(Path(config.base, RUN_NAME), node.name):
        command = f"`python -P -m chunkd --config {config.home}/{FILE_NAME} --node {node.name}`"
        observer.notice(f"no supervisor is running on this host; start the chunk daemon with {command}")
    _register_disk(config, node, node.weight, observer)


def register_remote_disk(
    config: Config, new: NewDiskOptions, listen: str, observer: ActionObserver, *, plan: bool
) -> None:
    """Register the disk of a daemon that runs at `listen` on another host. `new` must have a name."""
    assert new.name is not None
    zone = new.zone or _zone_of_remote_host(config, listen) or new.name
    node = ChunkdConfig(name=new.name, disk_id="", listen=listen, directory="", zone=zone)
    _register_disk(config, node, new.weight, observer, plan=plan)


def change_disk(config: Config, name: str, request: DiskRequest, observer: ActionObserver = SILENT_OBSERVER) -> None:
    """Change the settings of a disk, drain it, or remove it.

    If a removed disk is in this host's cluster.toml, also stop its process and delete its section. Raises Refused if
    the change has a risk that the request does not accept.
    """

    async def on_plan(plan: Plan) -> None:
        observer.warn_about_plan(plan)

    report_outcome(
        run_with_admin(config, lambda admin: execute_disk_request(admin, name, request, on_plan)),
        request,
        observer.result_line,
    )
    node = next((node for node in config.chunkd if node.name == name), None)
    if isinstance(request, DiskRemoval) and node is not None and not request.plan:
        _remove_local_daemon(config, node, observer)


def _remove_local_daemon(config: Config, node: ChunkdConfig, observer: ActionObserver) -> None:
    """Stop the daemon of a removed disk, and delete its section from cluster.toml."""
    is_here = node in local_nodes_only(config).chunkd
    if is_here:  # request the removal even if the daemon is down, so that the supervisor stops tracking it
        if request_node_removal(Path(config.base, RUN_NAME), node.name):
            wait_until(lambda: read_pid(pid_file(config, node)) is None, 2 * config.timings.shutdown_s)
        if (pid := read_pid(pid_file(config, node))) is not None:
            observer.notice(f"process {pid} of {node.name} is still running; stop it manually")
    remove_chunkd_section(config.base, node.name)
    if is_here:
        observer.result_line(
            f"the disk's folder {config.path(node.directory)} was not deleted; "
            f"keep it until {status_command(config.base)} reports ok"
        )
    else:
        observer.notice(f"{node.name} runs on another host: stop it there, and remove its section from {FILE_NAME}")


def adopt_old_cluster_disk(
    config: Config, folder: Path, observer: ActionObserver, *, plan: bool, discard_newer: bool
) -> bool:
    """Adopt the folder if it is a disk of the cluster from which this cluster was restored.

    Returns False if an adoption is needed but was skipped because of `plan`. Raises Refused (NewerState) if the disk
    has changes that the restored cluster lacks.
    """
    restored = find_restore_record(Path(config.base))
    if restored is None:
        return True
    if not has_format_file(folder):
        if old := find_old_config_files(folder, restored.snapshot.cluster_id):
            observer.result_line(
                f"the settings of the old cluster {'would move' if plan else 'are moved'} to "
                f"{next_aside_folder(folder)}"
            )
            if not plan:
                move_paths_aside(folder, next_aside_folder(folder), old)
        return not (old and plan)
    if (disk := read_format(folder)).cluster_id == config.cluster_id or not is_disk_of_old_cluster(disk, restored):
        return True
    if not discard_newer:
        found = SurvivingFiles(folder, None, {folder: disk})
        found.sources = find_sources(found)
        again = recover_command(config.base, [str(folder)], options=("--from", disk.cluster_id))
        advice = (
            "Use --discard-newer to discard these changes. To keep them, and discard everything written since the "
            f"recovery instead, run `trilith down`, then {again}"
        )
        refuse_if_newer_metadata_survives(found, config.cluster_id, restored.snapshot, advice)
    if plan:
        observer.result_line(f"{folder} is a disk of the old cluster, and would be adopted with its chunks")
    else:
        adopt(folder, config.cluster_id)
    return not plan


def _find_disk_in_folder(config: Config, disks: list[Disk], directory: str | None) -> Disk | None:
    """Return the entry of `disks` that is stored in the folder `directory`, or None."""
    with suppress(Refused, OSError):
        disk_id = directory and read_format(config.path(directory)).disk_id
        return next((disk for disk in disks if disk.disk_id.hex() == disk_id), None)
    return None


def _zone_of_remote_host(config: Config, remote: str) -> str | None:
    """Return the zone of the other disks on the host `remote`, or the host's name if it has no disks yet.

    Returns None for a Unix socket.
    """
    endpoint = parse_address(remote, config.base)
    if not isinstance(endpoint, TcpAddress):
        return None
    info, _ = _read_registered_disks(config)
    for disk in () if info is None else disks_in_use(info):
        other = parse_address(disk.address, config.base) if disk.address else None
        if isinstance(other, TcpAddress) and other.host == endpoint.host:
            return disk.zone
    return endpoint.host


def _can_register_disks(config: Config) -> bool:
    """Return whether this host has the credentials to access the metadata, which it needs to register a disk."""
    folder = config.path(config.identity.tls)
    others = [node.name for node in config.nodes if not isinstance(node, ChunkdConfig)]
    return not any_node_uses_tcp(config) or any((folder / f"{name}.key").exists() for name in others)


def _read_registered_disks(config: Config) -> tuple[SpaceInfo | None, list[tuple[int, int]]]:
    """Return the cluster's disk list, and the weight and size of each disk that responds.

    The disk list is None if the cluster is not running. Raises Unavailable if a supervisor is running but the members
    do not respond.
    """

    async def act(_meta: MetaClient, nodes: Nodes) -> tuple[SpaceInfo, list[tuple[int, int]]]:
        info = await nodes.space.read(since=trio.current_time())
        return info, _disk_weights_and_sizes(info, nodes)

    is_supervised = read_pid(Path(config.base, RUN_NAME, PID_FILE)) is not None
    all_here = local_nodes_only(config).member == config.member
    listening = any(is_address_in_use(parse_address(member.listen, config.base)) for member in config.member)
    if all_here and not is_supervised and not listening:
        return None, []  # the cluster is certainly down, so do not wait for timeouts
    try:
        # Connect without the chunk daemons in the configuration, because daemons whose setup is unfinished must not be
        # registered yet.
        return run_with_cluster(msgspec.structs.replace(config, chunkd=()), act)
    except Unavailable:
        if is_supervised:
            raise
        return None, []


def _disk_weights_and_sizes(info: SpaceInfo, nodes: Nodes) -> list[tuple[int, int]]:
    """Return the weight and the size in bytes of each disk that responds."""
    return [(one.weight, one.bytes_total) for one in describe_disks(info, nodes.status(), 0) if one.bytes_total]


def _reserved_node_names(info: SpaceInfo, name: str | None) -> list[str]:
    """Return the names that a new node may not use. The name of a removed node is allowed only if it is given
    explicitly."""
    return [disk.node for disk in info.disks if disk.state != "removed" or name is None]


def find_daemon_being_added(
    config: Config, info: SpaceInfo, name: str | None, directory: str | None = None
) -> ChunkdConfig | None:
    """Return this host's chunk daemon with the given name or folder, or None.

    If neither is given, return a daemon that an interrupted command left unregistered.
    """
    if name is None and directory is not None:
        here = local_nodes_only(config).chunkd
        return next((node for node in here if config.path(node.directory) == config.path(directory)), None)
    names = {disk.node for disk in disks_in_use(info)}
    first = {disk.disk_id.hex() for disk in info.disks}
    for node in local_nodes_only(config).chunkd:
        if node.name == name or (name is None and node.name not in names and node.disk_id not in first):
            return node
    return None


def _describe_planned_disk(config: Config, info: SpaceInfo | None, node: ChunkdConfig) -> str:
    text = (
        f"{node.name} would use {config.path(node.directory)} in zone {node.zone or node.host}, with weight "
        f"{node.weight}, at {node.dial or node.listen}"
    )
    if info is None:
        return f"{text}; the cluster is not running, so the disk would join at the next start"
    return (
        f"{text}; "
        f"{run_with_admin(config, lambda admin: estimate_rebalancing(admin, _disk_from_config(node))).describe(config)}"
    )


def _disk_from_config(node: ChunkdConfig) -> Disk:
    return Disk(
        disk_id=bytes.fromhex(node.disk_id),
        node=node.name,
        zone=node.zone or node.host,
        weight=node.weight,
        address=node.dial or node.listen,
    )


def _register_disk(
    config: Config, node: ChunkdConfig, weight: int | None, observer: ActionObserver, *, plan: bool = False
) -> None:
    """Wait until the daemon responds, and register its disk. If `weight` is None, it is derived from the disk's
    size."""

    async def act(admin: Admin) -> bytes:
        status, info = await _wait_for_disk(admin, node), await admin.read_space()
        chosen = (
            placement_weight_for_size(status.bytes_total, _disk_weights_and_sizes(info, admin.nodes))
            if weight is None
            else weight
        )
        disk = msgspec.structs.replace(_disk_from_config(node), disk_id=status.disk_id, weight=chosen)
        planned = plan_disk_addition(config, info.disks, disk)
        observer.warn_about_plan(planned)
        if not plan:
            await apply_disk_addition(admin.meta, planned)
        return disk.disk_id

    try:
        disk_id = run_with_admin(msgspec.structs.replace(config, chunkd=()), act, quiet=True)
    except Unavailable as error:
        if error.code != "NotStarted":
            raise
        reason = last_logged_reason(config.log_file(node.name))
        raise Unavailable(error.code, f"{error.message}{': ' + reason if reason else ''}") from None
    observer.result_line(f"{node.name} {'would be' if plan else 'is'} part of the cluster, with disk {disk_id.hex()}")


async def _wait_for_disk(admin: Admin, node: ChunkdConfig) -> NodeStatus:
    """Wait until the daemon responds, and return its status. Raises Unavailable (NotStarted) if it does not respond."""
    client = ChunkClient(node, admin.config, operator_identity(admin.config))
    found: NodeStatus | None = None
    async with trio.open_nursery() as nursery:
        await nursery.start(client.run)
        await wait_for_daemon_start(client.wait_connected, pid_file(admin.config, node))
        with suppress(Unavailable):
            found = await client.status(deadline=admin.meta.deadline())
        nursery.cancel_scope.cancel()
    if found is None:
        raise Unavailable(
            "NotStarted", f"{node.name} does not respond at {client.address}; run this again when it does"
        )
    return found
