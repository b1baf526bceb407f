"""Prevents a running process from importing modules of a newly installed version.

A process imports some modules on first use, perhaps weeks after its start. If its packages were reinstalled in the
meantime, a server restarts and a command exits instead of importing, so neither mixes two versions. An installation is
detected by the modification time of a package's `__init__.py`. Only imports check that file, so an idle process pays
nothing.

Such a restart aborts the requests in progress, and that of the supervisor restarts all processes of the host. A
supervisor cannot always restart as an earlier version, so a downgrade needs a stopped host.
"""

import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NoReturn
lazy import subprocess

from cluster.exit_codes import CommandExit
from cluster.imports import lazy_imports

VERSION_REPLACED_MESSAGE = "another version was installed, so this process restarts"

# This package stands for all five Trilith packages in the version check, because they are installed together.
_OWN_PACKAGE = "cluster"
_INSTALL_S = 120  # how long a restarting process waits for the installation of the new version to finish


class VersionReplaced(Exception):
    """An import was refused because another version was installed after this process started.

    This is not an ImportError, which callers would mistake for a missing optional library.
    """


class _ImportGuard:
    """An import hook in `sys.meta_path` that calls `restart` if a package was reinstalled. It loads no modules."""

    def __init__(self, restart: Callable[[], NoReturn]) -> None:
        self.restart = restart
        self._times: dict[str, int] = {}
        self.record_package_install_times()

    def record_package_install_times(self) -> None:
        packages = {name for name in [*sys.modules] if "." not in name} - sys.stdlib_module_names
        self._times = {name: found for name in packages if (found := _package_mtime(name)) is not None} | self._times

    def find_spec(self, name: str, _path: object, _target: object = None) -> None:
        if (package := name.partition(".")[0]) not in sys.stdlib_module_names:
            for one in (_OWN_PACKAGE, package):
                if (found := _package_mtime(one)) is not None and self._times.setdefault(one, found) != found:
                    self.restart()

    def is_version_replaced(self) -> bool:
        return any(_package_mtime(name) not in (None, found) for name, found in [*self._times.items()])


def is_version_replaced() -> bool:
    """Return whether another version was installed since this process started. Always False without
    `install_import_version_guard`."""
    return any(one.is_version_replaced() for one in _installed_import_guards())


def record_package_install_times() -> None:
    """Record the installation times of all imported packages in the import guard. Call it before forking."""
    for one in _installed_import_guards():
        one.record_package_install_times()


def _installed_import_guards() -> list[_ImportGuard]:
    return [one for one in sys.meta_path if isinstance(one, _ImportGuard)]


def _package_mtime(package: str) -> int | None:
    """Return the modification time of an imported package's file: -1 if the file is gone, and None if unknown."""
    file = getattr(sys.modules.get(package), "__file__", None)
    try:
        return os.stat(file).st_mtime_ns if file else None
    except OSError as error:
        return -1 if isinstance(error, FileNotFoundError) else None


def install_import_version_guard(restart: Callable[[], NoReturn] | None) -> None:
    """Install a hook that calls `restart`, in the importing thread, instead of any import that would mix modules of two
    installed Trilith versions.

    Passing None removes the hook.
    """
    if restart is None:
        sys.meta_path[:] = [one for one in sys.meta_path if not isinstance(one, _ImportGuard)]
    # Reuse the import guard inherited through fork, because a new guard would scan all modules, which would copy memory
    # pages shared with the parent.
    elif inherited := _installed_import_guards():
        inherited[0].restart = restart
    else:
        sys.meta_path.insert(0, _ImportGuard(restart))


def run_like_a_command(main: Callable[[], object]) -> None:
    """Call `main` in the lazy import mode, and exit if an import would mix two installed versions."""
    install_import_version_guard(_exit_after_installation)
    with lazy_imports():
        main()


def _exit_after_installation() -> NoReturn:
    message = "another version of Trilith was installed while this command ran; check its effect, and run it again"
    sys.stderr.write(f"trilith: {message}\n")
    sys.exit(CommandExit.UNKNOWN)


@contextmanager
def restart_on_version_change() -> Iterator[None]:
    """Restart this process, after stopping its children, if an import would mix two installed versions.

    Such an import raises VersionReplaced, so that the children shut down cleanly. `reexec_process` then restarts the
    process. The pid file stays valid, so `trilith down` can find the process throughout.
    """

    def refuse() -> NoReturn:
        raise VersionReplaced(VERSION_REPLACED_MESSAGE)

    variables = {**os.environ}
    install_import_version_guard(refuse)
    try:
        yield
    except* VersionReplaced:
        with suppress(OSError):
            print(VERSION_REPLACED_MESSAGE, file=sys.stderr, flush=True)  # noqa: T201 - logging has already shut down
        os.environ.update(variables)
        reexec_process()
    finally:
        install_import_version_guard(None)


def reexec_process() -> NoReturn:
    """Execute this process's command line again under the same pid, as soon as the new installation works."""
    trial = [sys.executable, "-P", "-m", "api", "--help"]  # a module that exists in every release
    deadline = time.monotonic() + _INSTALL_S
    while time.monotonic() < deadline:
        with suppress(OSError, subprocess.CalledProcessError):
            subprocess.run(trial, capture_output=True, check=True)  # noqa: S603 - runs Trilith itself
            break
        time.sleep(1)
    os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])  # noqa: S606 - runs Trilith itself
