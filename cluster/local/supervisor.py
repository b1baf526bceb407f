"""The local supervisor: starts the processes of one machine, restarts those that exit, and shuts all down in order.

Rules:

* All processes start concurrently. They stop in order: API processes and stewards, then members, then chunk daemons.
* A process is restarted with exponential backoff. The backoff is reset once the process has been ready or has run for a
  few seconds.
* A process that exits with a code in `NOT_RESTARTED` is reported and stays down until an operator has fixed the cause
  and requests a start (`request_node_start`: a file NAME.start next to the lock, and SIGUSR1). A request that arrives
  before such an exit also counts, unless the process becomes ready after the request.
* A member or chunk daemon that refused to start because its data was missing is started when the data appears, as after
  a late mount.
* A request to start an unknown node makes the supervisor reread the configuration and add the node. This works only for
  chunk daemons, and for members that have moved to this host.
* A request to remove a chunk daemon or a member (`request_node_removal`: NAME.end) stops its process and forgets the
  node. A start request that arrives meanwhile is handled after the process has exited.
* A request to stop a node (`request_node_stop`: NAME.stop) stops its process. The node stays down until a start request
  or the next supervisor.
* Other programs read a node's state from files: NAME.stopped means stopped on request, and NAME.ready means ready.
* A bad request file or a bad configuration never stops the supervisor. It reports the error and continues.
* Nodes are started as modules by name (`python -P -m ROLE`). A node's first process may be a fork (`forks`).
* The lock file shows that a supervisor is running. The children exit with their supervisor, and the next supervisor
  waits for those that are still exiting.
* A full disk or a closed terminal does not stop the supervisor. Output that cannot be written is dropped.
* The nodes write their logs to pipes (`log_pipe`), so a hanging drive blocks no request. Their warnings also go to
  standard error (`stderr_echo`).
"""

import contextlib
import errno
import json
import math
import os
import signal
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import trio

from cluster.config import FILE_NAME, ApiConfig, ChunkdConfig, Config, Identity, MemberConfig, NodeConfig, load, role_of
from cluster.disk import sync_directory
from cluster.errors import Refused, Unavailable
from cluster.exit_codes import NOT_RESTARTED, RoleExit
from cluster.linux import fcntl
from cluster.local.endpoints import ENDPOINTS_FILE, Endpoints
from cluster.local.exits import (
    ExitStatus,
    describe_process_exit,
    has_signalled_ready,
    wait_for_exit,
    wait_for_external_process_exit,
    wait_readable,
)
from cluster.local.forks import make_in_fork_node_runner, preload_modules_for_fork
from cluster.local.hosts import local_nodes_only
from cluster.local.log_pipe import LogPipe
from cluster.local.stderr_echo import WarningEcho
from cluster.log import get_logger
from cluster.lost_reports import flag_disks_under_replicated
from cluster.memory import export_host_roles
from cluster.ports import KEPT_PORTS_VARIABLE, StartupListenSocket, local_dial_address
from cluster.process import (
    CRASHED_VARIABLE,
    READY_VARIABLE,
    find_process_by_pid_file,
    make_parent_death_hook,
    process_start_time,
    read_pid,
    remove_pid,
    write_pid,
)
from cluster.tasks import move_on_after_unfrozen_time
from cluster.twin_files import FORMAT_NAME, duplicate_file_paths
from cluster.work_folder import (
    LOCK_FILE,
    SERVING_SUFFIX,
    is_work_folder,
    persistent_cluster_folder,
    work_folder_if_running,
)
from cluster.work_folder import PID_FILE as PID_FILE  # noqa: PLC0414 - re-exported
from cluster.work_folder import RUN_NAME as RUN_NAME  # noqa: PLC0414 - re-exported

LOG_FILE = "supervisor.log"
OUTPUT_FILE = "supervisor.out"
"""The file that receives the output of a detached supervisor."""
STOP_FORCED = "stop_forced"
"""The event that the supervisor logs for a node that did not shut down cleanly."""
START_SUFFIX = ".start"
END_SUFFIX = ".end"
STOP_SUFFIX = ".stop"
STOPPED_SUFFIX = ".stopped"
READY_SUFFIX = ".ready"
STORE_SUFFIX, STORED = ".store", "stored"
"""The suffix of the request file of `wait_until_host_files_saved`, and the file's content after a success.

Any other content describes the cause of a failure.
"""
_STABLE_S = 5.0  # a process that has run this long has its restart backoff reset
_EXITS_MAX = 3  # after this many exits, a process counts as failed whenever it is not ready
_LOCK_TRIES = 10  # attempts to acquire the supervisor lock, which `has_running_supervisor` may briefly hold
_STORE_S = 60.0
_KILLED_S = 2.0  # how long to wait for a process to exit after SIGKILL, which a process blocked on a drive can survive
_MOUNT_CHECK_S = 2.0
# The order in which roles are stopped: clients before their servers.
_SHUTDOWN_ORDER = (("api", "api.steward"), ("metaraft",), ("chunkd",))

_log = get_logger("supervisor")


def role_command(role: str, config_file: Path, name: str, *arguments: str) -> list[str]:
    """Return the command line that runs a node with this role in the current Python environment."""
    return [sys.executable, "-P", "-m", role, "--config", str(config_file), "--node", name, *arguments]


@dataclass
class SupervisedNode:
    """One supervised node, and the history of its process."""

    node: NodeConfig
    command: list[str]
    log: LogPipe = field(default_factory=LogPipe)
    # Cancels the wait for the process to exit.
    exit_wait_scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    restarts: int = 0
    failed_starts: int = 0  # number of failed starts since the node was last ready
    given_up: int | None = None  # the node's last exit code if the supervisor has stopped restarting it
    failure: str = ""  # why the node is not expected to become ready
    process: subprocess.Popen[bytes] | None = None
    # A process that `_start_process` forked but that is not supervised yet.
    forked: tuple[subprocess.Popen[bytes], int] | None = None
    was_ready: bool = False  # whether the node has become ready since its last start
    follows_crash: bool = False
    stopping: trio.Event = field(default_factory=trio.Event)
    start_requested: trio.Event = field(default_factory=trio.Event)  # set when an operator requests a start
    # Set when supervision of the node has finished.
    supervision_finished: trio.Event = field(default_factory=trio.Event)
    readd_after_removal: bool = False  # whether to add the node again after its removal
    is_replaceable: bool = False  # whether `trilith server` can replace the node without an operator
    paused: bool = False  # whether the node was stopped at an operator's request
    is_drive_failed: bool = False  # whether the node is stopped because its drive has failed

    @property
    def name(self) -> str:
        """The node's name, which is also the name of its pid file and log."""
        return self.node.name


@contextlib.contextmanager
def hold_supervisor_lock(run: Path) -> Iterator[None]:
    """Hold a folder's supervisor lock. While it is held, SIGUSR1 (`request_node_start`) does not kill this process.

    Call it in the main thread. Raises Refused (AlreadyRunning) if another supervisor holds the lock.
    """
    run.mkdir(mode=0o700, parents=True, exist_ok=True)
    with open(acquire_supervisor_lock(run), "rb"), hold_supervisor_pid_file(run):
        yield


@contextlib.contextmanager
def remove_new_folders_on_failure(folder: Path) -> Iterator[None]:
    """If the block fails without leaving a cluster in `folder`, remove the lock file and the empty folders that the
    block has created. The block must release the folder's lock."""
    run = folder / RUN_NAME
    new = [one for one in (folder / Identity().tls, run, *run.parents) if not os.path.lexists(one)]
    try:
        yield
    except BaseException:
        if run in new and not os.path.lexists(folder / FILE_NAME):
            with contextlib.suppress(OSError, Refused), open(acquire_supervisor_lock(run), "rb"):
                for name in (OUTPUT_FILE, LOCK_FILE):
                    (run / name).unlink(missing_ok=True)
            for one in new:
                with contextlib.suppress(OSError):
                    one.rmdir()
        raise


def acquire_supervisor_lock(run: Path, *, creates: bool = True) -> int:
    """Acquire a folder's supervisor lock, which is held until the returned descriptor is closed.

    Without `creates` nothing is written, so this works on a read-only or frozen drive. Raises Refused (AlreadyRunning)
    if the lock is held, Refused (CannotLock) if the file system has no locks, and OSError.
    """
    lock = os.open(run / LOCK_FILE, os.O_CLOEXEC | (os.O_RDWR | os.O_CREAT if creates else os.O_RDONLY), 0o666)
    try:
        for _ in range(_LOCK_TRIES):
            with contextlib.suppress(BlockingIOError):
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                return os.dup(lock)
            time.sleep(0.02)
    except OSError as error:
        if error.errno == errno.EBADF and not creates:  # NFS locks only files that are open for writing
            return acquire_supervisor_lock(run)
        advice = "mount it with local locks (NFS: `local_lock=all`; SMB: `nobrl`)"
        raise Refused(
            "CannotLock", f"the file system of {run} cannot lock files ({error.strerror}): {advice}"
        ) from error
    finally:
        os.close(lock)
    raise already_running_error(run.parent)


def supervisor_pid(folder: Path) -> int | None:
    """Return the pid of the supervisor that runs on a folder, or None. The pid file may be in its work folder."""
    return read_pid(work_folder_if_running(folder) / RUN_NAME / PID_FILE)


def load_supervisor_config(folder: Path) -> Config:
    """Load the configuration from the folder that the running supervisor watches for changes and requests.

    Raises Refused (BadConfig) if it is missing or invalid.
    """
    return load(work_folder_if_running(folder) / FILE_NAME)


def already_running_error(folder: Path) -> Refused:
    pid = supervisor_pid(folder)
    holder = f"a supervisor (process {pid})" if pid else "another supervisor"
    return Refused("AlreadyRunning", f"{holder} already runs the cluster in {persistent_cluster_folder(str(folder))}")


@contextlib.contextmanager
def hold_supervisor_pid_file(run: Path) -> Iterator[None]:
    """Keep the supervisor's pid file in a folder that this process has locked, while the context is active.

    Call it in the main thread, unless the process already ignores SIGUSR1.
    """
    # A killed supervisor may have left `endpoints.json`. A client that sees the new pid file must not see old URLs.
    (run.parent / ENDPOINTS_FILE).unlink(missing_ok=True)
    if (before := signal.getsignal(signal.SIGUSR1)) is not signal.SIG_IGN:
        # A node start or stop request may send SIGUSR1 before the handler is installed.
        signal.signal(signal.SIGUSR1, signal.SIG_IGN)
    try:
        write_pid(run / PID_FILE, os.getpid())
        yield
    finally:
        with contextlib.suppress(OSError):  # the drive may have failed
            remove_pid(run / PID_FILE)
            for marker in run.glob(f"*{SERVING_SUFFIX}"):
                marker.unlink()
        if before is not signal.SIG_IGN:
            signal.signal(signal.SIGUSR1, before)


def wait_until_host_files_saved(folder: Path) -> None:
    """Wait until the supervisor has copied the current files of a work folder (the temporary copy of the settings and
    keys from which a host runs) to the drives.

    Does nothing for any other folder. Raises Unavailable (NotStored) if the copy fails or times out.
    """
    if not is_work_folder(folder):
        return
    request, cause = folder / RUN_NAME / f"{os.getpid()}{STORE_SUFFIX}", ""
    deadline = time.monotonic() + _STORE_S * _send_request(request.parent, request.name)
    with contextlib.suppress(FileNotFoundError):
        while not (cause := request.read_text()) and time.monotonic() < deadline:
            time.sleep(0.01)
        request.unlink()
    if cause != STORED:
        cause = cause or "the supervisor does not respond"
        raise Unavailable(
            "NotStored",
            f"the change has not been saved to any drive yet, so it may be lost if the server stops: {cause}",
        )


def request_node_start(run: Path, name: str) -> bool:
    """Ask the supervisor to start a node that is new or that it has stopped restarting.

    Returns False if no supervisor is running.
    """
    for suffix in (END_SUFFIX, STOP_SUFFIX):
        (run / (name + suffix)).unlink(missing_ok=True)
    return _send_request(run, name + START_SUFFIX)


def request_node_stop(run: Path, name: str) -> bool:
    """Ask the supervisor to stop a node until `request_node_start` is called. Returns False if no supervisor is
    running."""
    (run / (name + START_SUFFIX)).unlink(missing_ok=True)
    return _send_request(run, name + STOP_SUFFIX)


def request_node_removal(run: Path, name: str) -> bool:
    """Ask the supervisor to stop and forget a chunk daemon or member that is leaving the configuration.

    Returns False if no supervisor is running.
    """
    (run / (name + START_SUFFIX)).unlink(missing_ok=True)
    return _send_request(run, name + END_SUFFIX)


def _send_request(run: Path, request: str) -> bool:
    if (supervisor := find_process_by_pid_file(run / PID_FILE)) is None:
        return False
    (run / request).touch()
    return supervisor.send_signal(signal.SIGUSR1)


def _writes_chunks(child: SupervisedNode) -> bool:
    return not isinstance(child.node, MemberConfig | ChunkdConfig)


class Supervisor:
    """Runs and restarts all processes of `config`.

    `say` shows a message to the operator. `ports` has the listen addresses of each API process. The first API process
    inherits the `early` port, which is already open.
    """

    def __init__(
        self,
        config: Config,
        *,
        say: Callable[[str], None],
        ports: Mapping[str, tuple[str, str]],
        early: StartupListenSocket | None = None,
    ) -> None:
        self._early = early or StartupListenSocket()
        self._config = config
        self._run = config.path(config.run)
        self._show_message = say
        self._file = Path(config.base, FILE_NAME)
        self._ports = ports
        self._follows_crash = bool(os.environ.pop(CRASHED_VARIABLE, ""))
        self._end_with_parent = make_parent_death_hook()
        self._is_shutting_down = False
        self.changed = trio.Event()
        """Set on each request, and when a process becomes ready or exits. Its only waiter replaces it with a new
        event."""
        # One folder-check thread per node, because a node's drive may hang.
        self._folder_check_limiters = defaultdict[str, trio.CapacityLimiter](lambda: trio.CapacityLimiter(1))
        self.children = [SupervisedNode(node, self._command_line(node)) for node in config.nodes]

    def _command_line(self, node: NodeConfig) -> list[str]:
        extra: list[str] = []
        if isinstance(node, ApiConfig):
            object_listen, operator_listen = self._ports[node.name]
            extra = ["--object-listen", object_listen, "--operator-listen", operator_listen]
            if node.insecure_listen:
                extra.append("--insecure-listen")
        return role_command(role_of(node), self._file, node.name, *extra)

    @property
    def endpoints(self) -> Endpoints:
        """The URLs of this host's first API process. They are empty if the host has none."""
        if not self._config.api:
            return Endpoints(object="", operator="")
        first = self._config.api[0]
        object_listen, operator_listen = self._ports[first.name]
        scheme = "https" if first.tls_cert else "http"
        return Endpoints(
            object=f"{scheme}://{local_dial_address(object_listen)}",
            operator=f"{scheme}://{local_dial_address(operator_listen)}",
        )

    @property
    def starting_node_names(self) -> frozenset[str]:
        """The names of the children that are not ready yet but have not failed."""
        return frozenset(child.name for child in self.children if not child.was_ready and not child.failure)

    @property
    def failures(self) -> dict[str, str]:
        """A failure message for each child that is not restarted, keeps exiting, or was stopped on request."""
        return {child.name: child.failure for child in self.children if child.failure}

    @property
    def stopped_node_names(self) -> frozenset[str]:
        """Names of the children that are not restarted, or were stopped on request."""
        return frozenset(child.name for child in self.children if child.given_up is not None or child.paused)

    def fork_children(self) -> None:
        """Start the children as forks, where that is possible. Call it just before the `trio.run` of `running`."""
        for child in self.children if preload_modules_for_fork() else ():
            # If the fork fails, `running` tries to start the node again, and reports the error.
            with contextlib.suppress(OSError):
                if read_pid(self._pid_file(child.name)) is None:
                    child.forked = self._start_process(child, forks=True)
                    child.process = child.forked[0]

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Keep all processes running. When the context exits, stop them in order and wait for them."""
        self._run.mkdir(mode=0o700, parents=True, exist_ok=True)
        async with trio.open_nursery() as nursery:
            await nursery.start(self._serve_start_stop_requests, nursery)
            for child in self.children:
                nursery.start_soon(self._supervise_node, child)
            try:
                yield
            finally:
                with trio.CancelScope(shield=True):
                    await self.stop_all_nodes()
                nursery.cancel_scope.cancel()

    async def stop_all_nodes(self) -> None:
        """Stop all processes in `_SHUTDOWN_ORDER` and wait for them to exit. None is restarted."""
        self._is_shutting_down = True
        for child in self.children:
            child.stopping.set()
            child.start_requested.set()
        for roles in _SHUTDOWN_ORDER:
            async with trio.open_nursery() as nursery:
                for child in self.children:
                    if role_of(child.node) in roles:
                        nursery.start_soon(self._stop_child, child)
        writers = filter(_writes_chunks, self.children)
        if any(self._has_node_crashed(one) for one in writers if one.was_ready or one.follows_crash):
            # Flag now that this host's disks may hold under-replicated chunks, because the next start will find no pid
            # file and so cannot detect the crash.
            await flag_disks_under_replicated(self._config, self._config.timings.reconnect_s)

    async def stop_node_on_failed_drive(self, child: SupervisedNode) -> None:
        """Stop a child whose drive has failed, and keep it down until a start is requested."""
        if child.name not in self.stopped_node_names and not child.stopping.is_set():
            child.paused, child.is_drive_failed, child.start_requested = True, True, trio.Event()
            await self._stop_child(child)

    async def end_process(self, child: SupervisedNode) -> None:
        """End a child's current process. The child is restarted as after any other exit."""
        await self._stop_child(child)

    async def _supervise_node(self, child: SupervisedNode) -> None:
        try:
            async with child.log.forwarding_output_to_file(
                partial(self.log_file, child.name), WarningEcho(child.name).show
            ):
                await self._keep_node_running(child)
        finally:
            child.supervision_finished.set()

    async def _keep_node_running(self, child: SupervisedNode) -> None:
        timings = self._config.timings
        backoff = timings.restart_backoff_min_s
        await self._stop_orphaned_process(child)
        for suffix in (READY_SUFFIX, STOPPED_SUFFIX):
            self._set_state_file(child, suffix, exists=False)
        while not child.stopping.is_set():
            if child.paused and child.forked is None:
                self._set_state_file(child, STOPPED_SUFFIX, exists=not child.is_drive_failed)
                why = "because its drive has failed" if child.is_drive_failed else "as requested"
                child.failure = f"{child.name} is stopped, {why}"
                self._report(child.failure)
                await child.start_requested.wait()
                self._set_state_file(child, STOPPED_SUFFIX, exists=False)
                child.paused = child.is_drive_failed = False
                backoff = timings.restart_backoff_min_s
                continue
            # Check whether the node's folder has data before its process runs, because the drive may be mounted just
            # before the process exits.
            lacked_data = await self._node_folder_has_data(child.node) is False
            if child.stopping.is_set() or (child.paused and child.forked is None):
                continue
            started = trio.current_time()
            status = await self._run_process_until_exit(child)
            if child.stopping.is_set():
                return
            if child.paused:
                continue
            if status in NOT_RESTARTED:
                assert isinstance(status, int)
                child.given_up = status
                awaits_data = lacked_data and status == RoleExit.CONFIG
                self._report_node_not_restarted(child, status, awaits_data=awaits_data)
                await (self._wait_for_node_data(child) if awaits_data else child.start_requested.wait())
                child.given_up = None
                backoff = timings.restart_backoff_min_s
                continue
            child.restarts += 1
            if status == RoleExit.AGAIN:  # the process requested its own restart
                self._report(f"{child.name} restarts at its own request")
                continue
            if child.was_ready or trio.current_time() - started >= _STABLE_S:
                backoff = timings.restart_backoff_min_s
            child.failed_starts += not child.was_ready
            if child.restarts >= _EXITS_MAX:
                child.failure = self._failure_message(child, f"keeps exiting, and last {describe_process_exit(status)}")
            self._report(f"{child.name} {describe_process_exit(status)}; restarting it in {backoff:.1f} s")
            with trio.move_on_after(backoff):
                await child.stopping.wait()
            backoff = min(backoff * 2, timings.restart_backoff_max_s)

    def _report_node_not_restarted(self, child: SupervisedNode, code: int, *, awaits_data: bool) -> None:
        # A member logs "retired" when it has moved or was replaced, as two members do whenever a cluster grows to three
        # hosts.
        is_retired = child.log.last_logged_event() == "retired"
        what = "has stopped on this host" if is_retired else f"{describe_process_exit(code)} and is not restarted"
        previous_failure, child.failure = child.failure, self._failure_message(child, what)
        child.failure += "; it starts automatically when its folder is back" if awaits_data else ""
        if child.is_replaceable:  # the logged reason would recommend a command that is not needed
            what = "cannot run with the data in its folder, so the server replaces it"
            child.failure = f"{child.name} {what}; see {self.log_file(child.name)}"
        self.changed.set()
        # The member has moved or was replaced normally, so the advice that it logged on exit is not needed.
        if is_retired and child.was_ready:
            self._report(f"{child.name} has stopped on this host, because it has moved or was replaced")
        elif not child.is_replaceable or child.failure != previous_failure:
            self._report(child.failure)

    async def _wait_for_node_data(self, child: SupervisedNode) -> None:
        """Wait until a node's data appears in its folder, or until its start is requested."""
        while True:
            with trio.move_on_after(_MOUNT_CHECK_S):
                await child.start_requested.wait()
                return
            if await self._node_folder_has_data(child.node):
                self._report(f"the folder of {child.name} is back")
                return

    async def _node_folder_has_data(self, node: NodeConfig) -> bool | None:
        """Return whether a node's folder contains data, excluding data that a command is still creating.

        Returns None if the node has no folder, or if its folder does not respond.
        """
        if isinstance(node, ChunkdConfig | MemberConfig):
            folder = self._config.unresolved_path(node.directory)
            data = (
                duplicate_file_paths(folder / FORMAT_NAME) if isinstance(node, ChunkdConfig) else [folder / "journal"]
            )
            with trio.move_on_after(_MOUNT_CHECK_S):
                return await trio.to_thread.run_sync(
                    lambda: any(map(os.path.exists, data)) and not os.path.exists(f"{folder}.replacing"),
                    abandon_on_cancel=True,
                    limiter=self._folder_check_limiters[node.name],
                )
        return None

    def _failure_message(self, child: SupervisedNode, what: str) -> str:
        why = child.log.last_failure_reason()
        return f"{child.name} {what}{': ' + why if why else ''}; see {self.log_file(child.name)}"

    async def _serve_start_stop_requests(self, nursery: trio.Nursery, *, task_status: trio.TaskStatus[None]) -> None:
        with trio.open_signal_receiver(signal.SIGUSR1) as asked:
            # Handle start and stop requests that arrived before the signal handler was installed.
            self._handle_start_stop_requests(nursery)
            task_status.started()
            async for _ in asked:
                self.changed.set()
                if not self._is_shutting_down:
                    self._handle_start_stop_requests(nursery)

    def _handle_start_stop_requests(self, nursery: trio.Nursery) -> None:
        children = {child.name: child for child in self.children}
        for name in self._consume_request_files(END_SUFFIX):
            child = children.get(name)
            if child is None or not isinstance(child.node, ChunkdConfig | MemberConfig):
                continue
            child.readd_after_removal = False
            if not child.stopping.is_set():
                child.stopping.set()
                child.start_requested.set()
                nursery.start_soon(self._remove_child, child, nursery)
        for name in self._consume_request_files(STOP_SUFFIX):
            child = children.get(name)
            if child is not None and child.name not in self.stopped_node_names and not child.stopping.is_set():
                child.paused, child.start_requested = True, trio.Event()
                nursery.start_soon(self._stop_child, child)
        for name in self._consume_request_files(START_SUFFIX):
            child = children.get(name)
            if child is None:
                self._add_child(name, nursery)
            elif child.stopping.is_set():
                child.readd_after_removal = True
            else:
                child.start_requested.set()

    def _consume_request_files(self, suffix: str) -> list[str]:
        """Delete the request files with this suffix, and return the names of the nodes that they refer to."""
        names, found = [], list[Path]()
        with self._report_errors("cannot list the requests to start or stop nodes"):
            found += Path(self._config.base, RUN_NAME).glob(f"*{suffix}")
        for request in found:
            with (
                self._report_errors("cannot process a request to start or stop a node"),
                contextlib.suppress(FileNotFoundError),
            ):
                request.unlink()  # a missing file means that the request was cancelled
                names.append(request.name.removesuffix(suffix))
        return names

    def _add_child(self, name: str, nursery: trio.Nursery) -> None:
        """Start a chunk daemon that was added to the configuration, or a member that has moved to this host."""
        with self._report_errors(f"{name} is not started"):
            node = local_nodes_only(load(self._file)).node_named(name)
            if isinstance(node, ChunkdConfig | MemberConfig):
                child = SupervisedNode(node, self._command_line(node))
                self.children.append(child)
                nursery.start_soon(self._supervise_node, child)

    async def _remove_child(self, child: SupervisedNode, nursery: trio.Nursery) -> None:
        """Stop a node that is marked as `stopping`, and remove it from the children."""
        await self._stop_child(child)
        await child.supervision_finished.wait()
        self.children.remove(child)
        self._report(f"{child.name} was stopped and removed, as requested")
        if child.readd_after_removal and not self._is_shutting_down:
            self._add_child(child.name, nursery)

    async def _stop_orphaned_process(self, child: SupervisedNode) -> None:
        """Stop a node's process that a killed supervisor left behind.

        The process has received SIGTERM, but may still hold the node's folder and sockets, which a second process could
        not open.
        """
        with self._report_errors(f"cannot stop an earlier process of {child.name}"):
            if (orphan := find_process_by_pid_file(self._pid_file(child.name))) is None:
                return
            self._report(f"{child.name} of an earlier supervisor is still running and is stopped first")
            for number, timeout_s in ((signal.SIGTERM, self._config.timings.shutdown_s), (signal.SIGKILL, math.inf)):
                orphan.send_signal(number)
                if await wait_for_external_process_exit(orphan, timeout_s):
                    return

    async def _run_process_until_exit(self, child: SupervisedNode) -> ExitStatus:
        """Start a child's process, wait until it exits, and return its exit status."""
        pid_file = self._pid_file(child.name)
        child.was_ready = False
        if not child.stopping.is_set():
            child.start_requested = trio.Event()
        try:
            child.process, ready = child.forked or self._start_process(child)
            child.forked = None
        except OSError as error:  # out of processes, memory or files: may work later
            await trio.lowlevel.checkpoint()
            return error
        self._log_event("started", node=child.name, pid=child.process.pid)
        with self._report_errors(f"cannot write the pid file of {child.name}"):
            write_pid(pid_file, child.process.pid)
            if _writes_chunks(child):  # the pid file must survive a power cut, so that the crash is detected
                sync_directory(self._run)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._wait_until_node_ready, child, ready)
                with trio.CancelScope() as child.exit_wait_scope:
                    await wait_for_exit(child.process)
                nursery.cancel_scope.cancel()
            await child.log.flush()
            return child.process.returncode
        finally:
            child.was_ready |= has_signalled_ready(ready)
            os.close(ready)
            self._set_state_file(child, READY_SUFFIX, exists=False)
            with self._report_errors(f"cannot remove the pid file of {child.name}"):
                remove_pid(pid_file)

    async def _wait_until_node_ready(self, child: SupervisedNode, ready: int) -> None:
        """Wait until a child signals readiness, and record that. This also satisfies earlier requests to start it."""
        await wait_readable(ready)
        if has_signalled_ready(ready):
            child.was_ready, child.failure, child.failed_starts = True, "", 0
            self.changed.set()
            self._set_state_file(child, READY_SUFFIX, exists=True)
            if not child.stopping.is_set() and not child.paused:
                child.start_requested = trio.Event()

    def _has_node_crashed(self, child: SupervisedNode) -> bool:
        """Return whether a child's last process exited abnormally, under this supervisor or the previous one."""
        if child.process is None:
            return self._follows_crash or os.path.lexists(self._pid_file(child.name))
        return child.process.returncode not in (RoleExit.DONE, RoleExit.AGAIN)

    def _start_process(self, child: SupervisedNode, *, forks: bool = False) -> tuple[subprocess.Popen[bytes], int]:
        """Start a child's process, and return it with the pipe on which it signals readiness. Raises OSError on
        failure."""
        command = child.command
        child.follows_crash = self._has_node_crashed(child)
        variables = {CRASHED_VARIABLE: "1" if child.follows_crash else ""}
        export_host_roles(role_of(one.node) for one in self.children)
        ready, ready_writer = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        kept = []
        if self._early.socket is not None and child.node in self._config.api[:1]:
            kept.append(self._early.socket.fileno())
            variables[KEPT_PORTS_VARIABLE] = json.dumps({self._early.listen: kept[0]})
        first_step = (
            make_in_fork_node_runner(command, ready_writer, kept, **variables) if forks else self._end_with_parent
        )
        # Start the child in the main thread, because the child is terminated when the thread that forked it exits. Give
        # it its own process group, so that only the supervisor gets Ctrl-C from the terminal.
        try:
            process = subprocess.Popen(  # noqa: S603 - runs Trilith's own modules
                command,
                stdin=subprocess.DEVNULL,
                stdout=child.log.open(),
                stderr=subprocess.STDOUT,
                cwd=self._config.base,
                env={**os.environ, **variables, READY_VARIABLE: str(ready_writer)},
                pass_fds=(ready_writer, *kept),
                process_group=0,
                preexec_fn=first_step,  # noqa: PLW1509 - with other threads running, it only calls prctl
            )
        except OSError:
            os.close(ready)
            raise
        finally:
            os.close(ready_writer)
            if kept:
                self._early.close()
        return process, ready

    async def _stop_child(self, child: SupervisedNode) -> None:
        process = child.process
        if process is None or process.returncode is not None:
            return
        process.terminate()
        with move_on_after_unfrozen_time(self._config.timings.shutdown_s):
            if await wait_for_exit(process) == RoleExit.INTERNAL:  # the process aborted its own shutdown
                self._log_event(STOP_FORCED, node=child.name)
            return
        self._log_event(STOP_FORCED, node=child.name)
        self._report(f"{child.name} did not stop within {self._config.timings.shutdown_s:.0f} s and is killed")
        process.kill()
        with move_on_after_unfrozen_time(_KILLED_S):
            await wait_for_exit(process)

    def abandon_stuck_processes(self) -> None:
        """Treat a killed process as exited if its only remaining thread is blocked on a drive."""
        for child in self.children:
            if child.process and process_start_time(child.process.pid) is None and child.process.poll() is None:
                child.process.returncode = -signal.SIGKILL
                child.exit_wait_scope.cancel()

    def log_file(self, name: str) -> Path:
        """Return the path of the file that receives a node's log and other output."""
        return self._config.log_file(name)

    def _pid_file(self, name: str) -> Path:
        return self._run / f"{name}.pid"

    def _set_state_file(self, child: SupervisedNode, suffix: str, *, exists: bool) -> None:
        file = self._run / (child.name + suffix)
        with self._report_errors(file.name):
            file.touch() if exists else file.unlink(missing_ok=True)

    def _report(self, text: str) -> None:
        self.changed.set()
        self._log_event(text)
        with contextlib.suppress(OSError):  # the terminal was closed
            self._show_message(text)

    def _log_event(self, event: str, **fields: object) -> None:
        with contextlib.suppress(OSError):  # the disk is full: supervision goes on without a log
            _log.info(event, **fields)

    @contextlib.contextmanager
    def _report_errors(self, what: str) -> Iterator[None]:
        try:
            yield
        except (OSError, Refused) as error:
            self._report(f"{what}: {error.message if isinstance(error, Refused) else error}")
