"""The CPU cores and memory available to this process: the machine's, or less if its cgroups set a limit
(cgroups(7))."""

import math
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from cluster.volumes import unescape_mount_path

_PROCESS = Path("/proc/self")

_SHOWN_SHARE = 0.99
"""A total in /proc/meminfo is a limit below this share of the machine's memory, which a balloon may be changing."""


def available_cores() -> float:
    """Return the number of cores that this process may use, or its CPU quota if that is lower."""
    found = float(os.process_cpu_count() or 1)
    for group in _cgroup_folders("cpu"):
        words = _read_cgroup_values(group, "cpu.max") or _read_cgroup_values(
            group, "cpu.cfs_quota_us"
        ) + _read_cgroup_values(group, "cpu.cfs_period_us")
        if len(words) == 2 and words[0].isdecimal():  # `max` and -1 mean no quota
            found = min(found, int(words[0]) / int(words[1]))
    return found


def available_cores_rounded_up() -> int:
    """Return the available cores rounded up, which is how many threads or processes can compute in parallel."""
    return math.ceil(available_cores())


def memory_bytes() -> int:
    """Return the cgroup memory limit if there is one, and otherwise the machine's memory."""
    return memory_limit() or _physical_memory_bytes()


def memory_limit() -> int | None:
    """Return the lowest cgroup memory limit in bytes, or None if no limit is below the machine's memory.

    `memory.high` counts as a limit, because the kernel throttles processes above it almost to a halt. So does the total
    in /proc/meminfo: in an LXC container, as on Proxmox, LXCFS shows there the limit of a cgroup that is not visible.
    """
    found = (
        [str(total)]
        if (total := _meminfo_bytes("MemTotal")) and total < _SHOWN_SHARE * _physical_memory_bytes()
        else []
    )
    for group in _cgroup_folders("memory"):
        found += _read_cgroup_values(group, "memory.max") + _read_cgroup_values(group, "memory.high")
        # Cgroup v1 also reports the limits of ancestors that are not visible.
        if own := _read_cgroup_values(group, "memory.limit_in_bytes"):
            found += [*own, _read_memory_stat(group).get("hierarchical_memory_limit", "")]
    return min((int(word) for word in found if word.isdecimal() and int(word) < _physical_memory_bytes()), default=None)


def unreclaimable_memory_bytes() -> int:
    """Return the memory of this process's cgroup that the kernel cannot reclaim without swap."""
    statistics = next(filter(None, map(_read_memory_stat, _cgroup_folders("memory"))), {})
    return sum(int(statistics.get(name, 0)) for name in ("rss", "anon", "shmem", "sock"))


def is_memory_nearly_exhausted() -> bool:
    """Return whether little memory is left for the page cache, which also holds the executable code."""
    available, total = _meminfo_bytes("MemAvailable"), _meminfo_bytes("MemTotal") or _physical_memory_bytes()
    is_machine_full = available is not None and available < 0.1 * total
    return is_machine_full or unreclaimable_memory_bytes() > 0.75 * (memory_limit() or math.inf)


def _meminfo_bytes(name: str) -> int | None:
    found = re.search(rf"^{name}: *(\d+)", _read_text_or_empty(_PROCESS.with_name("meminfo")), re.MULTILINE)
    return 1024 * int(found[1]) if found else None


def _read_memory_stat(group: Path) -> dict[str, str]:
    words = _read_cgroup_values(group, "memory.stat")
    return dict(zip(words[::2], words[1::2], strict=False))


def _physical_memory_bytes() -> int:
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def _cgroup_folders(controller: str) -> Iterator[Path]:
    """Yield the folders of this process's cgroup and of all its visible ancestors, for one controller."""
    entries = (line.split(":", 2) for line in _read_text_or_empty(_PROCESS / "cgroup").splitlines())
    paths = {name: Path(path) for _, names, path in entries for name in names.split(",")}
    kind, own = ("cgroup", paths[controller]) if controller in paths else ("cgroup2", paths.get(""))
    if own is None:
        return
    for line in _read_text_or_empty(_PROCESS / "mountinfo").split("\n"):
        mount, is_of_kind, options = line.partition(f" - {kind} ")
        if is_of_kind and (kind == "cgroup2" or controller in options.split(",")):
            root, mount_point = map(unescape_mount_path, mount.split(" ")[3:5])
            if own.is_relative_to(root) and ".." not in (inner := own.relative_to(root)).parts:
                yield from (mount_point / one for one in (inner, *inner.parents))
            else:  # a container's own cgroup, if it was mounted in another cgroup namespace
                yield mount_point


def _read_cgroup_values(group: Path, name: str) -> list[str]:
    return _read_text_or_empty(group / name).split()


def _read_text_or_empty(file: Path) -> str:
    with suppress(OSError):
        return os.fsdecode(file.read_bytes())
    return ""
