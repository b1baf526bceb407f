"""The options of the commands that create or start a host, and their conversion to a `HostSpec`."""

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from api.cli.options import apply_option_decorators
from api.client.terminal import print_message
from api.host.first_start import ROOT_VARIABLES
from api.host.spec import APPLY_VARIABLE, HostSpec
from cluster.limits import HOST_APIS_MAX, HOST_DISKS_MAX
from cluster.local.create import ClusterOptions
from cluster.local.public import PublicAccess
from cluster.local.takeover import cluster_folder, has_cluster
from cluster.master_key import MINIO_VARIABLE, VARIABLE, supplied_master_key
from cluster.ports import is_loopback
from trilith._client.settings import require_endpoint

_EXISTING_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)


def make_folders_absolute(
    _context: click.Context, _option: click.Parameter, folders: tuple[str, ...]
) -> tuple[str, ...]:
    """Click callback that makes the folders of a repeatable option absolute, and removes duplicates."""
    return tuple(dict.fromkeys(map(os.path.abspath, folders)))


def resolve_member_folders(
    context: click.Context, option: click.Parameter, folders: tuple[str, ...]
) -> tuple[str, ...]:
    """Click callback that resolves the folders of --member-dir. For a MinIO drive it returns Trilith's own subfolder of
    the drive, because MinIO would mistake a metadata member's folder for a bucket."""
    return make_folders_absolute(context, option, tuple(str(cluster_folder(Path(one))) for one in folders))


disk_option = click.option(
    "--disk",
    "disks",
    multiple=True,
    metavar="FOLDER",
    callback=make_folders_absolute,
    help="Empty folder for object data. Repeat the option for each drive (default: folders in DIRECTORY).",
)

member_dir_option = click.option(
    "--member-dir",
    multiple=True,
    metavar="FOLDER",
    callback=resolve_member_folders,
    help=(
        "Folder for the metadata members. Repeat the option for each drive (default: DIRECTORY; on one machine with "
        "three drives, also two of the disks)."
    ),
)

root_key_option = click.option(
    "--root-key-file",
    envvar="TRILITH_ROOT_KEY_FILE",
    type=_EXISTING_FILE,
    help=f"JSON file with root's access_key and secret_key (or {' and '.join(ROOT_VARIABLES)}; default: a random key).",
)


def public_access_options[F: Callable[..., Any]](function: F) -> F:
    """Add the options --public-url, --tls-cert, --tls-key and --tls-name to a command. `pop_public_access_options`
    parses them."""
    options = (
        click.option(
            "--public-url",
            metavar="URL",
            help="Serve clients on other machines over TLS at this URL, such as https://NAME:9000.",
        ),
        click.option(
            "--tls-cert", type=_EXISTING_FILE, help="TLS certificate for clients (default: the cluster issues one)."
        ),
        click.option("--tls-key", type=_EXISTING_FILE, help="Private key of --tls-cert."),
        click.option(
            "--tls-name",
            multiple=True,
            metavar="NAME",
            help="Additional DNS name or address for the certificate that the cluster issues.",
        ),
    )
    return apply_option_decorators(function, options)


def pop_public_access_options(given: dict[str, Any]) -> PublicAccess | None:
    """Remove the values of `public_access_options` from `given`, and return them as a PublicAccess. Return None without
    --public-url.

    Raises UsageError if the options conflict, and Refused (BadEndpoint) for an invalid URL.
    """
    url, certificate, key = (given.pop(name, None) for name in ("public_url", "tls_cert", "tls_key"))
    names = tuple(given.pop("tls_name", ()))
    if url is None:
        if certificate or key or names:
            raise click.UsageError("--tls-cert, --tls-key and --tls-name need --public-url")
        return None
    if not url.startswith("https://"):
        raise click.UsageError("--public-url must be an HTTPS URL, such as https://s3.example.com:9000")
    if (certificate is None) != (key is None) or (certificate and names):
        raise click.UsageError("give both --tls-cert and --tls-key, or neither and any number of --tls-name")
    return PublicAccess(require_endpoint(url), names, certificate, key)


address_option = click.option(
    "--address", help="Address at which other hosts reach this host. Needed if other hosts will join."
)

apply_option = click.option(
    "--apply",
    "apply_file",
    envvar=APPLY_VARIABLE,
    type=click.Path(exists=True, dir_okay=False),
    help=f"Run `trilith apply` with this file at each start (or {APPLY_VARIABLE}).",
)

copies_option = click.option(
    "--copies",
    type=click.IntRange(1, 5),
    help="Number of replicas of each object in a new cluster (default 3, or the number of disks if there are fewer; "
    "`trilith server` chooses replicas or erasure coding by its drives).",
)

apis_option = click.option(
    "--apis",
    type=click.IntRange(1, HOST_APIS_MAX),
    help=(
        "Number of API processes on this host, which share the ports (default: one per two cores; "
        "`trilith server` scales with the load). Later starts keep the number."
    ),
)


def new_cluster_options[**P, R](
    chunkds: str = "Number of disks to create in the cluster folder (default 3).",
) -> Callable[[Callable[P, R]], Callable[P, R]]:
    """Return a decorator that adds an option for each field of `ClusterOptions` to a command that creates a cluster.

    `chunkds` is the help text of --chunkds.
    """
    options = (
        click.option("--members", type=click.Choice(["1", "3", "5"]), help="Number of metadata members (default 3)."),
        click.option("--chunkds", type=click.IntRange(1, HOST_DISKS_MAX), help=chunkds),
        apis_option,
        click.option(
            "--transport",
            type=click.Choice(["unix", "tcp"]),
            help="How this host's processes communicate: Unix sockets (default), or loopback TCP with mutual TLS.",
        ),
        click.option(
            "--port",
            type=click.IntRange(0, 65535),
            help="Object port, for the S3 and REST APIs (default 9000; 0: any free port).",
        ),
        click.option(
            "--admin-port",
            type=click.IntRange(0, 65535),
            help="Operator port, for the console and the operator API (default 9001; 0: any free port).",
        ),
        click.option(
            "--s3-listen",
            "listen",
            metavar="ADDRESS",
            help="Address of the object port (default 127.0.0.1).",
        ),
        click.option("--admin-listen", help="Address of the operator port (default 127.0.0.1)."),
        click.option("--insecure-listen", is_flag=True, help="Allow unencrypted HTTP on a non-loopback address."),
    )
    return lambda function: apply_option_decorators(function, options)


def build_host_spec(folder: Path, given: dict[str, Any], *, is_new: bool = True) -> HostSpec:
    """Build the HostSpec from the values of the command's options. Raises UsageError if the options for a new cluster
    conflict."""
    public, members = pop_public_access_options(given), given.pop("members", None)
    spec = HostSpec(folders=(folder,), public=public, members=members and int(members), **given)
    if is_new and spec.disks and spec.chunkds not in (None, len(spec.disks)):
        raise click.UsageError("each --disk has one chunk daemon; leave out --chunkds")
    if is_new and public and not (public.loopback or is_loopback(spec.listen or ClusterOptions.listen)):
        raise click.UsageError("--public-url opens the object port with TLS; leave out --s3-listen")
    if is_new and spec.address is not None and spec.transport == "unix":
        raise click.UsageError("other hosts cannot reach Unix sockets; leave out --transport")
    return spec


def warn_about_minio_variables(folder: Path) -> None:
    """Name the variables of MinIO that have no effect on the host in a folder."""
    if os.environ.get(MINIO_VARIABLE) and not (has_cluster(folder) or supplied_master_key()):
        print_message(f"{MINIO_VARIABLE} is no master key for a new cluster of this command; set {VARIABLE} to it")
    names = (name for name, value in os.environ.items() if value and name.startswith("MINIO_"))
    if unused := sorted(name for name in names if not name.startswith(MINIO_VARIABLE)):
        print_message(
            f"these variables are not used: {', '.join(unused)}; only `trilith server` reads the variables of MinIO"
        )


discard_newer_option = click.option(
    "--discard-newer",
    is_flag=True,
    help="After a recovery: continue even if this host's old files have changes that the recovered cluster lacks.",
)
