"""Keeps the modules of a newly installed version out of a running process.

A process imports some modules at their first use, perhaps weeks after its start. If its packages were installed again
meanwhile, the process restarts in place of that import, and so runs one version as a whole. An installation shows in
the time of a package's `__init__.py`. Only an import looks at that file, so this costs nothing at rest.
"""

import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NoReturn

REPLACED = "another version was installed, so this process restarts"

_OWN = "cluster"  # our five packages are installed together
_INSTALL_S = 120  # how long a restart waits for an installation to end


class ProgramReplaced(Exception):
    """An import was refused. It is no ImportError, which would pass for a missing optional library."""


class _Guard:
    """An entry of `sys.meta_path` that finds no module itself."""

    def __init__(self, restart: Callable[[], NoReturn]) -> None:
        self.restart = restart
        self._times: dict[str, int] = {}
        self.note_packages()

    def note_packages(self) -> None:
        packages = {name for name in [*sys.modules] if "." not in name} - sys.stdlib_module_names
        self._times = {name: found for name in packages if (found := _installed_at(name)) is not None} | self._times

    def find_spec(self, name: str, _path: object, _target: object = None) -> None:
        if (package := name.partition(".")[0]) not in sys.stdlib_module_names:
            for one in (_OWN, package):
                if (found := _installed_at(one)) is not None and self._times.setdefault(one, found) != found:
                    self.restart()

    def is_replaced(self) -> bool:
        return any(_installed_at(name) not in (None, found) for name, found in [*self._times.items()])


def is_replaced() -> bool:
    """Whether a new process would run another version than this process. False without `guard_imports`."""
    return any(one.is_replaced() for one in _guards())


def note_packages() -> None:
    """Let the guard know all imported packages, before forks inherit it."""
    for one in _guards():
        one.note_packages()


def _guards() -> list[_Guard]:
    return [one for one in sys.meta_path if isinstance(one, _Guard)]


def _installed_at(package: str) -> int | None:
    """The time of an imported package's file: -1 if the file is gone, and None if the time is unknown."""
    file = getattr(sys.modules.get(package), "__dict__", {}).get("__file__")  # an attribute would load a lazy module
    try:
        return os.stat(file).st_mtime_ns if file else None
    except OSError as error:
        return -1 if isinstance(error, FileNotFoundError) else None


def guard_imports(restart: Callable[[], NoReturn] | None) -> None:
    """Call `restart`, in the importing thread, in place of an import that would mix versions. None ends that."""
    if restart is None:
        sys.meta_path[:] = [one for one in sys.meta_path if not isinstance(one, _Guard)]
    elif inherited := _guards():  # in a fork, a look at all modules would copy the shared pages with their names
        inherited[0].restart = restart
    else:
        sys.meta_path.insert(0, _Guard(restart))


@contextmanager
def restarting_if_replaced() -> Iterator[None]:
    """For a process with children. Such an import raises ProgramReplaced, so that the children end in order. Then
    `execute_again` follows. The pid file stays valid, so `trilith down` finds the process throughout."""

    def refuse() -> NoReturn:
        raise ProgramReplaced(REPLACED)

    variables = {**os.environ}
    guard_imports(refuse)
    try:
        yield
    except* ProgramReplaced:
        with suppress(OSError):
            print(REPLACED, file=sys.stderr, flush=True)  # noqa: T201 - the log has ended
        os.environ.update(variables)
        execute_again()
    finally:
        guard_imports(None)


def execute_again() -> NoReturn:
    """Execute this process's command line under the same pid, as soon as the installed program works."""
    import subprocess  # a role would keep it in memory

    trial = [sys.executable, "-P", "-m", "api", "--help"]  # every release has this role
    deadline = time.monotonic() + _INSTALL_S
    while time.monotonic() < deadline:
        with suppress(OSError, subprocess.CalledProcessError):
            subprocess.run(trial, capture_output=True, check=True)  # noqa: S603 - ourselves
            break
        time.sleep(1)
    os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])  # noqa: S606 - ourselves
