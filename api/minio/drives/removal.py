"""All changes that a move makes to MinIO's files: it closes the drives to MinIO, and removes keys. All block.

MinIO refuses a drive whose `format.json` has an unknown version, and a running MinIO stops using that drive within a
second (releases 2023-08 to 2026-02). A missing file would make MinIO format the drive anew.

Before keys are removed, each drive gets a journal that names them. A kill leaves a key on too few drives, or leaves
data folders without their key. The next start therefore repeats the removals of the journal before it reads any key.
"""

import contextlib
import os
import shutil
from collections.abc import Iterable, Sequence
from pathlib import Path

import msgspec

from api.minio.drives.files import ABSENT, SYSTEM, Drive
from api.minio.drives.layout import CLOSED, FORMAT_FILE, ORIGINAL_FORMAT_FILE
from cluster.disk import Disk, write_file
from cluster.errors import UNDECODABLE, Corrupt
from cluster.local.takeover import JOURNAL_FILE


class Journal(msgspec.Struct, frozen=True):
    """The state of a move. The `files` and the `trees` of the newest batch are paths below each drive. The counts
    include that batch: `versions` and `bytes` are moved, and `lost` counts the versions by what their copies lack."""

    files: list[str] = []
    trees: list[str] = []
    versions: int = 0
    bytes: int = 0
    lost: dict[str, int] = {}


def close_drives(drives: Iterable[Path]) -> None:
    """Make MinIO refuse the drives. Raises OSError."""
    for drive in drives:
        if (content := (drive / FORMAT_FILE).read_bytes()) != CLOSED:
            write_file(drive / ORIGINAL_FORMAT_FILE, content)
            facts = (drive / FORMAT_FILE).stat()
            with contextlib.suppress(PermissionError):
                os.chown(drive / ORIGINAL_FORMAT_FILE, facts.st_uid, facts.st_gid)
            write_file(drive / FORMAT_FILE, CLOSED)


def open_drives(drives: Iterable[Path]) -> None:
    """Undo `close_drives`. Raises OSError."""
    for drive in drives:
        with contextlib.suppress(*ABSENT):
            if (drive / FORMAT_FILE).read_bytes() == CLOSED:
                (drive / ORIGINAL_FORMAT_FILE).replace(drive / FORMAT_FILE)
                Disk().sync_directory(drive / SYSTEM)


def remove_batch(drives: Sequence[Path], journal: Journal) -> None:
    """Record a batch on each drive, and then remove its files for good. Raises OSError."""
    for drive in drives:
        write_file(drive / JOURNAL_FILE, msgspec.json.encode(journal), 0o600)
    _remove(drives, journal)


def finish_removal(drives: Sequence[Path]) -> Journal | None:
    """Repeat the removals that the journals name, and return the newest journal. Returns None if the move has not
    begun to remove files. Raises OSError, and Corrupt (Unreadable) if all journals are damaged."""
    journals, damaged = [], []
    for file in (drive / JOURNAL_FILE for drive in drives):
        with contextlib.suppress(*ABSENT):
            try:
                journals.append(msgspec.json.decode(file.read_bytes(), type=Journal))
            except UNDECODABLE:
                damaged.append(file)
    if damaged and not journals:
        advice = "Replace its content with {} to go on; the keys of the last batch may then be reported as losses"
        raise Corrupt("Unreadable", f"{damaged[0]} is damaged. {advice}")
    for journal in {one.versions: one for one in journals}.values():  # a kill can leave two batches on the drives
        _remove(drives, journal)
    return max(journals, key=lambda one: one.versions, default=None)


def _remove(drives: Sequence[Path], journal: Journal) -> None:
    """The removals are durable on return, so the next journal may replace this one."""
    for drive in map(Drive, drives):
        for path in journal.files:
            with contextlib.suppress(*ABSENT):
                os.unlink(drive.whole_path(path))
        for path in journal.trees:
            with contextlib.suppress(*ABSENT):
                shutil.rmtree(drive.whole_path(path))
        # In the layout of plain files, an empty folder would count as an object.
        for path in reversed(journal.files + journal.trees):
            _remove_empty_parents(drive, path)
    for folder in drives:
        Disk().sync_filesystem(folder)


def _remove_empty_parents(drive: Drive, path: str) -> None:
    """The folder of a bucket stays."""
    depth = 3 if path.startswith(f"{SYSTEM}/") else 1
    with contextlib.suppress(OSError):  # a folder is not empty
        while (path := path.rpartition("/")[0]).count("/") >= depth:
            with contextlib.suppress(FileNotFoundError):
                os.rmdir(drive.whole_path(path))


def buckets_with_files(drives: Iterable[Path], buckets: Sequence[str]) -> list[str]:
    """The buckets whose folders have something left on a drive, once their empty subfolders are removed."""
    left = set()
    for folder in (drive / bucket for drive in drives for bucket in buckets):
        for below, _, _ in os.walk(folder, topdown=False):
            with contextlib.suppress(OSError):
                if below != str(folder):
                    os.rmdir(below)
                elif os.listdir(folder):
                    left.add(folder.name)
    return sorted(left)


def remove_empty_buckets(drives: Iterable[Path], buckets: Sequence[str]) -> None:
    """Call this once the end of the move is recorded, because until then the folders say which buckets exist."""
    for folder in (drive / bucket for drive in drives for bucket in buckets):
        with contextlib.suppress(OSError):
            folder.rmdir()
