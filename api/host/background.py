"""Starts a host in the background, and restarts or stops a host that runs in another process. All functions block."""

import contextlib
import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from copy import replace
from pathlib import Path
from typing import IO

import trio

from api.client.endpoint import local_root_connection_settings
from api.client.terminal import print_message
from api.host.folders.folder_set import HANG_TIMEOUT_S
from api.host.foreground import READY_TIMEOUT_S
from api.host.spec import APPLY_VARIABLE, HostSpec
from cluster.config import FILE_NAME, load
from cluster.disk import free_bytes
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.identity import file_version
from cluster.limits import MIB, Timings
from cluster.local.address import find_local_address_and_nodes
from cluster.local.endpoints import ENDPOINTS_FILE, read_endpoints
from cluster.local.exits import wait_for_external_process_exit
from cluster.local.hosts import is_reachable_by_other_hosts, own_host_address, read_address_change
from cluster.local.listed_hosts import AUTOJOIN_FILE
from cluster.local.public import has_own_client_facing_ca, name_constraint_advice
from cluster.local.role_logs import parse_last_log_line
from cluster.local.stderr_echo import DETACHED_VARIABLE
from cluster.local.supervisor import (
    LOG_FILE,
    OUTPUT_FILE,
    PID_FILE,
    RUN_NAME,
    STOP_FORCED,
    already_running_error,
    remove_new_folders_on_failure,
    supervisor_pid,
)
from cluster.process import ExternalProcess, find_process_by_pid_file, read_pid
from cluster.work_folder import has_running_supervisor, persistent_cluster_folder, work_folder_if_running
from trilith._client.http import HttpClient, decode
lazy from api.host.new_address import record_address_change
lazy from api.operator.schema import StatusFacts

_STATUS_TIMEOUT_S = 10.0  # how long `trilith down` waits for the cluster status
_LOCK_RELEASE_S = 2.0  # how long the threads of a killed supervisor may still hold its lock
_UNKNOWN_IMPACT_WARNING = "it is not known whether the cluster can keep working without this host"


def start_supervisor_detached(spec: HostSpec) -> None:
    """Start the supervisor in a new session, and wait for its endpoints file. Ctrl-C during the wait terminates it.

    Raises CalledProcessError with the supervisor's output if the supervisor exits. Raises Refused (AlreadyRunning) if
    the host runs already, and Unavailable (NotReady) if the start takes longer than `READY_TIMEOUT_S`.
    """
    folder = spec.folder
    spec = replace(spec, apply_file=spec.apply_file or os.environ.get(APPLY_VARIABLE) or None)
    # Refuse now, before the output file of a running supervisor is overwritten.
    if _is_running(folder):
        raise already_running_error(folder)
    with remove_new_folders_on_failure(folder):
        _start_supervisor_and_wait(spec)


def _is_running(folder: Path) -> bool:
    """Return whether a supervisor has the folder's lock. Waits for the lock of a supervisor that was just killed."""
    deadline = time.monotonic() + _LOCK_RELEASE_S
    while has_running_supervisor(work_folder_if_running(folder)):
        if supervisor_pid(folder) is not None or time.monotonic() > deadline:
            return True
        time.sleep(0.02)
    return False


def _start_supervisor_and_wait(spec: HostSpec) -> None:
    folder = spec.folder
    with _open_output_file(folder) as sink:
        process = subprocess.Popen(  # noqa: S603 - runs Trilith itself
            spec.command(),
            stdin=subprocess.DEVNULL,
            stdout=sink,
            stderr=sink,
            env=os.environ | {DETACHED_VARIABLE: "1"},
            start_new_session=True,
        )
        deadline = time.monotonic() + READY_TIMEOUT_S
        try:
            while time.monotonic() < deadline and process.poll() is None:
                live = work_folder_if_running(folder)
                if read_pid(live / RUN_NAME / PID_FILE) == process.pid and (live / ENDPOINTS_FILE).exists():
                    return
                time.sleep(0.05)
        except KeyboardInterrupt:
            process.terminate()
            process.wait()
            raise
        text = os.pread(sink.fileno(), MIB, 0).decode(errors="replace").strip()
    if process.returncode is not None:
        raise subprocess.CalledProcessError(process.returncode, "up", text)
    raise Unavailable(
        "NotReady",
        f"the cluster is not ready after {READY_TIMEOUT_S:.0f} s and still starting; `trilith down {folder}` stops it; "
        f"logs are in {folder / RUN_NAME}{': ' + text if text else ''}",
    )


def _open_output_file(folder: Path) -> IO[bytes]:
    """Open the file that receives the output of a detached supervisor, or a temporary file if the drive is full or
    read-only."""
    with contextlib.suppress(OSError):
        (run := folder / RUN_NAME).mkdir(mode=0o700, parents=True, exist_ok=True)
        if free_bytes(run) >= MIB:
            return (run / OUTPUT_FILE).open("w+b")
    return tempfile.TemporaryFile()


def change_host_address(folder: Path, new: str | None, peers: tuple[str, ...], *, detach: bool) -> bool:
    """Record a new address for this host, or new addresses of its peers, if any are given.

    If the host is running, wait until it has restarted with the new addresses, and return True. Raises Refused if
    `record_address_change` rejects an address, and Unavailable (NotReady) if the restart takes too long.
    """
    if new is None and not peers:
        return False
    config, pid_file = load(folder / FILE_NAME), folder / RUN_NAME / PID_FILE
    if read_pid(pid_file) == os.getpid():  # the supervisor has re-executed itself with its original options
        return False
    if (
        not peers
        and new == (find_local_address_and_nodes(config)[0] or own_host_address(config))
        and read_address_change(config) is None
    ):
        return False
    started = file_version(pid_file)
    has_changed = record_address_change(config, new, peers)
    if has_changed and new and config.s3.public_listen:
        if not has_own_client_facing_ca(tls := config.path(config.identity.tls)):
            print_message(
                f"if clients connect directly to {new}, add that name to your certificate and install it with "
                "`trilith certificate set`"
            )
        elif advice := name_constraint_advice(tls, [new]):
            print_message(advice)
    deadline = time.monotonic() + READY_TIMEOUT_S
    while (has_changed or detach) and read_pid(pid_file) is not None:
        if (not has_changed or file_version(pid_file) != started) and (folder / ENDPOINTS_FILE).exists():
            return True
        if time.monotonic() > deadline:
            raise Unavailable("NotReady", f"this host has not restarted yet; logs are in {pid_file.parent}")
        time.sleep(0.05)
    return False


def refuse_if_cluster_running(folder: Path) -> None:
    """Check that the cluster is not running.

    Raises Refused (AlreadyRunning) otherwise, with a message that points to the command that adds a disk to a running
    cluster.
    """
    if _is_running(folder):
        error = already_running_error(folder)
        raise Refused(error.code, f"{error.message}; to add a disk to a running cluster, use `trilith disk add`")


def warning_before_host_stop(folder: Path) -> str:
    """Return a warning if the rest of the cluster needs this host, or else the empty string.

    A cluster without a leader serves nothing anyway, so it gets no warning.
    """
    if not _is_multi_host_folder(folder):
        return ""
    try:
        with HttpClient(
            local_root_connection_settings(load(folder / FILE_NAME), read_endpoints(folder).operator),
            timeout_s=_STATUS_TIMEOUT_S,
        ) as client:
            facts = decode(client.call("GET", "/status", repeatable=False), StatusFacts)
    except TrilithError, OSError:
        return _UNKNOWN_IMPACT_WARNING if has_running_supervisor(work_folder_if_running(folder)) else ""
    if len(facts.hosts) == 1 or facts.leader is None:
        return ""
    if (host := facts.own_host) is None or host.needed is None:
        return _UNKNOWN_IMPACT_WARNING
    return host.needed and f"the cluster needs this host: {host.needed}"


def stop_cluster(folder: Path) -> str:
    """Stop the supervisor of a cluster folder, and wait until it has exited.

    Returns a sentence that says what has stopped, or "" if no supervisor is running. Prints a warning for each process
    that did not shut down cleanly. Raises Unavailable (StillRunning) if the supervisor does not exit, or cannot be
    reached.
    """
    if (supervisor := find_process_by_pid_file(pid_file := _wait_for_pid_file(folder))) is None:
        return ""
    timeout_s, autojoin = 3 * _shutdown_timeout_s(folder) + 10, _find_autojoin_process(folder)
    with _collect_killed_process_names(
        logs := Path(persistent_cluster_folder(str(pid_file.parent.parent)), RUN_NAME)
    ) as forced:
        supervisor.send_signal(signal.SIGTERM)
        for name, process in (("the supervisor", supervisor), ("`trilith autojoin`", autojoin)):
            if process is not None and not trio.run(wait_for_external_process_exit, process, timeout_s):
                raise Unavailable("StillRunning", f"{name} has not exited after {timeout_s:.0f} s; see {logs}")
    for name in forced:
        print_message(f"warning: {name} did not shut down cleanly, and was killed; see {logs / name}.log")
    if _is_multi_host_folder(folder):
        return f"the nodes of this host in {folder} have stopped; other hosts are not stopped"
    return f"the cluster in {folder} has stopped"


def _find_autojoin_process(folder: Path) -> ExternalProcess | None:
    with contextlib.suppress(OSError):  # the drive has failed
        return find_process_by_pid_file(folder / RUN_NAME / AUTOJOIN_FILE)
    return None


@contextlib.contextmanager
def _collect_killed_process_names(logs: Path) -> Iterator[list[str]]:
    """Yield a list that, after the context exits, names the processes that had to be killed during the context.

    The names come from the supervisor's log, so the list stays empty if the drive of that log is not writable.
    """
    names, size = list[str](), 0
    with contextlib.suppress(OSError):
        size = (logs / LOG_FILE).stat().st_size
    yield names
    with contextlib.suppress(OSError), (logs / LOG_FILE).open("rb") as log:
        log.seek(size)
        names += [str(one["node"]) for one in map(parse_last_log_line, log) if one.get("event") == STOP_FORCED]


def _wait_for_pid_file(folder: Path) -> Path:
    """Return the path of the supervisor's pid file.

    A supervisor locks its folder a moment before it writes that file, so wait for the file if the folder is locked.
    """
    deadline = time.monotonic() + 2 * HANG_TIMEOUT_S
    while (
        has_running_supervisor(live := work_folder_if_running(folder)) and read_pid(live / RUN_NAME / PID_FILE) is None
    ):
        if time.monotonic() > deadline:
            cause = (
                "it runs in another container or on another host, or it is still starting and waiting for a drive. "
                f"If it is Trilith 0.2.0 or earlier, send SIGTERM to the process in {live / RUN_NAME / PID_FILE}"
            )
            raise Unavailable("StillRunning", f"a process uses {folder}, and cannot be stopped from here: {cause}")
        time.sleep(0.05)
    return live / RUN_NAME / PID_FILE


def _is_multi_host_folder(folder: Path) -> bool:
    try:
        return is_reachable_by_other_hosts(load(folder / FILE_NAME))
    except Refused:
        return False


def _shutdown_timeout_s(folder: Path) -> float:
    """Return the configured `shutdown_s`, or the default if the configuration is invalid, so that stopping still
    works."""
    try:
        return load(folder / FILE_NAME).timings.shutdown_s
    except Refused:
        return Timings().shutdown_s


def wait_until(condition: Callable[[], bool], timeout_s: float, pause_s: float = 0.05) -> bool:
    """Poll the condition, and return whether it was met in time. Time in which the machine is frozen is not counted."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        if (left_s := deadline - time.monotonic()) < 0:
            return False
        time.sleep(pause_s)
        deadline = time.monotonic() + left_s - pause_s
    return True
