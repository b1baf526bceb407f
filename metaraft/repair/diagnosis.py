"""Checks the files of a stopped member, and its mirrors, for damage. All functions block.

The checks read the journal's newest segment and the ends of the mirrors. They read all rows only if the database is
small, or if the caller requests that.
"""

import errno
import sys
from collections import deque
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec
from msgspec.structs import replace

from cluster.config import ChunkdConfig, Config
from cluster.disk import ReadOnlyDisk
from cluster.errors import Corrupt, Refused, TrilithError
from cluster.local.hosts import local_nodes_only
from metaraft.backup.backup_file import read_manifest, verify_database_hash
from metaraft.journal.segments import JournalOwner, read_incarnation, replay_segments
from metaraft.mirror.drive import error_message
from metaraft.mirror.newer_state import NewerMirrorTracker
from metaraft.mirror.reader import Mirror, find_mirrors
from metaraft.mirror.writer import MirrorMetadata, read_mirror_metadata, write_mirror_metadata
from metaraft.raft.history import Landmark
from metaraft.rebuild.isolation import run_in_child_process
from metaraft.rebuild.logs import LogPosition
from metaraft.rows.lmdb import LmdbReader, used_tree_page_bytes
from metaraft.snapshot.snapshot_file import open_snapshot
from metaraft.storage.inspect import (
    FORMAT_KEY,
    check_database_cluster_id,
    read_fingerprints_including_last_applied,
    verify_all_rows,
)
from metaraft.storage.stamp import SMALL_DATABASE_BYTES_MAX, Stamp, database_file_path, hash_small_database, read_stamp

NON_DAMAGE_ERRNOS = (errno.EACCES, errno.EPERM, errno.ENODEV, errno.EMFILE, errno.ENFILE, errno.EAGAIN)
"""The errno values that do not indicate damage to a file's content, such as a denied permission."""


class DatabaseDiagnosis(msgspec.Struct, frozen=True):
    """The result of examining a member's database.

    `applied` is None if the database cannot be read. `is_corrupt` means that the `damage` is certain. `has_changed`
    means that the file was modified after a clean stop. `is_copy` means that it was copied while its member was
    running.
    """

    applied: LogPosition | None
    damage: str = ""
    is_corrupt: bool = False
    has_changed: bool = False
    is_copy: bool = False
    landmarks: tuple[Landmark, ...] = ()


class JournalDiagnosis(msgspec.Struct, frozen=True):
    """The result of examining a member's journal: its first index and last entry, or a description of its `damage`."""

    first_index: int = 0
    end: LogPosition | None = None
    incarnation: str = ""
    damage: str = ""


def examine_database(folder: Path, cluster_id: str, *, bytes_max: float | None = None) -> DatabaseDiagnosis:
    """Examine a member's database for damage and for signs that it was copied or modified.

    All rows are verified if their size is at most `bytes_max`, by default `SMALL_DATABASE_BYTES_MAX`. Raises Refused
    (WrongStore) for another cluster's database, Unavailable if the check cannot run, and OSError for an error that does
    not indicate damage.
    """
    bytes_max = SMALL_DATABASE_BYTES_MAX if bytes_max is None else bytes_max
    file, stamp = database_file_path(folder), read_stamp(folder)
    found = DatabaseDiagnosis(None, is_copy=stamp.stop is None and stamp.was_database_replaced(folder))
    try:
        landmarks = read_database_entry_fingerprints(file, cluster_id)
        found = replace(found, applied=LogPosition(landmarks[-1].term, landmarks[-1].entry), landmarks=landmarks)
        return run_in_child_process(partial(_verify_database, found, folder, stamp, bytes_max), DatabaseDiagnosis)
    except Corrupt as error:
        return replace(found, damage=f"{error.code}: {error.message}", is_corrupt=True)
    except OSError as error:
        if error.errno in NON_DAMAGE_ERRNOS:
            raise
        return replace(found, damage=str(error))


def read_database_entry_fingerprints(file: Path, cluster_id: str) -> tuple[Landmark, ...]:
    """Read a database's landmarks (fingerprints of log entries) in a child process. The last is for the last applied
    entry.

    Raises Refused (WrongStore) for another cluster's database, Corrupt if the file is damaged, Unavailable if no
    process can be started, and OSError if the drive fails.
    """
    return run_in_child_process(partial(_read_fingerprints_in_process, file, cluster_id), tuple[Landmark, ...])


def _read_fingerprints_in_process(file: Path, cluster_id: str) -> tuple[Landmark, ...]:
    if not file.stat().st_size:
        raise Corrupt("StoreRot", f"the database {file} is empty")
    with open_snapshot(file) as txn:
        if (rows := LmdbReader(txn)).get(FORMAT_KEY) is None:
            raise Corrupt("StoreRot", f"the database {file} is missing the row that records its format")
        return read_fingerprints_including_last_applied(rows, check_database_cluster_id(rows, file.parent, cluster_id))


def _verify_database(found: DatabaseDiagnosis, folder: Path, stamp: Stamp, bytes_max: float) -> DatabaseDiagnosis:
    file, stop = database_file_path(folder), stamp.stop
    with open_snapshot(file) as txn:
        # Also considers the file size, because the stored page counts may be damaged.
        if min(used_tree_page_bytes(txn), file.stat().st_size // 2) <= bytes_max:
            verify_all_rows(txn)
    if stop is None or found.applied is None:
        return found
    # The database is newer than the recorded clean stop: the member ran after that record was copied, or an earlier
    # release ran it.
    if found.applied.entry > stop.applied:
        return replace(found, is_copy=stamp.was_database_replaced(folder))
    if stop.digest:
        return replace(found, has_changed=hash_small_database(file, stop.used_bytes) != stop.digest)
    return replace(
        found, has_changed=stamp.was_database_replaced(folder) and int(file.stat().st_mtime) != stop.modified_s
    )


def examine_journal(folder: Path, cluster_id: str, slot: int) -> JournalDiagnosis:
    """Examine a member's journal without changing it, and return its extent or its damage.

    Raises Refused if it belongs to another member (ForeignJournal) or has an unknown format (JournalFormat), and
    OSError for an error that does not indicate damage.
    """
    disk, directory = ReadOnlyDisk(), folder / "journal"
    try:
        owner = JournalOwner(cluster_id, slot, read_incarnation(disk, directory))
        log = replay_segments(disk, directory, owner, skim=True).index
    except Refused as error:
        if error.code != "NoJournal":
            raise
        return JournalDiagnosis(damage=f"{directory} has no journal files")
    except (Corrupt, OSError) as error:
        if isinstance(error, OSError) and error.errno in NON_DAMAGE_ERRNOS:
            raise
        return JournalDiagnosis(damage=error_message(error))
    return JournalDiagnosis(log.first_index, LogPosition(log.last_term, log.next_index - 1), owner.incarnation)


def describe_file_problem(database: DatabaseDiagnosis, journal: JournalDiagnosis, stamp: Stamp) -> str:
    """Return why a member cannot start with this database and journal, or the empty string if it can."""
    if database.damage or database.applied is None or journal.end is None:
        return database.damage or journal.damage
    if journal.end.entry < (had := max(database.applied.entry, stamp.stop.last_index if stamp.stop else 0)):
        return f"the journal ends at entry {journal.end.entry}, but it previously reached entry {had}"
    if database.applied.entry < journal.first_index - 1:
        return (
            f"the database ends at entry {database.applied.entry}, but the journal begins at entry "
            f"{journal.first_index}"
        )
    return ""


def list_usable_mirrors(config: Config, disk: ChunkdConfig) -> list[Mirror]:
    """Return this cluster's mirrors on a disk. Omits a mirror if its member has lost log entries that the mirror has,
    and has since kept running without them."""
    with suppress(OSError):
        own = [
            one for one in find_mirrors(config.unresolved_path(disk.directory)) if one.cluster_id == config.cluster_id
        ]
        return [one for one in own if not _is_history_abandoned(config, disk, one)]
    return []


def _is_history_abandoned(config: Config, disk: ChunkdConfig, mirror: Mirror) -> bool:
    """Return whether the mirror's member was reset to an older state, and has since run without the mirror's last
    entries."""
    folders = [config.unresolved_path(node.directory) for node in config.member if node.slot == mirror.slot]
    is_known = (
        NewerMirrorTracker(one, sys.maxsize).is_mirror_newer_than_member(
            disk.name, mirror.folder, _read_mirror_end(mirror)[1].entry
        )
        for one in folders
    )
    return (read_mirror_metadata(mirror.folder) or MirrorMetadata()).is_ahead or any(is_known)


def _read_mirror_end(mirror: Mirror) -> tuple[str, LogPosition]:
    with suppress(Corrupt, OSError):
        header, last = mirror.read_last_record()
        return header.incarnation, LogPosition(last.term, last.index)
    return "", LogPosition()


def mirrors_of_host(config: Config) -> list[Mirror]:
    """Return the mirrors that `list_usable_mirrors` finds on all disks of this host."""
    return [one for disk in local_nodes_only(config).chunkd for one in list_usable_mirrors(config, disk)]


def read_mirror_end_positions(config: Config) -> dict[str, LogPosition]:
    """Return the position of the last entry in this host's mirrors, keyed by the incarnation of the member that wrote
    them."""
    return dict(sorted(map(_read_mirror_end, mirrors_of_host(config))))


def verify_small_mirrors(config: Config) -> None:
    """Verify this host's small mirrors, and mark the damaged ones so that the member replaces them before it needs
    them."""
    for mirror in mirrors_of_host(config):
        with suppress(OSError):
            try:
                if mirror.base_file.stat().st_size <= SMALL_DATABASE_BYTES_MAX:
                    verify_database_hash(
                        mirror.base_file, read_manifest(mirror.base_file), lambda _count: None, lambda _piece: None
                    )
                    deque(mirror.entries(), maxlen=0)
            except TrilithError as error:
                write_mirror_metadata(mirror.folder, MirrorMetadata(damage=error.message))
