"""Complete commands for messages, so that the operator can copy them."""

import shlex
import shutil
import sys
from collections.abc import Iterable
from pathlib import Path

from cluster.host_files import is_server_folder
from cluster.work_folder import INNER_NAME, home_of


def program() -> str:
    """`trilith` as a shell finds it: by name if it is in PATH, else by its path."""
    return "trilith" if shutil.which("trilith") else shlex.quote(str(Path(sys.executable).with_name("trilith")))


def start(folder: Path) -> str:
    """The command that starts the cluster in a folder."""
    is_inner = folder.name == INNER_NAME
    quoted = shlex.quote(str(folder.parent if is_inner else folder))
    is_server = is_inner or is_server_folder(folder)
    return f"`trilith server {quoted}`, with any further folders," if is_server else f"`trilith up {quoted}`"


def replace_disk(node: str, folder: str) -> str:
    """The command that takes a chunk daemon's new disk into use."""
    return f"`{program()} disk replace {node} --dir {shlex.quote(home_of(folder))}`"


def stop_process(node: str, folder: str) -> str:
    """The command that stops a process of this host."""
    return f"`{program()} process stop {node} --dir {shlex.quote(home_of(folder))}`"


def replace_host(host: str, folder: str) -> str:
    """The command that invites a new host in place of a lost one."""
    return f"`{program()} host replace {shlex.quote(host)} --dir {shlex.quote(home_of(folder))}`"


def set_zone(node: str, zone: str, folder: str) -> str:
    """The command that puts a disk into another zone."""
    return f"`{program()} disk set {node} --zone {shlex.quote(zone)} --dir {shlex.quote(home_of(folder))}`"


def check(folder: str, *options: str) -> str:
    """The command that compares objects, replicas and disks."""
    return f"`{' '.join((program(), 'check', shlex.quote(home_of(folder)), *options))}`"


def status(folder: str) -> str:
    """The command that shows the state of the cluster."""
    return f"`{program()} status {shlex.quote(home_of(folder))}`"


def make_copies(folder: str) -> str:
    """The command that restores missing replicas."""
    return check(folder, "--repair")


def recover(
    folder: str, disks: Iterable[str] = (), member_dirs: Iterable[str] = (), options: Iterable[str] = ()
) -> str:
    """The command that makes a cluster from what is left of one."""
    words = [word for disk in disks for word in ("--disk", disk)]
    words += [word for one in member_dirs for word in ("--member-dir", one)]
    return f"`{program()} recover {shlex.join((home_of(folder), *words, *options))}`"


def other_cluster(host: str) -> str:
    """Advice if a node of another cluster answers at the address of a member."""
    return (
        f"{host} runs another cluster. If that is a recovery of this one, keep clients away from this host, run "
        "`trilith host add` there, and the printed line here. Otherwise see `trilith host replace --help`"
    )
