"""The cores and the memory that this machine or container may use (cgroups(7))."""

import os
from contextlib import suppress
from pathlib import Path

_CGROUP = Path("/sys/fs/cgroup")


def cores() -> float:
    """The cores of this process, or the container's CPU quota if that is lower."""
    found = float(os.process_cpu_count() or 1)
    with suppress(OSError, ValueError):  # no quota
        quota, period = map(int, (_CGROUP / "cpu.max").read_text().split())
        found = min(found, quota / period)
    return found


def memory_bytes() -> int:
    """The machine's memory, or the container's limit if that is lower."""
    found = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    with suppress(OSError, ValueError):  # no limit
        found = min(found, int((_CGROUP / "memory.max").read_text()))
    return found
