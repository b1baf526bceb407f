"""Replaces a member's files with rebuilt ones. All functions block, and raise OSError if the drive fails.

    mending/    the new database, stamp and perhaps journal, while they are written
    mended/     the same, complete and synced

The rename of that folder is the point of no return. Before the rename, nothing has changed. After it, each start does
the remaining steps before it opens anything.
"""

import shutil
from contextlib import closing
from pathlib import Path

from cluster.config import Config
from cluster.disk import Disk, sync_directory
from metaraft.journal.journal import Journal
from metaraft.journal.segments import SUFFIX
from metaraft.rebuild.logs import LogPosition
from metaraft.rows.lock_table import LOCK_FILE
from metaraft.server import crash_marker
from metaraft.snapshot.install import MARKER_FILE
from metaraft.storage import quarantine, stamp
from metaraft.storage.checksum_file import checksum_file_path

DRAFT_FOLDER, READY_FOLDER = "mending", "mended"


def create_rebuilt_journal(
    draft: Path, config: Config, slot: int, incarnation: str, end: LogPosition, term: int
) -> None:
    """Create a journal that begins at the position `end`.

    An empty entry of the new `term` follows, as after an election, so that no older log can replace what the database
    has applied.
    """
    folder = draft / "journal"
    Journal.create(folder, cluster_id=config.cluster_id, slot=slot, incarnation=incarnation)
    with closing(Journal.open(folder, cluster_id=config.cluster_id, slot=slot, limits=config.limits)) as journal:
        journal.set_term(term, slot)
        if end.entry > journal.last_index:
            journal.reset(end.entry, end.term)
        journal.add(journal.last_index + 1, term, b"")
        journal.sync()


def install_rebuilt_files(folder: Path) -> None:
    """Replace a member's files with the complete rebuilt files from the work directory `mending/` in its folder."""
    with stamp.database_file_path(folder / DRAFT_FOLDER).open("rb") as file:
        Disk().fsync(file.fileno())
    sync_directory(folder / DRAFT_FOLDER / "store")
    sync_directory(folder / DRAFT_FOLDER)
    (folder / DRAFT_FOLDER).rename(folder / READY_FOLDER)
    finish_interrupted_install(folder)


def finish_interrupted_install(folder: Path) -> None:
    """Complete an interrupted `install_rebuilt_files`, or delete rebuilt files that are incomplete. The caller must
    hold the journal's lock."""
    shutil.rmtree(folder / DRAFT_FOLDER, ignore_errors=True)
    if not (ready := folder / READY_FOLDER).exists():
        return
    store, journal = folder / "store", folder / "journal"
    for one in (store, journal):
        one.mkdir(mode=0o700, exist_ok=True)
    sync_directory(folder)
    # The lock file is deleted too, because a process that read the old database directly may still have it open.
    for file in (store / LOCK_FILE, store / quarantine.FILE, folder / MARKER_FILE, folder / crash_marker.MARKER_FILE):
        file.unlink(missing_ok=True)
    checksum_file_path(stamp.database_file_path(folder)).unlink(missing_ok=True)
    _move_if_exists(stamp.database_file_path(ready), store)
    _move_if_exists(checksum_file_path(stamp.database_file_path(ready)), store)
    if segment := next(ready.glob(f"journal/*{SUFFIX}"), None):
        for old in [*journal.glob(f"*{SUFFIX}")]:
            old.unlink()
        sync_directory(journal)
        _move_if_exists(segment, journal)
    _move_if_exists(ready / stamp.FILE, folder)
    shutil.rmtree(ready)
    sync_directory(folder)


def _move_if_exists(file: Path, folder: Path) -> None:
    if file.exists():
        file.replace(folder / file.name)
    sync_directory(folder)
