"""What a daemon knows about its packs: the record of each chunk, and the deleted bytes of each pack. No disk access.

Rules:
* A chunk has at most one record in the table. Among several, an intact record wins, and then the newest.
* A record that leaves the table gets a mark for its pack's log, unless its bytes have vanished from the disk.
* A mark names a record and not a chunk, because the chunk may be stored again.
* Before an intact record is dropped for another one, its log names the other pack, which a copy of the disk may lack.
"""

import struct
import threading
from collections.abc import Callable, Iterator, Set
from itertools import islice

import msgspec

from chunkd.protocol.chunk_format import ID_BYTES
from chunkd.store.pack_format import Fate, Mark, PackId, Record, decode_move, encode_move
from chunkd.store.seen_revisions import Name
from chunkd.store.sorted_entries import Entries, ids_after, locate
from chunkd.store.trash import HOUR_S, is_expired

GROUPS = 4096
"""The entries of a space lie in this many arrays, by the first bits of the id, so that an insertion moves few bytes."""

TABLE_ENTRY = struct.Struct("=32sIII")  # chunk id, pack, offset, length


class Pack(msgspec.Struct, array_like=True):
    """One pack with `size` durable bytes. `record_bytes` omits the padding. `trash` has the bytes by the
    hour of their deletion. `expired_hour` is the earliest such hour of the `expired_bytes`. The log has `log_bytes`,
    and lacks the marks that are `unlogged`. `is_unread`: the table may lack records of the pack. `moved_to` has
    the packs that have replaced records of this pack, each with its size then, last in `moved_hour`."""

    id: PackId
    size: int = 0
    record_bytes: int = 0
    trash: dict[int, int] = {}
    expired_bytes: int = 0
    expired_hour: int | None = None
    log_bytes: int = 0
    unlogged: list[Mark] = []
    is_unread: bool = False
    moved_to: dict[PackId, int] = {}
    moved_hour: int = 0

    def add_move(self, target: PackId, size: int, hour: int) -> None:
        moved_to = self.moved_to | {target: size}  # a new dictionary, because a table that is being saved shares it
        self.moved_to = {one: size for one, size in moved_to.items() if size}
        self.moved_hour = max(self.moved_hour, hour if size else 0)

    def add_expired(self, size: int, hour: int) -> None:
        self.expired_bytes += size
        self.expired_hour = hour if self.expired_hour is None else min(hour, self.expired_hour)


def group_of(name: Name) -> int:
    """The number of the array that has a chunk's entry."""
    return name[0] * GROUPS + (int.from_bytes(name[1][:2].ljust(2, b"\0")) * GROUPS >> 16)


def find_in(entries: Entries, name: Name) -> Record | None:
    """A chunk's record among the entries of its group."""
    return _decode(name[0], entries[locate(entries, TABLE_ENTRY.size, name[1])])


class PackTable:
    """All methods are thread-safe, and `guard` protects the fields. `corrupt` has the records of the table that are in
    quarantine. `unlogged` has the numbers of the packs with such marks. `changes` counts changed entries."""

    def __init__(self, trash_s: float, wall: Callable[[], float]) -> None:
        self.guard = threading.RLock()
        self.packs: dict[int, Pack] = {}
        self.groups: dict[int, bytearray] = {}
        self.corrupt: dict[Name, Record] = {}
        self.unlogged: set[int] = set()
        self.changes = 0
        self.trash_s = trash_s
        self.wall = wall
        self._entries = 0

    @property
    def count(self) -> int:
        """The number of chunks outside the quarantine."""
        return self._entries - len(self.corrupt)

    def find(self, name: Name) -> Record | None:
        """A chunk's record, which may be in quarantine."""
        with self.guard:
            return find_in(self.groups.get(group_of(name), b""), name)

    def has(self, record: Record) -> bool:
        """Whether this is the record of its chunk."""
        return self.find(record.name) == record

    def page(self, space: int, after: bytes, limit: int) -> list[bytes]:
        """Up to `limit` ids greater than `after`, in order, without the quarantine."""
        found: list[bytes] = []
        for group in filter(self.groups.__contains__, range(group_of((space, after)), (space + 1) * GROUPS)):
            with self.guard:
                ids = ids_after(self.groups[group], TABLE_ENTRY.size, after)
                found += islice((one for one in ids if (space, one) not in self.corrupt), limit - len(found))
            if len(found) == limit:
                break
        return found

    def records_in(self, packs: Set[int]) -> Iterator[Record]:
        """The records in these packs. This searches the whole table."""
        for group in list(self.groups) if packs else ():
            entries = bytes(self.groups[group])
            numbers = memoryview(entries).cast("I")[ID_BYTES // 4 :: TABLE_ENTRY.size // 4].tolist()
            for number in packs & set(numbers):
                at = -1
                for _ in range(numbers.count(number)):
                    at = numbers.index(number, at + 1)
                    chunk_id, _, offset, length = TABLE_ENTRY.unpack_from(entries, at * TABLE_ENTRY.size)
                    yield Record(number, offset, length, (group // GROUPS, chunk_id))

    def enter(self, record: Record, *, is_corrupt: bool = False) -> None:
        """Add a durable record. If its chunk has another record, one of the two is dropped."""
        name = record.name
        with self.guard:
            entries = self.groups.setdefault(group_of(name), bytearray())
            place = locate(entries, TABLE_ENTRY.size, name[1])
            other = _decode(name[0], entries[place])
            if other == record:
                return
            if other is not None and (name not in self.corrupt, other) > (not is_corrupt, record):
                self._drop(record, None if is_corrupt else other)
                return
            entries[place] = TABLE_ENTRY.pack(name[1], record.pack, record.offset, record.length)
            self.changes += 1
            was_corrupt = self.corrupt.pop(name, None) is not None
            if is_corrupt:
                self.corrupt[name] = record
            if other is None:
                self._entries += 1
            else:
                self._drop(other, None if was_corrupt else record)

    def _drop(self, record: Record, successor: Record | None) -> None:
        if successor is not None:
            source, target = self.packs[record.pack], self.packs[successor.pack]
            if source.moved_to.get(target.id, 0) < successor.end:
                self.note_move(source, target.id, max(target.size, successor.end))
        self.mark(record, Fate.DROPPED)

    def note_move(self, source: Pack, target: PackId, size: int) -> None:
        """Apply and keep a MOVED mark (`encode_move`)."""
        self.mark(encode_move(source.id.number, target, size), Fate.MOVED)

    def enter_group(self, group: int, entries: bytearray) -> None:
        """Add the saved entries of a group to the records that were stored since the start."""
        with self.guard:
            stored, self.groups[group] = self.groups.get(group, b""), entries
            self._entries += (len(entries) - len(stored)) // TABLE_ENTRY.size
            for chunk_id, pack, offset, length in TABLE_ENTRY.iter_unpack(stored):
                name = group // GROUPS, chunk_id
                self.enter(Record(pack, offset, length, name), is_corrupt=self.corrupt.pop(name, None) is not None)

    def remove(self, record: Record) -> None:
        """Remove a record if the table has it, without a mark."""
        with self.guard:
            entries = self.groups.get(group_of(record.name), bytearray())
            place = locate(entries, TABLE_ENTRY.size, record.name[1])
            if _decode(record.name[0], entries[place]) == record:
                del entries[place]
                self.corrupt.pop(record.name, None)
                self._entries -= 1
                self.changes += 1

    def forget(self, pack: Pack) -> None:
        """Remove a pack that has no records in the table."""
        with self.guard:
            self.packs.pop(pack.id.number, None)
            self.unlogged.discard(pack.id.number)

    def mark(self, record: Record, fate: Fate, hour: int | None = None) -> None:
        """Apply a new mark, and keep it for the log. The default is the present hour."""
        mark = Mark(record, fate, int(self.wall() // HOUR_S) if hour is None else hour)
        with self.guard:
            self.apply(mark)
            self.packs[record.pack].unlogged.append(mark)
            self.unlogged.add(record.pack)

    def apply(self, mark: Mark) -> None:
        """Note a move, put a record into the quarantine, or remove it and count its bytes as deleted."""
        record = mark.record
        with self.guard:
            if mark.fate == Fate.MOVED:
                self.packs[record.pack].add_move(*decode_move(record), mark.hour)
                return
            if mark.fate == Fate.CORRUPT:
                if self.has(record):
                    self.corrupt[record.name] = record
                return
            self.remove(record)
            pack = self.packs[record.pack]
            if self.is_trash(mark):
                pack.trash[mark.hour] = pack.trash.get(mark.hour, 0) + record.size
            else:
                pack.add_expired(record.size, mark.hour)

    def is_trash(self, mark: Mark) -> bool:
        """Whether a mark keeps its record in the trash at present."""
        return mark.fate == Fate.TRASHED and not is_expired(mark.hour, self.trash_s, self.wall())

    def expire(self) -> None:
        """Count the trash whose time has passed as expired."""
        now = self.wall()
        with self.guard:
            for pack in self.packs.values():
                while pack.trash and is_expired(hour := min(pack.trash), self.trash_s, now):
                    pack.add_expired(pack.trash.pop(hour), hour)


def _decode(space: int, entry: Entries) -> Record | None:
    if not entry:
        return None
    chunk_id, pack, offset, length = TABLE_ENTRY.unpack(entry)
    return Record(pack, offset, length, (space, chunk_id))
