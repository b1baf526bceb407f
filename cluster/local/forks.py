"""Starts nodes as forks of this process, so that they share the time and the memory of their imports.

A fork runs the version that this process has imported. Only the first process of a node is therefore a fork; a restart
executes whichever version is installed at that time.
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

lazy from setproctitle import setproctitle

from cluster.config import CHUNK_DAEMON, MEMBER, STEWARD
from cluster.exit_codes import RoleExit
from cluster.installed import record_package_install_times
from cluster.process import READY_VARIABLE, make_parent_death_hook, release_freed_memory, release_inherited_files

_SHARED_ROLES = (CHUNK_DAEMON, MEMBER, STEWARD)
"""The roles whose modules are imported before forking.

An API process imports its additional modules after the fork, while the members elect their leader.
"""


def preload_modules_for_fork() -> bool:
    """Import the modules that nodes share, and return whether this process can be forked. Call it outside
    `trio.run`."""
    if len(os.listdir("/proc/self/task")) > 1:  # a lock that another thread holds would stay locked in the fork
        return False
    try:
        for role in _SHARED_ROLES:
            _import_main(role)
        importlib.import_module("setproctitle")
    except ImportError:  # after a failed import, the node fails in its own process and logs the reason there
        return False
    record_package_install_times()
    release_freed_memory()
    return True


def make_in_fork_node_runner(
    command: list[str], ready: int | None = None, kept: Collection[int] = (), /, **variables: str
) -> Callable[[], None]:
    """Return a `preexec_fn` that runs a `role_command` directly in the forked child, without an exec.

    As with `make_parent_death_hook`, the child is terminated when this thread exits. `ready` is the pipe for
    `notify_supervisor_ready`. The child also inherits the `kept` descriptors, and `variables` are added to its
    environment.
    """
    tie = make_parent_death_hook()

    def run() -> NoReturn:
        code: int = RoleExit.INTERNAL
        try:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            tie()
            _reset_as_after_exec(command, ready, kept)
            os.environ.update(variables)
            code = _import_main(sys.argv[0])()
            atexit._run_exitfuncs()
        except BaseException:  # noqa: BLE001 - must not unwind into the parent's stack frames
            traceback.print_exc()
        finally:
            os._exit(code)

    return run


def _reset_as_after_exec(command: list[str], ready: int | None, kept: Collection[int]) -> None:
    """Give this process the descriptors, signals and command line that it would have after an exec."""
    # The released files include the supervisor's lock, and the pipe whose closing lets `Popen` return in the parent.
    release_inherited_files({ready, *kept})
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # `Popen` has reset these signals, which Python normally ignores
        signal.signal(number, signal.SIG_IGN)
    if ready is not None:
        os.environ[READY_VARIABLE] = str(ready)
    atexit._clear()
    sys.stdout, sys.stderr = sys.__stdout__, sys.__stderr__
    sys.orig_argv, sys.argv = command, command[command.index("-m") + 1 :]
    setproctitle(" ".join(command))


def _import_main(role: str) -> Callable[[], int]:
    """Import a role's `main` function, then freeze the garbage collector's objects.

    A garbage collection writes to each object that it visits, which would copy the pages shared between forks. Frozen
    objects are skipped.
    """
    gc.disable()
    try:
        main: Callable[[], int] = importlib.import_module(f"{role}.__main__").main
    finally:
        gc.freeze()
        gc.enable()
    return main
