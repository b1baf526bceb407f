"""Supervises a host's nodes until a signal arrives, and prints when the host is ready or what it lacks (`readiness`).

A signal that was ignored when this process started (nohup, `&`) stays ignored.
"""

import contextlib
import math
import os
import shlex
import signal
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Literal

import trio
from msgspec.structs import replace

from api.client.endpoint import local_root_connection_settings
from api.client.terminal import print_message
from api.host import readiness
from api.host.folders.folder_set import FolderSet
from api.host.folders.monitor import SCAN_INTERVAL_S, FolderMonitor
from cluster.config import FILE_NAME, Config, UnixAddress, parse_address
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.exit_codes import CommandExit
from cluster.identity import read_cluster_key
from cluster.local.address import ADDRESS_CHANGE_PENDING_MESSAGE, missing_configured_address
from cluster.local.create import ensure_private_folder
from cluster.local.endpoints import (
    ENDPOINTS_FILE,
    STARTING_FILE,
    STEPS_DEFERRED_FILE,
    Endpoints,
    NotReadyReasons,
    write_endpoints,
)
from cluster.local.hints import trilith_executable
from cluster.local.hosts import AddressChange, is_reachable_by_other_hosts, pending_address_change
from cluster.local.key_wrapping import master_key_id
from cluster.local.log_pipe import LogPipe
from cluster.local.standby import is_standby
from cluster.local.stderr_echo import BackgroundWriter
from cluster.local.supervisor import LOG_FILE, RUN_NAME, Supervisor
from cluster.local.systemd import notify
from cluster.local.takeover import enclosing_minio_folder
from cluster.log import configure, redirect_log_to_file
from cluster.master_key import offer_master_key, supplied_master_key
from cluster.ports import format_listen_address, is_loopback, listens_on_all_addresses, parse_listen_address
from cluster.process import release_freed_memory
from trilith._client.http import HttpClient, decode
lazy from api.host.new_address import finish_address_change
lazy from metaraft.mirror.key_copies import restore_missing_key_file

READY_TIMEOUT_S = 120.0  # a slower start prints a warning, but continues
_STATUS_TIMEOUT_S = 5.0  # timeout of one status request
_PUBLISH_TIMEOUT_S = 45.0  # how long a host with a quorum waits until its new address is stored
_POLL_S = 0.1
_RECHECK_S = 2.0  # poll interval until ready; the same as for `trilith status --watch`

PEER_DISCOVERY_S = 5.0
"""How long a starting host waits to discover the nodes of other hosts.

cluster.toml omits their chunk daemons and may have old addresses of members, so an API process reads both from the
members, which takes two or three seconds.
"""

MIRRORS_TIMEOUT_S = 30.0
"""How long a host that is otherwise ready waits for its members to write their first mirrors (backup copies of the
metadata database). Allows for slow machines."""

type StartupStep = Callable[[Config, Endpoints], None]
"""A startup task that needs the running cluster, such as creating buckets.

It runs in a thread as soon as the cluster accepts writes, before the host counts as ready or healthy. If it raises
TrilithError or OSError, the host stops.
"""


@contextlib.contextmanager
def socket_folders(config: Config) -> Iterator[None]:
    """Create private folders for the nodes' Unix sockets. On exit, remove the folders that are outside the cluster's
    folder."""
    listens = [member.listen for member in config.member] + [chunkd.listen for chunkd in config.chunkd]
    addresses = {parse_address(listen, config.base) for listen in listens}
    folders = {Path(endpoint.path).parent for endpoint in addresses if isinstance(endpoint, UnixAddress)}
    for folder in folders:
        ensure_private_folder(folder)
    try:
        yield
    finally:
        for folder in folders:
            if not folder.is_relative_to(config.base):
                with contextlib.suppress(OSError):  # another cluster still has sockets there
                    folder.rmdir()


class _HostAddress:
    """Tracks changes of this host's address while its processes are running. `cluster_config` lists the nodes of all
    hosts."""

    def __init__(self, cluster_config: Config, change: AddressChange | None) -> None:
        self.left_out = readiness.nodes_with_lost_address(cluster_config)
        self._cluster_config = cluster_config
        self._change = change
        self._failure = ""
        self._publish_deadline = trio.current_time() + _PUBLISH_TIMEOUT_S

    async def publish(self) -> None:
        if self._change is not None:
            await finish_address_change(self._cluster_config, self._change, self._record_failure)
            self._change = None

    def _record_failure(self, cause: str) -> None:
        self._failure = cause

    async def wait_for_address_change(self) -> None:
        """Wait until a command has recorded a new address for this host, or until the host has its lost address
        again."""
        # Poll for address changes even on a single machine, because the cluster may open to other hosts later.
        pause_s = SCAN_INTERVAL_S / 2 if is_reachable_by_other_hosts(self._cluster_config) else SCAN_INTERVAL_S
        while pending_address_change(self._cluster_config) in (None, self._change):
            await trio.sleep(_RECHECK_S if self.left_out else pause_s)
            if self.left_out and not await trio.to_thread.run_sync(
                missing_configured_address, self._cluster_config, abandon_on_cancel=True
            ):
                return

    def readiness_with_pending_address(self, found: NotReadyReasons | str | None) -> NotReadyReasons | str | None:
        """Return the readiness result `found`, with this host's address change added as a reason for not being ready if
        the cluster has not stored that change yet.

        A host is not ready until the cluster has stored its address.
        """
        if self._change is None or isinstance(found, str):
            return found
        if found is not None and not found.serves:
            return replace(found, cluster=f"{found.cluster}\n  {ADDRESS_CHANGE_PENDING_MESSAGE}".strip())
        text = f"the cluster does not know the new address yet{self._failure and ': '}{self._failure}"
        return (
            text
            if trio.current_time() < self._publish_deadline
            else NotReadyReasons(True, found.nodes if found else {}, text)
        )


type NextAction = Literal["stop", "restart", "execute"]
"""What the host does after its nodes have stopped.

`restart` starts the nodes again, with another address or from a work folder. `execute` re-executes the server's command
line, which SIGUSR2 requests (`api.operator.minio.admin.service`).
"""


async def run_nodes(
    supervisor: Supervisor,
    cluster_config: Config,
    config: Config,
    folders: FolderSet,
    change: AddressChange | None,
    steps: Sequence[StartupStep],
) -> NextAction:
    """Run this host's nodes until SIGINT, SIGTERM or SIGHUP, and publish a pending `change` of its address.

    `config` lists the nodes of this host, and `cluster_config` the nodes of all hosts. A stop signal overrides any
    reason for a restart, even if the signal arrives later. Raises the error of a startup step, and Unavailable
    (StartFailed, CannotServe) if the nodes cannot serve.
    """
    own, again = _HostAddress(cluster_config, change), False
    received: set[int] = set()
    failure: TrilithError | None = None
    must_move = False
    with trio.open_signal_receiver(
        *_handled_signals(is_server=folders.is_server and not config.is_minio_takeover_unfinished)
    ) as signals:
        async with _supervisor_log(config), trio.open_nursery() as draining, supervisor.running():
            async with trio.open_nursery() as nursery:

                async def announce() -> None:
                    nonlocal failure
                    try:
                        await _report_startup(supervisor, config, own, [*steps])
                    except (TrilithError, OSError) as error:
                        failure = error if isinstance(error, TrilithError) else Unavailable("StartFailed", str(error))
                        nursery.cancel_scope.cancel()

                async def restart() -> None:
                    nonlocal again
                    await own.wait_for_address_change()
                    again = True
                    nursery.cancel_scope.cancel()

                async def monitor() -> None:
                    nonlocal again, failure, must_move
                    try:
                        await FolderMonitor(folders, supervisor, cluster_config).run()
                        again = must_move = True
                    except TrilithError as error:
                        failure = error
                    nursery.cancel_scope.cancel()

                nursery.start_soon(_offer_master_key, folders.base)
                for task in (announce, restart, monitor, own.publish):
                    nursery.start_soon(task)
                received.add(await anext(signals))
                nursery.cancel_scope.cancel()
            with contextlib.suppress(OSError):  # the drive may have failed
                (folders.base / ENDPOINTS_FILE).unlink()
            reason = (
                "with the sockets in a temporary folder, because the drive is not writable"
                if must_move
                else "to apply the host's address"
            )
            again = again and not received
            if not config.is_minio_takeover_unfinished:
                print_message(f"restarting {reason}" if again else "stopping")
            if not again:
                notify("STOPPING=1")

            async def drain() -> None:
                async for number in signals:
                    received.add(number)
                    print_message(f"{signal.Signals(number).name}: still stopping")

            draining.start_soon(drain)
            await supervisor.stop_all_nodes()
            draining.cancel_scope.cancel()
    if failure is not None:
        raise failure
    if received:
        return "execute" if received == {signal.SIGUSR2} else "stop"
    return "restart" if again else "stop"


async def _offer_master_key(folder: Path) -> None:
    try:
        if key := supplied_master_key():
            await offer_master_key(folder, key)
    except OSError as error:
        print_message(f"warning: commands need the master key in their environment, because its socket fails: {error}")


def _handled_signals(*, is_server: bool) -> list[signal.Signals]:
    ending = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    return [one for one in ending if signal.getsignal(one) is not signal.SIG_IGN] + [signal.SIGUSR2] * is_server


@contextlib.asynccontextmanager
async def _supervisor_log(config: Config) -> AsyncIterator[None]:
    pipe = LogPipe()
    async with pipe.forwarding_output_to_file(lambda: Path(config.home, RUN_NAME, LOG_FILE)):
        # The file descriptor is already open, so this does not block.
        with open(pipe.open(), "w", closefd=False) as file:  # noqa: ASYNC230
            configure("supervisor", "supervisor")
            redirect_log_to_file(file)
            yield


async def _report_startup(supervisor: Supervisor, config: Config, own: _HostAddress, steps: list[StartupStep]) -> None:
    """Run the startup steps, and report the outcome of the start. If the host is not ready, report each change until it
    is."""
    starting, deferred = (config.path(config.run) / name for name in (STARTING_FILE, STEPS_DEFERRED_FILE))
    logs, late_at, waits_since = Path(config.home, config.run), trio.current_time() + READY_TIMEOUT_S, math.inf

    async def run_startup_steps(found: NotReadyReasons | None) -> None:
        is_writable = found is None or found.cluster in ("", readiness.HOSTS_JOINING_MESSAGE)
        # The step of a takeover also runs on a full drive, because it begins by deleting the chunks of failed copies.
        while steps and (found is None or found.serves) and (is_writable or config.is_minio_takeover_unfinished):
            await trio.to_thread.run_sync(steps.pop(0), config, supervisor.endpoints, abandon_on_cancel=True)
        with contextlib.suppress(OSError):
            deferred.touch() if steps and found is not None and not found.serves else deferred.unlink(missing_ok=True)

    if steps:
        with contextlib.suppress(OSError):  # a host with a full disk must start too
            starting.touch()
    while True:
        if config.api and {api.name for api in config.api} <= supervisor.stopped_node_names:
            raise Unavailable("StartFailed", f"no API process can run; see above, and the logs in {logs}")
        found, timeout_s = await _check_readiness(supervisor, config, own.left_out)
        if not isinstance(found := own.readiness_with_pending_address(found), str):
            waits_since = min(waits_since, trio.current_time())
            if trio.current_time() >= waits_since + timeout_s:
                break
        elif trio.current_time() > late_at:
            late_at = math.inf
            print_message(f"not ready after {READY_TIMEOUT_S:.0f} s, still trying: {found}; logs are in {logs}")
            notify(f"STATUS={found}")
        await trio.sleep(_POLL_S)
    await run_startup_steps(found)
    starting.unlink(missing_ok=True)
    _report_readiness(supervisor, found, config)
    release_freed_memory()
    while found is not None:
        await trio.sleep(_RECHECK_S)
        latest, _ = await _check_readiness(supervisor, config, own.left_out)
        if not isinstance(latest := own.readiness_with_pending_address(latest), str) and latest != found:
            await run_startup_steps(found := latest)
            with contextlib.suppress(OSError):  # a full disk or a closed terminal must not stop a running cluster
                _report_readiness(supervisor, found, config)


async def _check_readiness(
    supervisor: Supervisor, config: Config, left_out: dict[str, str]
) -> tuple[NotReadyReasons | str | None, float]:
    """Check whether the host is ready. Returns the result, and how many seconds to wait for a better result.

    The result is None if the host is ready, a text if something is still starting, and otherwise what is missing.
    """
    own, failed = {child.name for child in supervisor.children}, left_out | supervisor.failures
    if supervisor.starting_node_names:
        return f"{', '.join(sorted(supervisor.starting_node_names))} not up", 0
    if all(api.name in failed for api in config.api):  # only an API process can report the state of the cluster
        serves = not config.api and not left_out and bool(own - failed.keys())
        return NotReadyReasons(serves, failed) if failed else None, 0

    def request_status() -> readiness.StatusJson:
        # Read the root key for each check: a host that was down may receive a new root key while it starts.
        with HttpClient(
            local_root_connection_settings(config, supervisor.endpoints.operator), timeout_s=_STATUS_TIMEOUT_S
        ) as client:
            return decode(client.call("GET", "/status", repeatable=False), dict[str, Any])

    try:
        facts = await trio.to_thread.run_sync(request_status, abandon_on_cancel=True)
    except TrilithError as error:
        return error.message, 0
    found = readiness.startup_wait_reason(facts, own, failed) or readiness.find_not_ready_reasons(facts, own, failed)
    if found is None and readiness.should_wait_for_mirrors(facts, own):
        return None, MIRRORS_TIMEOUT_S
    return found, PEER_DISCOVERY_S * readiness.may_discover_more_nodes(facts, own)


def _report_readiness(supervisor: Supervisor, found: NotReadyReasons | None, config: Config) -> None:
    """Write the endpoints file, notify systemd, and print the outcome."""
    write_endpoints(Path(config.base), endpoints := replace(supervisor.endpoints, missing=found))
    supervisor.changed.set()
    # `systemctl start` waits for the readiness notification, and a script may start the next host only afterwards.
    if readiness.exit_code(found) is not CommandExit.UNAVAILABLE:
        notify("READY=1")
    notify(f"STATUS={' '.join(readiness.describe_not_ready_reasons(found).split()) if found else ''}")
    if found is not None and not (found.serves and is_standby(config.base)):
        print_message(readiness.describe_not_ready_reasons(found))
    elif is_standby(config.base):
        status = f"{_shortest_path_form(trilith_executable())} status --dir {shlex.quote(config.home)}"
        print_message(f"This server is a standby, and serves no clients. To see its state, run: {status}")
        return
    elif config.api:
        objects, operator = (
            display_object_url(config, endpoints.object),
            display_operator_url(config, endpoints.operator),
        )
        home, outer = Path(config.home), enclosing_minio_folder(Path(config.home))
        folder, logs = home.relative_to(Path.cwd()) if outer.parent == Path.cwd() else home, home / config.run
        print_message(
            ready_message(
                folder,
                logs,
                objects,
                operator,
                endpoints.operator,
                has_bucket=not config.is_server,
                is_wrapped=bool(master_key_id(config)),
            )
        )
    else:
        print_message(f"This host's nodes are running: {', '.join(node.name for node in config.nodes)}")
    if config.is_server and config.api and (found is None or found.serves):
        # Scripts written for MinIO wait for these lines. Some MinIO releases print them to standard error, and others
        # to standard output.
        print_message(f"API: {endpoints.object}\nWebUI: {endpoints.operator}")
        with contextlib.suppress(OSError):
            if not os.path.sameopenfile(1, 2):
                BackgroundWriter(1).write(f"S3-API: {endpoints.object}\nConsole: {endpoints.operator}\n".encode())


def display_object_url(config: Config, url: str) -> str:
    """Return the URL of the object port as it is shown to the user.

    `s3.public_listen` opens the port to other machines, but only with TLS.
    """
    return _url_with_public_port(config, config.api[0].object_listen, url)


def display_operator_url(config: Config, url: str) -> str:
    """Return the URL of the operator port as it is shown to the user."""
    return (
        _url_with_public_port(config, config.api[0].operator_listen, url)
        if config.s3.public_operator
        else display_listen_url(url)
    )


def _url_with_public_port(config: Config, listen: str, url: str) -> str:
    if (
        config.s3.public_listen
        and not is_loopback(config.s3.public_listen)
        and is_loopback(parse_listen_address(listen)[0])
    ):
        return f"{url} (HTTPS for other machines)"
    return display_listen_url(url)


def display_listen_url(url: str) -> str:
    """Return a URL from `endpoints.json` as it is shown to the user, with the address on which the port really listens.

    That file has a loopback address even for a port that listens on all addresses.
    """
    scheme, _, listen = url.partition("://")
    host, port = parse_listen_address(listen)
    if not is_loopback(host) or not listens_on_all_addresses(port):
        return url
    return f"{scheme}://{format_listen_address('::' if ':' in host else '0.0.0.0', port)} (all addresses of this host)"  # noqa: S104


def ready_message(
    folder: Path,
    logs: Path,
    objects: str,
    operator: str,
    operator_url: str,
    *,
    has_bucket: bool = True,
    is_wrapped: bool = False,
) -> str:
    """Return the message that is printed when the host is ready: its endpoints, its files, and example commands."""
    where = "" if (named := enclosing_minio_folder(folder)) == Path("data") else f" --dir {shlex.quote(str(named))}"
    command = _shortest_path_form(trilith_executable())
    examples = (
        (f"date | {command} put - default/hello.txt", f"{command} ls default", f"{command} get default/hello.txt -")
        if has_bucket
        else (f"{command} status", f"{command} ls")
    )
    keys = f"{command} key show-root{where}" if is_wrapped else folder / "credentials.json"
    return f"""Trilith is ready.
  objects   {objects}
  operator  {operator}
  console   {operator_url}/console/
  keys      {keys}
  logs      {logs}
Try:{"".join(f"\n  {example}{where}" for example in examples)}"""


def _shortest_path_form(path: str) -> str:
    return min(os.path.relpath(path), path, key=len)


def check_host_can_start(cluster_config: Config, config: Config) -> None:
    """Check that the configuration has an API process, and that this host has nodes and valid keys.

    `config` lists this host's nodes, and `cluster_config` the nodes of all hosts. Raises Refused if the check fails.
    """
    if not cluster_config.api:
        raise Refused(
            "BadConfig",
            f"the configuration in {cluster_config.base} has no [[api]] process, so no client could reach the cluster",
        )
    if not config.nodes:
        raise Refused(
            "NoNodesHere",
            f"none of the nodes in {cluster_config.base} has an address of this host; to assign a node to this host, "
            f"set its `host` in {FILE_NAME} to this host's name",
        )
    if config.api:
        # The result is unused; the call only checks that the root key can be read.
        local_root_connection_settings(config, "http:")
        if not (key_file := config.path(config.identity.cluster_key)).exists() and restore_missing_key_file(config):
            print_message(f"{key_file} was missing, and was restored from the data drives")
        read_cluster_key(key_file)
