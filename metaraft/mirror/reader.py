"""Reads mirrors without changing them. All functions block.

A mirror is a folder (`cluster.mirror_folders`) with these files:

    base       a backup file, followed by a segment in the journal's format
    entries    that segment, in a mirror of release 0.2; it may begin before the base ends
    setup      the settings of the host (`cluster.local.setup`), with the secrets encrypted under the cluster key
    notes      JSON that only the member reads (`metaraft.mirror.writer`)
    complete   only on a server with two drives (`metaraft.mirror.pair_records`)
    padded     only while zeros may follow the log (`metaraft.mirror.padding`)

The backup and the segment are in one file, so that a tool that copies the drive always gets a matching pair. Each write
of entries ends with a MARK record, or at a clean stop with a SEAL record, which has the index and term of the last
entry. All entries are committed, except that the last write of a sole voter may have raced with its journal's sync
(`metaraft.mirror.synchronous`). Zeros may follow the last record (`metaraft.mirror.padding`).

Readers stop at the first invalid record. It is damage if a later write follows it, and otherwise a torn write.
"""

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple, Self

from cluster.disk import Disk
from cluster.errors import Corrupt
from cluster.limits import MIB
from cluster.mirror_folders import MirrorFolder, mirror_folders
from metaraft.backup.backup_file import find_mirror_log_offset, read_manifest
from metaraft.journal.records import HEADER_BYTES, RECORD_BYTES, Read, Record, RecordKind, SegmentHeader, decode_header
from metaraft.mirror.padding import is_copy_of_padded_mirror, is_gap_of_copy
from metaraft.raft.history import Landmark, fingerprint_log_entry
from metaraft.raft.log import Entry
from metaraft.rows.lmdb import LmdbReader
from metaraft.snapshot.snapshot_file import open_snapshot
from metaraft.storage.inspect import read_entry_fingerprints

BASE = "base"
ENTRIES = "entries"
SETUP = "setup"


class _MirrorSegment(NamedTuple):
    file: Path
    header: SegmentHeader
    read: Read
    size: int
    offset: int
    is_padded_copy: bool

    def records(self, start: int) -> Iterator[Record]:
        codec = self.header.codec
        while True:
            for record in codec.iter_records(self.read, start, self.size):
                yield record
                start = record.end
            if codec.find_record_proving_sync(self.read, start, self.size) is None:
                return
            # The record is read once more, because the member may have written it over the padding in the meantime.
            if next(codec.iter_records(self.read, start, self.size), None) is None:
                break
        if not (self.is_padded_copy and is_gap_of_copy(self.read, start, self.offset)):
            raise _mirror_damaged_error(self.file, f"its log has an invalid record at byte {start}")

    def find_recent_write_offset(self) -> int:
        """Return the offset at which one of the last writes to the mirror's log starts, so that the end of the log can
        be read without reading all of it."""
        back = MIB // 16
        while back < self.size and not self.is_padded_copy:
            if (
                proof := self.header.codec.find_record_proving_sync(self.read, self.size - back, self.size)
            ) is not None:
                return proof.synced
            back *= 4
        return HEADER_BYTES


class LastWrite(NamedTuple):
    """The `entries` of a mirror's last write, the entry `before` them, and the last `earlier` entry that has data."""

    before: Landmark
    entries: tuple[Entry, ...]
    earlier: Entry | None


@dataclass(frozen=True, slots=True)
class Mirror:
    """A reader for the mirror in `folder`, which was written by the member in `slot` of the given cluster."""

    folder: Path
    cluster_id: str
    slot: int

    @classmethod
    def from_folder(cls, folder: MirrorFolder) -> Self:
        return cls(folder.path, folder.cluster_id, folder.slot)

    @property
    def base_file(self) -> Path:
        return self.folder / BASE

    def read_host_settings(self) -> bytes:
        """Return the encoded settings of the member's host, or empty bytes if the mirror has none.

        Raises OSError if the file cannot be read.
        """
        try:
            return (self.folder / SETUP).read_bytes()
        except FileNotFoundError:
            return b""

    def entries(self) -> Iterator[Entry]:
        """Yield the committed log entries that follow the mirror's copy of the database, ignoring a torn write at the
        end.

        On other damage, yields the entries before it and then raises Corrupt (MirrorDamaged). Also raises OSError if
        the drive fails, and the errors of `read_manifest`.
        """
        index = read_manifest(self.base_file).index
        with self._open_segment() as segment:
            for record in segment.records(HEADER_BYTES):
                if record.kind == RecordKind.ENTRY and record.index > index:
                    index += 1
                    if record.index != index:
                        raise _mirror_damaged_error(segment.file, f"log entry {index} is missing")
                    yield Entry(index, record.term, record.data)

    def read_last_record(self) -> tuple[SegmentHeader, Record]:
        """Return the header and the last record of the mirror's log, reading only its last writes.

        Raises Corrupt (MirrorDamaged) if they are damaged, and OSError if the drive fails.
        """
        with self._open_segment() as segment:
            last = deque(segment.records(segment.find_recent_write_offset()), maxlen=1)
            if not last:
                raise _mirror_damaged_error(segment.file, "its log has no records")
            return segment.header, last[0]

    def read_last_data_entry(self) -> Entry | None:
        """Return the last non-empty log entry among the mirror's last writes, or None.

        Raises Corrupt (MirrorDamaged) if they are damaged, and OSError if the drive fails.
        """
        with self._open_segment() as segment:
            found = (
                one
                for one in segment.records(segment.find_recent_write_offset())
                if one.kind == RecordKind.ENTRY and one.data
            )
            return next((Entry(one.index, one.term, one.data) for one in deque(found, maxlen=1)), None)

    def read_last_write(self) -> LastWrite | None:
        """Return the mirror's last write, or None if that is its first write or records a clean stop.

        Raises Corrupt (MirrorDamaged) if the last writes are damaged, and OSError if the drive fails.
        """
        with self._open_segment() as segment:
            records = [*segment.records(max(HEADER_BYTES, segment.find_recent_write_offset() - RECORD_BYTES))]
        if not records or records[-1].kind == RecordKind.SEAL:
            return None
        older = [one for one in records if one.position < records[-1].synced]
        if not older:
            return None
        entries, earlier = (
            [Entry(one.index, one.term, one.data) for one in some if one.kind == RecordKind.ENTRY]
            for some in (records[len(older) :], older)
        )
        with_data = next((one for one in reversed(earlier) if one.data), None)
        return LastWrite(Landmark(older[-1].index, older[-1].term), tuple(entries), with_data)

    def contains_entry(self, landmark: Landmark) -> bool:
        """Return whether the mirror's history contains the log entry that `landmark` identifies.

        Raises Corrupt or Refused if the mirror is damaged, and OSError if the drive fails.
        """
        if landmark.entry > read_manifest(self.base_file).index:
            return any(fingerprint_log_entry(one) == landmark for one in self.entries() if one.index == landmark.entry)
        with open_snapshot(self.base_file) as txn:
            return landmark in read_entry_fingerprints(LmdbReader(txn), self.cluster_id)

    def stopped_cleanly(self) -> bool:
        """Return whether the mirror ends with a clean stop of its member, and so has all entries it knew to be
        committed.

        The cluster may have continued without this member or this drive. Raises OSError if the drive fails.
        """
        try:
            return self.read_last_record()[1].kind == RecordKind.SEAL
        except Corrupt:
            return False

    def locate_log(self) -> tuple[Path, int]:
        """Return the file that contains the mirror's log, and the log's offset in it. Raises OSError if the drive
        fails."""
        with suppress(FileNotFoundError), self.base_file.open("rb") as file:
            if offset := find_mirror_log_offset(file.fileno()):
                return self.base_file, offset
        return (self.folder / ENTRIES if (self.folder / ENTRIES).exists() else self.base_file), 0

    @contextmanager
    def _open_segment(self) -> Iterator[_MirrorSegment]:
        disk, (file, offset) = Disk(), self.locate_log()
        try:
            fd = disk.open_readonly(file)
        except FileNotFoundError as error:
            raise _mirror_damaged_error(file, "the file is missing") from error
        try:
            header = decode_header(disk.read(fd, HEADER_BYTES, offset))
            if not isinstance(header, SegmentHeader) or header.cluster_id != self.cluster_id:
                raise _mirror_damaged_error(file, "the header of its log is invalid")
            size, is_copy = disk.size(fd) - offset, is_copy_of_padded_mirror(self.folder)
            yield _MirrorSegment(
                file, header, lambda length, at: disk.read(fd, length, offset + at), size, offset, is_copy
            )
        finally:
            disk.close(fd)


def find_mirrors(disk_folder: Path) -> list[Mirror]:
    """Return the complete mirrors, of any cluster and member, in a chunk daemon's folder. Raises OSError if it is
    unreadable."""
    return [Mirror.from_folder(one) for one in mirror_folders(disk_folder) if not one.is_partial]


def _mirror_damaged_error(file: Path, what: str) -> Corrupt:
    return Corrupt("MirrorDamaged", f"{file} is damaged: {what}")
