"""The chunk store of one disk: an acknowledged chunk is durable, and a partial file never has its final name.

Rules:

* A put writes a temporary file, then fdatasync, rename, fsync of the folder, and only then is acknowledged.
* A chunk's name is the hash of its bytes, verified block by block before the rename.
* An existing replica is synced and read in full before it counts as the result of a put.
* Between its rename and the fsync of its folder a chunk is neither listed (`have`, `page`) nor acknowledged.
* Put, renew, delete and report of one chunk exclude each other; `delete` needs `seen < horizon`
  (`chunkd.store.seen_revisions`).

All methods block and are thread-safe.
"""

import itertools
import os
import stat
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import compress
from pathlib import Path

from chunkd.protocol.chunk_format import DATA_OFFSET, invalid
from chunkd.protocol.messages import DiskState, ReplicaFile, Verdict
from chunkd.store import layout
from chunkd.store.capacity import Capacity, file_size
from chunkd.store.health import OUT_OF_RESOURCES, Health
from chunkd.store.layout import Layout
from chunkd.store.locks import GroupFsync, NameLocks
from chunkd.store.reader import OpenChunk, verify_replica
from chunkd.store.seen_revisions import Name, Seen
from chunkd.store.trash import Trash
from chunkd.store.writer import ChunkWriter
from cluster.disk import Disk, lock_folder
from cluster.errors import Corrupt, Refused, TrilithError, Unavailable
from cluster.limits import CHUNK_BYTES, Limits, Timings

OPENED_MAX = 4096
"""Number of recently opened chunks that are remembered."""

MISSING_MAX = 1000
MISSING_S = 3600.0
"""Chunks that are listed as missing, and for how long (chosen); the steward also finds the others, later."""


class Store:
    """The chunks of one disk. `wall` (seconds since 1970) is used only by the trash, and for the age of files."""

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
        health: Health | None = None,
        wall: Callable[[], float] = time.time,
    ) -> None:
        """Open a prepared disk, empty its temporary folder and sync its file system. It must be `disk_id`, or a later
        disk of `node`.

        Raises Refused (NoDisk, WrongDisk, BadFormat, DiskInUse), or OSError if the disk cannot be read.
        """
        self._disk = disk or Disk()
        self._layout = Layout(directory)
        self._limits = limits
        self.health = health or Health()
        self.seen = Seen(os.urandom(16))
        self.capacity = Capacity(self._disk, self._layout)
        self._trash = Trash(self._disk, self._layout, self.capacity, timings.trash_s, wall)
        self._wall = wall
        self._started_at = wall()
        self._locks = NameLocks()
        self._syncs = GroupFsync(self._disk.sync_directory)
        self._numbers = itertools.count()
        self._making = threading.Lock()  # held while a space is created
        self._guard = threading.Lock()  # for the fields below; never held during disk access
        self._hidden: set[Name] = set()  # not durable yet, or corrupt on a disk that takes no writes
        self._missing: dict[Name, float] = {}  # when a reader did not find them
        self._reserved_bytes = 0
        self._opened: OrderedDict[Name, None] = OrderedDict()
        self.disk_id = bytes.fromhex(layout.check(directory, cluster_id, disk_id, node))
        try:
            self._lock = lock_folder(directory)
        except BlockingIOError:
            raise Refused("DiskInUse", f"another daemon uses {directory}") from None
        try:
            self._start()
        except BaseException:
            self.close()
            raise

    def _start(self) -> None:
        try:
            layout.sweep(self._disk, self._layout.temp)
            self._disk.sync_filesystem(self._layout.root)
        except OSError as error:  # what an earlier process wrote may not be durable, and would count as if it were
            self.health.mark_failed(error, "syncing the file system at startup")
        quarantined = [layout.parse_flat(text) for text in self._disk.names(self._layout.quarantine)]
        self._quarantined = {name: file_size(self._layout.quarantined(name)) for name in quarantined if name}
        self.capacity.load()
        self._spaces = set(layout.spaces(self._disk, self._layout))
        self._count = sum(1 for _ in layout.chunk_names(self._disk, self._layout))

    def close(self) -> None:
        """Unlock the disk. May be repeated."""
        if self._lock >= 0:
            self._disk.close(self._lock)
            self._lock = -1

    # ---- put

    def begin(self, name: Name, length: int, hashes: bytes, seen: int) -> ChunkWriter | None:
        """Start a put. None: a valid replica exists and is now acknowledged for `seen`.

        Raises Refused (ChunkMismatch), or Unavailable (DiskFull, DiskFailed, DiskReadOnly).
        """
        reason = invalid(name[1], length, hashes)
        if reason is not None:
            raise Refused("ChunkMismatch", reason)
        self.health.check_writable()
        with self._locks.hold(name):
            if self._renew_verified(name, seen):
                return None
        self._reserve(length)
        try:
            self._make_space(name[0])
            path = self._layout.temp / f"{next(self._numbers)}-{os.getpid()}"
            return ChunkWriter(self._disk, self.health, path, name, length, hashes)
        except BaseException:
            self._release(length)
            raise

    def put(self, name: Name, data: memoryview, hashes: bytes, seen: int) -> None:
        """Put a chunk whose bytes are in memory. Raises as `begin`, `ChunkWriter.write` and `finish`."""
        writer = self.begin(name, len(data), hashes, seen)
        if writer is not None:
            try:
                writer.write(data)
                self.finish(writer, seen)
            finally:
                self.discard(writer)

    def put_many(self, chunks: Sequence[tuple[Name, memoryview, bytes]], seen: int) -> list[TrilithError | None]:
        """Put chunks, each given by name, bytes and hash list. Returns for each None, or the error of `put`."""
        results: list[TrilithError | None] = []
        for chunk in chunks:
            try:
                self.put(*chunk, seen)
                results.append(None)
            except TrilithError as error:
                results.append(error)
        return results

    def finish(self, writer: ChunkWriter, seen: int) -> None:
        """Make a completely written chunk durable under its name and acknowledge it for `seen`. Raises Unavailable.

        `discard` must follow, whether it returns or raises.
        """
        self.health.check_writable()
        writer.sync()
        with self._locks.hold(writer.name):
            self._publish(writer)
            self.seen.note(writer.name, seen)
            self._clear_fault(writer.name)
        self._note_opened(writer.name)

    def discard(self, writer: ChunkWriter) -> None:
        """End a put: a file that was not published is removed."""
        writer.discard()
        self._release(writer.length)

    def _publish(self, writer: ChunkWriter) -> None:
        name, path = writer.name, self._layout.chunk(writer.name)
        try:
            existed = self._disk.exists(path)
            with self._guard:
                self._hidden.add(name)
            self.capacity.rename(writer.path, path, is_new=True)
            writer.moved()
            try:
                self._syncs.sync(path.parent)
            except OSError:
                if existed:  # old file or new one: both are synced and have the same bytes
                    self._show(name, 0)
                else:
                    with suppress(OSError):  # hidden in any case: it stays in `_hidden`
                        self.capacity.erase(path)
                raise
        except OSError as error:
            if writer.open:  # the rename failed; an earlier file is unchanged
                self._show(name, 0)
            raise self.health.classify_error(error, f"publishing chunk {name[1].hex()}") from error
        self._show(name, 0 if existed else 1)

    def _show(self, name: Name, added: int) -> None:
        with self._guard:
            self._hidden.discard(name)
            self._count += added

    def _renew_verified(self, name: Name, seen: int) -> bool:
        """Acknowledge an existing replica if every byte is valid; a corrupt one goes to quarantine."""
        path = self._layout.chunk(name)
        try:
            wrong = verify_replica(self._disk, path, name[1], sync=True)
            if wrong is None:
                self._syncs.sync(path.parent)
        except FileNotFoundError:
            return False
        except OSError as error:
            raise self.health.classify_error(error, f"syncing chunk {name[1].hex()}") from error
        if wrong is not None:
            self._quarantine(name)
            return False
        self._show(name, 0)
        self.seen.note(name, seen)
        self._clear_fault(name)
        return True

    def _make_space(self, space: int) -> None:
        with self._making:
            if space in self._spaces:
                return
            try:
                layout.make_space(self._disk, self._layout, space)
            except OSError as error:
                raise self.health.classify_error(error, f"creating the folders of space {space}") from error
            self._spaces.add(space)

    def _reserve(self, length: int) -> None:
        """Reserve space for a put, emptying the trash if needed. Raises Unavailable (DiskFull)."""
        needed = length + DATA_OFFSET + self._limits.disk_reserve_bytes

        def enough() -> bool:
            return self.capacity.space()[1] - self._reserved_bytes >= needed

        def reserve() -> bool:
            free = self.capacity.space()[1]
            with self._guard:
                if free - self._reserved_bytes < needed:
                    return False
                self._reserved_bytes += length
                return True

        try:
            if reserve():
                return
            self._trash.empty_until(enough)
            if reserve():
                return
        except OSError as error:
            raise self.health.classify_error(error, "reading free space") from error
        raise Unavailable(
            "DiskFull",
            f"{length} bytes would leave less than limits.disk_reserve_bytes free",
            limit={"disk_reserve_bytes": self._limits.disk_reserve_bytes},
        )

    def _release(self, length: int) -> None:
        with self._guard:
            self._reserved_bytes -= length

    # ---- get

    def open_chunk(self, name: Name) -> OpenChunk:
        """Open a replica for reading; a quarantined one if there is no other, since some of its blocks are valid.

        Raises Refused (NoSuchChunk), Corrupt (BadHeader, ReadFailed), or Unavailable (Overloaded).
        """
        for path in (self._layout.chunk(name), self._layout.quarantined(name)):
            try:
                fd = self._disk.open_readonly(path)
            except (FileNotFoundError, NotADirectoryError):
                continue
            except OSError as error:
                if error.errno in OUT_OF_RESOURCES:  # not the fault of the replica
                    raise self.health.classify_error(error, f"opening chunk {name[1].hex()}") from error
                raise Corrupt("ReadFailed", f"chunk {name[1].hex()} cannot be opened: {error.strerror}") from error
            try:
                chunk = OpenChunk(self._disk, fd, name[1])
            except BaseException:
                self._disk.close(fd)
                raise
            self._note_opened(name)
            return chunk
        raise Refused("NoSuchChunk", f"chunk {name[1].hex()} of space {name[0]} is not on this disk")

    def open_nowait(self, name: Name) -> OpenChunk | None:
        """As `open_chunk` without blocking, for a recently opened chunk; None: use a thread.

        The directory entry of such a chunk is in the kernel's cache; looking it up costs less than a thread switch.
        """
        if name not in self._opened:
            return None
        try:
            fd = self._disk.open_readonly(self._layout.chunk(name))
        except OSError:
            return None
        try:
            return OpenChunk(self._disk, fd, name[1], wait=False)
        except (BlockingIOError, Corrupt):
            self._disk.close(fd)
            return None

    def _note_opened(self, name: Name) -> None:
        with self._guard:
            self._opened[name] = None
            self._opened.move_to_end(name)
            if len(self._opened) > OPENED_MAX:
                self._opened.popitem(last=False)

    def have(self, names: Sequence[Name]) -> list[bool]:
        """Which chunks exist durably. Their bytes are not read. Those that exist stop counting as missing."""
        found = [name not in self._hidden and self._disk.exists(self._layout.chunk(name)) for name in names]
        with self._guard:
            for name in self._missing.keys() & compress(names, found):
                del self._missing[name]
        return found

    def page(self, space: int, after: bytes, limit: int) -> tuple[list[bytes], bool]:
        """Up to `limit` chunk ids greater than `after`, in order, and whether more follow."""
        found: list[bytes] = []
        if space not in self._spaces:
            return found, False
        for first_byte in range(after[0] if after else 0, 256):
            names = layout.chunk_ids(self._disk, self._layout, space, first_byte)
            found += [name for name in names if name > after and (space, name) not in self._hidden]
            if len(found) > limit:
                return found[:limit], True
        return found, False

    def files(self, names: Sequence[Name]) -> list[ReplicaFile | None]:
        """Size and age of replicas; None for missing ones."""
        return [self._file(name) for name in names]

    def _file(self, name: Name) -> ReplicaFile | None:
        try:
            found = self._layout.chunk(name).lstat()
        except FileNotFoundError:
            return None
        if not stat.S_ISREG(found.st_mode):
            return None
        return ReplicaFile(found.st_size, max(0.0, self._wall() - max(found.st_mtime, self._started_at)))

    # ---- renew, delete, report

    def renew(self, names: Sequence[Name], seen: int) -> list[bool]:
        """Acknowledge again, for `seen`, the chunks that exist with a valid header; False for the others."""
        self.health.check_writable()
        return [self._renew(name, seen) for name in names]

    def _renew(self, name: Name, seen: int) -> bool:
        with self._locks.hold(name):
            if not self.have([name])[0]:
                return False
            try:
                self.open_chunk(name).close()
            except (Corrupt, Refused):
                return False
            self.seen.note(name, seen)
            return True

    def delete(self, names: Sequence[Name], horizon: int) -> list[bool]:
        """Move to the trash the chunks whose every acknowledgement had `seen < horizon`; erase them if the disk is
        nearly full.

        True: the chunk is gone. False: it was put or renewed too recently. Raises Unavailable (RevisionUnknown,
        DiskFailed, ...); chunks deleted before the error stay deleted.
        """
        self.health.check_writable()
        return [self._delete(name, horizon) for name in names]

    def _delete(self, name: Name, horizon: int) -> bool:
        with self._locks.hold(name):
            if self.seen.of(name) >= horizon:
                return False
            try:
                with suppress(FileNotFoundError):  # already gone
                    self._trash.take(name, erase=self._is_low())
                    with self._guard:
                        self._count -= 1
            except OSError as error:
                raise self.health.classify_error(error, f"deleting chunk {name[1].hex()}") from error
            self._clear_fault(name)
            return True

    def report(self, name: Name) -> Verdict:
        """Verify a replica in full; a corrupt one goes to quarantine. Raises Unavailable if it cannot be moved
        there."""
        with self._locks.hold(name):
            try:
                wrong = verify_replica(self._disk, self._layout.chunk(name), name[1], sync=False)
            except FileNotFoundError:
                return "bad" if name in self._quarantined else "missing"
            except OSError as error:
                if error.errno in OUT_OF_RESOURCES:  # not the fault of the replica
                    raise self.health.classify_error(error, f"reading chunk {name[1].hex()}") from error
                wrong = "it cannot be opened"
            if wrong is None:
                return "good"
            self._quarantine(name)
            return "bad"

    def _quarantine(self, name: Name) -> None:
        try:
            self.capacity.rename(self._layout.chunk(name), self._layout.quarantined(name))
        except OSError as error:
            with self._guard:
                self._hidden.add(name)
            self.note_missing(name)
            raise self.health.classify_error(error, f"moving chunk {name[1].hex()} to quarantine") from error
        self.health.errors += 1
        size = file_size(self._layout.quarantined(name))
        with self._guard:
            self._quarantined[name] = size
            self._count -= 1

    def _clear_fault(self, name: Name) -> None:
        """A replica was stored again or deleted: it is not missing, and a corrupt one is removed."""
        with self._guard:
            self._missing.pop(name, None)
            if self._quarantined.pop(name, None) is None:
                return
        with suppress(OSError):  # if it stays, the next start lists it again
            self.capacity.erase(self._layout.quarantined(name))

    # ---- upkeep

    def empty_trash(self) -> int:
        """Erase expired files from the trash, and others, oldest first, while the disk is nearly full; returns their
        number. Raises Unavailable."""
        try:
            return self._trash.empty_old() + self._trash.empty_until(lambda: not self._is_low())
        except OSError as error:
            raise self.health.classify_error(error, "emptying the trash") from error

    def _is_low(self) -> bool:
        return self._limits.is_nearly_full(*self.capacity.space())

    def is_nearly_full(self) -> bool:
        """Whether the disk needs its garbage deleted soon: space is low, and the trash is empty."""
        try:
            return self.health.state == "ok" and self._is_low() and self._trash.is_empty()
        except OSError as error:
            self.health.classify_error(error, "reading free space")
            return False

    def note_missing(self, name: Name) -> None:
        """A reader did not find a chunk here."""
        with self._guard:
            if len(self._missing) < MISSING_MAX:
                self._missing[name] = time.monotonic()

    def missing(self) -> list[Name]:
        """Chunks that readers did not find here, until they are stored again, for an hour at most: a chunk may have
        been deleted."""
        with self._guard:
            old = time.monotonic() - MISSING_S
            self._missing = {name: at for name, at in self._missing.items() if at > old}
            return sorted(self._missing)

    def spaces(self) -> list[int]:
        """The spaces on the disk."""
        with self._guard:
            return sorted(self._spaces)

    def quarantined(self) -> list[Name]:
        """Chunks in quarantine."""
        with self._guard:
            return sorted(self._quarantined)

    @property
    def quarantined_bytes(self) -> int:
        """The size of all files in quarantine."""
        with self._guard:
            return sum(self._quarantined.values())

    @property
    def count(self) -> int:
        """Number of chunks in all spaces."""
        return self._count

    def is_gone(self) -> bool:
        """Whether the folder is no longer this disk: unmounted by force, emptied, or hidden by another mount."""
        try:
            return bytes.fromhex(layout.read_format(self._layout.root).disk_id) != self.disk_id
        except Refused:
            return True
        except OSError:  # failing, but present
            return False

    def state(self) -> tuple[DiskState, str, int, int]:
        """(state, reason, total bytes, free bytes). A disk is `full` once a whole chunk does not fit and its trash is
        empty: then clients are refused before they send a body."""
        reserve = self._limits.disk_reserve_bytes
        try:
            total, free = self.capacity.space()
            full = free < reserve + CHUNK_BYTES + DATA_OFFSET and self._trash.is_empty()
        except OSError as error:
            self.health.classify_error(error, "reading free space")
            total, free, full = 0, 0, False
        if self.health.state == "ok" and full:
            return "full", self.capacity.describe_full(free, reserve), total, free
        return self.health.state, self.health.reason, total, free
