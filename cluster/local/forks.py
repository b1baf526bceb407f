"""Starts roles as forks of this process, which then share the time and the memory of their imports.

A fork runs the program that this process has imported. So only the first process of a node is a fork, and a restart
executes the program that is installed by then.
"""

import atexit
import gc
import importlib
import os
import signal
import sys
import traceback
from collections.abc import Callable, Collection
from typing import NoReturn

from cluster.config import CHUNK_DAEMON, MEMBER, STEWARD
from cluster.exit_codes import RoleExit
from cluster.installed import note_packages
from cluster.process import READY_VARIABLE, end_with_parent, release_memory

_SHARED_ROLES = (CHUNK_DAEMON, MEMBER, STEWARD)
"""An API process imports its additional modules itself, while the members elect their leader."""

_NAMES_AHEAD = 15_000  # an API process interns fewer additional strings (measured)


def prepare_forks() -> bool:
    """Import what the roles share, and return whether this process can be forked. Call it outside of `trio.run`."""
    if len(os.listdir("/proc/self/task")) > 1:  # a lock that another thread holds would stay locked in the fork
        return False
    try:
        for role in _SHARED_ROLES:
            _import_main(role)
        importlib.import_module("setproctitle")
    except ImportError:  # the role then fails in its own process, with the reason in its log
        return False
    note_packages()
    _make_room_for_names()
    release_memory()
    return True


def as_fork(
    command: list[str], ready: int | None = None, kept: Collection[int] = (), /, **variables: str
) -> Callable[[], None]:
    """A `preexec_fn` that runs a `role_command` in the child, in place of the exec. Like `end_with_parent`, it ends the
    child with this thread. `ready` is the pipe for `notify_ready`. The child also inherits the `kept` descriptors.
    The `variables` are added to its environment."""
    tie = end_with_parent()

    def run() -> NoReturn:
        code: int = RoleExit.INTERNAL
        try:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            tie()
            _leave_parent(command, ready, kept)
            os.environ.update(variables)
            code = _import_main(sys.argv[0])()
            atexit._run_exitfuncs()
        except BaseException:  # noqa: BLE001 - the callers on the stack belong to the parent
            traceback.print_exc()
        finally:
            os._exit(code)

    return run


def _make_room_for_names() -> None:
    """Let Python's table of interned strings grow now if it is nearly full. Otherwise each process that goes on to
    import modules or to parse paths builds a table of its own, of 2 MiB. A freed string still uses up its place."""
    for number in range(_NAMES_AHEAD):
        sys.intern(str(number))


def _leave_parent(command: list[str], ready: int | None, kept: Collection[int]) -> None:
    """Give this process the descriptors, signals and command line that it would have after an exec."""
    from setproctitle import setproctitle

    # These include the supervisor's lock, and the pipe whose end lets `Popen` return in the parent.
    for descriptor in {*map(int, os.listdir("/proc/self/fd"))} - {0, 1, 2, ready, *kept}:
        os.closerange(descriptor, descriptor + 1)  # the descriptor of the listing is closed already
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them, and `Popen` has undone that
        signal.signal(number, signal.SIG_IGN)
    if ready is not None:
        os.environ[READY_VARIABLE] = str(ready)
    atexit._clear()
    sys.stdout, sys.stderr = sys.__stdout__, sys.__stderr__
    sys.orig_argv, sys.argv = command, command[command.index("-m") + 1 :]
    setproctitle(" ".join(command))


def _import_main(role: str) -> Callable[[], int]:
    """A collection writes to each object that it visits, and so copies the shared pages. It skips frozen objects."""
    gc.disable()
    try:
        main: Callable[[], int] = importlib.import_module(f"{role}.__main__").main
    finally:
        gc.freeze()
        gc.enable()
    return main
