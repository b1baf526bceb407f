"""`trilith host add` and `trilith host replace`: invite new hosts to join the cluster or to replace a lost host."""

import dataclasses
from pathlib import Path
from typing import Any

import click

from api.cli.local.host_options import pop_public_access_options, public_access_options
from api.cli.options import DurationType, dir_option, load_cluster_config
from api.cli.output import print_message
from api.host.first_start import client_connection_instructions
from api.host.joining.copies import finish_interrupted_growth, raise_to_three_copies, should_raise_copies
from api.host.joining.invite import FAULT_TOLERANT_HOSTS_MIN, invite_hosts
from api.host.joining.opening import (
    check_options_for_remote_clients,
    open_cluster_to_other_hosts,
    open_cluster_to_remote_clients,
    other_host_addresses,
)
from cluster.local.hosts import own_host_address
from cluster.local.sudo import readable_input_path


@click.command(short_help="Let another host join the cluster.")
@click.option(
    "--count",
    "hosts",
    type=click.IntRange(1, 64),
    help="Number of hosts that may join (default 1; with --address, enough to reach three hosts).",
)
@click.option(
    "--address",
    help="Address at which other hosts reach this host. Needed if the cluster has run on one machine so far.",
)
@click.option(
    "--members",
    type=click.Choice(["1", "3", "5"]),
    help="Final number of hosts that run a metadata member (default 3).",
)
@public_access_options
@click.option("--expires", type=DurationType(), default="1h", help="How long the invitation is valid (default 1h).")
@click.option(
    "--secret-file",
    type=click.Path(dir_okay=False, path_type=Path),
    help=(
        "Use the secret in this file instead of printing a token. The new hosts run `trilith autojoin` with the same "
        "secret."
    ),
)
@click.option(
    "--force", is_flag=True, help="Admit hosts that have too few disks to protect a bucket against the loss of a host."
)
@dir_option()
def invite(
    hosts: int | None,
    address: str | None,
    members: str | None,
    expires: int,
    secret_file: Path | None,
    force: bool,
    directory: str | None,
    **public: Any,
) -> None:
    """Print the command that joins another host to the cluster, and wait until that host has joined.

    Run this on any host of the running cluster. Keep the printed token secret. If the command is interrupted, run it
    again.

    When a single machine grows without --public-url, each new host serves only the clients that run on it. An upload
    that began before the third host joined may fail with 503, and S3 clients retry it.

    A first host with a single disk refuses large writes until the second host has joined, because a write needs two
    disks. If an erasure coding or a storage class needs more disks than the new hosts have, its data survives the loss
    of the first host only once you have added them.
    """
    access, config = pop_public_access_options(public), load_cluster_config(directory)
    secret_file = readable_input_path(secret_file)
    if access is not None:
        access = dataclasses.replace(
            access, certificate=readable_input_path(access.certificate), key=readable_input_path(access.key)
        )
        check_options_for_remote_clients(config, access)
    config = open_cluster_to_other_hosts(config, address)
    if access is not None:
        config = open_cluster_to_remote_clients(config, access)
        print_message(client_connection_instructions(config, own_host_address(config)))
    if hosts is None and finish_interrupted_growth(config, 1 + len(other_host_addresses(config))):
        return
    if hosts is None:
        hosts = max(1, FAULT_TOLERANT_HOSTS_MIN - 1 - len(other_host_addresses(config))) if address else 1
    may_gain = should_raise_copies(config) and 1 + len(other_host_addresses(config)) < FAULT_TOLERANT_HOSTS_MIN
    print_message(invite_hosts(config, hosts, expires, secret_file, click.echo, members=int(members or 0), force=force))
    if may_gain and 1 + len(other_host_addresses(config := load_cluster_config(directory))) >= FAULT_TOLERANT_HOSTS_MIN:
        raise_to_three_copies(config)


@click.command(short_help="Replace a lost host with a new one.")
@click.argument("host")
@click.option("--expires", type=DurationType(), default="1h", help="How long the invitation is valid (default 1h).")
@click.option(
    "--secret-file",
    type=click.Path(dir_okay=False, path_type=Path),
    help=(
        "Use the secret in this file instead of printing a token. The new host runs `trilith autojoin` with the same "
        "secret."
    ),
)
@click.option(
    "--force",
    is_flag=True,
    help="Proceed even if the new host has too few disks for a bucket's replicas or erasure coding.",
)
@dir_option()
def replace(host: str, expires: int, secret_file: Path | None, force: bool, directory: str | None) -> None:
    """Print the command with which a new host replaces the lost HOST, and wait until the new host has joined.

    Run this on any remaining host. Keep the printed token secret. If the command is interrupted, run it again.
    """
    config = load_cluster_config(directory)
    print_message(
        invite_hosts(config, 1, expires, readable_input_path(secret_file), click.echo, replace=host, force=force)
    )
