"""`trilith host`: one of several hosts that form a cluster by themselves, for containers and other set-ups without a
person.

The first host of the list creates the cluster, and lets the others join while one of them has not; they know each other
by a secret (`api.cli.hosts.shared_secret`). Afterwards the host runs as by `trilith up`. This process only starts other
commands: those that people type, in their order.
"""

import signal
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import click
import trio

from api.cli.hosts.exchange import connected
from api.cli.hosts.join import STATE_FILE, is_admitted
from api.cli.hosts.places import hosts_of_disks, read_members
from api.cli.hosts.protocol import PORTS, Token, encode_token
from api.cli.hosts.shared_secret import read_secret, shared_token
from api.cli.options import directory_argument
from api.cli.output import command, say
from api.cli.session import operate
from api.client.endpoint import directory_of
from api.data.nodes import Nodes
from cluster.config import FILE_NAME, load
from cluster.errors import Refused, TrilithError
from cluster.exit_codes import CommandExit
from cluster.local.hosts import is_named, is_this_host
from cluster.local.supervisor import PID_FILE, RUN_NAME
from cluster.ports import HOST_PORT
from cluster.process import leaves
from cluster.text import decode_text
from metaraft.protocol.client import MetaClient

RETRY_S = 2.0
"""Pause between two attempts: names of hosts that are starting do not resolve yet, and the first host may be late."""

RETRY_S_MAX = 30.0
"""Longest pause between two attempts to join."""

REACH_S = 2.0
"""Timeout of a connection to another host, before a cluster is created (chosen)."""

EXPIRES = "1h"
"""An invitation is repeated while hosts are missing."""

_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


@click.command()
@directory_argument()
@click.option(
    "--hosts",
    envvar="TRILITH_HOSTS",
    required=True,
    help="Names or addresses of all hosts, with commas; the first one creates the cluster (or TRILITH_HOSTS). A value "
    "with a / is a file with them, which may grow.",
)
@click.option(
    "--secret-file",
    envvar="TRILITH_SECRET_FILE",
    required=True,
    type=click.Path(dir_okay=False, path_type=Path),
    help="File with a secret of at least 32 characters, the same on all hosts (or TRILITH_SECRET_FILE).",
)
@click.option("--listen", help="Address of the object port (default 127.0.0.1).")
@click.option("--admin-listen", help="Address of the operator port (default 127.0.0.1).")
@click.option("--insecure-listen", is_flag=True, help="Allow clear HTTP on an address that is not loopback.")
@command
def host(
    directory: str | None,
    hosts: str,
    secret_file: Path,
    listen: str | None,
    admin_listen: str | None,
    insecure_listen: bool,
) -> None:
    """Run this host of a cluster that its hosts form by themselves, with its files in DIRECTORY (default ./data), until
    Ctrl-C.

    All hosts run this command with the same list and the same secret. The first host of the list lets those join that
    are added to it.
    """
    read_hosts(hosts)  # refuse a bad list and a bad secret before anything starts
    read_secret(secret_file)
    folder = directory_of(directory).absolute()
    options = [
        *(["--listen", listen] if listen else []),
        *(["--admin-listen", admin_listen] if admin_listen else []),
        *(["--insecure-listen"] if insecure_listen else []),
    ]
    try:
        code = trio.run(_run, folder, hosts, secret_file, options)
    except* (OSError, TrilithError) as errors:
        raise next(leaves(errors)) from errors
    sys.exit(code)


def read_hosts(hosts: str) -> list[str]:
    """The names in the value of `--hosts`, or in the file that it names. Raises Refused (BadHosts)."""
    text = hosts
    if "/" in hosts:
        try:
            text = decode_text(Path(hosts).read_bytes())
        except (OSError, ValueError) as error:
            raise Refused("BadHosts", f"{hosts} cannot be read: {error}") from None
    names = text.replace(",", " ").split()
    if not names or len(set(names)) != len(names):
        raise Refused("BadHosts", f"--hosts {hosts!r} is not a list of different hosts, such as host-1,host-2,host-3")
    return names


async def _run(folder: Path, hosts: str, secret_file: Path, options: Sequence[str]) -> int:
    """Returns the exit code."""
    code = 0
    with trio.open_signal_receiver(*_SIGNALS) as signals:
        async with trio.open_nursery() as nursery:

            async def serve() -> None:
                nonlocal code
                own = await _own(hosts)
                code = await _become_part(folder, hosts, own, secret_file)
                if code == CommandExit.OK:
                    if own == read_hosts(hosts)[0]:
                        nursery.start_soon(_invite_missing, folder, hosts, secret_file)
                    code = await _call("up", *options, "--", str(folder))
                nursery.cancel_scope.cancel()

            nursery.start_soon(serve)
            async for _ in signals:
                break
            nursery.cancel_scope.cancel()  # ends the commands, as a signal to each would
    return code


async def _own(hosts: str) -> str:
    """The name of this host. Raises Refused (BadHosts)."""
    said = False
    while True:
        names = read_hosts(hosts)
        found = next((name for name in names if is_named(name)), None)  # before DNS, which may still have old addresses
        for name in () if found else names:
            if await trio.to_thread.run_sync(is_this_host, name):
                found = name
                break
        if found is not None:
            return found
        if not said:
            say(f"none of {', '.join(names)} is this host; trying again, because names may not resolve yet")
            said = True
        await trio.sleep(RETRY_S)


async def _become_part(folder: Path, hosts: str, own: str, secret_file: Path) -> int:
    """Create the cluster or join it, unless this host is part of it already. Returns the exit code. Raises Refused
    (ClusterExists, BadSecret)."""
    first, *others = read_hosts(hosts)
    if (folder / FILE_NAME).exists() and not (folder / STATE_FILE).exists():
        return CommandExit.OK
    if own == first:
        await refuse_second_cluster(folder, others)
        return await _call("init", str(folder), "--listen", own)
    try:
        await _join(folder, first, own, secret_file)
    finally:
        if (folder / RUN_NAME / PID_FILE).exists():  # `join` starts the nodes in the background
            with trio.CancelScope(shield=True):
                await _call("down", str(folder))
    return CommandExit.OK


async def _join(folder: Path, first: str, own: str, secret_file: Path) -> None:
    """Join when the first host lets this one. Refusals are repeated, too: it may not know the name yet."""
    pause_s, said = RETRY_S, ""
    while True:
        token = await trio.to_thread.run_sync(lambda: shared_token(read_secret(secret_file), first)[0])
        waits = "" if is_admitted(folder) else await _why_not_invited(token)
        if not waits:
            if await _call("join", "-", str(folder), "--listen", own, stdin=encode_token(token).encode()) == 0:
                return
            pause_s = min(2 * pause_s, RETRY_S_MAX)
        elif waits != said:
            say(f"waiting until {first} lets this host join ({waits})")
            said = waits
        await trio.sleep(pause_s)


async def _why_not_invited(token: Token) -> str:
    """Why no invitation with our secret is open; empty: one is."""
    try:
        async with connected(token):
            return ""
    except TrilithError as error:
        return "its secret is another one" if error.code == "OtherInvitation" else error.code


async def refuse_second_cluster(folder: Path, others: Sequence[str]) -> None:
    """Raises Refused (ClusterExists) if another host of the list runs nodes: this one has lost its folder."""
    for name in others:
        for port in range(HOST_PORT, HOST_PORT + PORTS):
            with suppress(OSError), trio.move_on_after(REACH_S):
                await trio.aclose_forcefully(await trio.open_tcp_stream(name, port))
                raise Refused(
                    "ClusterExists",
                    f"{name} runs a cluster already, and {folder} is empty: this host has lost its folder, or is new. "
                    f"Name {name} first in --hosts on all hosts, and copy tls/ca.key there from your backup",
                )


async def _invite_missing(folder: Path, hosts: str, secret_file: Path) -> None:
    """Let hosts of the list join that have not."""
    joined: list[str] = []
    while True:
        with suppress(TrilithError):  # the cluster is starting, or somebody writes the list
            names = read_hosts(hosts)
            if names != joined:
                missing = await trio.to_thread.run_sync(_missing, folder, names, abandon_on_cancel=True)
                if missing:
                    arguments = ("--hosts", str(missing), "--secret-file", str(secret_file), "--expires", EXPIRES)
                    await _call("node", "invite", *arguments, "--dir", str(folder))
                else:
                    joined = names
        await trio.sleep(RETRY_S)


def _missing(folder: Path, names: Sequence[str]) -> int:
    """How many hosts of the list have no node. Raises TrilithError while there is no leader."""
    config = load(folder / FILE_NAME)

    async def known(meta: MetaClient, nodes: Nodes) -> set[str]:
        members = await read_members(meta, config)
        info = await nodes.space.read(since=trio.current_time())
        return {*hosts_of_disks(info).values(), *(member.host for member in members)}

    return len(set(names) - operate(config, known))


async def _call(*arguments: str, stdin: bytes = b"") -> int:
    """Run `trilith ...`; returns its exit code. If cancelled, ends it and waits for it."""
    line = [sys.executable, "-P", "-m", "api.cli.main", *arguments]
    done = await trio.run_process(line, stdin=stdin, check=False, deliver_cancel=_end)
    return done.returncode


async def _end(process: trio.Process) -> None:
    process.terminate()
