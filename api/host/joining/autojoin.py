"""Runs one host of `trilith autojoin`, with which several hosts form a cluster automatically, for example in
containers.

The hosts authenticate each other by a shared secret (`shared_secret`). A host that is not part of the cluster yet is a
**newcomer**. It first joins (`newcomer`), and then lets others join (`admit_waiting_hosts`). The supervisor runs as a
child process, so it never has the CA's key, which this process uses for invitations.

Every host of the cluster admits newcomers, by these rules:
* An invitation is open only while a listed host reports that it is a newcomer, and only for that host.
* A newcomer that already has nodes in the cluster has lost its folder. It replaces itself, as with
  `trilith host replace`.
* A host that was removed is not invited, although it still has the secret.
"""

import os
import signal
from collections.abc import Callable, Collection
from contextlib import AsyncExitStack, suppress
from copy import replace
from functools import partial
from itertools import chain
from pathlib import Path

import trio

from api.client.terminal import print_message, unwrap_interrupt
from api.core.data.nodes import Nodes
from api.host.joining.invite import invitation_lock, new_invitation, sync_member_files
from api.host.joining.newcomer import JoiningHost, print_and_suppress_errors, run_blocking_step
from api.host.joining.peers import RETRY_S, RETRY_S_MAX, Peers
from api.host.joining.protocol import Acknowledged, GetNewcomer, JoinCompleted, JoinRequest, Request, Response
from api.host.joining.settings import apply_settings
from api.host.run import apply_declarations_at_start
from api.host.spec import HostSpec
from api.host.waiting_port import serve_503_while_waiting
from api.operator.admin import action
from api.operator.admin.hosts.locations import hosts_of_disks, read_members
from api.runtime.server.sockets import bind
from api.steward.host_sync.registration import read_registry, require_ca_key
from cluster import log
from cluster.config import FILE_NAME, Config, load
from cluster.errors import Refused, TrilithError, Unavailable, suppress_refused
from cluster.identity import any_node_uses_tcp
from cluster.local.create import ClusterOptions
from cluster.local.endpoints import ENDPOINTS_FILE, read_endpoints
from cluster.local.hosts import is_own_hostname, is_this_host
from cluster.local.listed_hosts import AUTOJOIN_FILE, export_hosts_variable, read_hosts
from cluster.local.restored import JOINING_FILE
from cluster.local.supervisor import load_supervisor_config, supervisor_pid
from cluster.local.takeover import refuse_minio_data
from cluster.local.waiting import mark_folder_as_waiting_for_hosts
from cluster.ports import format_listen_address
from cluster.process import write_pid
from cluster.tasks import open_unwrapping_nursery
from cluster.work_folder import RUN_NAME, work_folder_if_running
from metaraft.protocol.client import MetaClient
from trilith._backoff import Backoff

_POLL_S = 0.1

_PAUSE_S_PER_HOST = 0.5
"""The pause between two polls of the other hosts is this time multiplied by the number of hosts in the list.

This limits each host of a large cluster to two connection attempts per second.
"""


def run_autojoin_host(spec: HostSpec, hosts: str, secret_file: Path, settings: Path | None) -> int:
    """Run this host as one of the listed `hosts` until a signal arrives, and return the supervisor's exit code.

    `settings` is a file for `apply_settings`. Raises Refused if the folder contains other data, or if the host list or
    the settings are not valid.
    """
    export_hosts_variable(hosts)
    refuse_minio_data([spec.folder, *spec.disks])
    _refuse_single_machine_cluster(spec.folder, hosts)
    log.log_only_errors()
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell's background job starts with SIGINT ignored
    # Ignore SIGUSR1 here in the main thread, because the thread that later locks the cluster folder cannot set signal
    # handlers.
    signal.signal(signal.SIGUSR1, signal.SIG_IGN)
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, _raise_sigint)
    with suppress(KeyboardInterrupt), unwrap_interrupt():  # a signal is the normal way to stop this process
        return trio.run(_run_host, replace(spec, folders=(spec.folder.resolve(),)), hosts, secret_file, settings)
    return 0


class JoinWaitReporter:
    """Reports why this host is waiting to join: to probes and clients on the object port, in the log, and to
    `on_reason`."""

    def __init__(self) -> None:
        self._reason = "this host is starting"
        self.on_reason: Callable[[str], None] = lambda _reason: None

    def report_wait_reason(self, reason: str) -> None:
        """Set the reason why this host is waiting, and print it if it has changed."""
        if reason != self._reason:
            self.on_reason(reason)
            print_message(reason)
        self._reason = reason

    async def run(self, listen: str) -> None:
        """Answer requests at `listen` with the reason why this host is waiting, until cancelled.

        A host that will serve HTTPS has no certificate yet, so it waits only on loopback.
        """
        with suppress(Refused):  # the supervisor reports a port that cannot be opened
            bound = bind(listen, shared=True)  # lets the supervisor bind the port while closed connections linger
            await serve_503_while_waiting(bound, lambda: self._reason, 1)


def _refuse_single_machine_cluster(folder: Path, hosts: str) -> None:
    """Check that the folder does not contain a single-machine cluster. Raises Refused (ClusterExists) if it does.

    No other host could reach that cluster, so this host would serve different objects than the other hosts.
    """
    with suppress_refused("BadConfig"):  # the supervisor reports a configuration that is not valid
        if (
            len(read_hosts(hosts)) > 1
            and (folder / FILE_NAME).is_file()
            and not any_node_uses_tcp(load(folder / FILE_NAME))
        ):
            raise Refused(
                "ClusterExists",
                f"{folder} has a cluster of its own, which no other host can reach. To join the others, use an empty "
                "folder. To grow this cluster, start it with `trilith up`, and run `trilith host add`",
            )


def _raise_sigint(*_: object) -> None:
    """Turn a signal into SIGINT (Ctrl-C), which trio delivers safely while it is running."""
    signal.raise_signal(signal.SIGINT)


async def _run_host(spec: HostSpec, hosts: str, secret_file: Path, settings: Path | None) -> int:
    """Create or join the cluster, run the supervisor, and admit other hosts. Returns the supervisor's exit code.

    On cancellation, terminates the supervisor and waits for it to exit.
    """
    folder, port, joined = spec.folder, JoinWaitReporter(), trio.Event()
    async with open_unwrapping_nursery() as nursery:
        async with open_unwrapping_nursery() as waiting, AsyncExitStack() as marked:
            if not (folder / FILE_NAME).exists():
                port.on_reason = marked.enter_context(mark_folder_as_waiting_for_hosts(folder))
            waiting.start_soon(
                port.run, format_listen_address(spec.listen or ClusterOptions.listen, ClusterOptions.port)
            )
            peers = Peers(hosts, await _find_own_name_in_host_list(hosts, port), secret_file)
            arrival = JoiningHost(spec, peers, port.report_wait_reason)
            if (folder / JOINING_FILE).exists() or not (folder / FILE_NAME).exists():
                nursery.start_soon(arrival.answer_polls_from_peers, joined)
                await arrival.create_or_join_cluster()
            waiting.cancel_scope.cancel()
        if settings is not None:
            apply_settings(folder, settings)
        is_joining = (folder / JOINING_FILE).exists()
        # Omit two options: a host that has joined already has the cluster's public URL, and the `--apply` file is
        # applied only when all hosts have joined.
        line = replace(spec, disks=() if is_joining else spec.disks, public=None, apply_file=None).command()
        run = partial(trio.run_process, line, stdin=b"", check=False, deliver_cancel=_terminate)
        supervisor: trio.Process = await nursery.start(run)
        if 1 not in (os.getpid(), os.getppid()):  # not in a container, whose exit would kill a waiting `trilith down`
            with suppress(OSError):  # the drive may be full
                (folder / RUN_NAME).mkdir(mode=0o700, exist_ok=True)
                write_pid(folder / RUN_NAME / AUTOJOIN_FILE, os.getpid())

        async def join_and_admit_others() -> None:
            while not _has_supervisor_started(folder, supervisor):  # noqa: ASYNC110 - polls another process
                await trio.sleep(_POLL_S)
            if is_joining:
                await arrival.finish_joining()
            joined.set()
            if spec.apply_file:
                nursery.start_soon(_apply_file_when_all_hosts_joined, folder, peers, spec.apply_file)
            await admit_waiting_hosts(folder, peers)

        nursery.start_soon(join_and_admit_others)
        code = await supervisor.wait()
        nursery.cancel_scope.cancel()
    return code


async def _find_own_name_in_host_list(hosts: str, port: JoinWaitReporter) -> str:
    """Return this host's name in the host list, waiting until one of the names resolves to this host.

    Raises Refused (BadHosts) if the list is not valid.
    """

    def find(names: list[str]) -> str:
        """Return the name that matches this host. A matching host name wins, because DNS may still have old
        addresses."""
        return next(chain(filter(is_own_hostname, names), filter(is_this_host, names)), "")

    while not (found := await run_blocking_step(find, names := read_hosts(hosts))):
        port.report_wait_reason(
            f"none of {', '.join(names)} is this host; trying again, because names may not resolve yet"
        )
        await trio.sleep(RETRY_S)
    return found


def _has_supervisor_started(folder: Path, supervisor: trio.Process) -> bool:
    return supervisor_pid(folder) == supervisor.pid and (work_folder_if_running(folder) / ENDPOINTS_FILE).exists()


async def _apply_file_when_all_hosts_joined(folder: Path, peers: Peers, file: str) -> None:
    """Apply the declarations file once all hosts have joined, because an erasure coding may need their disks."""
    config = load_supervisor_config(folder)
    async with action.connect_to_cluster(config) as (meta, nodes):
        while True:
            with suppress(TrilithError):  # the cluster is starting, or the file of hosts is being written
                current, removed = await read_known_hosts(config, meta, nodes)
                if {*peers.names()} <= current | removed:
                    with suppress_refused("NotApplied"):
                        await run_blocking_step(
                            apply_declarations_at_start, file, load_supervisor_config(folder), read_endpoints(folder)
                        )
                        return
                    print_message(f"{file} could not be applied; trying again in {RETRY_S_MAX:.0f} s")
                    await trio.sleep(RETRY_S_MAX)
            await trio.sleep(RETRY_S)


async def _terminate(process: trio.Process) -> None:
    process.terminate()


async def admit_waiting_hosts(folder: Path, peers: Peers) -> None:
    """Poll the other listed hosts, and invite those that have not joined yet, until cancelled."""
    failures, has_followed = 0, False
    while True:
        failures += 1
        pause_s = Backoff(RETRY_S, RETRY_S_MAX).delay_after_failures(failures)
        with print_and_suppress_errors():
            if newcomers := (await peers.poll_hosts()).newcomers:
                has_followed = False
                await _invite_waiting_hosts(folder, peers, newcomers)
            if not has_followed and not (has_followed := await _try_sync_member_files(folder)):
                await trio.sleep(pause_s)
                continue
            failures, pause_s = 0, max(RETRY_S, _PAUSE_S_PER_HOST * len(peers.names()))
        await trio.sleep(pause_s)


async def read_known_hosts(config: Config, meta: MetaClient, nodes: Nodes) -> tuple[set[str], set[str]]:
    """Return the hosts that have nodes in the cluster, and the hosts that were removed.

    Raises Unavailable if the metadata cannot be read.
    """
    members = await read_members(meta, config)
    info = await nodes.space.read(since=trio.current_time())
    current = {*hosts_of_disks(info).values(), *(member.host for member in members)}
    return current, (await read_registry(config, meta)).revoked_hosts - current


async def _try_sync_member_files(folder: Path) -> bool:
    """Update this host's files with the current members, and return whether that worked.

    Members may have moved while this host was down or was inviting.
    """
    config = load_supervisor_config(folder)
    async with action.connect_to_cluster(config) as (meta, _):
        with suppress(TrilithError), invitation_lock(config):  # no quorum yet, or a command is inviting
            await sync_member_files(meta, config)
            return True
    return False


async def _invite_waiting_hosts(folder: Path, peers: Peers, newcomers: Collection[str]) -> None:
    """Keep an invitation open until all hosts that wait to join have joined.

    May raise TrilithError and OSError, also inside exception groups.
    """
    config, names, complete = load_supervisor_config(folder), ", ".join(sorted(newcomers)), trio.Event()
    await run_blocking_step(require_ca_key, config)
    async with action.connect_to_cluster(config) as (meta, nodes):
        try:
            _, removed = await read_known_hosts(config, meta, nodes)
        except Unavailable as error:
            advice = "Start the other hosts. If most hosts have lost their folders, run `trilith recover` here"
            raise Unavailable(error.code, f"{names} cannot join while the metadata has no quorum. {advice}") from error
        if not (invited := {*newcomers} - removed):
            advice = "to let a removed host join again, run `trilith host add --secret-file FILE`"
            raise Refused("LockedOut", f"no invitation for {names}; {advice}")

        async def respond(request: Request) -> Response:
            if isinstance(request, GetNewcomer | JoinCompleted):
                return Acknowledged()
            latest, lost = load_supervisor_config(folder), None
            if isinstance(request, JoinRequest):
                current, locked_out = await read_known_hosts(latest, meta, nodes)
                if request.address not in (await peers.poll_hosts()).newcomers.keys() - locked_out:
                    raise Refused(
                        "UnknownHost",
                        f"{request.address} cannot join: it was removed, or {peers.own} does not list it as a host",
                    )
                lost = request.address if request.address in current else None
            return await (await new_invitation(latest, meta, nodes, replace=lost)).respond(request)

        with invitation_lock(config):
            print_message(f"inviting {', '.join(sorted(invited))}")
            async with trio.open_nursery() as nursery:
                nursery.start_soon(peers.serve, respond, complete)
                while (await peers.poll_hosts()).newcomers.keys() - removed:  # noqa: ASYNC110 - polls other hosts
                    await trio.sleep(RETRY_S)
                complete.set()
