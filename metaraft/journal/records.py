"""The journal's file format: segment headers and records, as pure functions on bytes.

A segment is a header of 512 bytes followed by records without gaps, and then possibly by preallocated zeros. All
numbers are little-endian; positions are 64-bit offsets in the file.

    record = crc32c u32 | tag and kind u32 | data length u32 | back u32 | position u64 | index u64 | term u64 | data

* The checksum covers the rest of the record and is seeded with the segment's salt. The tag is derived from the salt
  too, and each record contains its own position. So neither bytes stored by a client nor a record from another file can
  be mistaken for a record here.
* `position - back` is the offset up to which the file was known to be synced when the record's batch was written. So
  each record proves that all bytes below that offset were durable. An invalid record below that offset is corruption,
  and an invalid record without such a proof is a torn write. (A power cut may keep any subset of the pages of the last
  batch. So a valid record of the *same* batch after an invalid record proves nothing, but a valid record of a later
  batch proves corruption.)
* A header summarizes the previous segment, so that the segment need not be read at startup. The summary is stored in
  bytes that earlier releases fill with zeros and ignore.

Source: the write-ahead logs of etcd (`server/storage/wal`) and RocksDB (wiki, 'Write Ahead Log File Format');
'Protocol-Aware Recovery for Consensus-Based Storage' (FAST 2018) for distinguishing corruption from a crash.
"""

import enum
import struct
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

import msgspec
from awscrt.checksums import crc32c

FORMAT = 1
"""The version of the journal's file format. Journals of other versions are refused."""

HEADER_BYTES = 512
RECORD_BYTES = 40
"""Length of a record without its data."""

DATA_BYTES_MAX = 1 << 30
"""The size limit of an entry's data in the file format. It is far above `limits.entry_bytes_max`."""

_WINDOW_BYTES = 1 << 20
_TAG_OFFSET = 5  # offset of the tag in a record, after the checksum and the kind
_MAGIC = b"TRILJRNL"
_HEADER = struct.Struct("<8sIIQQQ8sHH")
_NAMES_BYTES_MAX = HEADER_BYTES - _HEADER.size - 4
_U32 = struct.Struct("<I")
_RUN = struct.Struct("<QQQ")
_REST = struct.Struct("<IIIQQQ")
_RECORD = struct.Struct("<IIIIQQQ")

type Read = Callable[[int, int], bytes]
"""A function `read(length, offset)` that reads from a file. It returns fewer bytes only at the end of the file."""


class RecordKind(enum.IntEnum):
    """The type of a journal record.

    * ENTRY: the log entry (index, term, data).
    * TRUNCATE: the entries from `index` on are removed.
    * VOTE: `term` is the current term, and `index - 1` is the slot voted for in it. An index of 0 means no vote.
    * MARK: only proves that all bytes before it are synced.
    * SEAL: the segment ends here, and the next segment, with the sequence number `index`, exists.
    * RESET: all earlier entries are removed. The log restarts with the entry (index, term), whose data is not stored.
    """

    ENTRY = 1
    TRUNCATE = 2
    VOTE = 3
    MARK = 4
    SEAL = 5
    RESET = 6


class Record(msgspec.Struct, frozen=True, gc=False):
    """A decoded journal record with a valid checksum.

    All bytes below the offset `synced` were durable before this record was written.
    """

    kind: int
    position: int
    synced: int
    index: int
    term: int
    data: bytes
    end: int


class EntryRun(NamedTuple):
    """A run of consecutive log entries that have the same term and are stored in the same segment, `sequence`.

    No truncated entry is stored between them. The entry with index `first` is at offset `position`. A run ends where
    the next run begins.
    """

    sequence: int
    first: int
    term: int
    position: int


class RecordCodec(NamedTuple):
    """Encodes and decodes the records of one segment; `tag` (24 bits) and `seed` are derived from its salt."""

    tag: int
    seed: int

    def encode(self, kind: int, position: int, synced: int, index: int, term: int, data: bytes = b"") -> bytes:
        """Encode a record's fixed-size header, whose checksum covers `data`. The caller writes `data` after the
        header."""
        rest = _REST.pack(self.tag << 8 | kind, len(data), position - synced, position, index, term)
        checksum = crc32c(rest, self.seed)
        return _U32.pack(crc32c(data, checksum) if data else checksum) + rest

    def peek_record_length(self, window: bytes, at: int, position: int) -> int | None:
        """Return the length that the record at `window[at:]` claims to have, or None if no record seems to start there.

        The checksum is not verified. The window must hold at least RECORD_BYTES from `at` on.
        """
        _, tag, length, _, claimed, _, _ = _RECORD.unpack_from(window, at)
        if tag >> 8 != self.tag or claimed != position or length > DATA_BYTES_MAX:
            return None
        return RECORD_BYTES + int(length)

    def decode(self, window: bytes, at: int, position: int) -> Record | None:
        """Decode the record at `window[at:]`. Return None if it is incomplete or invalid."""
        return next(self.decode_records(window, at, position), None)

    def decode_records(self, window: bytes, at: int, position: int) -> Iterator[Record]:
        """Yield the records from `window[at:]` on, and stop at the first one that is incomplete or invalid.

        This must be fast, because a member may decode a million records at startup.
        """
        own_tag, seed = self
        size, unpack = len(window), _RECORD.unpack_from
        while (body := at + RECORD_BYTES) <= size:
            checksum, tag, length, back, claimed, index, term = unpack(window, at)
            end = body + length
            if tag >> 8 != own_tag or claimed != position or end > size:
                return
            if crc32c(window[at + 4 : end], seed) != checksum:
                return
            position += end - at
            yield Record(tag & 0xFF, claimed, claimed - back, index, term, window[body:end], position)
            at = end

    def read_window(self, read: Read, position: int, wanted: int, stop: int) -> bytes:
        """Read `wanted` bytes at `position`. If the record that starts there has a longer length in its header, and
        ends by the offset `stop`, read that entire record instead."""
        window = read(min(wanted, stop - position), position)
        length = self.peek_record_length(window, 0, position) if len(window) >= RECORD_BYTES else None
        return read(length, position) if length is not None and len(window) < length <= stop - position else window

    def iter_records(self, read: Read, start: int, stop: int) -> Iterator[Record]:
        """Yield the records from offset `start` on, and stop at the first one that is invalid or ends after `stop`.

        Memory use is bounded by the read window and the largest record.
        """
        while start + RECORD_BYTES <= stop:
            record = None
            for record in self.decode_records(self.read_window(read, start, _WINDOW_BYTES, stop), 0, start):
                yield record
            if record is None:
                return
            start = record.end

    def find_record_proving_sync(self, read: Read, bad: int, stop: int) -> Record | None:
        """Return a valid record after offset `bad` which proves that the invalid bytes at `bad` had been synced, or
        None. Such a record shows that those bytes are corrupt, and not just an unfinished write."""
        return next(
            (record for record in self.search_records(read, bad, stop, _WINDOW_BYTES) if record.synced > bad), None
        )

    def search_records(self, read: Read, start: int, stop: int, window_bytes: int) -> Iterator[Record]:
        """Yield the valid records that begin between the offsets `start` and `stop`. `start` may be inside a record."""
        needle = _U32.pack(self.tag << 8)[1:]
        for base in range(start, stop, window_bytes):
            window = read(min(window_bytes, stop - base) + RECORD_BYTES - 1, base)
            at = -1
            while 0 <= (at := window.find(needle, at + 1 + _TAG_OFFSET) - _TAG_OFFSET) <= len(window) - RECORD_BYTES:
                if (record := self._record_at(read, window, at, base + at)) is not None:
                    yield record

    def _record_at(self, read: Read, window: bytes, at: int, position: int) -> Record | None:
        length = self.peek_record_length(window, at, position)
        if length is None:
            return None
        if at + length > len(window):
            window, at = read(length, position), 0
        return self.decode(window, at, position)


@dataclass(frozen=True, slots=True)
class SegmentHeader:
    """The header of a segment, which identifies the journal's owner and links to the previous segment.

    `first_index` is the index of the next entry at the time the segment was created. `previous_end` is the offset at
    which the records of the previous segment end, or 0 in the first segment. `previous_runs` is the summary of the
    previous segment, and is omitted if it does not fit.
    """

    cluster_id: str
    slot: int
    incarnation: str
    sequence: int
    first_index: int
    previous_end: int
    salt: bytes
    previous_runs: tuple[EntryRun, ...] = ()

    @property
    def codec(self) -> RecordCodec:
        """The codec that encodes and decodes this segment's records."""
        return RecordCodec(0x800000 | int.from_bytes(self.salt[:3], "little"), crc32c(self.salt))

    def encode(self) -> bytes:
        """Encode the header as HEADER_BYTES bytes, of which the last four are a checksum.

        Raises ValueError if the cluster id and the incarnation are too long.
        """
        cluster_id, incarnation = self.cluster_id.encode(), self.incarnation.encode()
        names = cluster_id + incarnation
        if len(names) > _NAMES_BYTES_MAX:
            raise ValueError(
                f"the cluster id and the member's id have {len(names)} bytes, but a segment header holds at most "
                f"{_NAMES_BYTES_MAX}"
            )
        fixed = _HEADER.pack(
            _MAGIC,
            FORMAT,
            self.slot,
            self.sequence,
            self.first_index,
            self.previous_end,
            self.salt,
            len(cluster_id),
            len(incarnation),
        )
        runs = b"".join(_RUN.pack(run.first, run.term, run.position) for run in self.previous_runs)
        if len(names) + len(runs) > _NAMES_BYTES_MAX:
            runs = b""
        body = (fixed + names + runs).ljust(HEADER_BYTES - 4, b"\0")
        return body + _U32.pack(crc32c(body))


def decode_header(data: bytes) -> SegmentHeader | int | None:
    """Decode a segment header. Return only its version number if it has another format, or None if it is invalid."""
    if len(data) != HEADER_BYTES or _U32.unpack_from(data, HEADER_BYTES - 4)[0] != crc32c(data[:-4]):
        return None
    magic, version, slot, sequence, first_index, previous_end, salt, id_bytes, name_bytes = _HEADER.unpack_from(data)
    if magic != _MAGIC:
        return None
    if version != FORMAT:
        return int(version)
    start = _HEADER.size
    cluster_id = data[start : start + id_bytes].decode()
    incarnation = data[start + id_bytes : start + id_bytes + name_bytes].decode()
    run_offsets = range(start + id_bytes + name_bytes, HEADER_BYTES - 4 - _RUN.size + 1, _RUN.size)
    runs = tuple(EntryRun(sequence - 1, *fields) for at in run_offsets if any(fields := _RUN.unpack_from(data, at)))
    return SegmentHeader(cluster_id, slot, incarnation, sequence, first_index, previous_end, salt, runs)
