"""Reads the lists in /proc/PID of a running process, whose entries may vanish between the listing and the read."""

import os
from contextlib import suppress
from pathlib import Path


def open_files(pid: int) -> list[str]:
    """The targets of a process's descriptors: paths, and names such as `socket:[1234]` (proc_pid_fd(5))."""
    found = []
    for number in os.listdir(f"/proc/{pid}/fd"):
        with suppress(FileNotFoundError):
            found.append(os.readlink(f"/proc/{pid}/fd/{number}"))
    return found


def children_of(pid: int) -> list[int]:
    """The children of all threads of a process (proc_tid_children(5))."""
    found = []
    for thread in os.listdir(f"/proc/{pid}/task"):
        with suppress(FileNotFoundError, ProcessLookupError):
            found += map(int, Path(f"/proc/{pid}/task/{thread}/children").read_text().split())
    return found
