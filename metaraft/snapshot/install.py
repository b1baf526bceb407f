"""Replaces the database of a member by a fetched snapshot, at its next start.

    store/next.mdb    the snapshot: complete, verified and synced
    install           the marker: which snapshot to install, and so at which entry the journal restarts

* The marker is the point of no return. Without the marker nothing has changed, and the next start removes `next.mdb`.
* With the marker, each start does the remaining steps before it opens anything else. It restarts the journal at the
  snapshot's entry, renames the snapshot to the database's name, and removes the marker. Each step is synced before the
  next.
* Before the first step, the start checks again that the snapshot goes beyond the log on disk. The process that wrote
  the marker may have acknowledged additional entries before it ended.
"""

from pathlib import Path

import msgspec

from cluster.disk import Disk, write_all
from cluster.errors import UNDECODABLE, Corrupt, Refused
from cluster.log import get_logger
from metaraft.journal.journal import Journal
from metaraft.rows.checksums import seal, unseal
from metaraft.rows.lmdb import DATA_FILE
from metaraft.rows.lock_table import LOCK_FILE
from metaraft.snapshot.snapshot_file import SnapshotInfo

MARKER_FILE = "install"
NEXT_FILE = "next.mdb"
_NEW = ".new"
_KEY = b"install"
"""The key that the marker's checksum covers together with the marker's content."""

_log = get_logger("metaraft")
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(SnapshotInfo).decode


class RestartToInstall(Exception):
    """A snapshot was fetched and marked: the process ends, and the next start installs it."""


def next_file(member: Path) -> Path:
    """Path of a fetched snapshot: beside the database that it replaces, and so on its disk."""
    return member / "store" / NEXT_FILE


def require_beyond(snapshot: SnapshotInfo, journal: Journal) -> None:
    """Raises Refused (NotBeyondLog) unless the snapshot goes beyond all entries this member may have acknowledged."""
    if snapshot.index <= journal.last_index:
        message = f"the snapshot ends at entry {snapshot.index}, and this member's log at {journal.last_index}"
        raise Refused("NotBeyondLog", message)


def mark(member: Path, snapshot: SnapshotInfo, journal: Journal, disk: Disk) -> None:
    """Write the marker for the synced snapshot in `next_file`. The caller must then end the process. Blocking. Raises
    as `require_beyond`; OSError."""
    require_beyond(snapshot, journal)
    marker = member / MARKER_FILE
    new = member / (MARKER_FILE + _NEW)
    descriptor = disk.create(new)
    try:
        write_all(disk, descriptor, seal(_KEY, _encode(snapshot)), 0)
        disk.fsync(descriptor)
    finally:
        disk.close(descriptor)
    disk.sync_directory(member / "store")
    disk.rename(new, marker)
    disk.sync_directory(member)


def finish(member: Path, journal: Journal, disk: Disk) -> SnapshotInfo | None:
    """At a start, before the database is opened: finish an installation, or remove a snapshot without a marker. Returns
    the snapshot that was installed now, if any. Blocking. Raises Corrupt (MarkerRot, CopyLost), OSError."""
    names = _names(disk, member)
    snapshot = _read_marker(member, disk) if MARKER_FILE in names else None
    if MARKER_FILE + _NEW in names:
        disk.unlink(member / (MARKER_FILE + _NEW))
    if snapshot is None:
        _remove_unmarked(member, disk)
        return None
    if not _journal_restarted(journal, snapshot):
        try:
            require_beyond(snapshot, journal)
        except Refused as error:
            _log.warning("snapshot_refused", reason=str(error))
            _unmark(member, disk)
            _remove_unmarked(member, disk)
            return None
        if NEXT_FILE not in _names(disk, member / "store"):
            raise Corrupt("CopyLost", f"{next_file(member)}, which is to replace the database, is missing")
        if journal.term < snapshot.term:
            journal.set_term(snapshot.term, None)
        journal.reset(snapshot.index, snapshot.term)
        journal.sync()
    names = _names(disk, member / "store")
    if NEXT_FILE in names:
        if LOCK_FILE in names:  # belongs to the old database, which a direct reader may still have open
            disk.unlink(member / "store" / LOCK_FILE)
        disk.rename(next_file(member), member / "store" / DATA_FILE)
        disk.sync_directory(member / "store")
    _unmark(member, disk)
    journal.cut(snapshot.index)
    _log.info(
        "snapshot_installed", index=snapshot.index, term=snapshot.term, size=snapshot.size, blake3=snapshot.blake3
    )
    return snapshot


def _journal_restarted(journal: Journal, snapshot: SnapshotInfo) -> bool:
    """Whether an earlier start restarted the journal before that start was interrupted."""
    found = (journal.first_index, journal.last_index, journal.term_at(snapshot.index))
    return found == (snapshot.index, snapshot.index, snapshot.term)


def _read_marker(member: Path, disk: Disk) -> SnapshotInfo:
    path = member / MARKER_FILE
    descriptor = disk.open(path)
    try:
        stored = disk.read(descriptor, disk.size(descriptor), 0)
    finally:
        disk.close(descriptor)
    try:
        return _decode(unseal(_KEY, stored))
    except (*UNDECODABLE, Corrupt) as error:
        raise Corrupt("MarkerRot", f"{path} is corrupt: {error}") from error


def _unmark(member: Path, disk: Disk) -> None:
    disk.unlink(member / MARKER_FILE)
    disk.sync_directory(member)


def _remove_unmarked(member: Path, disk: Disk) -> None:
    if NEXT_FILE in _names(disk, member / "store"):
        disk.unlink(next_file(member))


def _names(disk: Disk, folder: Path) -> set[str]:
    """Names in a folder; none if it is missing, which is reported elsewhere."""
    try:
        return set(disk.names(folder))
    except FileNotFoundError:
        return set()
