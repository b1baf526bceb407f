"""Makes all the changes that a move applies to MinIO's files: it locks MinIO out of ("closes") the drives, and removes
keys. All functions block on file I/O.

MinIO rejects a drive whose `format.json` has an unknown version, and a running MinIO stops using such a drive within a
second (releases 2023-08 to 2026-02). Deleting the file instead would make MinIO format the drive again.

Before keys are removed, each drive gets a journal that lists them. A crash can leave a key on too few drives, or leave
data folders without their key. The next start therefore repeats the journal's removals before it reads any key.

The original of that file is kept as `format.json.minio`. Renaming it back on each drive lets MinIO serve the objects
that a move has left.
"""

import contextlib
import os
import shutil
import time
from collections.abc import Iterable, Sequence
from pathlib import Path

import msgspec
from msgspec.structs import replace

from api.migration.minio.drives.files import FILE_ABSENT_ERRORS, MINIO_SYSTEM_FOLDER, Drive
from api.migration.minio.drives.layout import CLOSED_FORMAT_CONTENT, FORMAT_FILE, ORIGINAL_FORMAT_FILE, Layout
from cluster.disk import Disk, write_file
from cluster.errors import UNDECODABLE
from cluster.local.takeover import JOURNAL_FILE

_MINIO_REREAD_WAIT_S = 2.0
"""How long to wait for a running MinIO to notice that it is locked out of its drives by a replaced `format.json`. MinIO
rereads that file after one second."""


class MoveJournal(msgspec.Struct, frozen=True):
    """The progress of moving MinIO's data into Trilith, as stored on each of MinIO's drives.

    `files` and `trees` are the files and folders that are currently being removed, relative to each drive. `versions`
    and `bytes` count what has been moved, including the current batch. `lost` counts the moved versions by the feature
    that their copies lack.
    """

    files: list[str] = []
    trees: list[str] = []
    versions: int = 0
    bytes: int = 0
    lost: dict[str, int] = {}


def is_minio_locked_out(drive: Path) -> bool:
    """Return whether a takeover has replaced the drive's `format.json`, so that MinIO rejects the drive. Raises OSError
    if the file cannot be read."""
    return (drive / FORMAT_FILE).read_bytes() == CLOSED_FORMAT_CONTENT


def lock_minio_out_of_drives(drives: Iterable[Path]) -> None:
    """Replace each `format.json` so that MinIO rejects the drives, and wait until a running MinIO has noticed. Raises
    OSError if a file cannot be written."""
    still_open = [drive for drive in drives if not is_minio_locked_out(drive)]
    for drive in still_open:
        write_file(drive / ORIGINAL_FORMAT_FILE, (drive / FORMAT_FILE).read_bytes())
        status = (drive / FORMAT_FILE).stat()
        with contextlib.suppress(PermissionError):
            os.chown(drive / ORIGINAL_FORMAT_FILE, status.st_uid, status.st_gid)
        write_file(drive / FORMAT_FILE, CLOSED_FORMAT_CONTENT)
    time.sleep(_MINIO_REREAD_WAIT_S if still_open else 0)


def restore_minio_access_to_drives(drives: Iterable[Path]) -> None:
    """Restore each drive's original `format.json`, so that MinIO accepts the drives again. Raises OSError if that
    fails."""
    for drive in drives:
        if is_minio_locked_out(drive):
            (drive / ORIGINAL_FORMAT_FILE).replace(drive / FORMAT_FILE)
            Disk().sync_directory(drive / MINIO_SYSTEM_FOLDER)


def remove_moved_batch_files(drives: Sequence[Path], journal: MoveJournal) -> None:
    """Write the journal to each drive, durably remove the files that it lists, and then mark the batch as finished.
    Raises OSError if a step fails."""
    _write_journal(drives, journal)
    _remove_journal_paths(drives, journal)
    _write_journal(drives, replace(journal, files=[], trees=[]))


def _write_journal(drives: Sequence[Path], journal: MoveJournal) -> None:
    for drive in drives:
        write_file(drive / JOURNAL_FILE, msgspec.json.encode(journal), 0o600)


def replay_removal_journals(drives: Sequence[Path]) -> MoveJournal | None:
    """Repeat the removals of MinIO's files that the journals on the drives list, and return the newest journal. Return
    None if the takeover has not started to remove files.

    A damaged journal counts as empty, because its files are already safely stored in Trilith. Raises OSError if a drive
    fails.
    """
    journals = []
    for file in (drive / JOURNAL_FILE for drive in drives):
        with contextlib.suppress(*FILE_ABSENT_ERRORS):
            try:
                journals.append(msgspec.json.decode(file.read_bytes(), type=MoveJournal))
            except UNDECODABLE:
                journals.append(MoveJournal())
    # Repeat the removal of MinIO's files only if MinIO is still locked out of all drives. Otherwise MinIO may have
    # written the same keys again.
    if all(is_minio_locked_out(drive) for drive in drives if (drive / JOURNAL_FILE).exists()):
        for journal in {one.versions: one for one in journals if one.files or one.trees}.values():
            _remove_journal_paths(drives, journal)
    return max(journals, key=lambda one: one.versions, default=None)


def _remove_journal_paths(drives: Sequence[Path], journal: MoveJournal) -> None:
    """Remove the journal's files and folders from all drives. The removals are durable on return, so the next journal
    may replace this one. A file that cannot be removed is left on its drive, so that it does not stop the move."""
    for drive in map(Drive, drives):
        for path in journal.files:
            with contextlib.suppress(OSError):
                os.unlink(drive.absolute_path(path))
        for path in journal.trees:
            with contextlib.suppress(OSError):
                shutil.rmtree(drive.absolute_path(path), ignore_errors=True)
        # Remove empty parent folders too, because in the `fs` layout an empty folder would count as an object.
        for path in reversed(journal.files + journal.trees):
            _remove_empty_parents(drive, path)
    for folder in drives:
        Disk().sync_filesystem(folder)


def _remove_empty_parents(drive: Drive, path: str) -> None:
    """Remove the empty folders above `path`, but keep the bucket's own folder."""
    depth = 3 if path.startswith(f"{MINIO_SYSTEM_FOLDER}/") else 1
    with contextlib.suppress(OSError):  # stop at the first folder that is not empty
        while (path := path.rpartition("/")[0]).count("/") >= depth:
            with contextlib.suppress(FileNotFoundError):
                os.rmdir(drive.absolute_path(path))


def buckets_with_files(layout: Layout, buckets: Sequence[str]) -> list[str]:
    """Return the buckets that still have files on any drive. In the `fs` layout, an empty folder counts too, because it
    is an object."""

    def has_files(folder: Path) -> bool:
        return any(files or (below and layout.format == "fs") for _, below, files in os.walk(folder))

    return [bucket for bucket in buckets if any(has_files(drive / bucket) for drive in layout.folders)]


def remove_empty_buckets(drives: Sequence[Path], buckets: Iterable[str]) -> None:
    """Remove the empty folders of these buckets from MinIO's drives. Call this only after moving MinIO's data is
    recorded as finished, because until then the folders define which buckets exist."""
    for folder in (drive / bucket for bucket in buckets for drive in drives):
        for below, _, _ in os.walk(folder, topdown=False):
            with contextlib.suppress(OSError):
                os.rmdir(below)
