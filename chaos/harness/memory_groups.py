"""Limits the memory of individual processes, including the page cache that they fill, with cgroups(7). Needs root."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster.errors import Refused

_ROOT = Path("/sys/fs/cgroup")


@contextmanager
def memory_limited_cgroup(name: str, bytes_max: int) -> Iterator[list[str]]:
    """Create a cgroup with a memory limit, and yield the command prefix that runs a command in it.

    All such commands must exit before the context exits. Raises Refused (NoCgroups) if the cgroup cannot be created.
    """
    is_first_version = (_ROOT / "memory").is_dir()
    group = (_ROOT / "memory" if is_first_version else _ROOT) / f"trilith-{os.getpid()}-{name}"
    try:
        group.mkdir()
    except OSError as error:
        raise Refused("NoCgroups", f"limiting memory needs root and a writable {_ROOT}: {error}") from error
    try:
        (group / ("memory.limit_in_bytes" if is_first_version else "memory.max")).write_text(str(bytes_max))
        yield ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(group / "cgroup.procs")]
    finally:
        group.rmdir()


def evict_file_from_page_cache(file: Path) -> None:
    """Flush a file and evict it from the page cache.

    A cached page would otherwise stay charged to the cgroup that used it first.
    """
    with file.open("rb") as opened:
        os.fsync(opened.fileno())
        os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
