"""Reads mirrors, and changes nothing. All functions block. `docs/internals/mirrors.md` describes the format.

    base       a backup file, followed by a segment in the journal's format, with committed entries only
    entries    that segment, in a mirror of release 0.2; it may begin before the base ends
    setup      the settings of the host (`cluster.local.setup`)

Both are in one file, so that a program that copies the drive gets a pair that fits, whenever it opens the file.
Each write of entries ends with a MARK, or at a clean stop with a SEAL, with the index and term of the last entry.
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
from metaraft.backup.backup_file import log_offset, read_manifest
from metaraft.journal.records import HEADER_BYTES, Header, Read, Record, RecordKind, decode_header
from metaraft.raft.history import Landmark, landmark_of
from metaraft.raft.log import Entry
from metaraft.rows.lmdb import LmdbReader
from metaraft.snapshot.snapshot_file import open_snapshot
from metaraft.storage.inspect import read_landmarks

BASE = "base"
ENTRIES = "entries"
SETUP = "setup"


class _Segment(NamedTuple):
    file: Path
    header: Header
    read: Read
    size: int

    def records(self, start: int) -> Iterator[Record]:
        codec = self.header.codec
        for record in codec.walk(self.read, start, self.size):
            yield record
            start = record.end
        if codec.find_proof(self.read, start, self.size) is not None:
            raise _damaged(self.file, f"the record at byte {start} of its entries is invalid")

    def late_write(self) -> int:
        """The position of one of the last writes."""
        back = MIB // 16
        while back < self.size:
            if (proof := self.header.codec.find_proof(self.read, self.size - back, self.size)) is not None:
                return proof.synced
            back *= 4
        return HEADER_BYTES


@dataclass(frozen=True, slots=True)
class Mirror:
    """The mirror that the member in `slot` of a cluster has written."""

    folder: Path
    cluster_id: str
    slot: int

    @classmethod
    def of(cls, folder: MirrorFolder) -> Self:
        return cls(folder.path, folder.cluster_id, folder.slot)

    @property
    def base(self) -> Path:
        return self.folder / BASE

    def setup(self) -> bytes:
        """The packed settings of the member's host; empty if there are none. Raises OSError."""
        try:
            return (self.folder / SETUP).read_bytes()
        except FileNotFoundError:
            return b""

    def entries(self) -> Iterator[Entry]:
        """The committed entries after the base, up to a torn end. Raises Corrupt (MirrorDamaged) after the last entry
        before any other damage; OSError; and as `read_manifest`."""
        index = read_manifest(self.base).index
        with self._segment() as segment:
            for record in segment.records(HEADER_BYTES):
                if record.kind == RecordKind.ENTRY and record.index > index:
                    index += 1
                    if record.index != index:
                        raise _damaged(segment.file, f"entry {index} is missing")
                    yield Entry(index, record.term, record.data)

    def end(self) -> tuple[Header, Record]:
        """The header and the last record. Reads only the last writes. Raises Corrupt (MirrorDamaged), OSError."""
        with self._segment() as segment:
            last = deque(segment.records(segment.late_write()), maxlen=1)
            if not last:
                raise _damaged(segment.file, "it has no record")
            return segment.header, last[0]

    def last_data(self) -> Entry | None:
        """The last entry with data among the last writes. Raises Corrupt (MirrorDamaged), OSError."""
        with self._segment() as segment:
            found = (one for one in segment.records(segment.late_write()) if one.kind == RecordKind.ENTRY and one.data)
            return next((Entry(one.index, one.term, one.data) for one in deque(found, maxlen=1)), None)

    def has(self, landmark: Landmark) -> bool:
        """Whether the mirror's history has this entry. Raises Corrupt or Refused if it is damaged, and OSError."""
        if landmark.entry > read_manifest(self.base).index:
            return any(landmark_of(one) == landmark for one in self.entries() if one.index == landmark.entry)
        with open_snapshot(self.base) as txn:
            return landmark in read_landmarks(LmdbReader(txn), self.cluster_id)

    def stopped_cleanly(self) -> bool:
        """Whether the mirror ends with a clean stop of its member, and so has all that the member knew to be committed
        then. The cluster may have gone on without this member or this drive. Raises OSError."""
        try:
            return self.end()[1].kind == RecordKind.SEAL
        except Corrupt:
            return False

    def log_place(self) -> tuple[Path, int]:
        """The file that has the segment, and the segment's offset in it. Raises OSError."""
        with suppress(FileNotFoundError), self.base.open("rb") as file:
            if offset := log_offset(file.fileno()):
                return self.base, offset
        return (self.folder / ENTRIES if (self.folder / ENTRIES).exists() else self.base), 0

    @contextmanager
    def _segment(self) -> Iterator[_Segment]:
        disk, (file, offset) = Disk(), self.log_place()
        try:
            fd = disk.open_readonly(file)
        except FileNotFoundError as error:
            raise _damaged(file, "it is missing") from error
        try:
            header = decode_header(disk.read(fd, HEADER_BYTES, offset))
            if not isinstance(header, Header) or header.cluster_id != self.cluster_id:
                raise _damaged(file, "the header of its entries is invalid")
            yield _Segment(file, header, lambda length, at: disk.read(fd, length, offset + at), disk.size(fd) - offset)
        finally:
            disk.close(fd)


def find_mirrors(disk_folder: Path) -> list[Mirror]:
    """The complete mirrors of all clusters and members in the folder of a chunk daemon. Raises OSError."""
    return [Mirror.of(one) for one in mirror_folders(disk_folder) if not one.is_partial]


def _damaged(file: Path, what: str) -> Corrupt:
    return Corrupt("MirrorDamaged", f"{file} is damaged: {what}")
