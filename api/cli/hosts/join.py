"""`trilith join` and `trilith autojoin`: make this host part of a cluster."""

import sys
from pathlib import Path
from typing import Any

import click

from api.cli.local.host_options import (
    apis_option,
    apply_option,
    build_host_spec,
    discard_newer_option,
    disk_option,
    public_access_options,
    root_key_option,
    warn_about_minio_variables,
)
from api.cli.options import directory_argument
from api.cli.output import print_message
from api.client.endpoint import cluster_directory
from api.host.joining.autojoin import run_autojoin_host
from api.host.joining.join import complete_join, fetch_and_write_host_files, start_supervisor
from api.host.joining.protocol import decode_token
from api.host.joining.shared_secret import read_secret
from api.host.owner import start_as_owner
from api.host.spec import HostSpec
from cluster.exit_codes import CommandExit
from cluster.installed import restart_on_version_change
from cluster.linux import require_linux
from cluster.local.listed_hosts import read_hosts
from cluster.local.owner import act_as_cluster_owner
from cluster.local.sudo import readable_input_path
from cluster.local.takeover import refuse_minio_data
lazy from api.operator.declarations.file.reading import read_declaration

_STDIN = "-"
# A container may set these listen options to empty strings, which mean "not set".
_LISTEN_OPTIONS = ("listen", "admin_listen")


@click.command()
@click.argument("token")
@directory_argument()
@click.option(
    "--address",
    help="Address at which other hosts reach this host (default: the address from which it connects to them).",
)
@disk_option
@click.option(
    "--zone",
    help="Failure zone of this host's disks (default: the host's address).",
)
@apis_option
@discard_newer_option
def join(
    token: str,
    directory: str | None,
    address: str | None,
    disks: tuple[str, ...],
    zone: str | None,
    apis: int | None,
    discard_newer: bool,
) -> None:
    """Join this host to the cluster in which `trilith host add` printed TOKEN. The host's files are stored in DIRECTORY
    (default ./data).

    After a recovery, or when you replace a lost host, --disk also accepts the old disks with their data.

    If the command is interrupted, run it again. Give - as TOKEN to read the token from standard input, which hides it
    from other users of this host.

    The host gets the cluster's keys, settings and certificate. It starts its disks, an API process, a steward and at
    most one member in the background. Hosts behind NAT need a manual setup instead.
    """
    require_linux()
    known = decode_token(sys.stdin.readline().strip() if token == _STDIN else token)
    folder = cluster_directory(directory).resolve()
    start_as_owner(HostSpec(folders=(folder,), disks=disks))
    refuse_minio_data([folder, *disks])
    fetch_and_write_host_files(known, folder, address, zone, disks, apis=apis, discard_newer=discard_newer)
    print_message("starting the processes of this host")
    start_supervisor(folder)
    if not complete_join(known, folder, apis):
        sys.exit(CommandExit.INCOMPLETE)


@click.command()
@directory_argument()
@click.option(
    "--hosts",
    envvar="TRILITH_HOSTS",
    required=True,
    help=(
        "Comma-separated names or addresses of all hosts (or TRILITH_HOSTS). "
        "A value that contains / is the path of a file with the list, to which you can add hosts later."
    ),
)
@click.option(
    "--secret-file",
    envvar="TRILITH_SECRET_FILE",
    required=True,
    type=click.Path(dir_okay=False, path_type=Path),
    help="File with a secret of at least 32 characters, the same on all hosts (or TRILITH_SECRET_FILE).",
)
@click.option(
    "--settings",
    envvar="TRILITH_SETTINGS",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help=(
        "File with cluster.toml sections, such as [s3], that replace this host's sections at each start (or "
        "TRILITH_SETTINGS). The host keeps its HTTPS settings unless the file sets them."
    ),
)
@apply_option
@disk_option
@root_key_option
@public_access_options
@click.option(
    "--s3-listen",
    "listen",
    metavar="ADDRESS",
    help="Address of the object port (default 127.0.0.1).",
)
@click.option("--admin-listen", help="Address of the operator port (default 127.0.0.1).")
@click.option("--insecure-listen", is_flag=True, help="Allow unencrypted HTTP on a non-loopback address.")
@restart_on_version_change()
def autojoin(directory: str | None, hosts: str, secret_file: Path, settings: Path | None, **options: Any) -> None:
    """Run one host of a cluster that forms automatically, until Ctrl-C. The host's files are stored in DIRECTORY
    (default ./data).

    Run this command on all hosts, with the same list of hosts and the same secret. If all hosts are empty, they create
    a new cluster. A host that is added to the list, or that has lost its folder, joins automatically.

    In a file of hosts, commas or white space separate the names, and # starts a comment. A host is degraded until all
    hosts of its own list have joined. A removed host cannot join again until you run
    `trilith host add --secret-file FILE`. It still has the secret, so replace that on the other hosts.
    """
    require_linux()
    read_hosts(hosts)  # rejects an invalid host list or secret before any process starts
    read_secret(secret_file)
    if options["apply_file"]:
        read_declaration(options["apply_file"])
    spec = build_host_spec(
        cluster_directory(directory), options | {name: options[name] or None for name in _LISTEN_OPTIONS}
    )
    act_as_cluster_owner(spec.folder, starts=True)
    # If only root can read these input files, copy them now, before root privileges are dropped.
    secret_file, settings = readable_input_path(secret_file), readable_input_path(settings)
    spec = start_as_owner(spec, serves=True)
    warn_about_minio_variables(spec.folder)
    sys.exit(run_autojoin_host(spec, hosts, secret_file, settings))
