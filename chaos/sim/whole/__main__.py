"""`python -P -m chaos.sim.whole`: reads a `Request` from each line of its input, and prints each `Result`.

The machine must replace parts of the standard library before trio and the product are imported, so this is a program
of its own. It imports everything once, and runs each seed in a fork.
"""

import ctypes
import faulthandler
import fcntl
import posix
import resource
import shutil
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec

from chaos.sim.machine import files, sockets, threads

CPU_S_MAX, REAL_S_MAX = 300, 7200
"""A seed that takes longer is in an endless loop, or in a call that really blocks."""

_flock = fcntl.flock


def main() -> None:
    requests = sys.stdin
    faulthandler.enable()
    threads.install()
    files.install()
    sockets.install()
    from chaos.sim.machine import databases, event_loop, programs
    from chaos.sim.whole import product

    event_loop.install()
    databases.install()
    product.import_libraries()
    programs.install()
    product.install()
    from chaos.sim.simulate_whole import Request, Result
    from chaos.sim.whole.run import run_and_exit

    for line in requests:
        request = msgspec.json.decode(line, type=Request)
        with _folder_of(request.seed) as folder:
            if (child := posix.fork()) == 0:
                _limit_process()
                run_and_exit(request, folder)
            code = posix.waitstatus_to_exitcode(posix.waitpid(child, 0)[1])
        if code:
            Result(request.seed, broken=f"crash: the simulator ended with code {code}").print()
    posix._exit(0)  # freeing all modules would take half a second


@contextmanager
def _folder_of(seed: int) -> Iterator[Path]:
    """Paths get into messages, files and hashes, so a seed always has the same folder. A second run waits for it."""
    from cluster.disk import is_named

    folder = Path(f"/dev/shm/trilith-seed-{seed}")  # noqa: S108 - its owner is checked
    while True:
        folder.mkdir(mode=0o700, exist_ok=True)
        lock = posix.open(folder, posix.O_DIRECTORY | posix.O_NOFOLLOW)
        if posix.fstat(lock).st_uid != posix.geteuid():
            raise PermissionError(f"{folder} belongs to another user")
        _flock(lock, fcntl.LOCK_EX)
        if is_named(folder, lock):
            break
        posix.close(lock)
    try:
        for left in folder.iterdir():  # by a run that was killed
            shutil.rmtree(left)
        yield folder
    finally:
        shutil.rmtree(folder)
        posix.close(lock)


def _limit_process() -> None:
    resource.setrlimit(resource.RLIMIT_CPU, (CPU_S_MAX, CPU_S_MAX + 1))
    faulthandler.register(signal.SIGXCPU)
    faulthandler.dump_traceback_later(REAL_S_MAX, exit=True)
    ctypes.CDLL(None).prctl(78, 1, 4096, 0, 0)  # PR_FUTEX_HASH: the default is too small for a thousand waiting threads
    with suppress(OSError):  # a switch is cheapest on one core, and if the woken thread does not preempt the other
        posix.sched_setaffinity(0, {ctypes.CDLL(None).sched_getcpu()})
        posix.sched_setscheduler(0, posix.SCHED_BATCH, posix.sched_param(0))


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):  # the command that has started this program reports it
        main()
