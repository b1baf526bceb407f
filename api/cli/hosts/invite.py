"""`trilith host add` and `trilith host replace`: invite new hosts to join the cluster or to replace a lost host."""

import dataclasses
from pathlib import Path
from typing import Any

import click

from api.cli.grammar import Renamed
from api.cli.local.host_options import public_options, take_public_access
from api.cli.options import Duration, config_of, dir_option
from api.cli.output import say
from api.host.first_start import advice_for_clients
from api.host.joining.copies import gains_copies, raise_copies
from api.host.joining.invite import HOSTS_MIN, invite_hosts
from api.host.joining.opening import check_public_access, open_to_clients, open_to_hosts, other_hosts
from cluster.local.hosts import own_host
from cluster.local.sudo import readable


@click.command(short_help="Let another host join the cluster.")
@click.option(
    "--count",
    "hosts",
    cls=Renamed,
    old_name="--hosts",
    type=click.IntRange(1, 64),
    help="Number of hosts that may join (default 1; with --address, enough to reach three hosts).",
)
@click.option(
    "--address",
    cls=Renamed,
    old_name="--listen",
    help="Address at which other hosts reach this host. Needed if the cluster has run on one machine so far.",
)
@click.option(
    "--members",
    type=click.Choice(["1", "3", "5"]),
    help="Final number of hosts that run a metadata member (default 3).",
)
@public_options
@click.option("--expires", type=Duration(), default="1h", help="How long the invitation is valid (default 1h).")
@click.option("--replace", metavar="HOST", hidden=True)
@click.option(
    "--secret-file",
    type=click.Path(dir_okay=False, path_type=Path),
    help=(
        "Use the secret in this file instead of printing a token. The new hosts run `trilith autojoin` with the same "
        "secret."
    ),
)
@dir_option()
def invite(
    hosts: int | None,
    address: str | None,
    members: str | None,
    expires: int,
    replace: str | None,
    secret_file: Path | None,
    directory: str | None,
    **public: Any,
) -> None:
    """Print the command that joins another host to the cluster, and wait until that host has joined.

    Run this on any host of the running cluster. Keep the printed token secret. If the command is interrupted, run it
    again.
    """
    if replace is not None and hosts not in (None, 1):
        raise click.UsageError("--replace invites exactly one host, so --count must be 1")
    access, config = take_public_access(public), config_of(directory)
    secret_file = readable(secret_file)
    if access is not None:
        access = dataclasses.replace(access, certificate=readable(access.certificate), key=readable(access.key))
        check_public_access(config, access)
    config = open_to_hosts(config, address)
    if access is not None:
        config = open_to_clients(config, access)
        say(advice_for_clients(config, own_host(config)))
    if hosts is None:
        hosts = max(1, HOSTS_MIN - 1 - len(other_hosts(config))) if address and replace is None else 1
    may_gain = gains_copies(config) and 1 + len(other_hosts(config)) < HOSTS_MIN
    say(invite_hosts(config, hosts, expires, secret_file, click.echo, replace=replace, members=int(members or 0)))
    if may_gain and 1 + len(other_hosts(config := config_of(directory))) >= HOSTS_MIN:
        raise_copies(config)


@click.command(short_help="Replace a lost host with a new one.")
@click.argument("host")
@click.option("--expires", type=Duration(), default="1h", help="How long the invitation is valid (default 1h).")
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
    config = config_of(directory)
    say(invite_hosts(config, 1, expires, readable(secret_file), click.echo, replace=host, force=force))
