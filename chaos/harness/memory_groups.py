"""Limits the memory of individual processes, including the page cache that they fill, with cgroups(7). Needs root."""

import os
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from cluster.errors import Refused

_ROOT = Path("/sys/fs/cgroup")
_EXIT_S = 60


@dataclass(frozen=True)
class MemoryGroup:
    """A cgroup with the memory controller of cgroup v1 or v2."""

    folder: Path
    is_v1: bool

    @property
    def command_prefix(self) -> list[str]:
        """The start of a command line that runs the rest of the line in this group."""
        return ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(self.folder / "cgroup.procs")]

    def limit(self, bytes_max: int) -> None:
        """Limit the memory of the group, including its page cache."""
        (self.folder / ("memory.limit_in_bytes" if self.is_v1 else "memory.max")).write_text(str(bytes_max))

    def evict_caches(self) -> None:
        """Evict the clean pages, inodes and directory entries that the group has cached. Nothing is swapped out."""
        if (swap := self.folder / ("memory.swappiness" if self.is_v1 else "memory.swap.max")).exists():
            swap.write_text("0")
        if self.is_v1:
            (self.folder / "memory.force_empty").write_text("0")
        else:
            with suppress(BlockingIOError):  # reports that some memory remains, as anonymous memory always does
                (self.folder / "memory.reclaim").write_text((self.folder / "memory.current").read_text())

    def kill_processes(self) -> None:
        """Kill the processes in the group, and wait up to a minute until they have exited."""
        deadline = time.monotonic() + _EXIT_S
        while (pids := (self.folder / "cgroup.procs").read_text().split()) and time.monotonic() < deadline:
            for pid in pids:
                with suppress(ProcessLookupError):
                    os.kill(int(pid), signal.SIGKILL)
            time.sleep(0.1)


@contextmanager
def memory_group(name: str) -> Iterator[MemoryGroup]:
    """Create a cgroup, whose processes must exit before the context exits.

    Raises Refused (NoCgroups) if the cgroup cannot be created.
    """
    is_v1 = (_ROOT / "memory").is_dir()
    # In v2, a group with processes, such as the caller's group, cannot pass the memory controller on to children.
    folder = (_own_v1_group() if is_v1 else _ROOT) / f"trilith-{os.getpid()}-{name}"
    try:
        folder.mkdir()
    except OSError as error:
        raise Refused("NoCgroups", f"limiting memory needs root and a writable {_ROOT}: {error}") from error
    try:
        if not (folder / "memory.stat").exists():
            raise Refused("NoCgroups", f"limiting memory needs `memory` in {_ROOT}/cgroup.subtree_control")
        yield MemoryGroup(folder, is_v1)
    finally:
        folder.rmdir()


def _own_v1_group() -> Path:
    groups = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    own = _ROOT / "memory" / groups.get("memory", "").lstrip("/")
    return own if own.is_dir() else _ROOT / "memory"  # a container sees its own group as the root


@contextmanager
def memory_limited_cgroup(name: str, bytes_max: int) -> Iterator[list[str]]:
    """Create a `memory_group` with a limit, and yield the command prefix that runs a command in it."""
    with memory_group(name) as group:
        group.limit(bytes_max)
        yield group.command_prefix


def evict_file_from_page_cache(file: Path) -> None:
    """Flush a file and evict it from the page cache.

    A cached page would otherwise stay charged to the cgroup that used it first.
    """
    with file.open("rb") as opened:
        os.fsync(opened.fileno())
        os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
