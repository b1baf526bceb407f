"""Examines a source of metadata for a recovery: the folder of a member, a mirror, or a backup file. All functions
block, and no source is modified.

Each source has a database and the log entries that follow it. Either may be damaged while the other is still usable. A
member contributes its entire journal, because entries beyond its commit index may have been acknowledged.
"""

import os
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Literal, NamedTuple

import msgspec

from cluster.disk import DISK_FULL_ERRNOS, ReadOnlyDisk
from cluster.errors import Corrupt, Refused, TrilithError
from metaraft.backup.backup_file import FOOTER_BYTES, read_manifest, read_packed_host_settings
from metaraft.journal.records import HEADER_BYTES, SegmentHeader, decode_header
from metaraft.journal.segments import JournalOwner, read_journal_owner, replay_segments
from metaraft.mirror.reader import Mirror, find_mirrors
from metaraft.protocol.envelope import Batch
from metaraft.protocol.model import DEFAULT_SPACE
from metaraft.raft.history import Landmark
from metaraft.raft.log import Entry
from metaraft.raft.membership import (
    MEMBERSHIP_CHANGE_PREFIX,
    NO_MEMBERS,
    Membership,
    decode_membership_change,
    is_command_batch,
)
from metaraft.rebuild.isolation import run_in_child_process
from metaraft.rebuild.logs import (
    LogPosition,
    RaftHistoryEvidence,
    ScannedLog,
    SegmentFile,
    join_spans_into_continuous_log,
)
from metaraft.rebuild.routes import find_longest_replayable_range
from metaraft.recovery.changes import ChangeLister
from metaraft.rows.lmdb import DATA_FILE, LmdbReader, open_file_read_only, translate_lmdb_errors
from metaraft.rows.lookups import all_disks, read_cluster_state
from metaraft.rows.schema import Space, space_key
from metaraft.snapshot.install import MARKER_FILE, fetched_snapshot_path
from metaraft.snapshot.snapshot_file import open_snapshot
from metaraft.state.machine import UnknownMeaning, read_membership
from metaraft.storage.inspect import read_database_identity, read_fingerprints_including_last_applied, verify_all_rows
from metaraft.storage.quarantine import raise_if_quarantined

_NAMES_MAX = 10

_decode_batch = msgspec.msgpack.Decoder(Batch).decode
_decode_space = msgspec.msgpack.Decoder(Space).decode


class ChangeSummary(NamedTuple):
    """A summary of the client and operator commands in a part of a log: their `number`, and the `names` of the first
    few. `is_complete` is False if the log starts too late to contain all of them."""

    number: int
    names: list[str]
    is_complete: bool


@dataclass
class MetadataSource:
    """A member folder, mirror or backup file from which a recovery can read metadata.

    `examine_source` fills in all but the first three fields. `start` and `revision` describe the database, and `start`
    is None if the database is unusable. `end` and `time_ms` describe the last valid log entry.
    """

    kind: Literal["member", "mirror", "backup"]
    path: Path
    mirror: Mirror | None = None
    owner: JournalOwner | None = None
    cluster_id: str = ""
    start: LogPosition | None = None
    revision: int = 0
    end: LogPosition = field(default_factory=LogPosition)
    time_ms: int = 0
    disk_ids: frozenset[str] = frozenset()
    members: Membership = field(default_factory=lambda: NO_MEMBERS)
    damage: str = ""
    log: ScannedLog = field(default_factory=lambda: ScannedLog("", ""))
    landmarks: tuple[Landmark, ...] = ()
    is_fenced: bool = False
    """Whether a standby had replaced the cluster at `start`."""
    is_fork: bool = False
    """Whether this source is from a fork (a copy of the cluster that has run on its own): its log history differs from
    that of most other sources."""

    @property
    def database(self) -> Path:
        if self.kind != "member":
            return self.mirror.base_file if self.mirror else self.path
        is_installing = (self.path / MARKER_FILE).exists() and fetched_snapshot_path(self.path).exists()
        return fetched_snapshot_path(self.path) if is_installing else self.path / "store" / DATA_FILE

    def read_packed_setup(self) -> bytes:
        """Return the packed setup (configuration) of the source's host, or empty bytes if it is not available."""
        with suppress(TrilithError, OSError):
            return self.mirror.read_host_settings() if self.mirror else read_packed_host_settings(self.path)
        return b""

    def entries(self, since: LogPosition) -> Iterator[Entry]:
        """Yield the valid log entries after `since`. If a file has become unreadable since `examine_source`, the error
        is recorded in `damage`."""
        return self._yield_entries_until_damage(self.log.entries(since))

    def entries_after_database(self) -> Iterator[Entry]:
        """Yield the log entries that follow the source's own database. In an undamaged source, entries after a hole
        were never synced, and are omitted."""
        start = self.start or LogPosition()
        return (
            self.entries(start)
            if self.damage
            else self._yield_entries_until_damage(find_longest_replayable_range(self.log.spans, start).entries())
        )

    def has_forked_from(self, other: MetadataSource) -> bool:
        """Return whether the log histories of two sources of metadata have diverged. Returns False if a source can no
        longer be read."""
        with suppress(Corrupt, OSError):
            return self._log_history().conflicts_with(other._log_history())
        return False

    def _log_history(self) -> RaftHistoryEvidence:
        """Return the source's log history, for detecting whether two sources have diverged. A journal may end with
        entries that were never committed, whereas a mirror has only committed entries."""
        committed = None if self.mirror else self.start or LogPosition()
        return RaftHistoryEvidence([*self.landmarks, *self.log.landmarks(committed)], self.log)

    def drop_unreadable_entries(self) -> bool:
        """Drop the log entries that cannot be read again, as on a failing drive. Returns whether any were dropped."""
        before = self.log.spans
        self.log.spans = [
            one
            for one in before
            if sum(1 for _ in self._yield_entries_until_damage(one.entries(one.first, one.last))) > one.last - one.first
        ]
        return len(self.log.spans) < len(before)

    def _yield_entries_until_damage(self, entries: Iterator[Entry]) -> Iterator[Entry]:
        try:
            yield from entries
        except (Corrupt, OSError) as error:
            self.damage = self.damage or str(error)

    def summarize_changes_after_position(self, position: LogPosition) -> ChangeSummary:
        """Summarize the commands of clients and operators in the log after `position`."""
        number, names = 0, list[str]()
        for change in ChangeLister().list(self.entries(position)):
            number, names = number + 1, [*names, change.text][:_NAMES_MAX]
        return ChangeSummary(number, names, self.has_log_after(position))

    def has_log_after(self, position: LogPosition) -> bool:
        """Return whether the log has all entries after `position`."""
        first = min((LogPosition(one.term, one.first) for one in self.log.spans), default=self.end)
        return first <= position or join_spans_into_continuous_log(self.log.spans, position, self.end) is not None


class _DatabaseSummary(msgspec.Struct):
    cluster_id: str
    start: LogPosition
    revision: int
    time_ms: int
    disk_ids: frozenset[str]
    members: Membership
    landmarks: tuple[Landmark, ...]
    is_fenced: bool


def examine_source(source: MetadataSource) -> MetadataSource:
    """Determine which cluster a source of metadata belongs to, the log range that it covers and any damage. Returns the
    source with these fields filled in. Reads its entire log, but only a few rows."""
    if isinstance(found := run_catching_damage(partial(_read_database, source), _DatabaseSummary), str):
        source.damage = found
    else:
        source = replace(source, end=found.start, **msgspec.structs.asdict(found))
    source.log = ScannedLog(str(source.path), source.mirror.cluster_id if source.mirror else source.cluster_id)
    try:
        if source.mirror is not None:
            _read_mirror(source, source.mirror)
        elif source.kind == "member":
            _read_journal(source)
    except (TrilithError, OSError) as error:
        source.damage = source.damage or str(error)
    source.cluster_id = source.cluster_id or source.log.cluster_id
    batch = b""
    for entry in source.entries_after_database():
        source.end = max(source.end, LogPosition(entry.term, entry.index))
        batch = entry.data if is_command_batch(entry.data) else batch
        if entry.data[:1] == MEMBERSHIP_CHANGE_PREFIX and source.members != NO_MEMBERS:
            source.members = source.members.with_change(decode_membership_change(entry.data), entry.index)
    if batch:
        source.time_ms = _decode_batch(batch).date_ms
    return source


def find_metadata_sources(folder: Path) -> list[MetadataSource]:
    """Find and examine the members and mirrors in one folder of a server. Directories that cannot be listed are
    skipped."""
    found = [MetadataSource("member", one) for one in folder.glob("meta-*") if not one.suffix]
    for disk in (folder, *folder.glob("chunk-*")):
        with suppress(OSError):
            found += [MetadataSource("mirror", one.folder, one) for one in find_mirrors(disk)]
    return [*map(examine_source, found)]


def verify_member(source: MetadataSource) -> None:
    """Verify all rows of an examined member, and record in `damage` anything that would keep it from starting or
    serving."""
    if (start := source.start) is None:
        return
    if reason := run_catching_damage(partial(_verify_database, source.database), str):
        source.start, source.damage = None, reason
    elif start.entry and not (source.path / MARKER_FILE).exists():
        has_start = any(one.first - 1 <= start.entry <= one.last for one in source.log.spans)
        if not has_start and source.log.last_index != start.entry:
            source.damage = (
                source.damage
                or f"its journal lacks the log entries that follow its database, which ends at entry {start.entry}"
            )


def write_compacted_database_copy(database: Path, file: Path) -> None:
    """Write a compacted copy of a database to `file`. The copy has no list of free pages, in which damage could go
    undetected by checksums.

    Raises Corrupt (StoreRot) if the database is damaged, and OSError if a file cannot be read or written.
    """
    with translate_lmdb_errors(database), closing(open_file_read_only(database)) as env, file.open("wb") as target:
        env.copyfd(target.fileno(), compact=True)


def _verify_database(database: Path) -> str:
    with open_snapshot(database) as txn:
        verify_all_rows(txn)
    write_compacted_database_copy(database, Path(os.devnull))
    return ""


def _read_journal(source: MetadataSource) -> None:
    """Read a member's journal into `source.log`. Raises Corrupt (JournalRot) for damage that would stop the member, or
    that affects entries after its database."""
    disk, folder = ReadOnlyDisk(), source.path / "journal"
    source.log.scan_journal(folder)
    source.owner = read_journal_owner(disk, folder)
    if source.owner is None:
        raise Corrupt("JournalRot", f"{folder} has no valid journal")
    last = replay_segments(disk, folder, source.owner, skim=True).index.next_index - 1
    if (
        source.start is not None
        and (reached := find_longest_replayable_range(source.log.spans, source.start).end.entry) < last
    ):
        raise Corrupt("JournalRot", f"the journal in {folder} has an invalid record or a gap after log entry {reached}")


def _read_mirror(source: MetadataSource, mirror: Mirror) -> None:
    """Read a mirror's log into `source.log`, and verify its entries. Errors of `Mirror.entries` are passed on."""
    source.log.scan_segment(segment := SegmentFile(*mirror.locate_log()))
    if not source.log.incarnation:  # the log's start offset is unknown, so search for its header
        with segment.path.open("rb") as file:
            for offset in range(0, os.fstat(file.fileno()).st_size, FOOTER_BYTES):
                header = decode_header(os.pread(file.fileno(), HEADER_BYTES, offset))
                if isinstance(header, SegmentHeader) and header.cluster_id == mirror.cluster_id:
                    source.log.scan_segment(SegmentFile(segment.path, offset))
                    break
    base = read_manifest(mirror.base_file)
    source.end = LogPosition(base.term, base.index)
    deque(mirror.entries(), maxlen=0)


def _read_database(source: MetadataSource) -> _DatabaseSummary:
    if source.kind == "member":
        raise_if_quarantined(source.path / "store")
    else:
        read_manifest(source.database)
    with open_snapshot(source.database) as txn:
        stored = read_database_identity(rows := LmdbReader(txn), source.database)
        return _DatabaseSummary(
            stored.cluster_id,
            LogPosition(stored.term, stored.index),
            _decode_space(rows.get(space_key(DEFAULT_SPACE)) or b"").revision,
            read_cluster_state(rows).date_ms,
            frozenset(disk.disk_id.hex() for disk in all_disks(rows)),
            read_membership(rows) or NO_MEMBERS,
            read_fingerprints_including_last_applied(rows, stored),
            bool(read_cluster_state(rows).fenced_by),
        )


def run_catching_damage[T](function: Callable[[], T], result: type[T]) -> T | str:
    """Run `function`, which reads a source of metadata, in a child process (`run_in_child_process`). Returns its
    result, or the error message if the source is damaged.

    Errors that do not indicate damage are raised, because falling back to another source would lose data needlessly:
    OSError for a full disk, Unavailable, and Refused (NewerProgram).
    """
    try:
        return run_in_child_process(function, result)
    except UnknownMeaning as error:
        raise newer_release_error(error) from None
    except (Corrupt, Refused, OSError) as error:
        if isinstance(error, OSError) and error.errno in DISK_FULL_ERRNOS:
            raise
        return str(error)


def newer_release_error(error: UnknownMeaning) -> Refused:
    return Refused("NewerProgram", f"{error}; install the Trilith release that the cluster was running")
