"""The local supervisor: starts the processes of one machine, restarts those that end, and shuts all down in order.

Rules:

* All processes start at once. They end in order: APIs and stewards, then members, then chunk daemons.
* A process is restarted with a backoff that doubles. The backoff is reset once the process has been ready or has run
  for some seconds.
* A process that exits with a code of `NOT_RESTARTED` is reported and stays down, until an operator has fixed the cause
  and requests a start (`ask_to_start`: a file NAME.start beside the lock, and SIGUSR1). A request that arrives before
  such an exit also counts, unless the process becomes ready after the request.
* A member or chunk daemon that was refused for lack of its data starts when that appears, as on a late mount.
* A request to start an unknown node makes the supervisor read the configuration again and add the node. This works only
  for chunk daemons, and for members that have moved to this host.
* A request to end a chunk daemon or a member (`ask_to_end`: NAME.end) ends its process and forgets the node. A start
  request that arrives meanwhile is fulfilled after the process has ended.
* A request to stop a node (`ask_to_stop`: NAME.stop) ends its process. The node stays down until a start request or the
  next supervisor.
* Other programs read a node's state from files: NAME.stopped means stopped on request, and NAME.ready means ready.
* A bad request file or a bad configuration never ends the supervisor. It reports the error and continues.
* Roles are started as modules by name (`python -P -m ROLE`). A node's first process may be a fork (`forks`).
* The lock file shows that a supervisor runs. The children end with their supervisor, and the next supervisor waits for
  those that are still ending.
* A full disk or a closed terminal does not end the supervisor. Output that cannot be written is dropped.
* The roles write their logs to pipes (`log_pipe`), so a drive that hangs stops no request. Their warnings also go to
  standard error (`shown_log`).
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

from cluster.config import FILE_NAME, ApiConfig, ChunkdConfig, Config, MemberConfig, NodeConfig, load, role_of
from cluster.disk import sync_directory
from cluster.errors import Refused, Unavailable
from cluster.exit_codes import NOT_RESTARTED, RoleExit
from cluster.linux import fcntl
from cluster.local.endpoints import ENDPOINTS_FILE, Endpoints
from cluster.local.exits import End, describe_exit, ends_within, is_ready, readable, wait_for_exit
from cluster.local.forks import as_fork, prepare_forks
from cluster.local.hosts import local_nodes_only
from cluster.local.log_pipe import LogPipe
from cluster.local.shown_log import Warnings
from cluster.log import get_logger
from cluster.lost_reports import flag_disks
from cluster.memory import announce_roles
from cluster.ports import KEPT_PORTS_VARIABLE, EarlyPort, reachable
from cluster.process import (
    CRASHED_VARIABLE,
    READY_VARIABLE,
    end_with_parent,
    find_process,
    read_pid,
    remove_pid,
    start_time,
    write_pid,
)
from cluster.tasks import move_on_after_running
from cluster.twin_files import FORMAT_NAME, twins
from cluster.work_folder import LOCK_FILE, home_of, is_work_folder, live_folder
from cluster.work_folder import PID_FILE as PID_FILE  # noqa: PLC0414 - exported
from cluster.work_folder import RUN_NAME as RUN_NAME  # noqa: PLC0414 - exported

LOG_FILE = "supervisor.log"
STOP_FORCED = "stop_forced"
"""The event in `LOG_FILE` for a role that has not ended in order."""
START_SUFFIX = ".start"
END_SUFFIX = ".end"
STOP_SUFFIX = ".stop"
STOPPED_SUFFIX = ".stopped"
READY_SUFFIX = ".ready"
STORE_SUFFIX, STORED = ".store", "stored"
"""The request of `wait_until_stored`, and its content after a success. Any other content is the cause of a failure."""
_STABLE_S = 5.0  # after running this long, the backoff is reset, as after readiness
_EXITS_MAX = 3  # from this many exits on, a process counts as failed whenever it is not ready
_LOCK_TRIES = 10  # `is_supervised` holds the lock for a moment
_STORE_S = 60.0
_KILLED_S = 2.0  # a process that waits for a drive outlasts SIGKILL
_MOUNT_CHECK_S = 2.0
_SHUTDOWN_ORDER = (("api", "api.steward"), ("metaraft",), ("chunkd",))  # clients before their servers

_log = get_logger("supervisor")


def role_command(role: str, config_file: Path, name: str, *arguments: str) -> list[str]:
    """The command line of a role, in this Python environment."""
    return [sys.executable, "-P", "-m", role, "--config", str(config_file), "--node", name, *arguments]


@dataclass
class Child:
    """One supervised node, and the history of its process."""

    node: NodeConfig
    command: list[str]
    log: LogPipe = field(default_factory=LogPipe)
    waiting: trio.CancelScope = field(default_factory=trio.CancelScope)  # for the end of its process
    restarts: int = 0
    failed_starts: int = 0  # since it was last ready
    given_up: int | None = None  # the exit code after which it is not restarted
    failure: str = ""  # why it is not expected to become ready
    process: subprocess.Popen[bytes] | None = None
    forked: tuple[subprocess.Popen[bytes], int] | None = None  # a result of `_start` that is not supervised yet
    was_ready: bool = False  # since its last start
    follows_crash: bool = False
    stopping: trio.Event = field(default_factory=trio.Event)
    wanted: trio.Event = field(default_factory=trio.Event)  # an operator requests a start
    ended: trio.Event = field(default_factory=trio.Event)  # it is no longer supervised
    returns: bool = False  # to be added again once it has ended
    is_replaceable: bool = False  # without an operator
    paused: bool = False  # stopped on request
    is_let_go: bool = False  # paused because its drive has failed

    @property
    def name(self) -> str:
        """The node's name, also of its pid file and log."""
        return self.node.name


@contextlib.contextmanager
def locked(run: Path) -> Iterator[None]:
    """Hold the supervisor's lock of a folder. SIGUSR1 (`ask_to_start`) does not kill a process that holds it.

    For the main thread. Raises Refused (AlreadyRunning).
    """
    run.mkdir(mode=0o700, parents=True, exist_ok=True)
    with open(take_lock(run), "rb"), announced(run):
        yield


def take_lock(run: Path, *, creates: bool = True) -> int:
    """Lock a folder until the returned descriptor is closed. Without `creates` nothing is written, so that works on a
    read-only or frozen drive. Raises Refused (AlreadyRunning, CannotLock), OSError."""
    lock = os.open(run / LOCK_FILE, os.O_CLOEXEC | (os.O_RDWR | os.O_CREAT if creates else os.O_RDONLY), 0o666)
    try:
        for _ in range(_LOCK_TRIES):
            with contextlib.suppress(BlockingIOError):
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                return os.dup(lock)
            time.sleep(0.02)
    except OSError as error:
        if error.errno == errno.EBADF and not creates:  # NFS locks only files that are open for writing
            return take_lock(run)
        advice = "mount it with local locks (NFS: `local_lock=all`; SMB: `nobrl`)"
        raise Refused("CannotLock", f"the file system of {run} cannot lock ({error.strerror}): {advice}") from error
    finally:
        os.close(lock)
    raise already_running(run.parent)


def supervisor_pid(folder: Path) -> int | None:
    """The supervisor that runs on a folder. A full or read-only folder does not have its pid file."""
    return read_pid(live_folder(folder) / RUN_NAME / PID_FILE)


def live_config(folder: Path) -> Config:
    """The configuration whose `base` a running supervisor watches for changes and requests. Raises as `load`."""
    return load(live_folder(folder) / FILE_NAME)


def already_running(folder: Path) -> Refused:
    pid = supervisor_pid(folder)
    holder = f"a supervisor (process {pid})" if pid else "another supervisor"
    return Refused("AlreadyRunning", f"{holder} already runs the cluster in {home_of(str(folder))}")


@contextlib.contextmanager
def announced(run: Path) -> Iterator[None]:
    """Have the supervisor's pid file in a folder that this process has locked. For the main thread, unless the process
    ignores SIGUSR1."""
    # A killed supervisor may have left this file. A client that sees the new pid file must not see old endpoints.
    (run.parent / ENDPOINTS_FILE).unlink(missing_ok=True)
    if (before := signal.getsignal(signal.SIGUSR1)) is not signal.SIG_IGN:
        signal.signal(signal.SIGUSR1, signal.SIG_IGN)  # a request may arrive before the handler is installed
    try:
        write_pid(run / PID_FILE, os.getpid())
        yield
    finally:
        with contextlib.suppress(OSError):  # the drive has failed
            remove_pid(run / PID_FILE)
        if before is not signal.SIG_IGN:
            signal.signal(signal.SIGUSR1, before)


def wait_until_stored(folder: Path) -> None:
    """Wait until the drives have the present files of a work folder. Does nothing for any other folder. Raises
    Unavailable (NotStored)."""
    if not is_work_folder(folder):
        return
    request, cause = folder / RUN_NAME / f"{os.getpid()}{STORE_SUFFIX}", ""
    deadline = time.monotonic() + _STORE_S * _ask(request.parent, request.name)
    with contextlib.suppress(FileNotFoundError):
        while not (cause := request.read_text()) and time.monotonic() < deadline:
            time.sleep(0.01)
        request.unlink()
    if cause != STORED:
        cause = cause or "the supervisor does not respond"
        raise Unavailable("NotStored", f"the change is on no drive yet, so a stop may undo it: {cause}")


def ask_to_start(run: Path, name: str) -> bool:
    """Request the start of a role that the supervisor does not know yet, or no longer restarts. False: no supervisor
    runs here."""
    for suffix in (END_SUFFIX, STOP_SUFFIX):
        (run / (name + suffix)).unlink(missing_ok=True)
    return _ask(run, name + START_SUFFIX)


def ask_to_stop(run: Path, name: str) -> bool:
    """Request that a role is stopped until `ask_to_start`. False: no supervisor runs here."""
    (run / (name + START_SUFFIX)).unlink(missing_ok=True)
    return _ask(run, name + STOP_SUFFIX)


def ask_to_end(run: Path, name: str) -> bool:
    """Request the end of a chunk daemon or member that leaves the configuration. False: no supervisor runs here."""
    (run / (name + START_SUFFIX)).unlink(missing_ok=True)
    return _ask(run, name + END_SUFFIX)


def _ask(run: Path, request: str) -> bool:
    if (supervisor := find_process(run / PID_FILE)) is None:
        return False
    (run / request).touch()
    return supervisor.send_signal(signal.SIGUSR1)


def _is_writer(child: Child) -> bool:
    return not isinstance(child.node, MemberConfig | ChunkdConfig)


class Supervisor:
    """Runs all processes of `config`. `say` shows a message to the operator; `ports` has the listeners of each API.
    The first API process inherits the `early` port."""

    def __init__(
        self,
        config: Config,
        *,
        say: Callable[[str], None],
        ports: Mapping[str, tuple[str, str]],
        early: EarlyPort | None = None,
    ) -> None:
        self._early = early or EarlyPort()
        self._config = config
        self._run = config.path(config.run)
        self._say_to_person = say
        self._file = Path(config.base, FILE_NAME)
        self._ports = ports
        self._follows_crash = bool(os.environ.pop(CRASHED_VARIABLE, ""))
        self._end_with_parent = end_with_parent()
        self._ending = False
        self.changed = trio.Event()
        """Set by each request, and when a process is ready or ends. The one task that waits for it replaces it."""
        self._looking = defaultdict[str, trio.CapacityLimiter](lambda: trio.CapacityLimiter(1))  # a drive may hang
        self.children = [Child(node, self._command(node)) for node in config.nodes]

    def _command(self, node: NodeConfig) -> list[str]:
        extra: list[str] = []
        if isinstance(node, ApiConfig):
            object_listen, operator_listen = self._ports[node.name]
            extra = ["--object-listen", object_listen, "--operator-listen", operator_listen]
            if node.insecure_listen:
                extra.append("--insecure-listen")
        return role_command(role_of(node), self._file, node.name, *extra)

    @property
    def endpoints(self) -> Endpoints:
        """URLs of this host's first API; empty if it has none."""
        if not self._config.api:
            return Endpoints(object="", operator="")
        first = self._config.api[0]
        object_listen, operator_listen = self._ports[first.name]
        scheme = "https" if first.tls_cert else "http"
        return Endpoints(
            object=f"{scheme}://{reachable(object_listen)}", operator=f"{scheme}://{reachable(operator_listen)}"
        )

    @property
    def starting(self) -> frozenset[str]:
        """Names of the children that are not ready yet but still may become so."""
        return frozenset(child.name for child in self.children if not child.was_ready and not child.failure)

    @property
    def failed(self) -> dict[str, str]:
        """A sentence about each child that is not restarted, keeps exiting, or was stopped on request."""
        return {child.name: child.failure for child in self.children if child.failure}

    @property
    def given_up(self) -> frozenset[str]:
        """Names of the children that are not restarted, or were stopped on request."""
        return frozenset(child.name for child in self.children if child.given_up is not None or child.paused)

    def fork_children(self) -> None:
        """Start the children as forks, where that is possible. Call it just before the `trio.run` of `running`."""
        for child in self.children if prepare_forks() else ():
            with contextlib.suppress(OSError):  # `running` tries again, and reports the error
                if read_pid(self._pid_file(child.name)) is None:
                    child.forked = self._start(child, forks=True)
                    child.process = child.forked[0]

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Keep all processes running; when the context is left, end them in order and wait for them."""
        self._run.mkdir(mode=0o700, parents=True, exist_ok=True)
        async with trio.open_nursery() as nursery:
            await nursery.start(self._serve_requests, nursery)
            for child in self.children:
                nursery.start_soon(self._supervise, child)
            try:
                yield
            finally:
                with trio.CancelScope(shield=True):
                    await self.end()
                nursery.cancel_scope.cancel()

    async def end(self) -> None:
        """End all processes in `_SHUTDOWN_ORDER` and wait for them. None is restarted."""
        self._ending = True
        for child in self.children:
            child.stopping.set()
            child.wanted.set()
        for roles in _SHUTDOWN_ORDER:
            async with trio.open_nursery() as nursery:
                for child in self.children:
                    if role_of(child.node) in roles:
                        nursery.start_soon(self._end, child)
        writers = filter(_is_writer, self.children)
        if any(self._has_crashed(one) for one in writers if one.was_ready or one.follows_crash):
            await flag_disks(self._config, self._config.timings.reconnect_s)  # no pid file is left to show the crash

    async def let_go(self, child: Child) -> None:
        """End a child whose drive has failed, and keep it down until it is `wanted`."""
        if child.name not in self.given_up and not child.stopping.is_set():
            child.paused, child.is_let_go, child.wanted = True, True, trio.Event()
            await self._end(child)

    async def _supervise(self, child: Child) -> None:
        try:
            async with child.log.written_to(partial(self.log_file, child.name), Warnings(child.name).show):
                await self._keep_running(child)
        finally:
            child.ended.set()

    async def _keep_running(self, child: Child) -> None:
        timings = self._config.timings
        backoff = timings.restart_backoff_min_s
        await self._end_orphan(child)
        for suffix in (READY_SUFFIX, STOPPED_SUFFIX):
            self._mark(child, suffix, there=False)
        while not child.stopping.is_set():
            if child.paused and child.forked is None:
                self._mark(child, STOPPED_SUFFIX, there=not child.is_let_go)
                why = "because its drive has failed" if child.is_let_go else "as requested"
                child.failure = f"{child.name} is stopped, {why}"
                self._report(child.failure)
                await child.wanted.wait()
                self._mark(child, STOPPED_SUFFIX, there=False)
                child.paused = child.is_let_go = False
                backoff = timings.restart_backoff_min_s
                continue
            lacked_data = await self._has_data(child.node) is False  # a mount may come between the refusal and the exit
            if child.stopping.is_set() or (child.paused and child.forked is None):
                continue
            started = trio.current_time()
            end = await self._run_once(child)
            if child.stopping.is_set():
                return
            if child.paused:
                continue
            if end in NOT_RESTARTED:
                assert isinstance(end, int)
                child.given_up = end
                awaits_data = lacked_data and end == RoleExit.CONFIG
                self._give_up(child, end, awaits_data=awaits_data)
                await (self._wait_for_data(child) if awaits_data else child.wanted.wait())
                child.given_up = None
                backoff = timings.restart_backoff_min_s
                continue
            child.restarts += 1
            if end == RoleExit.AGAIN:  # it requested the restart
                self._report(f"{child.name} restarts at its own request")
                continue
            if child.was_ready or trio.current_time() - started >= _STABLE_S:
                backoff = timings.restart_backoff_min_s
            child.failed_starts += not child.was_ready
            if child.restarts >= _EXITS_MAX:
                child.failure = self._with_reason(child, f"keeps exiting, and last {describe_exit(end)}")
            self._report(f"{child.name} {describe_exit(end)}; restarting it in {backoff:.1f} s")
            with trio.move_on_after(backoff):
                await child.stopping.wait()
            backoff = min(backoff * 2, timings.restart_backoff_max_s)

    def _give_up(self, child: Child, code: int, *, awaits_data: bool) -> None:
        is_retired = child.log.last_event() == "retired"  # as are two members of each cluster that grows to three hosts
        what = "has ended here" if is_retired else f"{describe_exit(code)} and is not restarted"
        former, child.failure = child.failure, self._with_reason(child, what)
        child.failure += "; it starts by itself when its folder is back" if awaits_data else ""
        if child.is_replaceable:  # the reason would advise a command
            what = "cannot run on what its folder has, so the server replaces it"
            child.failure = f"{child.name} {what}; see {self.log_file(child.name)}"
        self.changed.set()
        if is_retired and child.was_ready:  # it has just handed over, so the advice in its reason is not needed
            self._report(f"{child.name} has ended here, because it has moved or was replaced")
        elif not child.is_replaceable or child.failure != former:
            self._report(child.failure)

    async def _wait_for_data(self, child: Child) -> None:
        """Return when a node's data is there, or its start is requested."""
        while True:
            with trio.move_on_after(_MOUNT_CHECK_S):
                await child.wanted.wait()
                return
            if await self._has_data(child.node):
                self._report(f"the folder of {child.name} is back")
                return

    async def _has_data(self, node: NodeConfig) -> bool | None:
        """Whether a node's folder has data that no command is still creating. None: it has no folder, or that hangs."""
        if isinstance(node, ChunkdConfig | MemberConfig):
            folder = self._config.place(node.directory)
            data = twins(folder / FORMAT_NAME) if isinstance(node, ChunkdConfig) else [folder / "journal"]
            with trio.move_on_after(_MOUNT_CHECK_S):
                return await trio.to_thread.run_sync(
                    lambda: any(map(os.path.exists, data)) and not os.path.exists(f"{folder}.replacing"),
                    abandon_on_cancel=True,
                    limiter=self._looking[node.name],
                )
        return None

    def _with_reason(self, child: Child, what: str) -> str:
        why = child.log.last_reason()
        return f"{child.name} {what}{': ' + why if why else ''}; see {self.log_file(child.name)}"

    async def _serve_requests(self, nursery: trio.Nursery, *, task_status: trio.TaskStatus[None]) -> None:
        with trio.open_signal_receiver(signal.SIGUSR1) as asked:
            self._fulfil_requests(nursery)  # requests that arrived before the handler was installed
            task_status.started()
            async for _ in asked:
                self.changed.set()
                if not self._ending:
                    self._fulfil_requests(nursery)

    def _fulfil_requests(self, nursery: trio.Nursery) -> None:
        children = {child.name: child for child in self.children}
        for name in self._requests(END_SUFFIX):
            child = children.get(name)
            if child is None or not isinstance(child.node, ChunkdConfig | MemberConfig):
                continue
            child.returns = False
            if not child.stopping.is_set():
                child.stopping.set()
                child.wanted.set()
                nursery.start_soon(self._remove, child, nursery)
        for name in self._requests(STOP_SUFFIX):
            child = children.get(name)
            if child is not None and child.name not in self.given_up and not child.stopping.is_set():
                child.paused, child.wanted = True, trio.Event()
                nursery.start_soon(self._end, child)
        for name in self._requests(START_SUFFIX):
            child = children.get(name)
            if child is None:
                self._add(name, nursery)
            elif child.stopping.is_set():
                child.returns = True
            else:
                child.wanted.set()

    def _requests(self, suffix: str) -> list[str]:
        """Delete the request files with this suffix, and return the node names in them."""
        names, found = [], list[Path]()
        with self._errors_reported("the requests to start or end nodes"):
            found += Path(self._config.base, RUN_NAME).glob(f"*{suffix}")
        for request in found:
            with self._errors_reported("a request to start or end a node"), contextlib.suppress(FileNotFoundError):
                request.unlink()  # a missing file means that the request was revoked
                names.append(request.name.removesuffix(suffix))
        return names

    def _add(self, name: str, nursery: trio.Nursery) -> None:
        """Start a chunk daemon that was added to the configuration, or a member that has moved to this host."""
        with self._errors_reported(f"{name} is not started"):
            node = local_nodes_only(load(self._file)).role(name)
            if isinstance(node, ChunkdConfig | MemberConfig):
                child = Child(node, self._command(node))
                self.children.append(child)
                nursery.start_soon(self._supervise, child)

    async def _remove(self, child: Child, nursery: trio.Nursery) -> None:
        """End a node that is `stopping`, and forget it."""
        await self._end(child)
        await child.ended.wait()
        self.children.remove(child)
        self._report(f"{child.name} has ended, as requested")
        if child.returns and not self._ending:
            self._add(child.name, nursery)

    async def _end_orphan(self, child: Child) -> None:
        """End the node's process if a killed supervisor left it behind. The process has received SIGTERM, but may still
        hold the node's folder and sockets, which a second process cannot open."""
        with self._errors_reported(f"an earlier process of {child.name}"):
            if (orphan := find_process(self._pid_file(child.name))) is None:
                return
            self._report(f"{child.name} of an earlier supervisor still runs and is ended first")
            for number, patience_s in ((signal.SIGTERM, self._config.timings.shutdown_s), (signal.SIGKILL, math.inf)):
                orphan.send_signal(number)
                if await ends_within(orphan, patience_s):
                    return

    async def _run_once(self, child: Child) -> End:
        """Start a child and wait until it ends."""
        pid_file = self._pid_file(child.name)
        child.was_ready = False
        if not child.stopping.is_set():
            child.wanted = trio.Event()
        try:
            child.process, ready = child.forked or self._start(child)
            child.forked = None
        except OSError as error:  # out of processes, memory or files: may work later
            await trio.lowlevel.checkpoint()
            return error
        self._log_event("started", node=child.name, pid=child.process.pid)
        with self._errors_reported(f"the pid file of {child.name}"):
            write_pid(pid_file, child.process.pid)
            if _is_writer(child):  # it must learn of a power cut
                sync_directory(self._run)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._wait_until_ready, child, ready)
                with trio.CancelScope() as child.waiting:
                    await wait_for_exit(child.process)
                nursery.cancel_scope.cancel()
            await child.log.flush()
            return child.process.returncode
        finally:
            child.was_ready |= is_ready(ready)
            os.close(ready)
            self._mark(child, READY_SUFFIX, there=False)
            with self._errors_reported(f"the pid file of {child.name}"):
                remove_pid(pid_file)

    async def _wait_until_ready(self, child: Child, ready: int) -> None:
        """Record that a child is ready, which fulfils earlier requests to start it."""
        await readable(ready)
        if is_ready(ready):
            child.was_ready, child.failure, child.failed_starts = True, "", 0
            self.changed.set()
            self._mark(child, READY_SUFFIX, there=True)
            if not child.stopping.is_set() and not child.paused:
                child.wanted = trio.Event()

    def _has_crashed(self, child: Child) -> bool:
        """Whether a child's last process did not end in order, under this supervisor or the one before."""
        if child.process is None:
            return self._follows_crash or os.path.lexists(self._pid_file(child.name))
        return child.process.returncode not in (RoleExit.DONE, RoleExit.AGAIN)

    def _start(self, child: Child, *, forks: bool = False) -> tuple[subprocess.Popen[bytes], int]:
        """Start a process; returns it, and the pipe to which it writes when it is ready. Raises OSError."""
        command = child.command
        child.follows_crash = self._has_crashed(child)
        variables = {CRASHED_VARIABLE: "1" if child.follows_crash else ""}
        announce_roles(role_of(one.node) for one in self.children)
        ready, ready_writer = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        kept = []
        if self._early.socket is not None and child.node in self._config.api[:1]:
            kept.append(self._early.socket.fileno())
            variables[KEPT_PORTS_VARIABLE] = json.dumps({self._early.listen: kept[0]})
        first_step = as_fork(command, ready_writer, kept, **variables) if forks else self._end_with_parent
        # Start the child in the main thread, because it ends with the thread that forks it. Give it its own process
        # group, so that only the supervisor gets Ctrl-C from the terminal.
        try:
            process = subprocess.Popen(  # noqa: S603 - our own modules
                command,
                stdin=subprocess.DEVNULL,
                stdout=child.log.open(),
                stderr=subprocess.STDOUT,
                cwd=self._config.base,
                env={**os.environ, **variables, READY_VARIABLE: str(ready_writer)},
                pass_fds=(ready_writer, *kept),
                process_group=0,
                preexec_fn=first_step,  # noqa: PLW1509 - beside other threads it only calls prctl
            )
        except OSError:
            os.close(ready)
            raise
        finally:
            os.close(ready_writer)
            if kept:
                self._early.close()
        return process, ready

    async def _end(self, child: Child) -> None:
        process = child.process
        if process is None or process.returncode is not None:
            return
        process.terminate()
        with move_on_after_running(self._config.timings.shutdown_s):
            if await wait_for_exit(process) == RoleExit.INTERNAL:  # it has given up its own stop
                self._log_event(STOP_FORCED, node=child.name)
            return
        self._log_event(STOP_FORCED, node=child.name)
        self._report(f"{child.name} did not end within {self._config.timings.shutdown_s:.0f} s and is killed")
        process.kill()
        with move_on_after_running(_KILLED_S):
            await wait_for_exit(process)

    def abandon_stuck(self) -> None:
        """Count a process as ended if all that is left of it is a thread that waits for a drive."""
        for child in self.children:
            if child.process and start_time(child.process.pid) is None and child.process.poll() is None:
                child.process.returncode = -signal.SIGKILL
                child.waiting.cancel()

    def log_file(self, name: str) -> Path:
        """The file with a node's log and other output."""
        return self._config.log_file(name)

    def _pid_file(self, name: str) -> Path:
        return self._run / f"{name}.pid"

    def _mark(self, child: Child, suffix: str, *, there: bool) -> None:
        file = self._run / (child.name + suffix)
        with self._errors_reported(file.name):
            file.touch() if there else file.unlink(missing_ok=True)

    def _report(self, text: str) -> None:
        self.changed.set()
        self._log_event(text)
        with contextlib.suppress(OSError):  # the terminal was closed
            self._say_to_person(text)

    def _log_event(self, event: str, **facts: object) -> None:
        with contextlib.suppress(OSError):  # the disk is full: supervision goes on without a log
            _log.info(event, **facts)

    @contextlib.contextmanager
    def _errors_reported(self, what: str) -> Iterator[None]:
        try:
            yield
        except (OSError, Refused) as error:
            self._report(f"{what}: {error.message if isinstance(error, Refused) else error}")
