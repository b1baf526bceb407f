"""Process management: the common startup of all nodes, children that exit with their supervisor, pid files and pidfds.

A child gets SIGTERM when the process that started it dies (prctl(2), PR_SET_PDEATHSIG), so a supervisor killed with -9
leaves nothing running.

A pid file contains one number, as `kill $(cat FILE)` and init scripts expect. The file NAME.since next to it contains
`pid start-time folder`. The start time (proc(5), stat field 22) distinguishes the process from a later process with the
same pid. The identity of the folder distinguishes the file from a copy.
"""

import contextlib
import ctypes
import os
import signal
from collections.abc import Callable, Collection
from pathlib import Path
from typing import NoReturn
lazy from argparse import ArgumentParser, Namespace

from cluster.disk import check_libc_result
from cluster.exit_codes import RoleExit
from cluster.installed import VERSION_REPLACED_MESSAGE, install_import_version_guard
from cluster.limits import GIB, MIB
from cluster.linux import libc, report_blocked_syscalls_as_enosys, resource
from cluster.log import configure, get_logger
from cluster.memory import memory_budget
from cluster.work_folder import folder_identity

CRASH_SIGNALS = tuple(one for one in signal.Signals if one.name in ("SIGSEGV", "SIGBUS", "SIGABRT", "SIGILL", "SIGFPE"))
"""The signals that indicate a crash. They are selected by name, because Windows lacks SIGBUS."""

_PR_SET_PDEATHSIG = 1
_PIDFD_OPEN = 434  # syscall number, equal on all architectures (Linux, scripts/syscall.tbl)
_SMALL_BUDGET_BYTES = 16 * MIB
_M_TRIM_THRESHOLD, _M_TOP_PAD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -2, -3, -8  # mallopt options from malloc.h
_MADV_DONTNEED, _MLOCK_ONFAULT = 4, 1  # constants from sys/mman.h

READY_VARIABLE = "TRILITH_READY_FD"
"""The environment variable with the file descriptor to which a node writes one byte once it is ready."""

CRASHED_VARIABLE = "TRILITH_AFTER_CRASH"
"""The environment variable that is set for a node or the supervisor if its previous process exited abnormally."""

EXTRAS_VARIABLE = "TRILITH_EXTRA_PROCESSES"
"""Environment variable in which the supervisor allows its only API process to start extra processes under load."""


def initialize_node(role: str, parser: ArgumentParser) -> Namespace:
    """Parse a node's command line, which always has `--config` and `--node`, and set up its logging and limits."""
    parser.add_argument("--config", required=True, type=Path, metavar="FILE", help="cluster.toml")
    parser.add_argument("--node", required=True, metavar="NAME", help="the node's name in cluster.toml")
    options = parser.parse_args()
    report_blocked_syscalls_as_enosys()
    configure(role, options.node)
    raise_open_files_limit()
    install_import_version_guard(_exit_for_restart)
    apply_memory_limit("api.steward" if role == "steward" else role)
    return options


def _exit_for_restart() -> NoReturn:
    """Exit immediately so that the supervisor restarts this node, which is safe for every role.

    Raising an exception instead could be mistaken for a failure of the work that triggered the import.
    """
    get_logger("process").warning("program_replaced", reason=VERSION_REPLACED_MESSAGE)
    os._exit(RoleExit.AGAIN)


def make_parent_death_hook(number: int = signal.SIGTERM) -> Callable[[], None]:
    """Return a `preexec_fn` that makes the child receive the signal `number` when this thread exits.

    The C function that it calls is looked up before the fork.
    """
    prctl = libc.prctl
    parent = os.getpid()

    def set_death_signal() -> None:
        prctl(_PR_SET_PDEATHSIG, number, 0, 0, 0)
        if os.getppid() != parent:  # the parent died between fork and prctl
            os._exit(1)

    return set_death_signal


def release_inherited_files(kept: Collection[int | None]) -> None:
    """In a fork, release all open files except the standard streams, the `kept` descriptors and the files in which the
    interpreter describes its code to `perf`.

    Each descriptor is pointed to /dev/null instead of being closed. Its owner does not know that it was released, and
    would otherwise write to the next file that gets the same number, which may be the database.
    """
    for_perf = f"/perf-{os.getpid()}.map", f"/jit-{os.getpid()}.dump"
    null = os.open(os.devnull, os.O_RDWR)
    for descriptor in {*map(int, os.listdir("/proc/self/fd"))} - {0, 1, 2, null, *kept}:
        with contextlib.suppress(FileNotFoundError):  # the descriptor of `listdir` is closed already
            if not os.readlink(f"/proc/self/fd/{descriptor}").endswith(for_perf):
                os.dup2(null, descriptor, inheritable=False)
    os.close(null)


def raise_open_files_limit() -> int:
    """Raise the open file limit to the hard limit and return it. The usual 1,024 are too few for a server."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    return most


def raise_malloc_mmap_threshold() -> None:
    """Make glibc reuse freed buffers of several MiB from now on, instead of faulting their pages in each time.

    glibc raises its thresholds automatically when a larger block is freed (mallopt(3), M_MMAP_THRESHOLD).
    """
    bytes(8 << 20)


def apply_memory_limit(role: str) -> None:
    """Set this process's memory budget. If the budget is small, also limit how much freed memory malloc retains."""
    memory_budget.configure_for_role(role)
    if memory_budget.host_bytes < GIB:
        use_single_malloc_arena()
        make_malloc_retain_freed_memory()


def make_malloc_retain_freed_memory() -> None:
    """Make malloc retain freed buffers, as far as the memory budget allows.

    New pages cost a page fault per 4 KiB, which is up to ten times the cost of copying the data.
    """
    kept = memory_budget.bytes_for_budget_share(1 / 16, 64 * MIB, MIB)
    with contextlib.suppress(AttributeError):  # C libraries other than glibc lack mallopt
        mallopt = libc.mallopt
        for option, value in ((_M_MMAP_THRESHOLD, kept // 2), (_M_TRIM_THRESHOLD, kept), (_M_TOP_PAD, kept // 16)):
            mallopt(option, value)


def minimize_memory_use() -> None:
    """Make a command keep few buffers, and return each large one to the system as soon as it is freed.

    This costs page faults, and is meant for a command that shares a small memory limit with a server.
    """
    memory_budget.own_bytes = min(memory_budget.own_bytes, _SMALL_BUDGET_BYTES)
    use_single_malloc_arena()
    with contextlib.suppress(AttributeError):  # C libraries other than glibc lack mallopt
        libc.mallopt(_M_MMAP_THRESHOLD, MIB // 4)  # a fixed value also ends glibc's automatic increases


def use_single_malloc_arena() -> None:
    """Make all threads share one malloc arena, because `release_freed_memory` cannot shrink per-thread arenas
    (mallopt(3))."""
    with contextlib.suppress(AttributeError):  # C libraries other than glibc lack mallopt
        libc.mallopt(_M_ARENA_MAX, 1)


def release_freed_memory() -> None:
    """Return freed memory to the system. Process startup leaves several MiB of freed memory behind."""
    with contextlib.suppress(AttributeError):  # C libraries other than glibc lack malloc_trim
        libc.malloc_trim(0)


def set_database_pages_locked(keeps: bool) -> None:
    """Start or stop locking in memory the metadata database pages that this process reads.

    With the pages locked, polls read no drive even if the kernel reclaims its caches. Without CAP_IPC_LOCK, only the
    first RLIMIT_MEMLOCK bytes of the file can be locked, and the other pages are cached as usual.
    """
    with contextlib.suppress(OSError, AttributeError), open("/proc/self/maps", "rb") as maps:
        for span, *_, path in [line.rstrip().split(maxsplit=5) for line in maps if line.endswith(b".mdb\n")]:
            start, stop = (int(one, 16) for one in span.split(b"-"))
            address, length = ctypes.c_void_p(start), ctypes.c_size_t(stop - start)
            if keeps:
                length.value = min(length.value, os.stat(path).st_size)
                advise = libc["madvise"]  # another module has set different argument types on `libc.madvise`
                advise(address, length, _MADV_DONTNEED)  # otherwise every page ever read would be locked
                if libc.mlock2(address, length, _MLOCK_ONFAULT) != 0:
                    length.value = min(length.value, resource.getrlimit(resource.RLIMIT_MEMLOCK)[0])
                    libc.mlock2(address, length, _MLOCK_ONFAULT)
            else:
                libc.munlock(address, length)


def notify_supervisor_ready() -> None:
    """Notify the supervisor, if there is one, that this process is ready. Later calls do nothing."""
    release_freed_memory()
    descriptor = os.environ.pop(READY_VARIABLE, "")
    if descriptor.isdecimal():
        with contextlib.suppress(OSError):  # the supervisor is dead, or a test set the variable to something else
            os.write(int(descriptor), b"1")
            os.close(int(descriptor))


def process_start_time(pid: int) -> int | None:
    """Return a process's start time in clock ticks since boot, or None if it does not exist or is a zombie."""
    fields = _read_proc_stat_fields(pid)
    return None if not fields or fields[0] in (b"Z", b"X") else int(fields[19])


def _read_proc_stat_fields(pid: int) -> list[bytes]:
    """Return the fields of /proc/PID/stat after the process name, or an empty list if there is no such process."""
    try:
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    # PermissionError occurs for another user's process if /proc is mounted with hidepid (proc(5)).
    except FileNotFoundError, ProcessLookupError, PermissionError:
        return []


def write_pid(file: Path, pid: int) -> None:
    """Write the pid file of a running process, atomically and without a sync."""
    for target, text in (
        (_start_time_file(file), f"{pid} {process_start_time(pid) or 0} {folder_identity(file.parent)}"),
        (file, f"{pid}"),
    ):
        temporary = target.with_name(f"{target.name}.tmp")
        temporary.write_text(f"{text}\n")
        temporary.replace(target)


def read_pid(file: Path) -> int | None:
    """Return the pid in a pid file, or None if that process has exited or the file was copied from another folder."""
    try:
        pid, (recorded, since, folder) = int(file.read_text()), _start_time_file(file).read_text().split()
        # The two files name different processes while they are being rewritten.
        is_own = (
            pid == int(recorded) and process_start_time(pid) == int(since) and folder == folder_identity(file.parent)
        )
    except FileNotFoundError, ValueError:
        return None
    return pid if is_own else None


def remove_pid(file: Path) -> None:
    """Remove a pid file, if it exists."""
    file.unlink(missing_ok=True)
    _start_time_file(file).unlink(missing_ok=True)


def _start_time_file(file: Path) -> Path:
    return file.with_suffix(".since")


def open_pidfd(pid: int) -> int:
    """Return a pidfd for a process (pidfd_open(2)). Raises ProcessLookupError if it is gone, or another OSError.

    Python builds for old systems, such as some from uv and conda, lack the function although the kernel has the call.
    """
    if hasattr(os, "pidfd_open"):
        return os.pidfd_open(pid)
    return check_libc_result(libc.syscall(_PIDFD_OPEN, pid, 0))


class ExternalProcess:
    """A handle for a process that is not a child of this one. It works without pidfds, which need Linux 5.3."""

    def __init__(self, pid: int) -> None:
        self._pid, self._since = pid, process_start_time(pid)

    def has_exited(self) -> bool:
        """Return whether the process has exited and closed its files. A zombie keeps them until its last thread
        exits."""
        fields = _read_proc_stat_fields(self._pid)
        return not fields or int(fields[19]) != self._since or (fields[0] in (b"Z", b"X") and int(fields[17]) <= 1)

    def send_signal(self, number: signal.Signals) -> bool:
        """Send a signal, and return False if the process has already exited. Raises PermissionError if not allowed."""
        with contextlib.suppress(ProcessLookupError):
            if not self.has_exited():
                os.kill(self._pid, number)
                return True
        return False


def find_process_by_pid_file(file: Path) -> ExternalProcess | None:
    """Return a handle for the running process that a pid file refers to, or None."""
    pid = read_pid(file)
    return None if pid is None else ExternalProcess(pid)
