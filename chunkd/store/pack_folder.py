"""Writes the index and the deletion log that accompany each pack, and frees the space of packs.

Indexes and logs are written without a sync. A lost index is rebuilt, and a lost deletion mark only leaves an orphan: a
deleted record that looks live again.

A put may acknowledge such an orphan as its stored replica. So a mark that one process has missed must never be seen by
a later process, which would delete that replica. For that reason, a log or a saved table that cannot be read completely
is erased durably.
"""

import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from chunkd.store.capacity import Capacity
from chunkd.store.health import DiskHealth
from chunkd.store.layout import Layout
from chunkd.store.pack_format import MARK_BYTES, PackId, PackLogEntry, encode_index, encode_pack_log_entry
from chunkd.store.pack_reader import read_log, read_pack_log_entries
from chunkd.store.pack_table import Pack, PackTable
from cluster.disk import Disk, write_all
from cluster.errors import Unavailable

_HOLE_BYTES = 4096
"""The block size of common file systems, also on hosts with larger memory pages."""


class PackFolder:
    """Manages the files in the `packs` folder, and holds the state shared by all pack code. All methods block and are
    thread-safe.

    The lock `change_lock` is held to delete, move or reload records, and to save the table. Puts and reads do not need
    it.
    """

    def __init__(self, disk: Disk, layout: Layout, capacity: Capacity, health: DiskHealth, table: PackTable) -> None:
        self.disk = disk
        self.layout = layout
        self.capacity = capacity
        self.health = health
        self.table = table
        self.change_lock = threading.RLock()
        self._stale_files: set[Path] = set()  # stale files to erase once the disk accepts writes again

    def write_index(self, pack: PackId, size: int, entries: bytes) -> None:
        """Write the index of a closed pack. Does nothing if the disk does not accept the write."""
        if self.health.state == "ok":
            path = self.layout.pack_path(pack, ".index")
            with self.ignoring_write_errors("writing the index of a pack file"):
                self._erase(path)
                self._write(path, encode_index(pack, size, entries), 0)

    def flush_deletion_logs(self) -> None:
        """Append the pending marks (entries that declare a record deleted, corrupt or moved) to the logs of their
        packs. Marks that do not fit on a full disk are kept for the next call."""
        table = self.table
        with self.change_lock:
            for number in list(table.unlogged) if self.health.state == "ok" else ():
                pack = table.packs[number]
                data = b"".join([encode_pack_log_entry(pack.id, mark) for mark in list(pack.unlogged)])
                with self.ignoring_write_errors("writing the deletion log of a pack file"):
                    self._write(self.layout.pack_path(pack.id, ".log"), data, pack.log_bytes)
                    with table.guard:
                        pack.log_bytes += len(data)
                        del pack.unlogged[: len(data) // MARK_BYTES]
                        if not pack.unlogged:
                            table.unlogged.remove(number)

    def read_pack_log_marks(self, pack: Pack, start: int = 0) -> list[PackLogEntry]:
        """Return a pack's marks (entries that declare a record deleted, corrupt or moved): those in its log from offset
        `start`, followed by those not yet written to the log.

        A damaged log is erased, and its valid marks are queued to be written again. The caller holds `change_lock`.
        """
        if self.layout.pack_path(pack.id, ".log") in self._stale_files:
            return pack.unlogged.copy()
        marks, is_intact = read_log(self.disk, self.layout, pack.id, start)
        log_bytes = start + len(marks) * MARK_BYTES
        if is_intact and log_bytes >= pack.log_bytes:
            pack.log_bytes = log_bytes
            return marks + pack.unlogged
        self.discard_deletion_log(pack)
        return pack.unlogged.copy()

    def discard_deletion_log(self, pack: Pack) -> None:
        """Erase a pack's deletion log durably, and queue the log's valid entries to be written again. The caller holds
        `change_lock`."""
        path = self.layout.pack_path(pack.id, ".log")
        marks = [] if path in self._stale_files else read_pack_log_entries(self.disk, self.layout, pack.id)
        self.discard_saved_pack_table()
        self._discard_stale_file(path)
        with self.table.guard:
            pack.log_bytes, pack.unlogged = 0, list(dict.fromkeys(marks + pack.unlogged))
            pack.is_unread = True
            self.table.unlogged.add(pack.id.number)

    def resume_writes(self) -> None:
        """Erase the files that were discarded while the disk was read-only, and then allow writes again. Raises
        OSError."""
        with self.change_lock:
            for path in self._stale_files:
                self._erase(path)
            self.disk.sync_filesystem(self.layout.root)
            self._stale_files.clear()
            self.health.mark_writable()

    def discard_saved_pack_table(self) -> None:
        """Erase the saved pack table durably, and schedule the table to be saved again."""
        self._discard_stale_file(self.layout.table)
        with self.table.guard:
            self.table.changes += self.table.count

    def _discard_stale_file(self, path: Path) -> None:
        """Erase a stale file that the next start must not read. If that fails, the disk accepts no more writes."""
        if self.health.state == "ok":
            try:
                with suppress(FileNotFoundError):
                    self.capacity.erase(path)
                    self.disk.sync_directory(self.layout.packs)
            except OSError as error:
                self.health.mark_failed(error, f"removing {path}")
        if self.health.state != "ok":
            self._stale_files.add(path)

    def remove(self, pack: Pack) -> None:
        """Delete a pack that has no records left in the in-memory pack table. Raises Unavailable if the disk reports an
        error."""
        with self.health.classifying_errors("removing a pack file"):
            self._erase(self.layout.pack_path(pack.id))
            self.table.forget_pack(pack)
            for source in self.table.packs.copy().values():
                if pack.id in source.moved_to:
                    self.table.record_move_to_other_pack(source, pack.id, 0)
            self._remove_orphaned_indexes_and_logs()
        self.flush_deletion_logs()

    def _remove_orphaned_indexes_and_logs(self) -> None:
        """Erase the indexes and logs of packs that have been deleted. Raises OSError."""
        # Sync the deletion of the packs before erasing their logs: a pack that outlived its deletion log would bring
        # back deleted chunks.
        self.disk.sync_directory(self.layout.packs)
        known = {str(pack.id) for pack in self.table.packs.copy().values()}
        for text in self.disk.list_directory(self.layout.packs):
            stem, _, suffix = text.partition(".")
            is_unknown = stem not in known and suffix in ("index", "log")
            if is_unknown and not self.disk.exists(self.layout.packs / f"{stem}.pack"):
                self._erase(self.layout.packs / text)

    def punch_holes(self, pack: Pack, ranges: Iterable[tuple[int, int]]) -> None:
        """Free the pages within these ranges of deleted records by punching holes, which needs no free space.

        Raises Unavailable if the disk reports an error.
        """
        if holes := _covered_block_runs(ranges):
            with self.health.classifying_errors("freeing space in a pack file"):
                self._punch_holes(pack, holes)

    def _punch_holes(self, pack: Pack, holes: list[tuple[int, int]]) -> None:
        # A record whose bytes were freed by hole punching must not be taken for a valid replica, even if its deletion
        # mark is lost. So force the next start to scan the pack.
        self.discard_saved_pack_table()
        self.health.check_writable()
        self._erase(self.layout.pack_path(pack.id, ".index"))
        self.disk.sync_directory(self.layout.packs)
        with self._open_or_create(self.layout.pack_path(pack.id)) as fd:
            for start, end in holes:
                self.disk.punch_hole(fd, start, end - start)
            self.disk.fsync(fd)  # a journaling file system reuses the freed space only after the fsync
        self.flush_deletion_logs()

    @contextmanager
    def ignoring_write_errors(self, operation: str) -> Iterator[None]:
        """Suppress the OSError of a write that is not essential. The error still counts towards the disk's health."""
        with suppress(Unavailable), self.health.classifying_errors(operation):
            yield

    def _write(self, path: Path, data: bytes, offset: int) -> None:
        with self.capacity.tracking_size_change(path), self._open_or_create(path) as fd:
            write_all(self.disk, fd, data, offset)

    def _erase(self, path: Path) -> None:
        with suppress(FileNotFoundError):
            self.capacity.erase(path)

    @contextmanager
    def _open_or_create(self, path: Path) -> Iterator[int]:
        try:
            fd = self.disk.open(path)
        except FileNotFoundError:
            fd = self.disk.create(path)
        try:
            yield fd
        finally:
            self.disk.close(fd)


def _covered_block_runs(ranges: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
    """Return the (start, end) of each run of complete file system blocks that the sorted ranges cover."""
    runs: list[list[int]] = []
    for start, end in ranges:
        if runs and runs[-1][1] == start:
            runs[-1][1] = end
        else:
            runs.append([start, end])
    aligned = [(start + -start % _HOLE_BYTES, end - end % _HOLE_BYTES) for start, end in runs]
    return [(start, end) for start, end in aligned if start < end]
