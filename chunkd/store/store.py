"""The chunk store of one disk: an acknowledged chunk is durable, and a partial file never has its final name.

Rules:

* A put writes a temporary file, then does fdatasync, rename and fsync of the folder, and only then is acknowledged.
  Once packs are enabled, a small chunk goes to a pack instead (`chunkd.store.packs`).
* The files of `put_many` go through each of these steps together, so they share the commits of the file system's
  journal.
* A chunk's name is the hash of its bytes, which are verified block by block before they are stored.
* An existing replica is synced and read in full before it counts as the result of a put.
* Between its rename and the fsync of its folder, a chunk is neither listed (`has_chunks`, `list_page`) nor
  acknowledged.
* Put, renew, delete and report of one chunk exclude each other. `delete` requires `seen < horizon`
  (`chunkd.store.seen_revisions`).

All methods block and are thread-safe.

Small chunks that an earlier release has stored as files stay files. No pass converts them to packed chunks.
"""

import errno
import itertools
import os
import stat
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import closing, suppress
from itertools import compress
from pathlib import Path

from chunkd.protocol.cached_files import folder_for_cached_reads
from chunkd.protocol.chunk_format import DATA_OFFSET
from chunkd.protocol.messages import DiskState, InspectedReplica, ReplicaFile, Verdict
from chunkd.store import layout
from chunkd.store.capacity import Capacity, file_size
from chunkd.store.compaction import Compaction
from chunkd.store.drive_order import locate_file
from chunkd.store.file_table import FileTable
from chunkd.store.health import OUT_OF_RESOURCES, DiskHealth
from chunkd.store.layout import Layout
from chunkd.store.locks import ChunkLocks, GroupFsync
from chunkd.store.mounts import predict_write_error
from chunkd.store.pack_folder import PackFolder
from chunkd.store.pack_table import PackTable
from chunkd.store.pack_writer import ChunkToPack
from chunkd.store.packs import Packs
from chunkd.store.reader import FileChunk, OpenChunk, verify_replica
from chunkd.store.seen_revisions import ChunkName, SeenRevisions
from chunkd.store.trash import Trash
from chunkd.store.undelete import find_deleted_chunks
from chunkd.store.writer import ChunkWriter, FileWriter, MemoryWriter, UnverifiedChunk, check_header
from cluster.disk import DISK_FULL_ERRNOS, Disk, is_on_fuse, lock_folder
from cluster.errors import Corrupt, Refused, TrilithError, Unavailable
from cluster.keep_marks import has_no_erase_marker
from cluster.limits import CHUNK_BYTES, Limits, Timings
from cluster.log import get_logger
from cluster.probes import WatchedFiles, check_drive_readable, check_file_system_writable
from cluster.twin_files import duplicate_file_paths
from cluster.volumes import is_on_spinning_drive
from cluster.waits import SyncTimes, TimedDisk

RECENTLY_OPENED_MAX = 4096
"""The number of recently opened chunks that are remembered, so that their files can be opened again without a
thread."""

MISSING_MAX = 1000
MISSING_REPORTED_S = 3600.0
"""How long a chunk that a reader did not find is reported as missing. At most `MISSING_MAX` chunks are reported; the
steward finds any others later."""

COMPACT_FOR_PUT_S = 2.0
"""How long a put that finds too little free space may spend compacting packs."""

LOAD_RETRY_S = 5.0

_log = get_logger("chunkd")


class Store:
    """Stores the chunks of one disk. `wall` returns seconds since 1970, and is used only for the trash and the age of
    files."""

    def __init__(
        self,
        directory: Path,
        *,
        cluster_id: str,
        disk_id: str,
        node: str = "",
        limits: Limits,
        timings: Timings,
        disk: Disk | None = None,
        health: DiskHealth | None = None,
        wall: Callable[[], float] = time.time,
    ) -> None:
        """Open a formatted disk, empty its temporary folder and sync its file system.

        The disk must be `disk_id`, or a replacement disk of `node`. A thread then lists the chunks, while the store
        already serves requests.

        Raises Refused (NoDisk, WrongDisk, BadFormat, DiskInUse), or OSError if the disk cannot be read.
        """
        self.syncs = SyncTimes()
        self._disk = disk or TimedDisk(self.syncs)
        self._layout = Layout(directory)
        self.cached_folder = folder_for_cached_reads(directory)
        self._spins = is_on_spinning_drive(directory)
        self._is_on_fuse = is_on_fuse(directory)
        self._format = WatchedFiles()
        self._limits = limits
        self._is_deletion_suspended: Callable[[], bool] = lambda: has_no_erase_marker(directory, cluster_id)
        self.health = health or DiskHealth()
        self.seen = SeenRevisions(os.urandom(16))
        self.capacity = Capacity(self._disk, self._layout)
        self.health.on_quota_exceeded = self.capacity.hidden_quota.record_failure
        self._trash = Trash(self._disk, self._layout, self.capacity, timings.trash_s, wall)
        self._files = FileTable(self._disk, self._layout)
        self._table = PackTable(timings.trash_s, wall)
        self._closing = threading.Event()
        self._loading = threading.Thread(target=self._load, name="load", daemon=True)
        self._wall = wall
        self._started_at = wall()
        self._locks = ChunkLocks()
        self._syncs = GroupFsync(self._disk.sync_directory)
        self._numbers = itertools.count()
        self._folder_creation_lock = threading.Lock()  # held while folders are created
        self._is_layout_repaired = False
        self._guard = threading.Lock()  # protects the fields below; never held during disk access
        self._hidden: set[ChunkName] = set()  # chunks not durable yet, or corrupt on a disk that accepts no writes
        self._missing: dict[ChunkName, float] = {}  # chunk -> time at which a reader failed to find it
        self._reserved_bytes = 0
        self._opened: OrderedDict[ChunkName, None] = OrderedDict()
        self.disk_id = bytes.fromhex(layout.check_disk_identity(directory, cluster_id, disk_id, node))
        self._lock = lock_folder(
            directory,
            busy=Refused(
                "DiskInUse", f"another daemon uses {directory}; each disk can be used by only one chunk daemon"
            ),
        )
        try:
            self._initialize_after_open(timings)
        except BaseException:
            self._disk.close(self._lock)
            raise

    def _initialize_after_open(self, timings: Timings) -> None:
        self.check_mount()
        try:
            if self.health.state == "ok":
                self._empty_temp_folder()
                self._disk.sync_filesystem(self._layout.root)
        except OSError as error:  # without this sync, a previous process's writes could be mistaken for durable
            record_failure = self.health.classify_error if error.errno == errno.EROFS else self.health.mark_failed
            record_failure(error, "syncing the file system at startup")
        quarantined = map(
            layout.parse_trash_or_quarantine_file_name,
            layout.list_folder(self._disk, self._layout, self._layout.quarantine),
        )
        self._quarantined = {name: file_size(self._layout.quarantine_path(name)) for name in quarantined if name}
        self.capacity.load()
        self._try_repair_layout()
        self._spaces = set(layout.list_spaces(self._disk, self._layout))
        folder = PackFolder(self._disk, self._layout, self.capacity, self.health, self._table)
        self.packs = Packs(folder, self.record_missing_chunk, lambda: self.is_on_hard_drive)
        self.compaction = Compaction(self.packs, timings.compacted_pack_s, self._lacks_space_for_chunk)
        self._loading.start()

    @property
    def is_on_hard_drive(self) -> bool:
        """Whether the drive has to seek, according to the kernel or else to the duration of its syncs."""
        return self.syncs.suggests_hard_drive if self._spins is None else self._spins

    def _empty_temp_folder(self) -> None:
        try:
            layout.empty_folder(self._disk, self._layout.temp)
        except OSError as error:
            if error.errno not in (errno.ENOENT, *DISK_FULL_ERRNOS):  # a full btrfs may refuse to remove a file
                raise

    def _repair_layout(self) -> None:
        """Recreate missing folders and missing copies of the format and capacity files, once per process. Raises
        Unavailable."""
        if self._is_layout_repaired:
            return
        self.health.check_writable()
        with self._folder_creation_lock:
            with self.health.classifying_errors("creating missing files and folders"):
                layout.repair_layout(self._disk, self._layout)
                self.capacity.repair_capacity_file()
            self._is_layout_repaired = True

    def _try_repair_layout(self) -> bool:
        """Return whether the layout is repaired. On a full or read-only disk, that waits until it accepts writes."""
        with suppress(Unavailable):
            self._repair_layout()
        return self._is_layout_repaired

    def check_mount(self) -> None:
        """Update the disk's health if its file system has shut down, has become read-only, or accepts writes again."""
        state, refusal = self.health.state, predict_write_error(self._layout)
        if refusal is not None:
            if state == "ok" or (state == "read_only" and refusal.errno != errno.EROFS):
                self.health.classify_error(refusal, str(self._layout.root))
        elif state == "read_only" and self.packs.is_loaded:
            try:
                self._resume_writes()
            except OSError as error:
                if error.errno != errno.EROFS:
                    self.health.classify_error(error, "resuming writes")

    def _resume_writes(self) -> None:
        if not self._reserved_bytes:  # skip while a running put still has a file in the temporary folder
            self._empty_temp_folder()
        self.packs.folder.resume_writes()
        self._try_repair_layout()

    def _load(self) -> None:
        while not self._closing.is_set():
            try:
                with closing(self._load_steps()) as steps:
                    for _ in steps:
                        if self._closing.is_set():
                            break
            except OSError as error:
                _log.error("chunks_not_listed", reason=str(error))
                self.health.classify_error(error, "listing the chunks")
                self._closing.wait(LOAD_RETRY_S)
            else:
                return

    def _load_steps(self) -> Generator[None]:
        yield from self.packs.load()
        yield from self._files.load()
        for name in [*self._quarantined]:  # a power failure may have brought back a quarantined file after its repair
            with self._locks.hold(name):
                if self.has_chunks([name])[0]:
                    self._clear_missing_and_quarantined(name)
            yield
        yield from self.capacity.measure_used_bytes()
        self.capacity.hidden_quota.hold_ballast()  # comes last, because it waits while the file system is frozen

    @property
    def is_loading(self) -> bool:
        """Whether the chunks are still being listed, so that `count` is too low."""
        return self._loading.is_alive() or not self.packs.is_loaded

    def wait_until_chunks_listed(self, timeout_s: float | None = None) -> None:
        """Wait until the chunks are listed."""
        self._loading.join(timeout_s)

    def close(self) -> None:
        """Close the open pack, and unlock the disk. May be called more than once."""
        if self._lock >= 0:
            self._closing.set()
            self.wait_until_chunks_listed()
            self.packs.close()
            self.capacity.save_used_bytes()
            self.capacity.hidden_quota.close()
            self._format.close()
            self._disk.close(self._lock)
            self._lock = -1

    # ---- put

    def begin_put(self, name: ChunkName, length: int, hashes: bytes, seen: int) -> ChunkWriter | None:
        """Start a put, and return the writer for the chunk's bytes. Return None if a valid replica already exists. That
        replica is then protected from garbage collection, with `seen` as the metadata revision that the writer has
        read.

        Raises Refused (ChunkMismatch), or Unavailable (DiskFull, DiskFailed, DiskReadOnly).
        """
        if not self.packs.should_pack_chunk(name, length, is_in_memory=False):
            return self._begin_file(name, length, hashes, seen)
        check_header(name, length, hashes)
        self.health.check_writable()
        return MemoryWriter(name, length, hashes)

    def _begin_file(self, name: ChunkName, length: int, hashes: bytes, seen: int) -> FileWriter | None:
        check_header(name, length, hashes)
        self.health.check_writable()
        with self._locks.hold(name):
            if self._renew_chunk_if_intact(name, seen):
                return None
        self._reserve_bytes(length)
        try:
            self._ensure_space_folders(name[0])
            path = self._layout.temp / f"{next(self._numbers)}-{os.getpid()}"
            return FileWriter(self._disk, self.health, path, name, length, hashes, preallocates=self.is_on_hard_drive)
        except BaseException:
            self._release_bytes(length)
            raise

    def put(self, name: ChunkName, data: memoryview, hashes: bytes, seen: int, cached: bool = True) -> None:
        """Store a chunk whose bytes are in memory. Raises the errors of `begin_put`, `FileWriter.write` and
        `finish_put`."""
        if (error := self.put_many([UnverifiedChunk(name, data, hashes, cached)], seen)[0]) is not None:
            raise error

    def put_many(self, chunks: Sequence[UnverifiedChunk], seen: int) -> list[TrilithError | None]:
        """Store several chunks with shared syncs. Return for each chunk None, or the error that `put` would raise."""
        errors: list[TrilithError | None] = [None] * len(chunks)
        packed: dict[int, ChunkToPack] = {}
        written: dict[int, FileWriter] = {}
        writers: list[FileWriter] = []
        try:
            for index, chunk in enumerate(chunks):
                length = len(chunk.data) + len(chunk.tail)
                try:
                    if self.packs.should_pack_chunk(chunk.name, length):
                        packed[index] = _verify_chunk_for_pack(chunk)
                    elif (writer := self._begin_file(chunk.name, length, chunk.hashes, seen)) is not None:
                        writers.append(writer)
                        writer.write_entire_chunk(chunk)
                        written[index] = writer
                except TrilithError as error:
                    errors[index] = error
            _finish_puts_with_shared_sync(self._put_chunks_in_pack, packed, seen, errors)
            _finish_puts_with_shared_sync(self._finish_file_puts, written, seen, errors)
        finally:
            for writer in writers:
                self.discard_writer(writer)
        return errors

    def _put_chunks_in_pack(self, chunks: Sequence[ChunkToPack], seen: int) -> None:
        self.health.check_writable()
        by_name = {chunk.name: chunk for chunk in chunks}
        with self._locks.hold(*by_name):
            if new := [chunk for name, chunk in by_name.items() if not self._has_valid_replica(name, seen)]:
                length = sum(chunk.length for chunk in new)
                self._reserve_bytes(length, max(chunk.length for chunk in new))
                try:
                    for space in {chunk.name[0] for chunk in new}:
                        self._ensure_space_folders(space)
                    self.packs.append(new)
                finally:
                    self._release_bytes(length)
            for name in by_name:
                self.seen.record(name, seen)
                self._clear_missing_and_quarantined(name)

    def _has_valid_replica(self, name: ChunkName, seen: int) -> bool:
        """Return whether a small chunk already has a valid replica. While the pack table is loading, an existing record
        is not found, so the chunk may get a second record."""
        verdict = self.packs.verify(name) if self.packs.is_loaded else "missing"
        if verdict == "missing" and self._files.may_have_chunk_file(name):
            return self._renew_chunk_if_intact(name, seen)
        return verdict == "good"

    def finish_put(self, writer: ChunkWriter, seen: int) -> None:
        """Make a completely written chunk durable under its final name, and protect it from garbage collection, with
        `seen` as the metadata revision that the writer has read.

        The caller must call `discard_writer` afterwards, whether this returns or raises. Raises Unavailable and Refused
        (ChunkMismatch).
        """
        if isinstance(writer, MemoryWriter):
            self.put(writer.name, memoryview(writer.data), writer.hashes, seen)
        else:
            self._finish_file_puts([writer], seen)

    def _finish_file_puts(self, writers: Sequence[FileWriter], seen: int) -> None:
        self.health.check_writable()
        by_name = {writer.name: writer for writer in writers}
        for writer in by_name.values():
            writer.sync()
        with self._locks.hold(*by_name):
            self._rename_to_final_names(by_name)
            for name in by_name:
                self.seen.record(name, seen)
                self._clear_missing_and_quarantined(name)
                self._record_recently_opened_chunk(name)

    def discard_writer(self, writer: ChunkWriter) -> None:
        """Clean up after a put: release its reserved disk space, and remove its temporary file unless it was renamed to
        its final name."""
        if isinstance(writer, FileWriter):
            writer.discard()
            self._release_bytes(writer.length)

    def _rename_to_final_names(self, writers: dict[ChunkName, FileWriter]) -> None:
        """Rename synced temporary files to their final names, durably. After an error, none of the new chunks is
        visible."""
        paths = {name: self._layout.chunk_path(name) for name in writers}
        existed: set[ChunkName] = set()
        try:
            existed = {name for name, path in paths.items() if self._disk.exists(path)}
            with self._guard:
                self._hidden.update(writers.keys() - existed)  # another put may have acknowledged an existing file
            for name, writer in writers.items():
                with self._files.tracking_chunk_file_change(name, exists=True):
                    self.capacity.rename(writer.path, paths[name], is_new=True)
                writer.mark_temp_file_moved()
            self._sync_names(writers)
        except OSError as error:
            for name, writer in writers.items():
                # Safe to list before the folder's sync: the old and the new file are both synced and identical.
                if writer.open or name in existed:
                    self._make_chunk_visible(name)
                else:
                    # If the erase fails, the chunk still stays hidden.
                    with suppress(OSError), self._files.tracking_chunk_file_change(name, exists=False):
                        self.capacity.erase(paths[name])
            raise self.health.classify_error(error, f"publishing chunk {next(iter(writers))[1].hex()}") from error
        with self._guard:
            self._hidden.difference_update(writers)

    def _sync_names(self, names: Iterable[ChunkName]) -> None:
        """Make the directory entries of these chunk files durable."""
        if self._is_on_fuse:  # if a replaced file returns after a power cut, it is a replica of the same chunk
            for name in names:
                self._disk.sync_new_name(self._layout.chunk_path(name))
        else:
            for folder in dict.fromkeys(map(self._layout.folder_of, names)):
                self._syncs.sync(folder)

    def _make_chunk_visible(self, name: ChunkName) -> None:
        with self._guard:
            self._hidden.discard(name)

    def _renew_chunk_if_intact(self, name: ChunkName, seen: int) -> bool:
        """Verify an existing chunk file. If it is intact, protect it from garbage collection, with `seen` as the
        metadata revision that the writer has read. Return False if it is missing or corrupt; a corrupt file is
        quarantined."""
        path = self._layout.chunk_path(name)
        try:
            wrong = verify_replica(self._disk, path, name[1], sync=True, health=self.health)
            if wrong is None:
                self._sync_names([name])
        except FileNotFoundError:
            return False
        except OSError as error:
            raise self.health.classify_error(error, f"syncing chunk {name[1].hex()}") from error
        if wrong is not None:
            self._quarantine(name)
            return False
        self._make_chunk_visible(name)
        self.seen.record(name, seen)
        self._clear_missing_and_quarantined(name)
        return True

    def _ensure_space_folders(self, space: int) -> None:
        self._repair_layout()
        with self._folder_creation_lock:
            if space in self._spaces:
                return
            with self.health.classifying_errors(f"creating the chunk directories of space {space}"):
                layout.create_space_folders(self._disk, self._layout, space)
            self._spaces.add(space)

    def _writable_bytes(self, length: int) -> int:
        free = self.capacity.total_and_free_bytes()[1]
        return free - self.capacity.reserve_bytes(self._limits, free, length)

    def _lacks_space_for_chunk(self) -> bool:
        return self._writable_bytes(CHUNK_BYTES) < CHUNK_BYTES + DATA_OFFSET

    def _reserve_bytes(self, length: int, largest: int = 0) -> None:
        """Reserve space for a put, emptying the trash and compacting if needed. For a batch, `largest` is the length of
        its largest chunk. Raises Unavailable (DiskFull)."""
        needed, largest = length + DATA_OFFSET, largest or length

        def enough() -> bool:
            return self._writable_bytes(largest) - self._reserved_bytes >= needed

        def reserve() -> bool:
            free = self._writable_bytes(largest)
            with self._guard:
                if free - self._reserved_bytes < needed:
                    return False
                self._reserved_bytes += length
                return True

        try:
            if reserve():
                return
            if not self._is_deletion_suspended():
                self._trash.erase_oldest_until_enough(enough)
                end = time.monotonic() + COMPACT_FOR_PUT_S
                while not enough() and time.monotonic() < end and self.compaction.step(is_low=True):
                    pass
            if reserve():
                return
        except OSError as error:
            raise self.health.classify_error(error, "reading free space") from error
        raise Unavailable(
            "DiskFull",
            f"the disk is full: writing {length} bytes would leave less than its reserve free "
            "(limits.disk_reserve_bytes, or that of a metadata member on the same drive)",
            limit={"disk_reserve_bytes": self._limits.disk_reserve_bytes},
        )

    def _release_bytes(self, length: int) -> None:
        with self._guard:
            self._reserved_bytes -= length

    # ---- get

    def open_chunk(self, name: ChunkName) -> OpenChunk:
        """Open a replica for reading. If there is only a quarantined replica, open that, since some of its blocks are
        valid.

        Raises Refused (NoSuchChunk), Corrupt (BadHeader, ReadFailed), or Unavailable (Loading, Overloaded).
        """
        open_packed = self.packs.open if self.packs.is_loaded else self.packs.open_chunk_while_table_loads
        chunk = (
            (None if name in self._table.corrupt else open_packed(name))
            or self._open_file(name, self._layout.chunk_path(name))
            or self.packs.open(name)  # waits for the pack table, and also finds quarantined records
            or self._open_file(name, self._layout.quarantine_path(name))
        )
        if chunk is None:
            raise Refused("NoSuchChunk", f"chunk {name[1].hex()} of space {name[0]} is not on this disk")
        return chunk

    def _open_file(self, name: ChunkName, path: Path, *, remember: bool = True) -> FileChunk | None:
        try:
            fd = self._disk.open_readonly(path)
        except FileNotFoundError, NotADirectoryError:
            return None
        except OSError as error:
            if error.errno in OUT_OF_RESOURCES:  # a lack of resources does not mean that the replica is corrupt
                raise self.health.classify_error(error, f"opening chunk {name[1].hex()}") from error
            raise Corrupt("ReadFailed", f"chunk {name[1].hex()} cannot be opened: {error.strerror}") from error
        try:
            chunk = FileChunk(self._disk, fd, name[1])
        except BaseException:
            self._disk.close(fd)
            raise
        if remember:
            self._record_recently_opened_chunk(name)
        return chunk

    def open_nowait(self, name: ChunkName) -> OpenChunk | None:
        """Open a replica for reading if that is possible without blocking. Otherwise return None; the caller must then
        run `open_chunk` in a thread."""
        return self._open_file_nowait(name) or self.packs.open_nowait(name)

    def _open_file_nowait(self, name: ChunkName) -> FileChunk | None:
        """Open the file of a recently opened chunk without blocking. Return None for any other chunk.

        The directory entry of such a chunk is usually cached, so looking it up costs less than a thread switch.
        """
        if name not in self._opened or self._disk.needs_drive_to_open(path := self._layout.chunk_path(name)):
            return None
        try:
            fd = self._disk.open_readonly(path)
        except OSError:
            return None
        try:
            return FileChunk(self._disk, fd, name[1], wait=False)
        except BlockingIOError, Corrupt:
            self._disk.close(fd)
            return None

    def _record_recently_opened_chunk(self, name: ChunkName) -> None:
        with self._guard:
            self._opened[name] = None
            self._opened.move_to_end(name)
            if len(self._opened) > RECENTLY_OPENED_MAX:
                self._opened.popitem(last=False)

    def has_chunks(self, names: Sequence[ChunkName]) -> list[bool]:
        """Return for each chunk whether it is stored durably, without reading its bytes. Chunks that are found are
        removed from the list of missing chunks.

        Raises Unavailable (Loading) and OSError.
        """
        was_loaded = self.packs.is_loaded
        there = set(compress(names, self.packs.has_records(names))) if was_loaded else set()
        others = [name for name in names if name not in there]
        there.update(name for name in compress(others, self._files.has_chunk_files(others)) if name not in self._hidden)
        if not was_loaded and not there.issuperset(names):
            there.update(compress(names, self.packs.has_records(names)))
        found = [name in there for name in names]
        with self._guard:
            for name in self._missing.keys() & compress(names, found):
                del self._missing[name]
        return found

    def list_page(self, space: int, after: bytes, limit: int) -> tuple[list[bytes], bool]:
        """Return up to `limit` chunk ids greater than `after`, in order, and whether more follow. Raises Unavailable
        (Loading) and OSError."""
        packed = self.packs.list_page(space, after, limit + 1)
        last_byte = packed[-1][0] if len(packed) > limit else 255
        found = list(dict.fromkeys(sorted(packed + self.list_file_page(space, after, limit + 1, last_byte))))
        return found[:limit], len(found) > limit

    def list_file_page(self, space: int, after: bytes, limit: int, last_byte: int = 255) -> list[bytes]:
        """Return up to `limit` ids of chunk files that are greater than `after` and whose first byte is at most
        `last_byte`."""
        return self._files.list_page(space, after, limit, last_byte, self._hidden) if space in self._spaces else []

    def replica_files(self, names: Sequence[ChunkName]) -> list[ReplicaFile | None]:
        """Return the size and age of each replica, or None for a missing replica."""
        return [self._replica_file(name) for name in names]

    def _replica_file(self, name: ChunkName) -> ReplicaFile | None:
        found = self.packs.stat(name)
        with suppress(FileNotFoundError):
            if found is None and stat.S_ISREG((file := self._layout.chunk_path(name).lstat()).st_mode):
                found = file.st_size, file.st_mtime
        if found is None:
            return None
        size, written_at = found
        return ReplicaFile(size, max(0.0, self._wall() - max(written_at, self._started_at)))

    def replica_positions(self, names: Sequence[ChunkName]) -> list[tuple[int, int]] | None:
        """Return keys that sort the replicas in the order of the drive, or None if it is not a hard drive."""
        return [*map(self._replica_position, names)] if self.is_on_hard_drive else None

    def _replica_position(self, name: ChunkName) -> tuple[int, int]:
        if record := self.packs.table.find(name):
            return 1 << 63 | record.pack, record.offset  # after all chunk files
        return locate_file(self._layout.chunk_path(name))

    def locate_replica(self, name: ChunkName, verdict: Verdict) -> InspectedReplica:
        """Return the result of a replica's verification together with the replica's file, which may be a pack or a file
        in the quarantine."""
        if verdict == "missing":
            return InspectedReplica(verdict)
        if packed := self.packs.locate(name):
            return InspectedReplica(verdict, bytes(packed[0].absolute()), packed[1], is_packed=True)
        is_quarantined = verdict == "bad" and name in self._quarantined
        path = self._layout.quarantine_path(name) if is_quarantined else self._layout.chunk_path(name)
        return InspectedReplica(verdict, bytes(path.absolute()), DATA_OFFSET)

    # ---- renew, delete, report

    def renew(self, names: Sequence[ChunkName], seen: int) -> list[bool]:
        """Acknowledge existing chunks again, as if they had just been put, which protects them from garbage collection.
        `seen` is the metadata revision that the writer has read. Return for each chunk whether it exists with a valid
        header."""
        self.health.check_writable()
        return [self._renew(name, seen) for name in names]

    def _renew(self, name: ChunkName, seen: int) -> bool:
        with self._locks.hold(name):
            if not self.has_chunks([name])[0]:
                return False
            try:
                self.open_chunk(name).close()
            except Corrupt, Refused:
                return False
            self.seen.record(name, seen)
            return True

    def delete(self, names: Sequence[ChunkName], horizon: int) -> list[bool]:
        """Move to the trash each chunk whose puts and renewals all carried a metadata revision (`seen`) below the
        garbage collection `horizon`, or erase it if the disk is nearly full.

        Returns for each chunk True if it is gone, and False if it was put or renewed too recently. Raises Unavailable
        (RevisionUnknown, DiskFailed, ...); chunks deleted before the error stay deleted.
        """
        self.health.check_writable()
        if names and self._is_deletion_suspended():
            return [False] * len(names)
        with self._locks.hold(*names):
            allowed = [self.seen.upper_bound(name) < horizon for name in names]
            if old := list(compress(names, allowed)):
                with self.health.classifying_errors("deleting chunks"):
                    self._delete(old, erase=self.is_low_on_space() or not self._try_repair_layout())
            return allowed

    def _delete(self, names: list[ChunkName], *, erase: bool) -> None:
        packed = self.packs.delete(names, erase=erase)
        # Checked again, because a failed write of the packs' logs may just have marked the disk as failed.
        self.health.check_writable()
        for name in names:
            if name not in packed or self._files.may_have_chunk_file(name):
                # The file may already be gone.
                with self._files.tracking_chunk_file_change(name, exists=False), suppress(FileNotFoundError):
                    self._trash.move_to_trash(name, erase=erase)
            self._clear_missing_and_quarantined(name)

    def undelete(self, names: Sequence[ChunkName]) -> list[bool]:
        """Restore the deleted chunks whose bytes are still on the disk, and return for each chunk whether it exists.
        Raises the same errors as `put`."""
        self.health.check_writable()
        lacking = set(names).difference(compress(names, self.has_chunks(names)))
        for chunk in find_deleted_chunks(self._disk, self._layout, lacking):
            # `seen`, the metadata revision that protects a chunk from garbage collection, is 0 because no commit relies
            # on this acknowledgement.
            self.put(chunk.name, chunk.data, chunk.hashes, 0)
        return self.has_chunks(names)

    def has_bad_header_or_size(self, name: ChunkName) -> bool:
        """Return whether a chunk's file has a damaged header, or is shorter than its header says. Raises
        Unavailable."""
        try:
            if (chunk := self._open_file(name, self._layout.chunk_path(name), remember=False)) is None:
                return False
            with closing(chunk):
                return chunk.has_recomputed_header or chunk.is_truncated
        except Corrupt, OSError:
            return True

    def verify_and_quarantine(self, name: ChunkName, *, use_cache: bool = False) -> Verdict:
        """Verify an entire replica, quarantine it if it is corrupt, and return `good`, `bad` or `missing`. With
        `use_cache`, a chunk file in the page cache is not read from the drive.

        Raises Unavailable if the replica cannot be moved to the quarantine, or the pack table is still loading.
        """
        with self._locks.hold(name):
            verdict = self.packs.verify(name, repair=True)
            # A chunk has both a record and a file if it was put again while the pack table was loading.
            if verdict == "bad" or (verdict == "good" and not self._files.may_have_chunk_file(name)):
                return verdict
            try:
                wrong = verify_replica(
                    self._disk,
                    self._layout.chunk_path(name),
                    name[1],
                    sync=False,
                    health=self.health,
                    use_cache=use_cache,
                )
            except FileNotFoundError:
                return "bad" if name in self._quarantined and verdict == "missing" else verdict
            except OSError as error:
                if error.errno in OUT_OF_RESOURCES:  # a lack of resources does not mean that the replica is corrupt
                    raise self.health.classify_error(error, f"reading chunk {name[1].hex()}") from error
                wrong = "the chunk file cannot be opened"
            if wrong is None:
                return "good"
            self._quarantine(name)
            return "bad"

    def _quarantine(self, name: ChunkName) -> None:
        try:
            self._repair_layout()
            with self._files.tracking_chunk_file_change(name, exists=False):
                self.capacity.rename(self._layout.chunk_path(name), self._layout.quarantine_path(name))
        except (OSError, Unavailable) as error:
            with self._guard:
                self._hidden.add(name)
            self.record_missing_chunk(name)
            if isinstance(error, Unavailable):
                raise
            raise self.health.classify_error(error, f"moving chunk {name[1].hex()} to quarantine") from error
        self.health.errors += 1
        size = file_size(self._layout.quarantine_path(name))
        with self._guard:
            self._quarantined[name] = size

    def _clear_missing_and_quarantined(self, name: ChunkName) -> None:
        """Remove a chunk from the missing list and erase its quarantined file, after the chunk was stored again or
        deleted."""
        with self._guard:
            self._missing.pop(name, None)
            if self._quarantined.pop(name, None) is None:
                return
        with suppress(OSError):  # if the erase fails, the next start lists the file again
            self.capacity.erase(self._layout.quarantine_path(name))

    # ---- maintenance

    def empty_trash(self) -> int:
        """Erase the expired files in the trash, and return how many files were erased. While the disk is nearly full,
        also erase unexpired files, oldest first. Raises Unavailable."""
        if self.health.state == "read_only":
            return 0
        with self.health.classifying_errors("emptying the trash"):
            if self._trash.is_empty() or self._is_deletion_suspended():
                return 0
            return self._trash.erase_expired_files() + self._trash.erase_oldest_until_enough(
                lambda: not self.is_low_on_space()
            )

    def has_expired_trash(self) -> bool:
        """Return whether `empty_trash` or `compact` has work that is due. Raises Unavailable."""
        with self.health.classifying_errors("listing the trash"):
            return self._trash.has_expired_files() or self.compaction.is_due(is_nearly_full=False)

    def run_maintenance(self) -> None:
        """Detect changed packs, and save the pack table and the used bytes, which speed up the next start. Raises
        OSError."""
        self.packs.run_maintenance(has_free_space=self._try_repair_layout() and not self.is_low_on_space())
        self.capacity.save_used_bytes()

    def relist_stale_folder(self) -> bool:
        """Refresh the cached listing of one large folder of chunk files. Return False if no folder needs that."""
        return not self.is_loading and self._files.relist_stale_folder()

    def compact(self) -> bool:
        """Run one step of compaction. Return False if none is due. Raises OSError."""
        return not self._is_deletion_suspended() and self.compaction.step(is_low=self.is_low_on_space())

    def _can_free_space(self) -> bool:
        return (
            not self._trash.is_empty() or self.compaction.is_due(is_nearly_full=True)
        ) and not self._is_deletion_suspended()

    def is_low_on_space(self) -> bool:
        """Return whether free space is so low that deleted chunks are not kept in the trash. Raises OSError."""
        return self._limits.is_disk_nearly_full(*self.capacity.total_and_free_bytes())

    def is_nearly_full(self) -> bool:
        """Return whether the disk needs its garbage deleted soon, because space is low and the trash is already
        empty."""
        try:
            return self.health.state == "ok" and self.is_low_on_space() and not self._can_free_space()
        except OSError as error:
            self.health.classify_error(error, "reading free space")
            return False

    def record_missing_chunk(self, name: ChunkName) -> None:
        """Record that a reader did not find a chunk on this disk."""
        with self._guard:
            if len(self._missing) < MISSING_MAX:
                self._missing[name] = time.monotonic()

    def missing_chunks(self) -> list[ChunkName]:
        """Return the chunks that readers did not find on this disk and that have not been stored again.

        An entry expires after an hour, because the chunk may have been deleted on purpose.
        """
        with self._guard:
            old = time.monotonic() - MISSING_REPORTED_S
            self._missing = {name: at for name, at in self._missing.items() if at > old}
            return sorted(self._missing)

    def spaces(self) -> list[int]:
        """Return the numbers of the spaces (chunk namespaces) on the disk."""
        with self._guard:
            return sorted(self._spaces)

    def quarantined_chunks(self) -> list[ChunkName]:
        """Return the names of the quarantined chunks, sorted."""
        with self._guard:
            return sorted(self._quarantined.keys() | self._table.corrupt.copy())

    @property
    def quarantined_bytes(self) -> int:
        """The size of all replicas in quarantine."""
        with self._guard:
            return sum(self._quarantined.values()) + sum(one.size for one in self._table.corrupt.copy().values())

    @property
    def count(self) -> int:
        """The number of chunks on the disk, in all spaces (chunk namespaces)."""
        return len(self._files) + self._table.count

    def is_disk_gone(self) -> bool:
        """Return whether the disk has disappeared from its folder: it was unmounted by force, emptied or hidden by
        another mount, or its file system has shut down."""
        if not self._format.have_changed():
            return False
        self._format.watch(duplicate_file_paths(self._layout.format))
        try:
            if bytes.fromhex(layout.read_format(self._layout.root).disk_id) == self.disk_id:
                return False
            is_gone = True
        except Refused:
            is_gone = True
        except OSError as error:
            is_gone = error.errno not in OUT_OF_RESOURCES and not self._can_list_disk_folder()
        self._format.close()
        return is_gone

    def probe(self) -> None:
        """Check that the drive responds, and mark the disk as failed if it is dead.

        Blocks while the drive is frozen. Reads from the drive only if that cannot wake it from standby.
        """
        with suppress(OSError):  # `check_mount` detects and reports these errors
            check_file_system_writable(self._layout.format)
        try:
            check_drive_readable(duplicate_file_paths(self._layout.format) if self._spins is False else ())
        except OSError as error:
            self.health.classify_error(error, f"reading {self._layout.root}")

    def _can_list_disk_folder(self) -> bool:
        with suppress(OSError):
            return bool(self._disk.list_directory(self._layout.root))
        return False

    def state(self) -> tuple[DiskState, str, int, int]:
        """Return the disk's (state, reason, total bytes, free bytes).

        A disk is `full` once a chunk of maximum size does not fit and its trash is empty. Clients are then refused
        before they send a body.
        """
        try:
            if self.health.state == "ok":
                self.capacity.hidden_quota.check_again()
            total, free = self.capacity.total_and_free_bytes()
            reserve = self.capacity.reserve_bytes(self._limits, free)
            full = free < reserve + CHUNK_BYTES + DATA_OFFSET and not self._can_free_space()
        except OSError as error:
            self.health.classify_error(error, "reading free space")
            total, free, full = 0, 0, False
        if self.health.state == "ok" and full:
            return "full", self.capacity.describe_why_disk_is_full(free, self._limits), total, free
        return self.health.state, self.health.reason, total, free


def _finish_puts_with_shared_sync[T](
    finish: Callable[[list[T], int], None], by_index: dict[int, T], seen: int, errors: list[TrilithError | None]
) -> None:
    """Call `finish` once for a group of chunks that share their syncs. If it fails, store the error in `errors` for
    each of them."""
    try:
        if by_index:
            finish(list(by_index.values()), seen)
    except TrilithError as error:
        for index in by_index:
            errors[index] = error


def _verify_chunk_for_pack(chunk: UnverifiedChunk) -> ChunkToPack:
    """Verify a chunk's bytes and hash list, and return it ready for a pack. Raises Refused (ChunkMismatch) if they do
    not match its id."""
    check_header(chunk.name, len(chunk.data) + len(chunk.tail), chunk.hashes)
    chunk.verify()
    return ChunkToPack(chunk.name, chunk.data, chunk.hashes, tail=chunk.tail)
