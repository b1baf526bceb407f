"""`python -P -m chaos.sim.whole`: reads a `Request` from each line of its input, and prints each `Result`.

The machine must replace parts of the standard library before trio and the product are imported, so this is a program
of its own. It imports everything once, and runs each seed in a fork.
"""

import ctypes
import faulthandler
import fcntl
import posix
import resource
import select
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

_flock, _poll, _set_handler = fcntl.flock, select.poll, signal.signal


def main() -> None:
    requests = sys.stdin
    faulthandler.enable()
    for number in (signal.SIGTERM, signal.SIGHUP):  # so that the folder of a seed is removed
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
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

    _remove_abandoned_folders()
    for line in requests:
        request = msgspec.json.decode(line, type=Request)
        with _folder_of(request.seed) as folder:
            ended, running = posix.pipe()
            if (child := posix.fork()) == 0:
                _limit_process()
                run_and_exit(request, folder)
            posix.close(running)
            code = _wait_for(child, ended)
        if code:  # also after a kill, because the kernel kills a product that leaks memory
            killed = f"was killed, by another program or after {CPU_S_MAX} s of CPU"
            how = killed if code == -signal.SIGKILL else f"ended with code {code}"
            Result(request.seed, broken=f"crash: the simulator {how}").print()
    posix._exit(0)  # freeing all modules would take half a second


def _wait_for(child: int, ended: int) -> int:
    """The exit code of a seed, whose end closes the pipe `ended`. Kills the seed and raises KeyboardInterrupt at a
    signal, and if nobody reads the results any more."""
    poll = _poll()
    for descriptor in (ended, 1):
        poll.register(descriptor, 0)
    try:
        if ended not in dict(poll.poll()):
            raise KeyboardInterrupt
    finally:
        posix.close(ended)
        posix.kill(child, signal.SIGKILL)  # it changes no exit code
        status = posix.waitpid(child, 0)[1]
    return posix.waitstatus_to_exitcode(status)


@contextmanager
def _folder_of(seed: int, lock_flags: int = 0) -> Iterator[Path]:
    """Paths get into messages, files and hashes, so a seed always has the same folder. A second run waits for it."""
    from cluster.disk import is_named

    folder = Path(f"/dev/shm/trilith-seed-{seed}")  # noqa: S108 - its owner is checked
    while True:
        folder.mkdir(mode=0o700, exist_ok=True)
        lock = posix.open(folder, posix.O_DIRECTORY | posix.O_NOFOLLOW)
        try:
            if posix.fstat(lock).st_uid != posix.geteuid():
                raise PermissionError(f"{folder} belongs to another user")
            _flock(lock, fcntl.LOCK_EX | lock_flags)
        except OSError:
            posix.close(lock)
            raise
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


def _remove_abandoned_folders() -> None:
    """Free the memory of the seeds of runs that were killed."""
    for name in posix.listdir("/dev/shm"):  # noqa: S108 - `_folder_of` checks the owner
        if (seed := name.removeprefix("trilith-seed-")) != name and seed.isdecimal():
            with suppress(OSError), _folder_of(int(seed), fcntl.LOCK_NB):
                pass


def _limit_process() -> None:
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):  # only the parent ends a seed early
        _set_handler(number, signal.SIG_IGN)
    ctypes.CDLL(None).prctl(1, signal.SIGKILL, 0, 0, 0)  # `end_with_parent` would call the simulated system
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
