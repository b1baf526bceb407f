"""`trilith disk remove`: removes a disk, and then its process and its section on this host."""

from pathlib import Path

import click

from api.admin.local.processes import wait_until
from api.admin.local.replace_disk import pid_file
from api.admin.schema import DiskRemoval
from api.cli.disks.requests import Printer, request_on_host, request_remotely, takes_printer
from api.cli.options import TEXT, config_of, dir_option, endpoint_option, plan_option, yes_option
from api.cli.output import say
from api.client.ports import find_remote_operator
from cluster.config import FILE_NAME, ChunkdConfig, Config
from cluster.local.hints import status
from cluster.local.hosts import local_nodes_only
from cluster.local.sections import remove_section
from cluster.local.supervisor import RUN_NAME, ask_to_end
from cluster.process import read_pid


@click.command(short_help="Remove a disk that is drained or lost.")
@click.argument("name", type=TEXT)
@click.option("--lose-chunks", is_flag=True, help="Remove it even if chunks are lost that are on no other disk.")
@plan_option
@yes_option
@dir_option()
@endpoint_option()
@takes_printer
def remove(
    name: str, lose_chunks: bool, plan: bool, yes: bool, directory: str | None, endpoint: str | None, printer: Printer
) -> None:
    """Remove the disk NAME, which is lost, or which `trilith disk drain` has emptied.

    On the disk's host, its process ends, and its section leaves cluster.toml. Its folder stays.
    """
    if remote := find_remote_operator(directory, endpoint):
        request_remotely(remote, name, DiskRemoval(lose_chunks, plan), printer, yes=yes)
    else:
        remove_daemon(config_of(directory), name, lose_chunks=lose_chunks, plan=plan, printer=printer)


def remove_daemon(
    config: Config, name: str, *, lose_chunks: bool = False, plan: bool = False, printer: Printer | None = None
) -> None:
    """Remove a chunk daemon, as `trilith disk remove` does."""
    node = next((node for node in config.chunkd if node.name == name), None)
    printer = printer or Printer()
    request_on_host(config, name, DiskRemoval(lose_chunks, plan), printer)
    if node is not None and not plan:
        _forget(config, node, printer)


def _forget(config: Config, node: ChunkdConfig, printer: Printer) -> None:
    """End the node's process, and remove its section."""
    is_here = node in local_nodes_only(config).chunkd
    if is_here and read_pid(pid_file(config, node)) is not None:
        if ask_to_end(Path(config.base, RUN_NAME), node.name):
            wait_until(lambda: read_pid(pid_file(config, node)) is None, 2 * config.timings.shutdown_s)
        if (pid := read_pid(pid_file(config, node))) is not None:
            say(f"process {pid} of {node.name} still runs; end it")
    remove_section(config.base, node.name)
    if is_here:
        printer.line(f"its folder {config.path(node.directory)} stays; keep it until {status(config.base)} reports ok")
    else:
        say(f"{node.name} runs on another host: stop it there, and remove its section from {FILE_NAME}")
