"""`trilith autojoin`: runs one of several hosts that form a cluster automatically, for example in containers.

The hosts authenticate each other by a shared secret (`api.host.joining.shared_secret`). A host first becomes part of the
cluster (`api.host.joining.newcomer`), and then lets others join (`api.host.joining.admission`). The supervisor of
`trilith up` runs as a child process, so it never has the CA's key, which this process uses for invitations.
"""

import os
import signal
import sys
from contextlib import AsyncExitStack, suppress
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

import click
import trio

from api.admin import action
from api.cli.declarations.at_start import VARIABLE, apply_at_start, apply_option
from api.cli.grammar import Renamed
from api.cli.options import directory_argument
from api.cli.output import say, unwrap_interrupt
from api.client.endpoint import directory_of
from api.host.first_start import disk_option, public_options, root_key_option, take_public_access
from api.host.joining.admission import admit_newcomers, read_known_hosts
from api.host.joining.newcomer import Arrival, run_step
from api.host.joining.peers import RETRY_S, RETRY_S_MAX, Peers
from api.host.joining.settings import apply_settings
from api.host.joining.shared_secret import read_secret
from api.host.owner import start_as_owner
from api.host.run import supervisor_command
from api.host.waiting_port import WaitingPort
from cluster import log
from cluster.config import FILE_NAME, load
from cluster.errors import Refused, TrilithError, suppress_refused
from cluster.identity import speaks_tcp
from cluster.installed import restarting_if_replaced
from cluster.linux import require_linux
from cluster.local.create import Shape
from cluster.local.endpoints import ENDPOINTS_FILE, read_endpoints
from cluster.local.hosts import is_named, is_this_host
from cluster.local.listed_hosts import pass_on_hosts, read_hosts
from cluster.local.restored import JOINING_FILE
from cluster.local.supervisor import live_config, supervisor_pid
from cluster.local.takeover import refuse_minio_data
from cluster.local.waiting import marked_as_waiting
from cluster.ports import join_listen
from cluster.tasks import open_tasks
from cluster.work_folder import live_folder

_POLL_S = 0.1


@click.command()
@directory_argument()
@click.option(
    "--hosts",
    envvar="TRILITH_HOSTS",
    required=True,
    help="Names or addresses of all hosts, with commas (or TRILITH_HOSTS). A value with a / is a file with them, which "
    "may grow.",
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
    "TRILITH_SETTINGS). The host keeps its HTTPS settings unless the file names them.",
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
@restarting_if_replaced()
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

    All hosts run this command with the same list and the same secret. They create a cluster when all of them are empty.
    A host that is added to the list, or has lost its folder, joins by itself.
    """
    require_linux()
    read_hosts(hosts)  # refuse a bad list and a bad secret before anything starts
    read_secret(secret_file)
    if apply_file:
        from api.declarations.file.reading import read_declaration  # slow to import

        read_declaration(apply_file)
    os.environ.pop(VARIABLE, None)  # the supervisor would apply the file before the other hosts have joined
    pass_on_hosts(hosts)
    take_public_access(dict(first_start))
    folder = directory_of(directory)
    first_start = start_as_owner(folder, first_start | {"secret": secret_file, "settings": settings}, serves=True)
    secret_file, settings = first_start.pop("secret"), first_start.pop("settings")
    shape: dict[str, Any] = {
        "listen": listen or None,
        "admin_listen": admin_listen or None,
        "insecure_listen": insecure_listen,
    }
    refuse_minio_data([folder, *first_start["disks"]])
    _refuse_cluster_of_one_machine(folder, hosts)
    log.quiet()
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell's background job starts with SIGINT ignored
    signal.signal(signal.SIGUSR1, signal.SIG_IGN)  # so that threads can lock the folder
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, _interrupt)
    with suppress(KeyboardInterrupt), unwrap_interrupt():  # a signal is the normal way to end this command
        sys.exit(trio.run(_run_host, folder.resolve(), hosts, secret_file, first_start, shape, settings, apply_file))


def _refuse_cluster_of_one_machine(folder: Path, hosts: str) -> None:
    """Such a cluster would serve other objects than the other hosts do. Raises Refused (ClusterExists)."""
    with suppress_refused("BadConfig"):  # the supervisor reports that
        if len(read_hosts(hosts)) > 1 and (folder / FILE_NAME).is_file() and not speaks_tcp(load(folder / FILE_NAME)):
            raise Refused(
                "ClusterExists",
                f"{folder} has a cluster of its own, which no other host can reach. To join the others, use an empty "
                "folder. To grow this cluster, start it with `trilith up`, and run `trilith host add`",
            )


def _interrupt(*_: object) -> None:
    """Handle a signal as Ctrl-C, which trio delivers safely while it runs."""
    signal.raise_signal(signal.SIGINT)


async def _run_host(
    folder: Path,
    hosts: str,
    secret_file: Path,
    first_start: dict[str, Any],
    shape: dict[str, Any],
    settings: Path | None,
    apply_file: str | None,
) -> int:
    """Returns the supervisor's exit code. On cancellation, terminates the supervisor and waits for it to exit."""
    port, joined = WaitingPort(), trio.Event()
    async with open_tasks() as nursery:
        async with open_tasks() as waiting, AsyncExitStack() as marked:
            if not (folder / FILE_NAME).exists():
                port.on_reason = marked.enter_context(marked_as_waiting(folder))
            waiting.start_soon(port.run, join_listen(shape["listen"] or Shape.listen, Shape.port))
            peers = Peers(hosts, await _own_name(hosts, port), secret_file)
            arrival = Arrival(folder, peers, first_start, port.report)
            if (folder / JOINING_FILE).exists() or not (folder / FILE_NAME).exists():
                nursery.start_soon(arrival.announce, joined)
                await arrival.obtain_files()
            waiting.cancel_scope.cancel()
        if settings is not None:
            apply_settings(folder, settings)
        is_joining = (folder / JOINING_FILE).exists()
        line = supervisor_command(folder, shape | {"disks": () if is_joining else first_start["disks"]})
        run = partial(trio.run_process, line, stdin=b"", check=False, deliver_cancel=_end)
        supervisor: trio.Process = await nursery.start(run)

        async def take_part() -> None:
            while not _has_started(folder, supervisor):  # noqa: ASYNC110 - another process
                await trio.sleep(_POLL_S)
            if is_joining:
                await arrival.complete()
            joined.set()
            if apply_file:
                nursery.start_soon(_apply_when_complete, folder, peers, apply_file)
            await admit_newcomers(folder, peers)

        nursery.start_soon(take_part)
        code = await supervisor.wait()
        nursery.cancel_scope.cancel()
    return code


async def _own_name(hosts: str, port: WaitingPort) -> str:
    """The name of this host in the list. Waits until one of the names is this host. Raises Refused (BadHosts)."""

    def find(names: list[str]) -> str:
        """The host's own name comes first, because DNS may still have old addresses."""
        return next(chain(filter(is_named, names), filter(is_this_host, names)), "")

    while not (found := await run_step(find, names := read_hosts(hosts))):
        port.report(f"none of {', '.join(names)} is this host; trying again, because names may not resolve yet")
        await trio.sleep(RETRY_S)
    return found


def _has_started(folder: Path, supervisor: trio.Process) -> bool:
    return supervisor_pid(folder) == supervisor.pid and (live_folder(folder) / ENDPOINTS_FILE).exists()


async def _apply_when_complete(folder: Path, peers: Peers, file: str) -> None:
    """Apply the file once all hosts have joined, because a coding may need their disks."""
    config = live_config(folder)
    async with action.connected(config) as (meta, nodes):
        while True:
            with suppress(TrilithError):  # the cluster is starting, or the file of hosts is being written
                present, removed = await read_known_hosts(config, meta, nodes)
                if {*peers.names()} <= present | removed:
                    with suppress_refused("NotApplied"):
                        await run_step(apply_at_start, file, live_config(folder), read_endpoints(folder))
                        return
                    say(f"{file} is not applied; trying again in {RETRY_S_MAX:.0f} s")
                    await trio.sleep(RETRY_S_MAX)
            await trio.sleep(RETRY_S)


async def _end(process: trio.Process) -> None:
    process.terminate()
