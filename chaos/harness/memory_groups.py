"""Limits the memory of single processes, with the page cache that they fill (cgroups(7)). It needs root."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster.errors import Refused

_ROOT = Path("/sys/fs/cgroup")


@contextmanager
def memory_group(name: str, bytes_max: int) -> Iterator[list[str]]:
    """A new cgroup. Yields the words that run a command in it; those commands must end within the context.

    Raises Refused (NoCgroups).
    """
    is_first_version = (_ROOT / "memory").is_dir()
    group = (_ROOT / "memory" if is_first_version else _ROOT) / f"trilith-{os.getpid()}-{name}"
    try:
        group.mkdir()
    except OSError as error:
        raise Refused("NoCgroups", f"a limit of memory needs root and a writable {_ROOT}: {error}") from error
    try:
        (group / ("memory.limit_in_bytes" if is_first_version else "memory.max")).write_text(str(bytes_max))
        yield ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(group / "cgroup.procs")]
    finally:
        group.rmdir()


def drop_from_cache(file: Path) -> None:
    """Write a file's pages and drop them. A cached page stays charged to the cgroup that has first used it."""
    with file.open("rb") as opened:
        os.fsync(opened.fileno())
        os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
