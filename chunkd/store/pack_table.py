"""The in-memory table of a disk's packs: the record of each chunk, and the deleted bytes of each pack. Does no I/O.

Rules:
* A chunk has at most one record in the table. Among several records, an intact one wins, and then the newest.
* A record that leaves the table gets a mark in its pack's log, unless its bytes have vanished from the disk.
* A mark refers to a record and not to a chunk, because the chunk may be stored again.
* Before an intact record is dropped in favor of another, its log records the other pack, which a copy of the disk may
  lack.
"""

import struct
import threading
from collections.abc import Callable, Iterator, Set
from itertools import islice

import msgspec

from chunkd.protocol.chunk_format import ID_BYTES
from chunkd.store.pack_format import (
    PackId,
    PackLogEntry,
    PackLogEntryKind,
    Record,
    decode_move_log_entry,
    encode_move_log_entry,
)
from chunkd.store.seen_revisions import ChunkName
from chunkd.store.sorted_entries import Entries, ids_after, locate_entry
from chunkd.store.trash import HOUR_S, is_expired

GROUPS = 4096
"""The pack table's entries for each space (chunk namespace) are split into this many arrays, by the first bits of the
chunk id, so that an insertion moves few bytes."""

TABLE_ENTRY = struct.Struct("=32sIII")  # chunk id, pack, offset, length


class Pack(msgspec.Struct, array_like=True):
    """The bookkeeping for one pack file.

    * `size` is the number of durable bytes. `record_bytes` is the same without the padding.
    * `trash` maps each hour of deletion to the bytes deleted in it. `expired_hour` is the earliest deletion hour of the
      `expired_bytes`.
    * `log_bytes` is the size of the log. `unlogged` has the marks not yet written to it.
    * `is_unread` means that the table may lack records of the pack.
    * `moved_to` maps each pack that has replaced records of this pack to its size at that time. `moved_hour` is the
      hour of the last such move.
    """

    id: PackId
    size: int = 0
    record_bytes: int = 0
    trash: dict[int, int] = {}
    expired_bytes: int = 0
    expired_hour: int | None = None
    log_bytes: int = 0
    unlogged: list[PackLogEntry] = []
    is_unread: bool = False
    moved_to: dict[PackId, int] = {}
    moved_hour: int = 0

    def add_move_to_other_pack(self, target: PackId, size: int, hour: int) -> None:
        # Copy the dictionary, because a save of the pack table that is in progress may share it.
        moved_to = self.moved_to | {target: size}
        self.moved_to = {one: size for one, size in moved_to.items() if size}
        self.moved_hour = max(self.moved_hour, hour if size else 0)

    def add_expired_trash_bytes(self, size: int, hour: int) -> None:
        self.expired_bytes += size
        self.expired_hour = hour if self.expired_hour is None else min(hour, self.expired_hour)


def table_group_of_chunk(name: ChunkName) -> int:
    """Return the number of the array (group) that holds a chunk's table entry."""
    return name[0] * GROUPS + (int.from_bytes(name[1][:2].ljust(2, b"\0")) * GROUPS >> 16)


def find_record(entries: Entries, name: ChunkName) -> Record | None:
    """Find a chunk's record in the array (group) of pack table entries to which its id belongs. Return None if it has
    no record."""
    return _decode_entry(name[0], entries[locate_entry(entries, TABLE_ENTRY.size, name[1])])


class PackTable:
    """Maps each packed chunk to its record. All methods are thread-safe, and `guard` protects the fields.

    `corrupt` has the quarantined records of the table. `unlogged` has the numbers of the packs with marks (entries that
    declare a record deleted, corrupt or moved) not yet written to their logs. `changes` counts the changed entries.
    """

    def __init__(self, trash_s: float, wall: Callable[[], float]) -> None:
        self.guard = threading.RLock()
        self.packs: dict[int, Pack] = {}
        self.groups: dict[int, bytearray] = {}
        self.corrupt: dict[ChunkName, Record] = {}
        self.unlogged: set[int] = set()
        self.changes = 0
        self.trash_s = trash_s
        self.wall = wall
        self._entries = 0

    @property
    def count(self) -> int:
        """The number of packed chunks, excluding quarantined chunks."""
        return self._entries - len(self.corrupt)

    def find(self, name: ChunkName) -> Record | None:
        """Return a chunk's record, even if it is quarantined, or None."""
        with self.guard:
            return find_record(self.groups.get(table_group_of_chunk(name), b""), name)

    def has_record(self, record: Record) -> bool:
        """Return whether this record is the current record of its chunk."""
        return self.find(record.name) == record

    def list_page(self, space: int, after: bytes, limit: int) -> list[bytes]:
        """Return up to `limit` chunk ids greater than `after`, in order, omitting quarantined chunks."""
        found: list[bytes] = []
        for group in filter(
            self.groups.__contains__, range(table_group_of_chunk((space, after)), (space + 1) * GROUPS)
        ):
            with self.guard:
                ids = ids_after(self.groups[group], TABLE_ENTRY.size, after)
                found += islice((one for one in ids if (space, one) not in self.corrupt), limit - len(found))
            if len(found) == limit:
                break
        return found

    def records_in_packs(self, packs: Set[int]) -> Iterator[Record]:
        """Yield the table's records that are in these packs. This searches the entire table."""
        for group in list(self.groups) if packs else ():
            entries = bytes(self.groups[group])
            numbers = memoryview(entries).cast("I")[ID_BYTES // 4 :: TABLE_ENTRY.size // 4].tolist()
            for number in packs & set(numbers):
                at = -1
                for _ in range(numbers.count(number)):
                    at = numbers.index(number, at + 1)
                    chunk_id, _, offset, length = TABLE_ENTRY.unpack_from(entries, at * TABLE_ENTRY.size)
                    yield Record(number, offset, length, (group // GROUPS, chunk_id))

    def add_record(self, record: Record, *, is_corrupt: bool = False) -> None:
        """Add a durable record to the table. If its chunk already has another record, one of the two is dropped."""
        name = record.name
        with self.guard:
            entries = self.groups.setdefault(table_group_of_chunk(name), bytearray())
            entry_slice = locate_entry(entries, TABLE_ENTRY.size, name[1])
            other = _decode_entry(name[0], entries[entry_slice])
            if other == record:
                return
            if other is not None and (name not in self.corrupt, other) > (not is_corrupt, record):
                self._drop_record(record, None if is_corrupt else other)
                return
            entries[entry_slice] = TABLE_ENTRY.pack(name[1], record.pack, record.offset, record.length)
            self.changes += 1
            was_corrupt = self.corrupt.pop(name, None) is not None
            if is_corrupt:
                self.corrupt[name] = record
            if other is None:
                self._entries += 1
            else:
                self._drop_record(other, None if was_corrupt else record)

    def _drop_record(self, record: Record, successor: Record | None) -> None:
        if successor is not None:
            source, target = self.packs[record.pack], self.packs[successor.pack]
            if source.moved_to.get(target.id, 0) < successor.end:
                self.record_move_to_other_pack(source, target.id, max(target.size, successor.end))
        self.mark(record, PackLogEntryKind.DROPPED)

    def record_move_to_other_pack(self, source: Pack, target: PackId, size: int) -> None:
        """Record in the log of the pack `source` that some of its records were copied to the pack `target` (see
        `encode_move_log_entry`)."""
        self.mark(encode_move_log_entry(source.id.number, target, size), PackLogEntryKind.MOVED)

    def merge_saved_entry_group(self, group: int, entries: bytearray) -> None:
        """Merge one array (group) of entries from the saved pack table with the records that were stored since
        startup."""
        with self.guard:
            stored, self.groups[group] = self.groups.get(group, b""), entries
            self._entries += (len(entries) - len(stored)) // TABLE_ENTRY.size
            for chunk_id, pack, offset, length in TABLE_ENTRY.iter_unpack(stored):
                name = group // GROUPS, chunk_id
                self.add_record(Record(pack, offset, length, name), is_corrupt=self.corrupt.pop(name, None) is not None)

    def remove(self, record: Record) -> None:
        """Remove a record from the pack table, if it is there, without recording the removal in the pack's log."""
        with self.guard:
            entries = self.groups.get(table_group_of_chunk(record.name), bytearray())
            entry_slice = locate_entry(entries, TABLE_ENTRY.size, record.name[1])
            if _decode_entry(record.name[0], entries[entry_slice]) == record:
                del entries[entry_slice]
                self.corrupt.pop(record.name, None)
                self._entries -= 1
                self.changes += 1

    def forget_pack(self, pack: Pack) -> None:
        """Forget a pack that has no records left in the table."""
        with self.guard:
            self.packs.pop(pack.id.number, None)
            self.unlogged.discard(pack.id.number)

    def mark(self, record: Record, fate: PackLogEntryKind, hour: int | None = None) -> None:
        """Mark a record as deleted or corrupt (`fate`): update the pack table, and queue an entry for the pack's log.
        `hour` defaults to the current hour."""
        mark = PackLogEntry(record, fate, int(self.wall() // HOUR_S) if hour is None else hour)
        with self.guard:
            self.apply(mark)
            self.packs[record.pack].unlogged.append(mark)
            self.unlogged.add(record.pack)

    def apply(self, mark: PackLogEntry) -> None:
        """Update the pack table for an entry of a pack's log: record a move, quarantine a record, or remove a record
        and count its bytes as deleted."""
        record = mark.record
        with self.guard:
            if mark.fate == PackLogEntryKind.MOVED:
                self.packs[record.pack].add_move_to_other_pack(*decode_move_log_entry(record), mark.hour)
                return
            if mark.fate == PackLogEntryKind.CORRUPT:
                if self.has_record(record):
                    self.corrupt[record.name] = record
                return
            self.remove(record)
            pack = self.packs[record.pack]
            if self.is_unexpired_trash_entry(mark):
                pack.trash[mark.hour] = pack.trash.get(mark.hour, 0) + record.size
            else:
                pack.add_expired_trash_bytes(record.size, mark.hour)

    def is_unexpired_trash_entry(self, mark: PackLogEntry) -> bool:
        """Return whether this entry of a pack's log moved its record to the trash, and the record has not expired there
        yet."""
        return mark.fate == PackLogEntryKind.TRASHED and not is_expired(mark.hour, self.trash_s, self.wall())

    def expire_trash(self) -> None:
        """Update the packs' byte counts: deleted bytes whose time in the trash has passed count as expired."""
        now = self.wall()
        with self.guard:
            for pack in self.packs.values():
                while pack.trash and is_expired(hour := min(pack.trash), self.trash_s, now):
                    pack.add_expired_trash_bytes(pack.trash.pop(hour), hour)
                while pack.trash and is_expired(hour := max(pack.trash), self.trash_s, now):  # dated in the future
                    pack.add_expired_trash_bytes(pack.trash.pop(hour), hour)


def _decode_entry(space: int, entry: Entries) -> Record | None:
    if not entry:
        return None
    chunk_id, pack, offset, length = TABLE_ENTRY.unpack(entry)
    return Record(pack, offset, length, (space, chunk_id))
