"""Describes, receives and verifies a snapshot: the database of a member at one entry of the log, in one file."""

import contextlib
import os
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import lmdb
import msgspec
import trio
from blake3 import blake3

from cluster.disk import free_bytes, is_read_only, sync_file
from cluster.errors import Corrupt, Unavailable
from cluster.limits import MIB
from cluster.machine import memory_bytes
from cluster.tasks import open_tasks
from cluster.volumes import has_aborted, is_in_memory
from metaraft.rows.lmdb import LmdbReader, errors, open_file
from metaraft.snapshot.row_sums import OnBytes, sum_rows
from metaraft.storage.inspect import check_cluster, hash_bytes, wrong_set_hash

SYNC_BYTES = 4 * MIB
"""Bytes written between two syncs, and so the most that the sync of a journal must wait for."""

ROOM_FACTOR = 1.25
"""A snapshot needs this multiple of the database's size free on its disk, because changes during the copy split full
pages."""


class SnapshotInfo(msgspec.Struct, frozen=True, array_like=True):
    """A snapshot: the rows of a cluster at entry `index` of its log, of `term`. Hashes are hexadecimal: `set_hash` of
    the rows, `blake3` of the file's `size` bytes."""

    cluster_id: str
    index: int
    term: int
    set_hash: str
    size: int
    blake3: str


async def run_beside[T](background: Callable[[], Awaitable[object]], work: Callable[[], Awaitable[T]]) -> T:
    """Run `work`, and run `background` until `work` ends. Errors of `work` are raised as they are, not in a group."""
    async with open_tasks() as nursery:
        nursery.start_soon(background)
        done = await work()
        nursery.cancel_scope.cancel()
    return done


def verify_snapshot(file: Path, snapshot: SnapshotInfo, on_bytes: OnBytes = int) -> None:
    """Verify every row of `file`, and that the file is the one that `snapshot` describes, apart from its BLAKE3.
    Blocking, and slow. Raises Refused (WrongStore), Corrupt (CopyDamaged, RowRot, StoreRot, SetHashWrong), OSError."""
    size = file.stat().st_size
    if size != snapshot.size:
        raise damaged(file, f"it has {size} bytes, not {snapshot.size}")
    with open_snapshot(file) as txn:
        stored = check_cluster(LmdbReader(txn), file, snapshot.cluster_id)
        if (stored.index, stored.term) != (snapshot.index, snapshot.term):
            raise damaged(file, f"it ends at entry {stored.index} of term {stored.term}, not at {snapshot.index}")
    found = hash_bytes(sum_rows(file, on_bytes).set_hash)
    if found != stored.set_hash:
        raise wrong_set_hash(stored.index, found, stored.set_hash)
    if found.hex() != snapshot.set_hash:
        raise damaged(file, f"its rows have the set hash {found.hex()}, not {snapshot.set_hash}")


async def verify_in_thread(file: Path, snapshot: SnapshotInfo, on_bytes: OnBytes) -> None:
    """As `verify_snapshot`. A cancel takes effect at the next report."""

    def report(count: int) -> None:
        trio.from_thread.check_cancelled()
        on_bytes(count)

    await trio.to_thread.run_sync(verify_snapshot, file, snapshot, report)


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
    free, needed = free_bytes(folder), int(ROOM_FACTOR * size)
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
