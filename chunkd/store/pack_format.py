"""Encodes and decodes a pack, its index and its log. Does no I/O. `chunkd.store.packs` describes the design.

All numbers are little endian. Every checksum is a CRC32C that also covers the random salt in the pack's name.

* A record is `marker, space u16, chunk id, length u32, batch u32,
  checksum`, the hash list, and the chunk's bytes. `batch` is the offset of the first record that was written with it.
  The checksum also covers the record's offset, so a pack that is stored inside an object is never mistaken for records.
* An index is the pack's size as u64, `space u16, chunk id, offset u32, length u32` for each record, and a checksum.
* A log is a sequence of marks. A mark is an entry as in the index, `fate u16, hour u32`, and a checksum. The entry of a
  MOVED mark has the salt, number and size of another pack as its id, offset and length. Earlier releases treat such a
  mark as damage, and rewrite the log without it.

A pack has no file header, so a damaged block affects only the records in that block.
"""

import mmap
import re
import struct
from collections.abc import Iterator, Set
from enum import IntEnum
from itertools import product
from typing import NamedTuple

from awscrt.checksums import crc32c

from chunkd.protocol.chunk_format import (
    HASH_BYTES,
    ID_BYTES,
    block_count,
    chunk_mismatch_reason,
    compute_id_and_hashes,
    first_corrupt_block,
)
from chunkd.store.seen_revisions import ChunkName
from cluster.disk import Bytes
from cluster.limits import KIB, MIB

PACKED_BYTES_MAX = 256 * KIB
"""The size up to which every drive stores a chunk in a pack. The record of a larger chunk is a **large record**."""

HDD_PACKED_BYTES_MAX = 2 * MIB
"""The size up to which a hard drive stores a chunk in a pack. Creating a file there takes several times as long as
writing this many bytes."""

PAGE_BYTES = mmap.PAGESIZE
"""Each batch of records is padded to a multiple of this size, so a torn write cannot damage an earlier batch. The
kernel may write an entire page of its cache, even if only a part of that page has changed."""

PAGE_SIZES = (64 * KIB, 16 * KIB, 4 * KIB)
"""The page sizes of the hosts that may have written a pack, largest first."""

MARKER = b"TRIREC"
SALT_BYTES = 8

_HEAD = struct.Struct("<6sH32sII")
_ENTRY = struct.Struct("<H32sII")
_MARK = struct.Struct("<H32sIIHI")
_SIZE = struct.Struct("<Q")
_CRC_BYTES = 4
_STEM = re.compile(r"([0-9a-f]{8})-([0-9a-f]{16})")

RECORD_HEADER_BYTES = _HEAD.size + _CRC_BYTES
ENTRY_BYTES = _ENTRY.size
MARK_BYTES = _MARK.size + _CRC_BYTES


class PackId(NamedTuple):
    """Identifies a pack file. A later pack has a higher number."""

    number: int
    salt: bytes

    def __str__(self) -> str:
        return f"{self.number:08x}-{self.salt.hex()}"


class Record(NamedTuple):
    """The location in a pack of a chunk of `length` bytes. Records sort in the order in which they were written."""

    pack: int
    offset: int
    length: int
    name: ChunkName

    @property
    def size(self) -> int:
        """The size of the entire record, including its header and hash list."""
        return record_bytes(self.length)

    @property
    def end(self) -> int:
        return self.offset + record_bytes(self.length)


class PackLogEntryKind(IntEnum):
    """What an entry in a pack's deletion log says about a record: deleted, corrupt or moved."""

    TRASHED = 1
    DROPPED = 2  # deleted without going through the trash, or replaced by another record
    CORRUPT = 3
    # Applies to the entire pack: some of the records that the following log entries mark as dropped were copied to
    # another pack.
    MOVED = 4


class PackLogEntry(NamedTuple):
    """An entry in a pack's log, which marks a record as deleted, corrupt or moved. `hour` is counted from 1970."""

    record: Record
    fate: PackLogEntryKind
    hour: int

    @property
    def is_deletion(self) -> bool:
        return self.fate in (PackLogEntryKind.TRASHED, PackLogEntryKind.DROPPED)


def encode_move_log_entry(source: int, target: PackId, size: int) -> Record:
    """Return the pack log entry (of kind MOVED) which says that records of pack `source` were copied to the pack
    `target`.

    The copied records are within the first `size` bytes of `target`. A size of 0 means that `target` has none of them
    left.
    """
    return Record(source, target.number, size, (0, target.salt.ljust(ID_BYTES, b"\0")))


def decode_move_log_entry(entry: Record) -> tuple[PackId, int]:
    """Return the target pack and the size from a pack log entry of kind MOVED. This reverses
    `encode_move_log_entry`."""
    return PackId(entry.offset, entry.name[1][:SALT_BYTES]), entry.length


def parse_pack_id(stem: str) -> PackId | None:
    """Parse a pack's file name without its suffix. Return None if it is not the name of a pack."""
    found = _STEM.fullmatch(stem)
    return PackId(int(found[1], 16), bytes.fromhex(found[2])) if found else None


def record_bytes(length: int) -> int:
    """Return the size of the record that stores a chunk of `length` bytes."""
    return RECORD_HEADER_BYTES + block_count(length) * HASH_BYTES + length


def encode_record_header(pack: PackId, record: Record, batch: int) -> bytes:
    """Return the header of a record, which precedes its hash list."""
    head = _HEAD.pack(MARKER, *record.name, record.length, batch)
    return head + _checksum(pack, head + _SIZE.pack(record.offset))


def decode_record_header(pack: PackId, offset: int, data: Bytes) -> tuple[Record, int] | None:
    """Decode the record header at the start of `data`, which was read from `offset` in the pack. Return the record and
    the offset of its batch, or None if the header is invalid."""
    if len(data) < RECORD_HEADER_BYTES:
        return None
    _, space, chunk_id, length, batch = _HEAD.unpack_from(data)
    record = Record(pack.number, offset, length, (space, chunk_id))
    is_valid = (
        0 < length <= HDD_PACKED_BYTES_MAX and encode_record_header(pack, record, batch) == data[:RECORD_HEADER_BYTES]
    )
    return (record, batch) if is_valid else None


def correct_record_header(pack: PackId, offset: int, data: Bytes) -> tuple[Record, int] | None:
    """Decode a record header that has one corrupt byte, provided that the record's content is valid. Returns the same
    as `decode_record_header`."""
    head = bytes(data[:RECORD_HEADER_BYTES])
    if sum(one == other for one, other in zip(head, MARKER, strict=False)) < len(MARKER) - 1:
        return None
    encoded_offset = _SIZE.pack(offset)
    for at, value in product(range(len(head)), range(256)):
        tried = b"%b%c%b" % (head[:at], value, head[at + 1 :])
        if tried.endswith(_checksum(pack, tried[: _HEAD.size] + encoded_offset)):
            found = decode_record_header(pack, offset, tried)
            return found if found and verified_record_content(found[0], data) else None
    return None


def verified_record_content(record: Record, data: Bytes) -> tuple[memoryview, bytes] | None:
    """Return the chunk's bytes and their hash list if the bytes match the chunk id, and otherwise None. The rest of the
    record may be damaged."""
    content = split_record(record, data)[1]
    chunk_id, hashes = compute_id_and_hashes(content)
    return (content, hashes) if chunk_id == record.name[1] else None


def split_record(record: Record, data: Bytes) -> tuple[bytes, memoryview]:
    """Split the `data` of a record into the hash list and the chunk's bytes, without verifying them."""
    size = record.size
    return bytes(data[RECORD_HEADER_BYTES : size - record.length]), memoryview(data)[size - record.length : size]


def is_record_intact(pack: PackId, record: Record, data: Bytes) -> bool:
    """Return whether the header, the hash list and the content in the `data` of a record are all valid."""
    head = decode_record_header(pack, record.offset, data)
    hashes, content = split_record(record, data)
    return (
        head is not None
        and head[0] == record
        and chunk_mismatch_reason(record.name[1], len(content), hashes) is None
        and first_corrupt_block(content, hashes, 0) is None
    )


def encode_entry(record: Record) -> bytes:
    """Encode a record's entry in the pack index."""
    return _ENTRY.pack(*record.name, record.offset, record.length)


def decode_entries(pack: PackId, entries: bytes) -> list[Record]:
    """Decode consecutive index entries into records."""
    return [
        Record(pack.number, offset, length, (space, chunk_id))
        for space, chunk_id, offset, length in _ENTRY.iter_unpack(entries)
    ]


def encode_index(pack: PackId, pack_bytes: int, entries: bytes) -> bytes:
    """Encode the index file of a pack from the pack's size and its index entries."""
    body = _SIZE.pack(pack_bytes) + entries
    return body + _checksum(pack, body)


def decode_index(pack: PackId, data: bytes) -> tuple[int, list[Record]] | None:
    """Decode an index file into the pack's size and its records. Return None if the index is damaged."""
    body = data[:-_CRC_BYTES]
    if len(body) % ENTRY_BYTES != _SIZE.size or _checksum(pack, body) != data[-_CRC_BYTES:]:
        return None
    return _SIZE.unpack_from(body)[0], decode_entries(pack, body[_SIZE.size :])


def encode_pack_log_entry(pack: PackId, mark: PackLogEntry) -> bytes:
    """Encode an entry of the pack's log, which marks a record as deleted, corrupt or moved."""
    body = _MARK.pack(*mark.record.name, mark.record.offset, mark.record.length, mark.fate, mark.hour)
    return body + _checksum(pack, body)


def decode_pack_log_entries(pack: PackId, data: bytes) -> Iterator[PackLogEntry]:
    """Yield the entries of a pack's deletion log, skipping damaged entries."""
    for start in range(0, len(data) - MARK_BYTES + 1, MARK_BYTES):
        body = data[start : start + _MARK.size]
        space, chunk_id, offset, length, fate, hour = _MARK.unpack(body)
        if data.startswith(_checksum(pack, body), start + _MARK.size) and fate in PackLogEntryKind:
            yield PackLogEntry(Record(pack.number, offset, length, (space, chunk_id)), PackLogEntryKind(fate), hour)


def records_in_deletion_log(pack: PackId, data: bytes, names: Set[ChunkName]) -> list[Record]:
    """Return the records of the chunks in `names` that have an entry in the pack's deletion log `data`. Other entries
    are not decoded."""
    ids = {chunk_id for _, chunk_id in names}
    starts = (at for at in range(0, len(data), MARK_BYTES) if data[at + 2 : at + 2 + ID_BYTES] in ids)
    marks = decode_pack_log_entries(pack, b"".join(data[at : at + MARK_BYTES] for at in starts))
    return [mark.record for mark in marks if mark.record.name in names]


def _checksum(pack: PackId, data: bytes) -> bytes:
    return int.to_bytes(crc32c(pack.salt + data), _CRC_BYTES, "little")
