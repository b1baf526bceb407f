"""Builds complete `trilith` command lines for messages, so that the operator can copy and paste them."""

import shlex
import shutil
import sys
from collections.abc import Iterable
from pathlib import Path

from cluster.host_files import is_server_folder
from cluster.work_folder import INNER_NAME, persistent_cluster_folder

_JOIN_RECOVERED_CLUSTER = "run `trilith host add` there, and run the command that it prints here"


def trilith_executable() -> str:
    """Return the name by which a shell can run `trilith`: the bare name if it is in PATH, or else the full path."""
    return "trilith" if shutil.which("trilith") else shlex.quote(str(Path(sys.executable).with_name("trilith")))


def start_command(folder: Path) -> str:
    """Return the command that starts the cluster in a folder."""
    is_inner = folder.name == INNER_NAME
    quoted = shlex.quote(str(folder.parent if is_inner else folder))
    is_server = is_inner or is_server_folder(folder)
    return f"`trilith server {quoted}`, with all its other folders," if is_server else f"`trilith up {quoted}`"


def replace_disk_command(node: str, folder: str) -> str:
    """Return the command that puts a chunk daemon's replacement disk into use."""
    return f"`{trilith_executable()} disk replace {node} --dir {shlex.quote(persistent_cluster_folder(folder))}`"


def stop_process_command(node: str, folder: str) -> str:
    """Return the command that stops a process of this host."""
    return f"`{trilith_executable()} process stop {node} --dir {shlex.quote(persistent_cluster_folder(folder))}`"


def replace_host_command(host: str, folder: str) -> str:
    """Return the command that invites a new host to replace a lost host."""
    return (
        f"`{trilith_executable()} host replace {shlex.quote(host)} --dir "
        f"{shlex.quote(persistent_cluster_folder(folder))}`"
    )


def set_zone_command(node: str, zone: str, folder: str) -> str:
    """Return the command that moves a disk to another zone."""
    return (
        f"`{trilith_executable()} disk set {node} --zone {shlex.quote(zone)} --dir "
        f"{shlex.quote(persistent_cluster_folder(folder))}`"
    )


def consistency_check_command(folder: str, *options: str) -> str:
    """Return the `trilith check` command, which checks objects, replicas and disks for consistency."""
    return f"`{' '.join((trilith_executable(), 'check', shlex.quote(persistent_cluster_folder(folder)), *options))}`"


def status_command(folder: str) -> str:
    """Return the command that shows the status of the cluster."""
    return f"`{trilith_executable()} status {shlex.quote(persistent_cluster_folder(folder))}`"


def replica_repair_command(folder: str) -> str:
    """Return the command that recreates missing replicas."""
    return consistency_check_command(folder, "--repair")


def recover_command(
    folder: str, disks: Iterable[str] = (), member_dirs: Iterable[str] = (), options: Iterable[str] = ()
) -> str:
    """Return the command that recovers a cluster from its surviving drives."""
    arguments = [word for disk in disks for word in ("--disk", disk)]
    arguments += [word for one in member_dirs for word in ("--member-dir", one)]
    return f"`{trilith_executable()} recover {shlex.join((persistent_cluster_folder(folder), *arguments, *options))}`"


def other_cluster_advice(host: str) -> str:
    """Return the advice for the case that a node of another cluster responds at a member's address."""
    return (
        f"{host} runs another cluster. If that cluster was recovered from this one, {_JOIN_RECOVERED_CLUSTER}. "
        "Otherwise see `trilith host replace --help`"
    )


def recovered_cluster_advice(host: str) -> str:
    """Return the advice for a host that has found the cluster which a recovery has made from its own."""
    return f"{host} runs another cluster, which was recovered from this one and replaces it: {_JOIN_RECOVERED_CLUSTER}"
