"""`trilith process`: starts and stops individual processes of this host, and creates their certificates."""

import click

from api.cli.options import dir_option, load_cluster_config
from api.cli.output import print_message
from api.cli.printer import Printer
from api.host.admin.processes import require_node_on_this_host, start_process, stop_process
from api.host.sharing import create_node_certificate
from cluster import identity
from cluster.config import CHUNK_DAEMON, role_of


@click.command()
@click.argument("name")
@dir_option("the cluster")
@click.option(
    "--new", is_flag=True, help="Create the certificate for a disk that `trilith disk add` will add on another host."
)
@click.option(
    "--renew",
    is_flag=True,
    help="Replace an existing key and certificate. The running process uses the new ones for new connections.",
)
def cert(name: str, directory: str | None, new: bool, renew: bool) -> None:
    """Create the key and certificate of the process NAME, signed by the cluster's CA, and register the key.

    To add a host that only stores data, run this command with --new in the cluster. On the new host, create a folder
    with mode 0700, copy cluster.toml and tls/ca.pem into it, and move tls/NAME.pem and tls/NAME.key there. Then run
    `trilith disk add --name NAME --socket tcp:HOST:PORT --zone HOST` and `trilith up` on that host. Run the command
    that `disk add` prints on another host, because a disk's key may not change the metadata.

    Such a host lacks the CA's key, so renew its certificates on another host, and move the two files. To replace its
    disk, run `trilith disk replace NAME` on another host, which prints the steps.
    """
    config = load_cluster_config(directory)
    role = CHUNK_DAEMON if new else role_of(config.node_named(name))
    folder = config.path(config.identity.tls)
    if not (folder / "ca.pem").exists():
        identity.make_ca(folder, config.cluster_id)
        print_message(
            f"created the cluster's CA in {folder}; if the cluster already has a CA on another host, "
            "create the certificates there instead"
        )
    made = renew or not (folder / f"{name}.pem").exists()
    create_node_certificate(config, name, role, renew=renew)
    verb = "made" if made else "there already:"
    click.echo(
        f"{verb} {folder / name}.pem and {folder / name}.key; copy ca.pem along with them, but keep ca.key on this host"
    )
    if role == "api":
        click.echo(
            f"an API process also needs this cluster's {config.identity.credentials} and {config.identity.cluster_key}"
        )
    elif role == "api.steward":
        click.echo(f"a steward needs {config.identity.cluster_key} of this cluster too")


_force_option = click.option("--force", is_flag=True, help="Stop the process even if that makes reads or writes fail.")


@click.command()
@click.argument("name")
@_force_option
@dir_option("the cluster")
def stop(name: str, force: bool, directory: str | None) -> None:
    """Stop the process NAME of this host, until `trilith process start` or the next `trilith up`."""
    config = require_node_on_this_host(load_cluster_config(directory), name)
    stop_process(config, name, force=force)
    click.echo(f"{name} is stopped; `trilith process start {name}` starts it")


@click.command()
@click.argument("name")
@dir_option("the cluster")
def start(name: str, directory: str | None) -> None:
    """Start the process NAME of this host, after `trilith process stop` or a repair."""
    start_process(require_node_on_this_host(load_cluster_config(directory), name), name, Printer())
    click.echo(f"{name} is running")


@click.command()
@click.argument("name")
@_force_option
@dir_option("the cluster")
def restart(name: str, force: bool, directory: str | None) -> None:
    """Restart the process NAME of this host with the currently installed version, and wait until it is ready.

    On one machine, this avoids most of the downtime of an upgrade. Install the new version while the old one runs, and
    restart the processes one by one, members first. After each member, wait until `trilith member list` no longer says
    `lacks`. The supervisor keeps the old version until the next `trilith down`.
    """
    config = require_node_on_this_host(load_cluster_config(directory), name)
    stop_process(config, name, force=force)
    start_process(config, name, Printer())
    click.echo(f"{name} is running again")
