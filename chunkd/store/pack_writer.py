"""Appends records to the open pack, with one write and one sync for all waiting threads.

Rules:
* A record enters the table only after its pack is synced, and for a new pack also the folder.
* A failed write or sync fails the entire batch and closes the pack. Neither is retried.
* A process appends only to packs that it has created.
* The disk's format file announces large records before the first one is written.
"""

import os
import threading
from collections.abc import Sequence
from typing import NamedTuple

from chunkd.store.layout import LARGE_RECORDS_FORMAT, make_pack_folder, upgrade_format
from chunkd.store.pack_folder import PackFolder
from chunkd.store.pack_format import (
    ENTRY_BYTES,
    PACKED_BYTES_MAX,
    PAGE_BYTES,
    SALT_BYTES,
    PackId,
    PackLogEntryKind,
    Record,
    decode_entries,
    encode_entry,
    encode_record_header,
    record_bytes,
)
from chunkd.store.pack_table import Pack
from chunkd.store.seen_revisions import ChunkName
from cluster.disk import Bytes, write_all
from cluster.errors import TrilithError, Unavailable
from cluster.limits import MIB

PACK_BYTES_MAX = 256 * MIB
PACK_RECORDS_MAX = 50_000
"""Maximum number of records in a pack, which bounds the memory for its index. A pack is closed before it would exceed
this limit or `PACK_BYTES_MAX`."""

_JOINED_BYTES_MAX = 2 * MIB


class ChunkToPack(NamedTuple):
    """A verified chunk to append to a pack. Its bytes are `data` followed by `tail`. `trashed_hour` is set for a
    deleted chunk that compaction moves while it is in the trash."""

    name: ChunkName
    data: memoryview
    hashes: bytes
    trashed_hour: int | None = None
    tail: bytes | memoryview = b""

    @property
    def length(self) -> int:
        return len(self.data) + len(self.tail)


class _Batch:
    def __init__(self) -> None:
        self.chunks: list[ChunkToPack] = []
        self.ended = threading.Event()
        self.error: TrilithError | None = Unavailable("DiskError", "a write to a pack file was interrupted")


class PackWriter:
    """Appends chunks to `open_pack`, the only pack that may still grow. All methods block and are thread-safe."""

    def __init__(self, folder: PackFolder, last_number: int) -> None:
        self.open_pack: Pack | None = None
        self._folder = folder
        self._disk = folder.disk
        self._table = folder.table
        self._guard = threading.Lock()
        self._next: _Batch | None = None
        self._writing = threading.Lock()  # protects the open pack and the fields below
        self._last_number = last_number
        self._fd = -1
        self._inode = 0
        self._entries = bytearray()
        self._allows_large_records = False

    def append(self, chunks: Sequence[ChunkToPack]) -> None:
        """Append chunks to the open pack durably, and add them to the in-memory pack table. Raises Unavailable if the
        write fails.

        Concurrent calls form a batch. The batch's first thread writes it, and the batch grows while that thread waits
        for the previous batch.
        """
        with self._guard:
            leads = self._next is None
            batch = self._next = self._next or _Batch()
            batch.chunks += chunks
        if leads:
            self._commit_batch(batch)
        else:
            batch.ended.wait()
        if batch.error is not None:
            raise Unavailable(batch.error.code, batch.error.message) from batch.error

    def close(self, pack: Pack | None) -> None:
        """If `pack` is the open pack, close it and write its index."""
        with self._writing:
            if pack is self.open_pack:
                self._close()

    def open_pack_records(self, pack: Pack) -> list[Record] | None:
        """Return the records of `pack` if it is the open pack, and otherwise None."""
        with self._writing:
            entries = bytes(self._entries) if pack is self.open_pack else None
        return None if entries is None else decode_entries(pack.id, entries)

    def _commit_batch(self, batch: _Batch) -> None:
        with self._writing:
            with self._guard:
                self._next = None
            try:
                self._folder.health.check_writable()
                self._write_records(self._pack_for_chunks(batch.chunks), batch.chunks)
                batch.error = None
            except Unavailable as error:
                batch.error = error
            except OSError as error:
                batch.error = self._folder.health.classify_error(error, "writing a pack file")
                self._abandon_open_pack()
            finally:
                batch.ended.set()

    def _write_records(self, pack: Pack, chunks: list[ChunkToPack]) -> None:
        records: list[Record] = []
        parts: list[Bytes] = []
        end = pack.size
        assert end % PAGE_BYTES == 0, (
            "a write to a pack must start on a page boundary, so that it cannot damage acknowledged records"
        )
        for chunk in chunks:
            records.append(record := Record(pack.id.number, end, chunk.length, chunk.name))
            parts += encode_record_header(pack.id, record, pack.size) + chunk.hashes, chunk.data, chunk.tail
            end = record.end
            if record.length > PACKED_BYTES_MAX and not self._allows_large_records:
                upgrade_format(self._disk, self._folder.layout, LARGE_RECORDS_FORMAT)
                self._allows_large_records = True
        parts.append(padding := bytes(-end % PAGE_BYTES))
        # A large batch is not joined, because the copy would double its memory.
        data = b"".join(parts) if end - pack.size <= _JOINED_BYTES_MAX else parts
        with self._folder.capacity.tracking_size_change(self._folder.layout.pack_path(pack.id)):
            write_all(self._disk, self._fd, data, pack.size)
        self._disk.fdatasync(self._fd)
        self._entries += b"".join(map(encode_entry, records))
        with self._table.guard:
            pack.record_bytes += end - pack.size
            pack.size = end + len(padding)
            for chunk, record in zip(chunks, records, strict=True):
                if chunk.trashed_hour is None:
                    self._table.add_record(record)
                else:
                    self._table.mark(record, PackLogEntryKind.TRASHED, chunk.trashed_hour)

    def _pack_for_chunks(self, chunks: list[ChunkToPack]) -> Pack:
        """Return the pack to write these chunks to: the open pack if they fit and no other program has deleted or
        truncated it, and otherwise a new pack."""
        pack, layout = self.open_pack, self._folder.layout
        if (
            pack is not None
            and pack.size + sum(record_bytes(chunk.length) for chunk in chunks) <= PACK_BYTES_MAX
            and len(self._entries) // ENTRY_BYTES + len(chunks) <= PACK_RECORDS_MAX
            and self._is_pack_file_unchanged(pack)
        ):
            return pack
        self._close()
        make_pack_folder(self._disk, layout)
        salt = self._disk.random_bytes(SALT_BYTES)
        with self._table.guard:
            self._last_number = max([self._last_number, *self._table.packs]) + 1
            pack = self.open_pack = self._table.packs[self._last_number] = Pack(PackId(self._last_number, salt))
        self._fd = self._disk.create_new(layout.pack_path(pack.id))
        self._inode = os.fstat(self._fd).st_ino
        self._disk.sync_new_name(layout.pack_path(pack.id))
        return pack

    def _is_pack_file_unchanged(self, pack: Pack) -> bool:
        try:
            found = self._folder.layout.pack_path(pack.id).stat()
        except FileNotFoundError:
            return False
        return (found.st_ino, found.st_size) == (self._inode, pack.size)

    def _abandon_open_pack(self) -> None:
        """Remove the partial data of a failed batch from the open pack, and close the pack."""
        if (pack := self.open_pack) is None:
            return
        path = self._folder.layout.pack_path(pack.id)
        try:
            if pack.size:
                with self._folder.capacity.tracking_size_change(path):
                    self._disk.truncate(self._fd, pack.size)
            elif self._fd >= 0:
                self._folder.capacity.erase(path)
        except OSError as error:
            # If the failed write cannot be removed, the disk is marked as failed. Otherwise a later put could rely on
            # records that were never synced.
            if self._folder.health.state != "failed":
                self._folder.health.mark_failed(error, "removing a failed write from a pack file")
        self._close()

    def _close(self) -> None:
        if (pack := self.open_pack) is None:
            return
        if pack.size:
            self._folder.write_index(pack.id, pack.size, bytes(self._entries))
        else:
            self._table.forget_pack(pack)
        fd, self._fd, self._entries, self.open_pack = self._fd, -1, bytearray(), None
        if fd >= 0:
            with self._folder.ignoring_write_errors("closing a pack file"):
                self._disk.close(fd)
