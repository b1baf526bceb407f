"""`trilith autojoin`: runs one of several hosts that form a cluster automatically, for example in containers.

The first host of the list creates the cluster, and keeps an invitation open while another host has not joined. The
hosts authenticate each other by a shared secret (`api.cli.hosts.shared_secret`). The supervisor of `trilith up` runs as
a child process, so it never has the CA's key, which this process uses for invitations.
"""

import os
import signal
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, cast

import click
import trio

from api.admin import action
from api.admin.hosts.places import hosts_of_disks, read_members
from api.cli import session
from api.cli.declarations.at_start import VARIABLE, apply_at_start, apply_option
from api.cli.grammar import Renamed
from api.cli.hosts.exchange import connected
from api.cli.hosts.invite import prepared_invitation
from api.cli.hosts.join import is_admitted, join_cluster
from api.cli.hosts.protocol import PORTS, Token
from api.cli.hosts.settings import apply_settings
from api.cli.hosts.shared_secret import read_secret, shared_token
from api.cli.local.first_start import disk_option, public_options, root_key_option, take_public_access
from api.cli.local.named_paths import start_as_owner
from api.cli.local.up import create_cluster, stop_cluster, supervisor_command
from api.cli.options import directory_argument
from api.cli.output import print_error, say, unwrap_interrupt
from api.client.endpoint import directory_of
from api.data.nodes import Nodes
from api.host_sync.registration import read_registry
from cluster.backoff import Backoff
from cluster.config import FILE_NAME, load
from cluster.errors import Refused, TrilithError, suppress_refused
from cluster.linux import require_linux
from cluster.local.endpoints import read_endpoints
from cluster.local.hosts import is_named, is_this_host
from cluster.local.restored import JOINING_FILE
from cluster.local.supervisor import PID_FILE, RUN_NAME
from cluster.ports import HOST_PORT
from cluster.process import leaves
from cluster.typed_files import read_text
from metaraft.protocol.client import MetaClient

RETRY_S = 2.0
"""Pause between two attempts. The name of a starting host may not resolve yet, and the first host may start late."""

RETRY_S_MAX = 30.0
"""Longest pause between two attempts to join."""

REACH_S = 2.0
"""Timeout of a connection to another host, before a cluster is created (chosen)."""

EXPIRES_S = 3600
"""Lifetime of an invitation. A new invitation follows as long as hosts are missing."""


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
@click.option(
    "--settings",
    envvar="TRILITH_SETTINGS",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="File with sections of cluster.toml, such as [s3], that replace this host's at each start (or "
    "TRILITH_SETTINGS).",
)
@apply_option
@disk_option
@root_key_option
@public_options
@click.option(
    "--s3-listen",
    "listen",
    cls=Renamed,
    formerly="--listen",
    metavar="ADDRESS",
    help="Address of the object port (default 127.0.0.1).",
)
@click.option("--admin-listen", help="Address of the operator port (default 127.0.0.1).")
@click.option("--insecure-listen", is_flag=True, help="Allow clear HTTP on an address that is not loopback.")
def host(
    directory: str | None,
    hosts: str,
    secret_file: Path,
    settings: Path | None,
    apply_file: str | None,
    listen: str | None,
    admin_listen: str | None,
    insecure_listen: bool,
    **first_start: Any,
) -> None:
    """Run this host of a cluster that its hosts form by themselves, with its files in DIRECTORY (default ./data), until
    Ctrl-C.

    All hosts run this command with the same list and the same secret. The first host of the list lets those join that
    are added to it. They get its root key and its certificate for clients.
    """
    require_linux()
    read_hosts(hosts)  # refuse a bad list and a bad secret before anything starts
    read_secret(secret_file)
    if apply_file:
        from api.cli.declarations.reading import read_declaration  # slow to import

        read_declaration(apply_file)
    os.environ.pop(VARIABLE, None)  # the supervisor would apply the file before the other hosts have joined
    take_public_access(dict(first_start))
    folder = directory_of(directory).absolute()
    first_start = start_as_owner(folder, first_start | {"secret": secret_file, "settings": settings}, serves=True)
    secret_file, settings = first_start.pop("secret"), first_start.pop("settings")
    shape: dict[str, Any] = {
        "listen": listen or None,
        "admin_listen": admin_listen or None,
        "insecure_listen": insecure_listen,
    }
    shape["disks"] = first_start["disks"]
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell's background job starts with SIGINT ignored
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, _interrupt)
    with suppress(KeyboardInterrupt), unwrap_interrupt():  # a signal is the normal way to end this command
        own = _own(hosts)
        _become_part(folder, hosts, own, secret_file, first_start)
        if settings is not None:
            apply_settings(folder, settings)
        invites = (
            partial(_invite_missing, folder, hosts, secret_file, apply_file) if own == read_hosts(hosts)[0] else None
        )
        sys.exit(trio.run(_supervise, supervisor_command(folder, shape), invites))


def _interrupt(*_: object) -> None:
    """Handle a signal as Ctrl-C, which trio delivers safely while it runs."""
    signal.raise_signal(signal.SIGINT)


def read_hosts(hosts: str) -> list[str]:
    """The names in the value of `--hosts`, or in the file that it names. Raises Refused (BadHosts)."""
    text = hosts
    if "/" in hosts:
        try:
            text = read_text(hosts)
        except OSError as error:
            raise Refused("BadHosts", f"{hosts} cannot be read: {error.strerror}") from None
    names = text.replace(",", " ").split()
    if not names or len(set(names)) != len(names):
        raise Refused("BadHosts", f"--hosts {hosts!r} is not a list of different hosts, such as host-1,host-2,host-3")
    return names


async def _supervise(line: list[str], invites: Callable[[], Awaitable[None]] | None) -> int:
    """Run the supervisor, and `invites` beside it. Returns the supervisor's exit code. On cancellation, terminates the
    supervisor and waits for it to exit."""
    async with trio.open_nursery() as nursery:
        if invites is not None:
            nursery.start_soon(invites)
        run = partial(trio.run_process, line, stdin=b"", check=False, deliver_cancel=_end)
        supervisor: trio.Process = await nursery.start(run)
        code = await supervisor.wait()
        nursery.cancel_scope.cancel()
    return code


def _own(hosts: str) -> str:
    """The name of this host in the list. Waits until one of the names is this host. Raises Refused (BadHosts)."""
    said = False
    while True:
        names = read_hosts(hosts)
        # The host's own name comes first, because DNS may still have old addresses.
        if found := next(chain(filter(is_named, names), filter(is_this_host, names)), None):
            return found
        if not said:
            say(f"none of {', '.join(names)} is this host; trying again, because names may not resolve yet")
            said = True
        time.sleep(RETRY_S)


def _become_part(folder: Path, hosts: str, own: str, secret_file: Path, first_start: dict[str, Any]) -> None:
    """Create the cluster or join it, unless this host is already part of it. Raises Refused (ClusterExists, BadSecret)
    and the errors of `trilith init`."""
    first, *others = read_hosts(hosts)
    if (folder / FILE_NAME).exists() and not (folder / JOINING_FILE).exists():
        return
    if own == first:
        trio.run(refuse_second_cluster, folder, others)
        create_cluster(folder, {"former_listen": own, **first_start})
        return
    try:
        _join(folder, first, own, secret_file, first_start["disks"])
    finally:
        if (folder / RUN_NAME / PID_FILE).exists():  # joining starts the nodes in the background
            with _printing_errors():
                stop_cluster(folder)


def _join(folder: Path, first: str, own: str, secret_file: Path, disks: tuple[str, ...]) -> None:
    """Join as soon as the first host opens an invitation. A refusal is retried too, because the first host may not know
    this host's name yet."""
    attempt, said = 1, ""
    while True:
        token = shared_token(read_secret(secret_file), first)[0]
        waits = "" if is_admitted(folder) else trio.run(_why_not_invited, token)
        if not waits:
            with _printing_errors():
                join_cluster(token, folder, own, None, disks)
                return
            attempt += 1
        elif waits != said:
            say(f"waiting until {first} lets this host join ({waits})")
            said = waits
        time.sleep(Backoff(RETRY_S, RETRY_S_MAX).after(attempt))


@contextmanager
def _printing_errors() -> Iterator[None]:
    """Print the errors of a step that this command survives."""
    try:
        yield
    except* (TrilithError, OSError) as errors:
        for error in leaves(errors):
            print_error(cast(TrilithError | OSError, error))


async def _why_not_invited(token: Token) -> str:
    """Return why no invitation with this secret is open, or an empty string if one is open."""
    try:
        async with connected(token):
            return ""
    except TrilithError as error:
        return "its secret is another one" if error.code == "OtherInvitation" else error.code


async def refuse_second_cluster(folder: Path, others: Sequence[str]) -> None:
    """Raises Refused (ClusterExists) if another host of the list runs nodes. This host has then lost its folder."""
    for name in others:
        for port in range(HOST_PORT, HOST_PORT + PORTS):
            with suppress(OSError), trio.move_on_after(REACH_S):
                await trio.aclose_forcefully(await trio.open_tcp_stream(name, port))
                raise Refused(
                    "ClusterExists",
                    f"{name} runs a cluster already, and {folder} is empty: this host has lost its folder, or is new. "
                    f"Name {name} first in --hosts on all hosts, and run `trilith host replace` there",
                )


async def _invite_missing(folder: Path, hosts: str, secret_file: Path, apply_file: str | None) -> None:
    """Keep an invitation open while hosts of the list have not joined. Apply the file once all have joined, because a
    coding may need their disks."""
    joined: list[str] = []
    while True:
        with suppress(TrilithError):  # the cluster is starting, or the file of hosts is being written
            names = read_hosts(hosts)
            if names != joined:
                missing = await trio.to_thread.run_sync(_missing, folder, names, abandon_on_cancel=True)
                if missing:
                    config = load(folder / FILE_NAME)
                    with _printing_errors(), prepared_invitation(config, missing, EXPIRES_S, secret_file) as serve:
                        async with action.connected(config) as (meta, nodes):
                            say(await serve(meta, nodes))
                elif apply_file is None or await _try_to_apply(folder, apply_file):
                    joined = names
        await trio.sleep(RETRY_S)


async def _try_to_apply(folder: Path, file: str) -> bool:
    """Whether the file was applied. Raises Unavailable while this host starts."""
    config, endpoints = load(folder / FILE_NAME), read_endpoints(folder)
    with suppress_refused("NotApplied"):
        await trio.to_thread.run_sync(apply_at_start, file, config, endpoints, abandon_on_cancel=True)
        return True
    say(f"{file} is not applied; trying again in {RETRY_S_MAX:.0f} s")
    await trio.sleep(RETRY_S_MAX)
    return False


def _missing(folder: Path, names: Sequence[str]) -> int:
    """How many hosts of the list have no node. Raises TrilithError while there is no leader.

    A host that was locked out is not missing. It still has the secret, so an invitation would let it back in.
    """
    config = load(folder / FILE_NAME)

    async def known(meta: MetaClient, nodes: Nodes) -> set[str]:
        members = await read_members(meta, config)
        info = await nodes.space.read(since=trio.current_time())
        locked_out = (await read_registry(config, meta)).withdrawn_hosts
        return {*hosts_of_disks(info).values(), *(member.host for member in members), *locked_out}

    return len(set(names) - session.operate(config, known))


async def _end(process: trio.Process) -> None:
    process.terminate()
