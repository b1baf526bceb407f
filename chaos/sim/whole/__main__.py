"""`python -P -m chaos.sim.whole` reads a `SeedRequest` from each line of its input, and prints each `SeedResult`.

It is a separate program because the simulated machine must replace parts of the standard library before trio and the
product are imported. It imports everything once, and runs each seed in a forked process.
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
lazy from cluster.disk import is_same_file

CPU_S_MAX, REAL_S_MAX = 300, 7200
"""The limits on the CPU time and the real time of one seed. A seed that takes longer is in an endless loop, or in a
call that really blocks."""

_flock, _poll, _set_handler = fcntl.flock, select.poll, signal.signal


def main() -> None:
    requests = sys.stdin
    faulthandler.enable()
    # Exit through KeyboardInterrupt, so that the seed's directory is removed.
    for number in (signal.SIGTERM, signal.SIGHUP):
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
    from chaos.sim.simulate_whole import SeedRequest, SeedResult
    from chaos.sim.whole.run import run_seed_and_exit
    from chaos.sim.whole.year import CONTINUE_EXIT_CODE

    _remove_abandoned_folders()
    for line in requests:
        request = msgspec.json.decode(line, type=SeedRequest)
        with _seed_directory(request.seed) as folder:
            code = CONTINUE_EXIT_CODE
            while code == CONTINUE_EXIT_CODE:
                shutil.rmtree(folder / "attic", ignore_errors=True)  # the files that an earlier process has removed
                ended, running = posix.pipe()
                if (child := posix.fork()) == 0:
                    _configure_seed_process()
                    run_seed_and_exit(request, folder)
                posix.close(running)
                code = _wait_for_seed_process(child, ended)
        if code:  # a kill is a failure too, because the kernel kills a process that leaks memory
            killed = f"was killed by another program, or for exceeding {CPU_S_MAX} s of CPU time"
            how = killed if code == -signal.SIGKILL else f"exited with code {code}"
            SeedResult(request.seed, broken=f"crash: the simulator {how}").print()
    posix._exit(0)  # skips the teardown of all modules, which would take half a second


def _wait_for_seed_process(child: int, exit_pipe: int) -> int:
    """Wait for the process of a seed, which closes the pipe `exit_pipe` when it exits, and return its exit code.

    On a signal, or if nobody reads the results any more, kill the process and raise KeyboardInterrupt.
    """
    poll = _poll()
    for descriptor in (exit_pipe, 1):
        poll.register(descriptor, 0)
    try:
        if exit_pipe not in dict(poll.poll()):
            raise KeyboardInterrupt
    finally:
        posix.close(exit_pipe)
        posix.kill(child, signal.SIGKILL)  # does not change the exit code if the process has already exited
        status = posix.waitpid(child, 0)[1]
    return posix.waitstatus_to_exitcode(status)


@contextmanager
def _seed_directory(seed: int, lock_flags: int = 0) -> Iterator[Path]:
    """Lock and yield the empty working directory of a seed, and remove it afterwards.

    A seed always uses the same path, because paths end up in messages, files and hashes. A second run of the same seed
    waits for the lock.
    """
    folder = Path(f"/dev/shm/trilith-seed-{seed}")  # noqa: S108 - the directory's owner is checked below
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
        if is_same_file(folder, lock):
            break
        posix.close(lock)
    try:
        for left in folder.iterdir():  # files left by a run that was killed
            shutil.rmtree(left)
        yield folder
    finally:
        shutil.rmtree(folder)
        posix.close(lock)


def _remove_abandoned_folders() -> None:
    """Remove the seed directories that killed runs have left in /dev/shm, to free their memory."""
    for name in posix.listdir("/dev/shm"):  # noqa: S108 - `_seed_directory` checks the owner
        if (seed := name.removeprefix("trilith-seed-")) != name and seed.isdecimal():
            with suppress(OSError), _seed_directory(int(seed), fcntl.LOCK_NB):
                pass


def _configure_seed_process() -> None:
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):  # only the parent process may stop a seed early
        _set_handler(number, signal.SIG_IGN)
    # Sets PR_SET_PDEATHSIG directly, so that this process is signalled when its parent dies. `make_parent_death_hook`
    # would use the simulated system calls.
    ctypes.CDLL(None).prctl(1, signal.SIGKILL, 0, 0, 0)
    resource.setrlimit(resource.RLIMIT_CPU, (CPU_S_MAX, CPU_S_MAX + 1))
    faulthandler.register(signal.SIGXCPU)
    faulthandler.dump_traceback_later(REAL_S_MAX, exit=True)
    ctypes.CDLL(None).prctl(78, 1, 4096, 0, 0)  # PR_FUTEX_HASH: the default is too small for a thousand waiting threads
    with suppress(OSError):  # thread switches are cheapest on one core and without preemption
        posix.sched_setaffinity(0, {ctypes.CDLL(None).sched_getcpu()})
        posix.sched_setscheduler(0, posix.SCHED_BATCH, posix.sched_param(0))


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):  # the parent command reports the interruption
        main()
