"""`trilith host add`: lets other hosts join the cluster, for a limited time.

The command serves the invitation in its own process, so the port for joining hosts is open only while it runs.
"""

import dataclasses
import os
import secrets
import shlex
import ssl
import time
from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import click
import trio

from api.admin.hosts.places import (
    MemberPlace,
    describe_survival,
    find_lost,
    hosts_of_disks,
    publish_addresses,
    read_members,
    require_own_keys,
)
from api.admin.session import operate
from api.cli.grammar import Renamed
from api.cli.options import Duration, config_of, dir_option
from api.cli.output import say
from api.data.nodes import Nodes
from api.host.first_start import advice_for_clients, public_options, stale_url_advice, take_public_access
from api.host.joining.copies import gains_copies, raise_copies
from api.host.joining.exchange import InvitationServer, fingerprint, make_context
from api.host.joining.invitation import Invitation
from api.host.joining.leftovers import remove_leftovers
from api.host.joining.opening import check_public_access, one_machine, open_to_clients, open_to_hosts, other_hosts
from api.host.joining.protocol import SECRET_BYTES, Token, encode_token
from api.host.joining.shared_secret import read_secret, shared_token
from api.host_sync.registration import read_registry, require_authority, rotation_advice
from cluster.config import Config, MemberConfig, TcpAddress, address
from cluster.disk import lock_file
from cluster.errors import Refused, Unavailable
from cluster.identity import self_signed
from cluster.local.hints import program, status
from cluster.local.hosts import own_host
from cluster.local.sections import move_member, write_members
from cluster.local.sudo import readable
from cluster.local.supervisor import RUN_NAME
from cluster.ports import host_ports
from cluster.text import human_seconds
from metaraft.protocol.addresses import remembered, with_members
from metaraft.protocol.client import MetaClient
from metaraft.raft.membership import RESIZE_LEVEL

_LOCK_FILE = "invite.lock"

_HOSTS = 3
"""The fewest hosts, each with a member, that survive the loss of one."""


@click.command(short_help="Let another host join the cluster.")
@click.option(
    "--count",
    "hosts",
    cls=Renamed,
    formerly="--hosts",
    type=click.IntRange(1, 64),
    help="How many hosts may join (default 1; with --address, until there are three).",
)
@click.option(
    "--address",
    cls=Renamed,
    formerly="--listen",
    help="Where other hosts reach this one, if the cluster has run on one machine so far.",
)
@click.option(
    "--members", type=click.Choice(["1", "3", "5"]), help="How many hosts run a metadata member in the end (default 3)."
)
@public_options
@click.option("--expires", type=Duration(), default="1h", help="How long they may begin to join (default 1h).")
@click.option("--replace", metavar="HOST", hidden=True)
@click.option(
    "--secret-file",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Print no token; the new hosts run `trilith autojoin` with the secret in this file.",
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
    """Print the command that makes another host part of the cluster, and wait until it has joined.

    Run it on any host, while the cluster runs. The printed token is a secret. If it was interrupted, run it again.
    """
    if replace is not None and hosts not in (None, 1):
        raise click.UsageError("--replace invites one host")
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
        hosts = max(1, _HOSTS - 1 - len(other_hosts(config))) if address and replace is None else 1
    may_gain = gains_copies(config) and 1 + len(other_hosts(config)) < _HOSTS
    with prepared_invitation(config, hosts, expires, secret_file, replace, int(members or 0)) as serve:
        say(operate(config, serve))
    if may_gain and 1 + len(other_hosts(config := config_of(directory))) >= _HOSTS:
        raise_copies(config)


@contextmanager
def prepared_invitation(
    config: Config,
    hosts: int,
    expires: int,
    secret_file: Path | None,
    replace: str | None = None,
    members: int = 0,
    *,
    force: bool = False,
) -> Iterator[Callable[[MetaClient, Nodes], Awaitable[str]]]:
    """Check that this host can invite others, and lock out other invitations. Yields the function that serves the
    invitation. The cluster grows to the number of `members`; 0 means three, where the feature level allows it.

    Raises Refused (OneMachine, BadSecret, NoAuthority, InvitationOpen).
    """
    if not (host := own_host(config)):
        raise one_machine()
    secret = None if secret_file is None else read_secret(secret_file)
    require_authority(config)
    with only_invitation(config):
        make = partial(_make_token, config, host, hosts, expires) if secret is None else partial(_share, secret, host)
        yield partial(_invite, config, make, hosts=hosts, expires=expires, replace=replace, wanted=members, force=force)


@contextmanager
def only_invitation(config: Config) -> Iterator[None]:
    """Lock out other invitations, because two invitations could choose the same member to move."""
    (run := Path(config.base, RUN_NAME)).mkdir(mode=0o700, exist_ok=True)
    try:
        held = lock_file(run / _LOCK_FILE)
    except BlockingIOError:
        raise Refused(
            "InvitationOpen", "another `trilith host add` runs here; end it, and invite several hosts with --count"
        ) from None
    try:
        yield
    finally:
        (run / _LOCK_FILE).unlink()
        os.close(held)


def _make_token(config: Config, host: str, hosts: int, expires: int) -> tuple[Token, ssl.SSLContext]:
    """Make a new token, and print the `trilith join` command that contains it."""
    [port] = host_ports(host, 1, invites=True)
    certificate, key = self_signed("invitation")
    secret = secrets.token_bytes(SECRET_BYTES)
    token = Token(host, port, fingerprint(certificate), secret, int(time.time()) + expires)
    each = "the new host" if hosts == 1 else f"each of the {hosts} new hosts"
    say(f"Run this on {each}, within {human_seconds(expires)}:")
    click.echo(f"{program()} join {encode_token(token)} {shlex.quote(config.home)}")
    return token, make_context(certificate, key)


def _share(secret: bytes, host: str) -> tuple[Token, ssl.SSLContext]:
    token, certificate, key = shared_token(secret, host)
    say(f"hosts with the secret can join at {host} port {token.port}")
    return token, make_context(certificate, key)


async def _invite(
    config: Config,
    make: Callable[[], tuple[Token, ssl.SSLContext]],
    meta: MetaClient,
    nodes: Nodes,
    *,
    hosts: int,
    expires: int,
    replace: str | None,
    wanted: int,
    force: bool,
) -> str:
    """Serve the invitation. Returns a text that says whether the cluster survives the loss of a host. Raises
    Unavailable (InvitationExpired), Refused."""
    invitation = await new_invitation(config, meta, nodes, hosts=hosts, replace=replace, wanted=wanted, force=force)
    with trio.move_on_after(expires) as waiting:
        await InvitationServer(*make(), invitation.respond).listen(invitation.complete)
    members = await follow(meta, config)
    if waiting.cancelled_caught:
        raise Unavailable("InvitationExpired", f"the invitation has expired; {invitation.describe()}")
    if (lost := invitation.lost) is not None:
        present = hosts_of_disks(await nodes.space.read(since=trio.current_time())).values()
        if advice := stale_url_advice(config, lost.addresses.difference(present), own_host(config)):
            say(advice)
        say(rotation_advice())
    return f"{describe_survival(members)}\n{status(config.base)} says when any one host may be lost"


async def new_invitation(
    config: Config,
    meta: MetaClient,
    nodes: Nodes,
    *,
    replace: str | None,
    hosts: int = 1,
    wanted: int = 0,
    force: bool = False,
) -> Invitation:
    """An invitation for the cluster as it is at present. Raises Refused, Unavailable."""
    members = await follow(meta, config)
    wanted = await _wanted_members(meta, wanted, len(members))
    info = await nodes.space.read(since=trio.current_time())
    await publish_addresses(meta, config, info)
    info = await nodes.space.read(since=trio.current_time())
    lost = None if replace is None else find_lost(replace, members, info, nodes.status())
    if lost is not None:
        require_own_keys(await read_registry(config, meta), members, lost.addresses)
    return Invitation(config, meta, nodes, hosts=hosts, lost=lost, report=say, members=wanted, force=force)


def follow_members(config: Config, members: Collection[MemberPlace]) -> list[MemberConfig]:
    """Write the members that were added, removed or moved to cluster.toml, and return the former sections of those that
    moved. Raises Refused (BadConfig)."""
    moved, places = [], {member.name: member.address for member in members}
    for known in write_members(config.base, with_members(config, remembered(config))).member:
        place = places.get(known.name)
        if isinstance(place, TcpAddress) and place != address(known.dial or known.listen, config.base):
            move_member(config.base, known.name, place)
            moved.append(known)
    return moved


async def follow(meta: MetaClient, config: Config) -> list[MemberPlace]:
    """Read the members, and bring this host's files in line with them."""
    members = await read_members(meta, config)
    follow_members(config, members)
    for name in await remove_leftovers(config, members):
        say(f"{name} has moved to another host; its former folder here was deleted")
    return members


async def _wanted_members(meta: MetaClient, asked: int, present: int) -> int:
    """The number of members to grow to. Raises Refused (ShapeFixed, LevelTooLow), Unavailable."""
    if 0 < asked < present:
        raise Refused("ShapeFixed", f"the cluster has {present} members; `trilith member remove` removes one")
    # An even number shows that an earlier invitation was to add two members.
    wanted = asked or max(_HOSTS, present | 1)
    if wanted > present:
        try:
            await meta.require_level(RESIZE_LEVEL, "Adding a member")
        except Refused:
            if asked:
                raise
            return present
    return wanted
