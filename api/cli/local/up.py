"""`trilith init`, `up`, `down` and `service`: create, run and stop the cluster of this host."""

import os
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Any

import click

from api.cli.local.host_options import (
    address_option,
    apply_option,
    build_host_spec,
    copies_option,
    disk_option,
    member_dir_option,
    new_cluster_options,
    public_access_options,
    root_key_option,
    warn_about_minio_variables,
)
from api.cli.options import directory_argument, yes_option
from api.cli.output import confirm
from api.client import known_clusters
from api.client.endpoint import cluster_directory
from api.client.terminal import print_message
from api.host import foreground, readiness
from api.host.background import (
    change_host_address,
    refuse_if_cluster_running,
    start_supervisor_detached,
    stop_cluster,
    warning_before_host_stop,
)
from api.host.first_start import client_connection_instructions, create_cluster
from api.host.owner import start_as_owner
from api.host.run import apply_declarations_at_start, run_host
from api.host.spec import HostSpec
from cluster.config import FILE_NAME, load
from cluster.errors import Refused
from cluster.exit_codes import CommandExit
from cluster.local.endpoints import read_endpoints
from cluster.local.hints import trilith_executable
from cluster.local.hosts import local_nodes_only, own_host_address
from cluster.local.key_wrapping import master_key_id
from cluster.local.owner import act_as_cluster_owner
from cluster.local.restored import refuse_unfinished_recovery
from cluster.local.systemd import cluster_systemd_unit
from cluster.local.takeover import has_cluster, refuse_minio_data
from cluster.local.waiting import refuse_if_autojoin_waiting
from cluster.work_folder import work_folder_if_running
lazy from api.cli.edge.service import build_edge_unit


@click.command()
@directory_argument()
@address_option
@disk_option
@member_dir_option
@root_key_option
@public_access_options
@copies_option
@new_cluster_options()
def init(directory: str | None, **options: Any) -> None:
    """Create a cluster in DIRECTORY (default ./data) without starting it.

    With --address, this host becomes the first of several; see `trilith host add`. Only clients on this host can
    connect, unless you give --public-url.

    If --public-url is on localhost, both ports serve only HTTPS, and stay closed to other machines. In a container,
    also give --s3-listen 0.0.0.0 then, so that a published port reaches Trilith.
    """
    folder = cluster_directory(directory)
    made = create_cluster(start_as_owner(build_host_spec(folder, options)))
    click.echo(f"made cluster {made.cluster_id} in {made.base}")
    if own_host_address(made):
        where = shlex.quote(str(folder))
        print_message(
            f"start it: {trilith_executable()} up {where} --detach\nthen let others join: "
            f"{trilith_executable()} host add --dir {where}"
        )


@click.command()
@directory_argument()
@click.option(
    "--detach",
    is_flag=True,
    help="Run in the background. The command returns when the cluster is ready, or reports what is missing.",
)
@click.option(
    "--address",
    help="Address at which other hosts reach this host. Give it at the first start, or after the address has changed.",
)
@click.option(
    "--peer",
    "peers",
    metavar="ADDRESS",
    multiple=True,
    help="New address of another host, if the addresses of most hosts have changed. Repeatable.",
)
@disk_option
@member_dir_option
@root_key_option
@public_access_options
@copies_option
@apply_option
@new_cluster_options()
def up(directory: str | None, detach: bool, peers: tuple[str, ...], **options: Any) -> None:
    """Run the cluster in DIRECTORY (default ./data; created at the first start) until Ctrl-C.

    If the cluster has several hosts, this runs only the processes of this host. The first start accepts the options of
    `trilith init`. If the host is already running, a new --address or --peer restarts its processes. A host that keeps
    its own address while all hosts with a member have moved needs only --peer.

    \b
    Exit codes with --detach: 0 ready, or waiting only for other hosts;
    5 this host does not serve requests;
    8 it serves requests, but something is missing.

    To swap the addresses of two hosts, move one to a spare address first. Hosts know each other by their keys, so a
    wrong --peer is harmless. An edge that no longer reaches any host needs a new token.
    """
    folder = cluster_directory(directory)
    spec = start_as_owner(build_host_spec(folder, options, is_new=not has_cluster(folder)), serves=True)
    warn_about_minio_variables(folder)
    refuse_minio_data([folder, *(() if (folder / FILE_NAME).exists() else spec.disks)])
    if spec.chunkds is not None:
        refuse_if_cluster_running(folder)
    refuse_unfinished_recovery(folder)
    if (folder / FILE_NAME).exists():
        if change_host_address(work_folder_if_running(folder), spec.address, peers, detach=detach):
            if spec.apply_file:
                apply_declarations_at_start(spec.apply_file, load(folder / FILE_NAME), read_endpoints(folder))
            sys.exit(_print_startup_result(folder))
    elif peers:
        raise click.UsageError(f"--peer needs an existing cluster, but there is none in {folder}")
    if detach:
        sys.exit(start_host_and_print_outcome(spec))
    run_host(spec)


@click.command()
@directory_argument()
@click.option(
    "--run-as",
    "user",
    metavar="ACCOUNT",
    default="",
    help="Run as this Unix user (default: the owner of DIRECTORY).",
)
@click.option("--edge", metavar="OPTIONS", help="Run an edge instead, with these options of `trilith edge run`.")
def service(directory: str | None, user: str, edge: str | None) -> None:
    """Print a systemd unit that runs `trilith up DIRECTORY`, or an edge.

    \b
    trilith service /srv/trilith | sudo tee /etc/systemd/system/trilith.service
    sudo systemctl enable --now trilith
    """
    folder, executable = cluster_directory(directory).absolute(), str(Path(sys.executable).with_name("trilith"))
    if edge is not None:
        click.echo(build_edge_unit(executable, folder, user, edge), nl=False)
        return
    if not folder.is_dir():
        raise Refused(
            "NoSuchDirectory",
            f"{folder} does not exist; `{trilith_executable()} init {folder}` creates a cluster there",
        )
    drives: list[Path] = []
    if os.access(folder / FILE_NAME, os.R_OK):
        config = load(folder / FILE_NAME)
        drives += [config.path(node.directory) for nodes in (config.member, config.chunkd) for node in nodes]
        # Replacing a metadata member writes to the parent of the member's folder, so the systemd unit lists that parent
        # as writable.
        drives += [config.path(node.directory).parent for node in config.member]
        drives += [config.path(config.audit.directory)]
    else:
        print_message(
            f"{folder / FILE_NAME} cannot be read, so the unit waits only for the drive of {folder} to be mounted"
        )
    click.echo(cluster_systemd_unit(executable, str(folder), user or folder.owner(), drives), nl=False)


@click.command()
@directory_argument()
@yes_option
def down(directory: str | None, yes: bool) -> None:
    """Stop the cluster in DIRECTORY (default ./data).

    If the cluster has several hosts, only this host stops. If the other hosts depend on this one, the command prints a
    warning, and on a terminal it asks for confirmation.
    """
    folder = cluster_directory(directory)
    act_as_cluster_owner(folder)
    refuse_if_autojoin_waiting(folder)
    if warning := warning_before_host_stop(folder):
        print_message(f"warning: {warning}")
        if not yes and os.isatty(0) and os.isatty(2):
            confirm("nothing was stopped")
    if stop_message := stop_cluster(folder):
        click.echo(stop_message)
    else:
        print_message(f"no cluster runs in {folder}")
    # Other running clusters are only suggested, never stopped: guessing which one the user meant would be too risky.
    if directory is None and not (folder / FILE_NAME).exists():
        for other in known_clusters.remembered_and_service_clusters():
            print_message(
                f"to stop the cluster that you started in another folder, run `{trilith_executable()} down "
                f"{shlex.quote(str(other))}`"
            )


def start_host_and_print_outcome(spec: HostSpec) -> int:
    """Start this host in the background, print the outcome, and return the exit code. If the supervisor exits during
    the start, print its output and exit."""
    try:
        start_supervisor_detached(spec)
    except subprocess.CalledProcessError as exited:
        print_message(exited.output)
        sys.exit(max(exited.returncode, CommandExit.REFUSED))
    return _print_startup_result(spec.folder)


def _print_startup_result(folder: Path) -> int:
    endpoints, config = read_endpoints(folder, needs_api=False), load(folder / FILE_NAME)
    if endpoints.missing is not None:
        print_message(readiness.describe_not_ready_reasons(endpoints.missing))
    elif endpoints.operator:
        objects = foreground.display_object_url(config, endpoints.object)
        operator = foreground.display_operator_url(config, endpoints.operator)
        keys = "`trilith key show-root`" if master_key_id(config) else folder / "credentials.json"
        click.echo(f"Trilith is ready: objects {objects}, operator {operator}\nkeys {keys}")
    else:
        click.echo(
            f"these nodes are running on this host: {', '.join(node.name for node in local_nodes_only(config).nodes)}"
        )
    if advice := client_connection_instructions(config, own_host_address(config)):
        print_message(advice)
    return readiness.exit_code(endpoints.missing)
