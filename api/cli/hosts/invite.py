"""`trilith node invite`: lets other hosts join the cluster, for a limited time.

The command runs on the host that has the CA's key, and serves the invitation in its own process. So no server process
ever holds that key.
"""

import os
import secrets
import shlex
import ssl
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import click
import trio

from api.cli.hosts.exchange import InvitationServer, fingerprint, make_context
from api.cli.hosts.invitation import Invitation
from api.cli.hosts.places import describe_survival, find_lost, follow_members, publish_addresses, read_members
from api.cli.hosts.protocol import SECRET_BYTES, Token, encode_token
from api.cli.hosts.shared_secret import read_secret, shared_token
from api.cli.options import Duration, config_of, dir_option
from api.cli.output import command, human_seconds, say
from api.cli.session import operate
from api.data.nodes import Nodes
from cluster.config import Config, TcpAddress, address
from cluster.disk import lock_file
from cluster.errors import Refused, Unavailable
from cluster.identity import self_signed
from cluster.local.hints import program
from cluster.local.hosts import local_nodes_only
from cluster.local.supervisor import RUN_NAME
from cluster.ports import host_ports, is_loopback, listen_address
from metaraft.protocol.client import MetaClient

_LOCK_FILE = "invite.lock"


@click.command(short_help="Let another host join the cluster.")
@click.option("--hosts", type=click.IntRange(1, 64), default=1, help="How many hosts may join (default 1).")
@click.option("--expires", type=Duration(), default="1h", help="How long they may begin to join (default 1h).")
@click.option("--replace", metavar="HOST", help="The new host takes the place of this one, which is lost.")
@click.option(
    "--secret-file",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Print no token; the new hosts run `trilith host` with the secret in this file.",
)
@dir_option()
@command
def invite(hosts: int, expires: int, replace: str | None, secret_file: Path | None, directory: str | None) -> None:
    """Print the command that makes another host part of the cluster, and wait until it has joined.

    Run it on the host that has the cluster's CA (tls/ca.key), while the cluster runs. The printed token is a secret.
    """
    if replace is not None and hosts != 1:
        raise click.UsageError("--replace invites one host")
    config = config_of(directory)
    with prepared_invitation(config, hosts, expires, secret_file, replace) as serve:
        say(operate(config, serve))


@contextmanager
def prepared_invitation(
    config: Config, hosts: int, expires: int, secret_file: Path | None, replace: str | None = None
) -> Iterator[Callable[[MetaClient, Nodes], Awaitable[str]]]:
    """Check that this host can invite others, and lock out other invitations. Yields the function that serves the
    invitation. Raises Refused (OneMachine, BadSecret, NoAuthority, InvitationOpen)."""
    host = own_address(config)
    secret = None if secret_file is None else read_secret(secret_file)
    if not (config.path(config.identity.tls) / "ca.key").exists():
        raise Refused(
            "NoAuthority",
            f"{config.path(config.identity.tls)} has no ca.key, which certifies new hosts: run this on the host where "
            "the cluster was created, or copy the file from your backup",
        )
    with _only_one(Path(config.base, RUN_NAME)):
        make = partial(_make_token, config, host, hosts, expires) if secret is None else partial(_share, secret, host)
        yield partial(_invite, config, make, hosts=hosts, expires=expires, replace=replace)


@contextmanager
def _only_one(run: Path) -> Iterator[None]:
    """Lock out other invitations, because two invitations could choose the same member to move."""
    run.mkdir(mode=0o700, exist_ok=True)
    try:
        held = lock_file(run / _LOCK_FILE)
    except BlockingIOError:
        raise Refused(
            "InvitationOpen", "another `trilith node invite` runs here; end it, and invite several hosts with --hosts"
        ) from None
    try:
        yield
    finally:
        (run / _LOCK_FILE).unlink()
        os.close(held)


def own_address(config: Config) -> str:
    """The address at which other hosts reach the nodes of this one. Raises Refused (OneMachine)."""
    local = local_nodes_only(config)
    listens = [each.dial or each.listen for each in local.member] + [each.dial or each.listen for each in local.chunkd]
    for listen in listens:
        place = address(listen, config.base)
        if isinstance(place, TcpAddress) and not is_loopback(place.host):
            return place.host
    raise Refused(
        "OneMachine",
        "no node of this host has an address that other hosts reach. `trilith init DIRECTORY --listen ADDRESS` creates "
        "a cluster that they can join",
    )


def _make_token(config: Config, host: str, hosts: int, expires: int) -> tuple[Token, ssl.SSLContext]:
    """Make a new token, and print the `trilith join` command that contains it."""
    [port] = host_ports(host, 1)
    certificate, key = self_signed("invitation")
    secret = secrets.token_bytes(SECRET_BYTES)
    token = Token(host, port, fingerprint(certificate), secret, int(time.time()) + expires)
    each = "the new host" if hosts == 1 else f"each of the {hosts} new hosts"
    say(f"Run this on {each}, within {human_seconds(expires)}:")
    click.echo(f"{program()} join {encode_token(token)} {shlex.quote(config.base)}")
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
) -> str:
    """Serve the invitation. Returns a text that says whether the cluster survives the loss of a host. Raises
    Unavailable (InvitationExpired), Refused."""
    members = await read_members(meta, config)
    follow_members(config, members)
    info = await nodes.space.read(since=trio.current_time())
    await publish_addresses(meta, config, info)
    info = await nodes.space.read(since=trio.current_time())
    lost = None if replace is None else find_lost(replace, members, info, nodes.status())
    invitation = Invitation(config, meta, nodes, hosts=hosts, lost=lost, report=say)
    token, context = make()
    _, _, _, place = listen_address(token.host, token.port)
    [listener] = await trio.open_tcp_listeners(token.port, host=place[0])
    async with listener:
        with trio.move_on_after(expires) as waiting:
            await InvitationServer(token, context, invitation.respond).run(listener, invitation.complete)
    if waiting.cancelled_caught:
        raise Unavailable("InvitationExpired", f"the invitation has expired; {invitation.describe()}")
    members = await read_members(meta, config)
    for member in follow_members(config, members):
        folder = config.path(member.directory)
        if member in local_nodes_only(config).member and folder.exists():
            say(f"{member.name} has moved; its folder {folder} can be deleted")
    return describe_survival(members)
