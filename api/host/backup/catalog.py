"""The chunks of a backup destination: the pack files that contain them, and the index that locates them.

* The index is only an optimization. An entry is valid if its pack exists and is long enough, and a pack that is in no
  index file is scanned. So an interrupted run loses no finished pack, and a damaged index file loses no chunk.
* All entries of one pack are in the same index file.
* The entries are sorted in temporary files (`cluster.sorted_records`), so that they need not fit into memory.
* If several packs contain a chunk, the newest pack wins. So uploading a chunk again replaces a damaged copy.

The id of a pack is a counter of 4 bytes and 8 random bytes, and its name is that id in hex. The newest pack has the
highest id. An index entry is the pack's id, the offset of a blob (u32), the length of its content (u32) and the chunk
id. A command compares the sorted entries with the metadata's list of chunks, reading both as streams.
"""

import os
import re
import secrets
import struct
import threading
from collections.abc import Buffer, Callable, Iterable, Iterator, Sequence
from contextlib import nullcontext, suppress
from itertools import chain, count, groupby
from operator import attrgetter
from typing import NamedTuple

from api.host.backup import blobs
from api.host.backup.destination import Destination
from api.host.backup.stores import FILE_BYTES_MAX, FolderStore
from api.host.backup.streams import map_in_threads, pack_concurrency
from api.operator.admin.chunk_files import ChunkContent
from chunkd.protocol.chunk_format import ID_BYTES, compute_id_and_hashes
from cluster.errors import Corrupt, Refused, suppress_refused
from cluster.limits import MIB
from cluster.sorted_records import SortedLookup, SortedRecords, split_records

PACK_BYTES = 16 * MIB
"""The maximum amount of chunk data in a pack.

At this size the overhead of a request is negligible, and a few packs fit into memory.
"""

PACK_CHUNKS_MAX = 2048
INDEX_ENTRIES = 8192
INDEX_PACKS = 256
"""The number of packs after which an index file is written, unless `INDEX_ENTRIES` entries are reached first.

After a kill, the packs that are not in an index file must be scanned.
"""

_ENTRY = struct.Struct(">12sII32s")
_PACK_ID_BYTES = 12
_PACK_NAME = re.compile(r"packs/([0-9a-f]{5})/([0-9a-f]{19})")
_SUBJECT = "chunk"
_SMALL_SPAN_BYTES = 2 * MIB


class IndexEntry(NamedTuple):
    """An index entry: the chunk has `size` bytes, and its blob begins at `offset` in the pack `pack_id`."""

    pack_id: bytes
    offset: int
    size: int
    chunk_id: bytes

    @property
    def end(self) -> int:
        return self.offset + self.size + blobs.OVERHEAD_BYTES


class _ChunkView(NamedTuple):
    """A verified chunk whose `data` is a part of the bytes that were read from its pack."""

    chunk_id: bytes
    hashes: bytes
    data: memoryview


class ChunkSelection(NamedTuple):
    """The result of looking up chunks in a backup.

    `entries` are the encoded index entries of the chunks that were found, `size` is their total size in bytes, and
    `missing` has the ids of the other chunks.
    """

    entries: SortedRecords
    size: int
    missing: SortedRecords

    def entries_by_pack(self) -> Iterator[list[IndexEntry]]:
        return (decode_index_entries(some) for _, some in groupby(self.entries, lambda record: record[:_PACK_ID_BYTES]))


def decode_index_entries(records: Iterable[bytes]) -> list[IndexEntry]:
    return [IndexEntry._make(_ENTRY.unpack(record)) for record in records]


def _encode_entry_keyed_by_chunk_id(entry: IndexEntry) -> bytes:
    return entry.chunk_id + _ENTRY.pack(*entry)[:-ID_BYTES]


def _pack_id_of_record(record: bytes) -> bytes:
    """Return the pack id in a record that `_encode_entry_keyed_by_chunk_id` has encoded."""
    return record[ID_BYTES : ID_BYTES + _PACK_ID_BYTES]


def pack_name(pack_id: bytes) -> str:
    return f"packs/{pack_id.hex()[:5]}/{pack_id.hex()[5:]}"


def group_into_packs[T](chunks: Iterable[T], size_of: Callable[[T], int]) -> Iterator[list[T]]:
    """Group chunks so that each group fills one pack. On a machine with little memory, the packs are half as large."""
    group: list[T] = []
    size, most = 0, PACK_BYTES if pack_concurrency() > 1 else PACK_BYTES // 2
    for chunk in chunks:
        if group and (size + size_of(chunk) > most or len(group) == PACK_CHUNKS_MAX):
            yield group
            group, size = [], 0
        group.append(chunk)
        size += size_of(chunk)
    if group:
        yield group


class ChunkCatalog:
    """The chunks that a backup destination contained when the catalog was loaded, and the chunks written since.

    Files that need an unknown key are skipped. Files in a newer format are skipped too, unless `writes` is set. Without
    `scans`, only indexed packs are known. `index_files` lists the index files, `indexed` counts their entries, and
    `damaged` lists the unreadable ones. `written_bytes` counts the bytes written to packs and index files. The errors
    of `Destination` propagate.
    """

    def __init__(self, destination: Destination, *, writes: bool = False, scans: bool = True) -> None:
        self._destination = destination
        self._skipped_error_codes = {"BackupDamaged", "NoClusterKey", *(() if writes else ("BackupFormat",))}
        self._damaged_records = SortedRecords(destination.scratch)  # the records of `_by_id` whose chunks are damaged
        self._lock = threading.Lock()
        self._unindexed: list[bytes] = []  # one item per pack, with its encoded index entries
        self.damaged: list[str] = []
        self.indexed = self.written_bytes = 0
        destination.progress.start("reading the index", None)
        self.index_files = [file.name for file in destination.store.files("index")]
        self._entries = SortedRecords(destination.scratch)
        for data in map_in_threads(self._read_index, self.index_files):
            self.indexed += len(data) // _ENTRY.size
            for record in split_records(data, _ENTRY.size):
                self._entries.add(record)
        self._packs = SortedRecords(destination.scratch, self._list_packs())
        self._numbers = count(int.from_bytes(max(self._packs, default=b"")[:4]) + 1)
        unindexed = (pack_id for pack_id, _, known in self.packs() if not known)
        for entries in map_in_threads(self._scan_pack, unindexed) if scans else ():
            for entry in entries:
                self._entries.add(_ENTRY.pack(*entry))
            if writes:
                self.add_to_index(entries)
        by_id = (_encode_entry_keyed_by_chunk_id(one) for _, _, entries in self.packs() for one in entries)
        self._by_id = SortedRecords(destination.scratch, by_id)

    def packs(self) -> Iterator[tuple[bytes, int, list[IndexEntry]]]:
        """Yield the id, size and index entries of each pack, sorted by id."""
        entries = SortedLookup(self._entries)
        for record in self._packs:
            pack_id, size = record[:_PACK_ID_BYTES], int.from_bytes(record[_PACK_ID_BYTES:])
            yield (
                pack_id,
                size,
                [
                    entry
                    for entry in decode_index_entries(entries.take_records_with_prefix(pack_id))
                    if entry.end <= size
                ],
            )

    def select_chunks(self, chunk_ids: Iterable[bytes]) -> ChunkSelection:
        """Look up the chunks with these ids in the backup's index. The ids must be sorted. A chunk that was found to be
        damaged counts as missing."""
        entries, missing = SortedRecords(self._destination.scratch), SortedRecords(self._destination.scratch)
        stored, bad, size = SortedLookup(self._by_id), SortedLookup(self._damaged_records), 0
        for chunk_id in chunk_ids:
            if (found := stored.take_records_with_prefix(chunk_id)) and not bad.take_records_with_prefix(found[-1]):
                entries.add(found[-1][ID_BYTES:] + chunk_id)
                size += int.from_bytes(found[-1][-4:])
            else:
                missing.add(chunk_id)
        return ChunkSelection(entries, size, missing)

    def select_chunks_in_packs(self, is_chosen: Callable[[str], bool]) -> ChunkSelection:
        """Select the chunks whose newest copy is in a pack whose name satisfies `is_chosen`."""
        newest = (max(records) for _, records in groupby(self._by_id, lambda record: record[:ID_BYTES]))
        return self.select_chunks(
            record[:ID_BYTES] for record in newest if is_chosen(pack_name(_pack_id_of_record(record)))
        )

    def make_entry_lookup(self) -> Callable[[bytes], list[IndexEntry]]:
        """Return a thread-safe function that returns all index entries of a chunk, the newest first."""
        find = self._by_id.make_prefix_finder()
        return lambda chunk_id: decode_index_entries(
            record[ID_BYTES:] + chunk_id for record in reversed(find(chunk_id))
        )

    def read_chunks(self, entries: Sequence[IndexEntry]) -> list[ChunkContent]:
        """Read several chunks of one pack. `entries` must be sorted by offset. Damaged chunks are left out."""
        return self._map_chunks(entries, lambda one: ChunkContent(one.chunk_id, one.hashes, bytes(one.data)))

    def _map_chunks[T](self, entries: Sequence[IndexEntry], function: Callable[[_ChunkView], T]) -> list[T]:
        """Apply `function` to each intact chunk. A pack takes one request, or several if memory is short."""
        span_bytes = FILE_BYTES_MAX if pack_concurrency() > 1 else _SMALL_SPAN_BYTES
        # A chunk that is larger than a span is alone in its group, because it begins and ends in different spans.
        spans = groupby(entries, lambda entry: (entry.offset // span_bytes, entry.end // span_bytes))
        return [result for _, some in spans for result in map(function, self._read_span([*some]))]

    def _read_span(self, entries: Sequence[IndexEntry]) -> list[_ChunkView]:
        destination, name, start = self._destination, pack_name(entries[0].pack_id), entries[0].offset
        try:
            data = memoryview(destination.fetch_file_range(name, start, entries[-1].end))
        except Corrupt:
            # Retry each chunk separately, so that a bad sector loses only one chunk.
            is_divisible = len(entries) > 1 and isinstance(destination.store, FolderStore)
            return [content for entry in entries for content in self._read_span([entry])] if is_divisible else []
        found = ((entry, self._decode_chunk(data[entry.offset - start : entry.end - start])) for entry in entries)
        good = [content for entry, content in found if content and content.chunk_id == entry.chunk_id]
        if len(good) < len(entries):
            destination.record_damage(name, "has chunks that cannot be read")
        return good

    def find_damaged_chunks(self, selection: ChunkSelection, *, skips_archived: bool = False) -> None:
        """Read and verify all selected chunks. Later selections report the damaged chunks as missing."""

        def damaged_entries(entries: list[IndexEntry]) -> list[IndexEntry]:
            self._destination.progress.add(sum(entry.size for entry in entries))
            with suppress_refused("InvalidObjectState") if skips_archived else nullcontext():
                good = {*self._map_chunks(entries, attrgetter("chunk_id"))}
                return [entry for entry in entries if entry.chunk_id not in good]
            return []

        self._destination.progress.start("verifying the content", selection.size)
        for entry in chain.from_iterable(map_in_threads(damaged_entries, selection.entries_by_pack())):
            self._damaged_records.add(_encode_entry_keyed_by_chunk_id(entry))

    def damaged_packs(self) -> Iterator[bytes]:
        """Yield the pack id of each chunk that was found to be damaged and has not been uploaded again."""
        stored = SortedLookup(self._by_id)
        return (
            _pack_id_of_record(record)
            for record in self._damaged_records
            if stored.take_records_with_prefix(record[:ID_BYTES])[-1:] == [record]
        )

    # ---- writing (thread-safe)

    def write_pack(self, chunks: Iterable[tuple[bytes, bytes | bytearray]]) -> None:
        """Write one pack with these chunks, given as pairs of id and content. A bytearray is overwritten. Call
        `write_index` after the last pack."""
        pack_id = next(self._numbers).to_bytes(4) + os.urandom(_PACK_ID_BYTES - 4)
        entries: list[IndexEntry] = []
        pieces: list[Buffer] = []
        for chunk_id, data in chunks:
            entries.append(IndexEntry(pack_id, entries[-1].end if entries else 0, len(data), chunk_id))
            pieces += self._destination.encode(data, _SUBJECT)
        if entries:
            self._destination.store.write(pack_name(pack_id), pieces)
            with self._lock:
                self.written_bytes += entries[-1].end
                for entry in entries:
                    self._by_id.add(_encode_entry_keyed_by_chunk_id(entry))
            self.add_to_index(entries)

    def add_to_index(self, entries: Iterable[IndexEntry]) -> None:
        """Add the entries of one complete pack to the next index file."""
        with self._lock:
            self._unindexed.append(b"".join(_ENTRY.pack(*entry) for entry in entries))
            if len(self._unindexed) >= INDEX_PACKS or sum(map(len, self._unindexed)) >= INDEX_ENTRIES * _ENTRY.size:
                self.write_index()

    def write_index(self) -> None:
        """Write an index file with the entries that are not in any index file yet."""
        if data := b"".join(self._unindexed):
            self.written_bytes += self._destination.write(f"index/{secrets.token_hex(12)}", data)
        self._unindexed = []

    # ---- loading

    def _read_index(self, name: str) -> bytes:
        try:
            data = self._destination.read(name)
        except (Corrupt, Refused) as error:
            if error.code not in self._skipped_error_codes:
                raise
            self._destination.damaged[name] = error.message
            self.damaged.append(name)
            return b""
        self._destination.progress.add(len(data))
        return data

    def _list_packs(self) -> Iterator[bytes]:
        for file in self._destination.store.files("packs"):
            if name := _PACK_NAME.fullmatch(file.name):
                yield bytes.fromhex(name[1] + name[2]) + file.size.to_bytes(8)

    def _scan_pack(self, pack_id: bytes) -> list[IndexEntry]:
        entries, offset = [], 0
        with suppress(Corrupt):  # stop at a damaged header, because the next blob's offset is unknown
            data = memoryview(self._destination.fetch_file_range(pack_name(pack_id)))
            self._destination.progress.add(len(data))
            while offset < len(data):
                length = blobs.blob_length(data[offset:])
                if content := self._decode_chunk(data[offset : offset + length]):
                    entries.append(IndexEntry(pack_id, offset, len(content.data), content.chunk_id))
                offset += length
        # Do not list this pack file as damaged: a backup run that needs its damaged chunks reports them as missing.
        self._destination.damaged.pop(pack_name(pack_id), None)
        return entries

    def _decode_chunk(self, blob: memoryview) -> _ChunkView | None:
        try:
            data = self._destination.decode(blob, _SUBJECT)
        except (Corrupt, Refused) as error:
            if error.code not in self._skipped_error_codes:
                raise
            return None
        return _ChunkView(*compute_id_and_hashes(data), data)
