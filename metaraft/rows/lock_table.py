"""Keeps LMDB's lock file in memory instead of next to the database.

Every reader writes to that file through a shared memory map. On a drive, such a write blocks while the file system is
frozen. It kills the process if the file system has aborted, or is a full copy-on-write file system.

LMDB expects the data file and the lock file in one folder, so it gets a temporary folder with two symbolic links. A
process must keep the descriptor of the lock file open until it has closed the database: closing any descriptor of a
file releases all of the process's locks on it (fcntl(2)).

The member passes the table to its direct readers. Another program would not share it, and so must not open the database
of a running member.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from cluster.rpc.shared_memory import create_memory_file
from metaraft.rows.lmdb import DATA_FILE

LOCK_FILE = "lock.mdb"

_SHARED_MEMORY_FOLDER = "/dev/shm"  # noqa: S108 - used only as the parent of a private temporary folder


def create_lock_table() -> int | None:
    """Create an empty in-memory lock file for LMDB, and return its descriptor. Returns None if a sandbox prevents
    that."""
    table = None
    try:
        table = create_memory_file()
        with folder_with_lock_table(Path(), table) as folder:
            (folder / LOCK_FILE).open("r+b").close()
    except OSError:
        if table is not None:
            os.close(table)
        return None
    return table


@contextmanager
def folder_with_lock_table(directory: Path, table: int | None) -> Iterator[Path]:
    """Yield a folder through which LMDB can open the database in `directory` with the in-memory lock file `table`.

    Raises OSError if the temporary folder or its links cannot be created.
    """
    if table is None:
        yield directory
        return
    with TemporaryDirectory(
        prefix="trilith-", dir=_SHARED_MEMORY_FOLDER if os.access(_SHARED_MEMORY_FOLDER, os.W_OK) else None
    ) as name:
        Path(name, DATA_FILE).symlink_to(directory.absolute() / DATA_FILE)
        Path(name, LOCK_FILE).symlink_to(f"/proc/self/fd/{table}")
        yield Path(name)
