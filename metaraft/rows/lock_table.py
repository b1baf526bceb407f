"""Keeps LMDB's lock file in memory, and not beside the database.

Every reader writes to that file through a shared map. On a drive, such a write blocks while the file system is frozen,
and kills the process if the file system has aborted, or is full and copy-on-write.

LMDB takes both files from one folder, so it gets a temporary folder with two links. A process must keep the descriptor
of the table until it has closed the database: closing any descriptor of a file ends all its locks (fcntl(2)).
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from cluster.rpc.shared_memory import create_memory_file
from metaraft.rows.lmdb import DATA_FILE

LOCK_FILE = "lock.mdb"

_IN_MEMORY = "/dev/shm"  # noqa: S108 - only the parent of a private folder


def create_lock_table() -> int | None:
    """The descriptor of an empty table; None if a sandbox allows none."""
    table = None
    try:
        table = create_memory_file()
        with linked_folder(Path(), table) as folder:
            (folder / LOCK_FILE).open("r+b").close()
    except OSError:
        if table is not None:
            os.close(table)
        return None
    return table


@contextmanager
def linked_folder(directory: Path, table: int | None) -> Iterator[Path]:
    """The folder by which LMDB opens the database in `directory` with this table. Raises OSError."""
    if table is None:
        yield directory
        return
    with TemporaryDirectory(prefix="trilith-", dir=_IN_MEMORY if os.access(_IN_MEMORY, os.W_OK) else None) as name:
        Path(name, DATA_FILE).symlink_to(directory.absolute() / DATA_FILE)
        Path(name, LOCK_FILE).symlink_to(f"/proc/self/fd/{table}")
        yield Path(name)
