"""Builds complete `trilith` command lines for messages, so that the operator can copy and paste them."""

import shlex
import shutil
import sys
from collections.abc import Iterable
from pathlib import Path

from cluster.host_files import is_server_folder
from cluster.work_folder import INNER_NAME, home_of


def program() -> str:
    """Return the name by which a shell can run `trilith`: the bare name if it is in PATH, or else the full path."""
    return "trilith" if shutil.which("trilith") else shlex.quote(str(Path(sys.executable).with_name("trilith")))


def start(folder: Path) -> str:
    """Return the command that starts the cluster in a folder."""
    is_inner = folder.name == INNER_NAME
    quoted = shlex.quote(str(folder.parent if is_inner else folder))
    is_server = is_inner or is_server_folder(folder)
    return f"`trilith server {quoted}`, with any additional folders," if is_server else f"`trilith up {quoted}`"


def replace_disk(node: str, folder: str) -> str:
    """Return the command that puts a chunk daemon's replacement disk into use."""
    return f"`{program()} disk replace {node} --dir {shlex.quote(home_of(folder))}`"


def stop_process(node: str, folder: str) -> str:
    """Return the command that stops a process of this host."""
    return f"`{program()} process stop {node} --dir {shlex.quote(home_of(folder))}`"


def replace_host(host: str, folder: str) -> str:
    """Return the command that invites a new host to replace a lost host."""
    return f"`{program()} host replace {shlex.quote(host)} --dir {shlex.quote(home_of(folder))}`"


def set_zone(node: str, zone: str, folder: str) -> str:
    """Return the command that moves a disk to another zone."""
    return f"`{program()} disk set {node} --zone {shlex.quote(zone)} --dir {shlex.quote(home_of(folder))}`"


def check(folder: str, *options: str) -> str:
    """Return the `trilith check` command, which checks objects, replicas and disks for consistency."""
    return f"`{' '.join((program(), 'check', shlex.quote(home_of(folder)), *options))}`"


def status(folder: str) -> str:
    """Return the command that shows the status of the cluster."""
    return f"`{program()} status {shlex.quote(home_of(folder))}`"


def make_copies(folder: str) -> str:
    """Return the command that recreates missing replicas."""
    return check(folder, "--repair")


def recover(
    folder: str, disks: Iterable[str] = (), member_dirs: Iterable[str] = (), options: Iterable[str] = ()
) -> str:
    """Return the command that recovers a cluster from its surviving drives."""
    words = [word for disk in disks for word in ("--disk", disk)]
    words += [word for one in member_dirs for word in ("--member-dir", one)]
    return f"`{program()} recover {shlex.join((home_of(folder), *words, *options))}`"


def other_cluster(host: str) -> str:
    """Return the advice for the case that a node of another cluster responds at a member's address."""
    return (
        f"{host} runs another cluster. If that cluster was recovered from this one, keep clients away from this host, "
        "run `trilith host add` there, and run the command that it prints here. "
        "Otherwise see `trilith host replace --help`"
    )
