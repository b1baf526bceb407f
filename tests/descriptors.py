"""Finds the file descriptors that a test leaves open.

Their number would not tell: the garbage collector closes those of earlier tests at any moment, and a daemon's upkeep
opens files for a moment.
"""

import os
from collections.abc import Callable
from contextlib import suppress

from tests.folders import wait_removed


def watch_descriptors() -> Callable[[], list[str]]:
    """Return a function that names the files which this process has opened since this call and not yet closed."""
    wait_removed()  # those threads open folders
    before = _descriptors()
    return lambda: sorted(name for _, _, name in _descriptors() - before)


def _descriptors() -> set[tuple[str, int, str]]:
    found = set()
    for number in os.listdir("/proc/self/fd"):
        path = f"/proc/self/fd/{number}"
        with suppress(FileNotFoundError):  # the descriptor was closed meanwhile, as the listing's own always is
            found.add((number, os.stat(path).st_ino, os.readlink(path)))
    return found
