"""Replaces a member's database with a fetched snapshot, at the member's next start.

    store/next.mdb    the snapshot: complete, verified and synced
    install           the marker: which snapshot to install, and so at which entry the journal restarts

* The marker is the point of no return. Without the marker nothing has changed, and the next start removes `next.mdb`.
* With the marker, each start does the remaining steps before it opens anything else. It restarts the journal at the
  snapshot's entry, renames the snapshot to the database's name, and removes the marker. Each step is synced before the
  next.
* Before the first step, the member checks again that the snapshot goes beyond the log on disk. The process that wrote
  the marker may have acknowledged additional entries before it exited.

A snapshot loses nothing. It has only committed entries, and goes beyond the member's log. So it contains each
acknowledged entry that was committed. The log then ends at a higher index, so the member votes for no candidate that it
would have rejected before. The record that restarts the journal preserves the term and the vote.
"""

from pathlib import Path

import msgspec

from cluster.disk import Disk, write_all
from cluster.errors import UNDECODABLE, Corrupt, Refused
from cluster.log import get_logger
from metaraft.journal.journal import Journal
from metaraft.rows.checksums import append_checksum, verify_and_strip_checksum
from metaraft.rows.lmdb import DATA_FILE
from metaraft.rows.lock_table import LOCK_FILE
from metaraft.snapshot.snapshot_file import SnapshotInfo
from metaraft.storage.checksum_file import checksum_file_path

MARKER_FILE = "install"
NEXT_FILE = "next.mdb"
_TEMPORARY_SUFFIX = ".new"
_KEY = b"install"
"""The constant that is mixed into the checksum of the install marker, along with the marker's content."""

_log = get_logger("metaraft")
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(SnapshotInfo).decode


class RestartToInstall(Exception):
    """Raised when a fetched snapshot is ready to be installed. The process exits, and its next start installs the
    snapshot."""


def fetched_snapshot_path(member: Path) -> Path:
    """Return the path for a fetched snapshot. It is next to the database that it replaces, and so on the same disk."""
    return member / "store" / NEXT_FILE


def require_snapshot_beyond_log(snapshot: SnapshotInfo, journal: Journal) -> None:
    """Check that the snapshot is newer than every entry in this member's log, and raise Refused (NotBeyondLog)
    otherwise.

    The member may have acknowledged those entries, so it must not lose them.
    """
    if snapshot.index <= journal.last_index:
        message = (
            f"the snapshot ends at entry {snapshot.index}, but this member's log already reaches entry "
            f"{journal.last_index}"
        )
        raise Refused("NotBeyondLog", message)


def write_install_marker(member: Path, snapshot: SnapshotInfo, journal: Journal, disk: Disk) -> None:
    """Write the marker that makes the next start install the synced snapshot in `fetched_snapshot_path`. The process
    must then exit.

    Blocks. Raises Refused (NotBeyondLog) if the snapshot is not newer than the log, and OSError if the drive fails.
    """
    require_snapshot_beyond_log(snapshot, journal)
    marker = member / MARKER_FILE
    new = member / (MARKER_FILE + _TEMPORARY_SUFFIX)
    descriptor = disk.create(new)
    try:
        write_all(disk, descriptor, append_checksum(_KEY, _encode(snapshot)), 0)
        disk.fsync(descriptor)
    finally:
        disk.close(descriptor)
    disk.sync_directory(member / "store")
    disk.rename(new, marker)
    disk.sync_directory(member)


def finish_snapshot_install(member: Path, journal: Journal, disk: Disk) -> SnapshotInfo | None:
    """Finish installing a Raft snapshot that has an install marker file, or delete a snapshot that has none. Return the
    installed snapshot, if any.

    Call this at startup, before the database is opened. Blocks. Raises Corrupt if the marker is damaged (MarkerRot) or
    the snapshot is missing (CopyLost), and OSError if the drive fails.
    """
    names = _list_names(disk, member)
    snapshot = _read_install_marker(member, disk) if MARKER_FILE in names else None
    if MARKER_FILE + _TEMPORARY_SUFFIX in names:
        disk.unlink(member / (MARKER_FILE + _TEMPORARY_SUFFIX))
    if snapshot is None:
        _remove_snapshot_without_install_marker(member, disk)
        return None
    if not _is_journal_reset(journal, snapshot):
        try:
            require_snapshot_beyond_log(snapshot, journal)
        except Refused as error:
            _log.warning("snapshot_refused", reason=str(error))
            _remove_install_marker(member, disk)
            _remove_snapshot_without_install_marker(member, disk)
            return None
        if NEXT_FILE not in _list_names(disk, member / "store"):
            raise Corrupt(
                "CopyLost",
                f"the snapshot {fetched_snapshot_path(member)}, which should replace the database, is missing",
            )
        if journal.term < snapshot.term:
            journal.set_term(snapshot.term, None)
        journal.reset(snapshot.index, snapshot.term)
        journal.sync()
    names = _list_names(disk, member / "store")
    if NEXT_FILE in names:
        # The lock file belongs to the old database, which another process may still have open for reading.
        if LOCK_FILE in names:
            disk.unlink(member / "store" / LOCK_FILE)
        disk.rename(fetched_snapshot_path(member), member / "store" / DATA_FILE)
        if (checksums := checksum_file_path(fetched_snapshot_path(member))).name in names:
            disk.rename(checksums, checksum_file_path(member / "store" / DATA_FILE))
        disk.sync_directory(member / "store")
    _remove_install_marker(member, disk)
    journal.compact(snapshot.index)
    _log.info(
        "snapshot_installed", index=snapshot.index, term=snapshot.term, size=snapshot.size, blake3=snapshot.blake3
    )
    return snapshot


def _is_journal_reset(journal: Journal, snapshot: SnapshotInfo) -> bool:
    """Return whether an interrupted earlier installation has already reset the journal to the snapshot's entry."""
    found = (journal.first_index, journal.last_index, journal.term_at(snapshot.index))
    return found == (snapshot.index, snapshot.index, snapshot.term)


def _read_install_marker(member: Path, disk: Disk) -> SnapshotInfo:
    path = member / MARKER_FILE
    descriptor = disk.open(path)
    try:
        stored = disk.read(descriptor, disk.size(descriptor), 0)
    finally:
        disk.close(descriptor)
    try:
        return _decode(verify_and_strip_checksum(_KEY, stored))
    except (*UNDECODABLE, Corrupt) as error:
        raise Corrupt("MarkerRot", f"{path} is corrupt: {error}") from error


def _remove_install_marker(member: Path, disk: Disk) -> None:
    disk.unlink(member / MARKER_FILE)
    disk.sync_directory(member)


def _remove_snapshot_without_install_marker(member: Path, disk: Disk) -> None:
    snapshot, names = fetched_snapshot_path(member), _list_names(disk, member / "store")
    for file in snapshot, checksum_file_path(snapshot):
        if file.name in names:
            disk.unlink(file)


def _list_names(disk: Disk, folder: Path) -> set[str]:
    """Return the file names in a folder, or an empty set if the folder is missing, which is reported elsewhere."""
    try:
        return set(disk.list_directory(folder))
    except FileNotFoundError:
        return set()
