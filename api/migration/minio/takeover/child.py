"""Runs a function in a fork, so that the supervisor keeps none of its modules, threads and memory."""

import atexit
import os
import signal
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from api.client.terminal import reporting_errors
from cluster.exit_codes import CommandExit
from cluster.process import end_with_parent


@contextmanager
def forked(function: Callable[[], object]) -> Iterator[Callable[[], int]]:
    """Yields a function that waits for the child's exit code. The child prints its errors as a command does. It gets
    SIGTERM at the end of the context, and is killed together with this process."""
    tie = end_with_parent(signal.SIGKILL)
    if (pid := os.fork()) == 0:
        code: int = CommandExit.REFUSED
        try:
            tie()
            atexit._clear()
            code = _exit_code(function)
            atexit._run_exitfuncs()  # they wait for the last output
        finally:
            os._exit(code)

    def wait() -> int:
        end = os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        assert end is not None
        return end.si_status if end.si_code == os.CLD_EXITED else 128 + end.si_status

    try:
        yield wait
    finally:
        os.kill(pid, signal.SIGTERM)
        os.waitpid(pid, 0)


def _exit_code(function: Callable[[], object]) -> int:
    try:
        with reporting_errors():
            function()
    except SystemExit as ended:  # 0 must mean that the function has returned
        return int(ended.code or CommandExit.INTERRUPTED)
    except BaseException:  # noqa: BLE001 - the callers on the stack belong to the parent
        traceback.print_exc()
        return CommandExit.REFUSED
    return CommandExit.OK
