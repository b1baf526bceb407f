"""Creates a snapshot of the open database in one file, at a limited rate, and verifies such a file.

* LMDB's compacting copy writes the snapshot from one read transaction. So the snapshot has the rows of one index, while
  commits continue. LMDB writes into a pipe without holding the interpreter lock. This module reads, hashes, writes and
  syncs the data piece by piece, so that the sync of a journal never waits behind more than a few MiB.
* During the copy LMDB reuses no page that the transaction can see, so the database grows with every write. Therefore
  the rate must not be too low, and a snapshot starts only if twice its size is free.
* The file is complete and synced when `create_snapshot` returns, and is removed if it fails.
* The receiver verifies all of it: the BLAKE3 of the bytes as it writes them, and the rows by `verify_snapshot`.

Source: LMDB's `mdb_env_copyfd2` with MDB_CP_COMPACT.
"""

import contextlib
import os
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Self

import lmdb
import msgspec
import trio
from blake3 import blake3

from cluster.disk import free_bytes, is_read_only, sync_directory, sync_file
from cluster.errors import Corrupt, Unavailable
from cluster.limits import MIB
from cluster.linux import fcntl
from cluster.machine import memory_bytes
from cluster.tasks import open_tasks
from cluster.volumes import has_aborted, is_in_memory
from metaraft.rows.lmdb import LmdbReader, errors, open_file
from metaraft.snapshot.row_sums import set_hash_of
from metaraft.storage.database import Store
from metaraft.storage.frozen_database import FrozenDatabase
from metaraft.storage.inspect import check_cluster, hash_bytes, wrong_set_hash

PIECE_BYTES = MIB
"""Bytes copied between two checks of the rate. This is the largest size of an unprivileged pipe (pipe(7))."""

SYNC_BYTES = 4 * MIB
"""Bytes written between two syncs, and so the most that the sync of a journal must wait for (chosen)."""

ROOM_FACTOR = 2
"""A snapshot needs this multiple of the database's size free on its disk."""


class SnapshotInfo(msgspec.Struct, frozen=True, array_like=True):
    """A snapshot: the rows of a cluster at entry `index` of its log, of `term`. Hashes are hexadecimal: `set_hash` of
    the rows, `blake3` of the file's `size` bytes."""

    cluster_id: str
    index: int
    term: int
    set_hash: str
    size: int
    blake3: str

    @classmethod
    def of(cls, frozen: FrozenDatabase, blake3: str) -> Self:
        stored = frozen.stored
        return cls(stored.cluster_id, stored.index, stored.term, stored.set_hash.hex(), frozen.size, blake3)


def create_snapshot(store: Store, file: Path, *, bytes_per_s: int, stop: threading.Event) -> SnapshotInfo:
    """Copy the open database to `file`, replacing an existing one, and sync it. Blocking; run it in a thread. Raises
    Unavailable (NoRoom; CopyStopped: `stop` was set), OSError, Corrupt (StoreRot); there is no file then."""
    require_room(file.parent, store.facts().used_bytes)
    descriptor = os.open(file, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    try:
        sink = _PipeSink(descriptor, bytes_per_s, stop)
        with store.frozen() as frozen, ThreadPoolExecutor(1, thread_name_prefix="copy") as engine:
            ours, theirs = os.pipe2(os.O_CLOEXEC)
            with contextlib.suppress(OSError):  # pipe(7): a user's pipes have a limit in total; a smaller one will do
                fcntl.fcntl(ours, fcntl.F_SETPIPE_SZ, PIECE_BYTES)
            copying = engine.submit(_feed, frozen, theirs)
            try:
                sink.drain(ours, frozen)
            finally:
                os.close(ours)  # if LMDB is still writing, its write fails and its thread ends
            copying.result()
        sink.sync()
        sync_directory(file.parent)
    except BaseException:
        file.unlink()
        raise
    finally:
        os.close(descriptor)
    return SnapshotInfo.of(frozen, sink.blake3)


async def create_in_thread(
    store: Store, file: Path, *, bytes_per_s: int, meanwhile: Callable[[], Awaitable[object]]
) -> SnapshotInfo:
    """Run `create_snapshot` in a thread, and `meanwhile` beside it. When `meanwhile` ends, the snapshot is stopped."""
    stop = threading.Event()

    async def stop_after() -> None:
        try:
            await meanwhile()
        finally:
            stop.set()

    create = partial(create_snapshot, store, file, bytes_per_s=bytes_per_s, stop=stop)
    return await run_beside(stop_after, partial(trio.to_thread.run_sync, create))


async def run_beside[T](background: Callable[[], Awaitable[object]], work: Callable[[], Awaitable[T]]) -> T:
    """Run `work`, and run `background` until `work` ends. Errors of `work` are raised as they are, not in a group."""
    async with open_tasks() as nursery:
        nursery.start_soon(background)
        done = await work()
        nursery.cancel_scope.cancel()
    return done


def verify_snapshot(file: Path, snapshot: SnapshotInfo) -> None:
    """Verify every row of `file`, and that the file is the one that `snapshot` describes. Blocking, and slow. The
    caller must compare the BLAKE3 as it writes the bytes. Raises Refused (WrongStore), Corrupt (CopyDamaged, RowRot,
    StoreRot, SetHashWrong), OSError."""
    size = file.stat().st_size
    if size != snapshot.size:
        raise damaged(file, f"it has {size} bytes, not {snapshot.size}")
    with open_snapshot(file) as txn:
        stored = check_cluster(LmdbReader(txn), file, snapshot.cluster_id)
        if (stored.index, stored.term) != (snapshot.index, snapshot.term):
            raise damaged(file, f"it ends at entry {stored.index} of term {stored.term}, not at {snapshot.index}")
        found = hash_bytes(set_hash_of(file, txn))
    if found != stored.set_hash:
        raise wrong_set_hash(stored.index, found, stored.set_hash)
    if found.hex() != snapshot.set_hash:
        raise damaged(file, f"its rows have the set hash {found.hex()}, not {snapshot.set_hash}")


@contextlib.contextmanager
def open_snapshot(file: Path) -> Iterator["lmdb.Transaction[bytes]"]:
    """A read transaction on a snapshot in place; nothing is written, neither to the file nor beside it."""
    with errors(file), contextlib.closing(open_file(file)) as env, env.begin() as txn:
        yield txn


def roomy_folder(own: Path, spare: Path, size: int = 0) -> Path:
    """A folder for a temporary snapshot of this size, if that is known. If the drive of `own` is read-only or lacks
    the room, this is whichever has the most room: that folder, the system's temporary folder, or `spare`."""

    def room(folder: Path) -> int:
        if not os.access(folder, os.W_OK) or is_read_only(folder) or has_aborted(folder):
            return -1
        return -1 if folder != own and is_in_memory(folder) and size > memory_bytes() // 8 else free_bytes(folder)

    if room(own) >= ROOM_FACTOR * (size or 64 * MIB):
        return own
    return max((own, Path(os.environ.get("TMPDIR") or "/tmp"), spare), key=room)  # noqa: S108 - callers use `tempfile`


def require_room(folder: Path, size: int) -> None:
    """Raises Unavailable (NoRoom) unless there is enough free space for a snapshot of `size` bytes."""
    free, needed = free_bytes(folder), ROOM_FACTOR * size
    if free < needed:
        raise Unavailable("NoRoom", f"{folder} has {free} bytes free; a snapshot of {size} bytes needs {needed}")


def damaged(file: Path, what: str) -> Corrupt:
    """The error of a file that is not the expected snapshot."""
    return Corrupt("CopyDamaged", f"{file} is not a valid snapshot of the metadata: {what}")


class FileSink:
    """Writes a file from its start, hashes it, and syncs it every few MiB. Unless it `stays_cached`, its pages are
    dropped from the page cache: a backup is read again much later or never, and the cache is for the members' data."""

    def __init__(self, descriptor: int, *, stays_cached: bool = False) -> None:
        self._stays_cached = stays_cached
        self.size = 0
        self._descriptor = descriptor
        self._hasher = blake3()
        self._synced = 0

    @property
    def blake3(self) -> str:
        """The BLAKE3 of all written bytes, in hexadecimal."""
        return self._hasher.hexdigest()

    def write(self, data: memoryview | bytes) -> None:
        """Write all of `data`. After an OSError here or in `sync` the file is useless."""
        view = memoryview(data)
        while view:
            written = os.pwrite(self._descriptor, view, self.size)
            self._hasher.update(view[:written])
            view = view[written:]
            self.size += written
        if self.size - self._synced >= SYNC_BYTES:
            self.sync()

    def sync(self) -> None:
        sync_file(self._descriptor)
        if not self._stays_cached:
            os.posix_fadvise(self._descriptor, self._synced, self.size - self._synced, os.POSIX_FADV_DONTNEED)
        self._synced = self.size


class _PipeSink(FileSink):
    """Reads the pipe at a limited rate."""

    def __init__(self, descriptor: int, bytes_per_s: int, stop: threading.Event) -> None:
        super().__init__(descriptor)
        self._bytes_per_s = max(1, bytes_per_s)
        self._stop = stop

    def drain(self, source: int, frozen: FrozenDatabase) -> None:
        """Write all that comes from a pipe. Raises Unavailable (CopyStopped, NoRoom), OSError."""
        buffer = memoryview(bytearray(PIECE_BYTES))
        began = time.monotonic()
        filled, ended = 0, False
        while not ended:
            taken = os.readv(source, [buffer[filled:]])
            filled, ended = filled + taken, taken == 0
            if filled < PIECE_BYTES and not ended:
                continue
            self.write(buffer[:filled])
            frozen.require_room()
            filled = 0
            if self._stop.wait(max(0.0, began + self.size / self._bytes_per_s - time.monotonic())):
                raise Unavailable("CopyStopped", "the snapshot was stopped")


def _feed(frozen: FrozenDatabase, descriptor: int) -> None:
    try:
        frozen.copy_into(descriptor)
    finally:
        os.close(descriptor)
