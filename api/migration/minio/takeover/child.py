"""Runs a function in a forked child process, so that its modules, threads and memory do not stay in the supervisor."""

import atexit
import os
import signal
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from api.client.terminal import exit_on_error
from cluster.exit_codes import CommandExit
from cluster.process import make_parent_death_hook


@contextmanager
def run_in_child_process(function: Callable[[], object]) -> Iterator[Callable[[], int]]:
    """Run `function` in a child process, and yield a function that waits for the child's exit code.

    The child prints its errors in the same way as a command. It receives SIGTERM when the `with` block exits, and is
    killed if this process dies.
    """
    tie = make_parent_death_hook(signal.SIGKILL)
    # Python discards a signal that the child receives during the fork, so SIGTERM stays blocked until then.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    if (pid := os.fork()) == 0:
        code: int = CommandExit.REFUSED
        try:
            tie()
            atexit._clear()
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            code = _run_and_return_exit_code(function)
            atexit._run_exitfuncs()  # the exit handlers wait until all output is written
        finally:
            os._exit(code)

    def wait() -> int:
        end = os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        assert end is not None
        return end.si_status if end.si_code == os.CLD_EXITED else 128 + end.si_status

    try:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        yield wait
    finally:
        os.kill(pid, signal.SIGTERM)
        os.waitpid(pid, 0)


def _run_and_return_exit_code(function: Callable[[], object]) -> int:
    try:
        with exit_on_error():
            function()
    except SystemExit as ended:  # an early exit must not return 0, which means that the function completed
        return int(ended.code or CommandExit.INTERRUPTED)
    except BaseException:  # noqa: BLE001 - must not unwind into the parent's stack frames
        traceback.print_exc()
        return CommandExit.REFUSED
    return CommandExit.OK
