"""All changes that a move makes to MinIO's files: it closes the drives to MinIO, and removes keys. All block.

MinIO refuses a drive whose `format.json` has an unknown version, and a running MinIO stops using that drive within a
second (releases 2023-08 to 2026-02). A missing file would make MinIO format the drive again.

Before keys are removed, each drive gets a journal that names them. A kill leaves a key on too few drives, or leaves
data folders without their key. The next start therefore repeats the removals of the journal before it reads any key.
"""

import contextlib
import os
import shutil
import time
from collections.abc import Iterable, Sequence
from pathlib import Path

import msgspec
from msgspec.structs import replace

from api.migration.minio.drives.files import ABSENT, SYSTEM, Drive
from api.migration.minio.drives.layout import CLOSED, FORMAT_FILE, ORIGINAL_FORMAT_FILE, Layout
from cluster.disk import Disk, write_file
from cluster.errors import UNDECODABLE, Corrupt
from cluster.local.takeover import JOURNAL_FILE

_NOTICED_S = 2.0
"""A running MinIO reads its `format.json` again after one second."""


class Journal(msgspec.Struct, frozen=True):
    """The state of a move. The `files` and the `trees` are the paths below each drive that are being removed. The
    counts include those: `versions` and `bytes` are moved, and `lost` counts the versions by what their copies lack."""

    files: list[str] = []
    trees: list[str] = []
    versions: int = 0
    bytes: int = 0
    lost: dict[str, int] = {}


def is_closed(drive: Path) -> bool:
    """Whether MinIO refuses the drive. Raises OSError."""
    return (drive / FORMAT_FILE).read_bytes() == CLOSED


def close_drives(drives: Iterable[Path]) -> None:
    """Make MinIO refuse the drives, and wait until a running MinIO has noticed that. Raises OSError."""
    still_open = [drive for drive in drives if not is_closed(drive)]
    for drive in still_open:
        write_file(drive / ORIGINAL_FORMAT_FILE, (drive / FORMAT_FILE).read_bytes())
        facts = (drive / FORMAT_FILE).stat()
        with contextlib.suppress(PermissionError):
            os.chown(drive / ORIGINAL_FORMAT_FILE, facts.st_uid, facts.st_gid)
        write_file(drive / FORMAT_FILE, CLOSED)
    time.sleep(_NOTICED_S if still_open else 0)


def open_drives(drives: Iterable[Path]) -> None:
    """Undo `close_drives`. Raises OSError."""
    for drive in drives:
        if is_closed(drive):
            (drive / ORIGINAL_FORMAT_FILE).replace(drive / FORMAT_FILE)
            Disk().sync_directory(drive / SYSTEM)


def remove_batch(drives: Sequence[Path], journal: Journal) -> None:
    """Record a batch on each drive, remove its files for good, and record that. Raises OSError."""
    _record(drives, journal)
    _remove(drives, journal)
    _record(drives, replace(journal, files=[], trees=[]))


def _record(drives: Sequence[Path], journal: Journal) -> None:
    for drive in drives:
        write_file(drive / JOURNAL_FILE, msgspec.json.encode(journal), 0o600)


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
    # MinIO may have written the same keys again if somebody has opened a drive.
    if all(is_closed(drive) for drive in drives if (drive / JOURNAL_FILE).exists()):
        for journal in {one.versions: one for one in journals if one.files}.values():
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


def buckets_with_files(layout: Layout, buckets: Sequence[str]) -> list[str]:
    """The buckets that have something left on a drive. In the layout of plain files, an empty folder is an object."""

    def has_files(folder: Path) -> bool:
        return any(files or (below and layout.format == "fs") for _, below, files in os.walk(folder))

    return [bucket for bucket in buckets if any(has_files(drive / bucket) for drive in layout.folders)]


def remove_empty_buckets(drives: Sequence[Path], buckets: Iterable[str]) -> None:
    """Call this once the end of the move is recorded, because until then the folders say which buckets exist."""
    for folder in (drive / bucket for bucket in buckets for drive in drives):
        for below, _, _ in os.walk(folder, topdown=False):
            with contextlib.suppress(OSError):
                os.rmdir(below)
