"""Describes, writes and verifies a snapshot file, which holds a member's database as of one log entry.

A snapshot is about a third smaller than the used pages of its database, because its own pages are full. It grows again
as new rows arrive.
"""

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
from cluster.tasks import open_unwrapping_nursery
from cluster.volumes import has_file_system_aborted, is_on_tmpfs
from metaraft.rows.lmdb import LmdbReader, open_file_read_only, translate_lmdb_errors
from metaraft.snapshot.row_sums import ProgressCallback, verify_and_sum_rows
from metaraft.storage.inspect import check_database_cluster_id, set_hash_mismatch_error, set_hash_to_bytes

SYNC_BYTES = 4 * MIB
"""How many bytes of a snapshot are written between two syncs. This bounds the data that a journal sync may have to wait
for."""

SNAPSHOT_SPACE_FACTOR = 1.25
"""The free space that a snapshot needs, as a multiple of the database's size. It is above 1 because changes during the
copy split full pages."""


class SnapshotInfo(msgspec.Struct, frozen=True, array_like=True):
    """The description of a snapshot, which has a cluster's rows as of the log entry with `index` and `term`.

    `set_hash` is the checksum of all rows, and `blake3` is the hash of the file's `size` bytes. Both are hexadecimal.
    """

    cluster_id: str
    index: int
    term: int
    set_hash: str
    size: int
    blake3: str


async def run_with_background_task[T](
    background: Callable[[], Awaitable[object]], work: Callable[[], Awaitable[T]]
) -> T:
    """Run `work` and return its result, while running `background` until `work` finishes.

    Errors from `work` are raised directly, not in an exception group.
    """
    async with open_unwrapping_nursery() as nursery:
        nursery.start_soon(background)
        done = await work()
        nursery.cancel_scope.cancel()
    return done


def verify_snapshot(file: Path, snapshot: SnapshotInfo, on_bytes: ProgressCallback = int) -> None:
    """Verify every row of `file`, and check that the file matches `snapshot`, except for its BLAKE3. Slow and blocking.

    Raises Refused (WrongStore) if the file is from another cluster, Corrupt (CopyDamaged, RowRot, StoreRot,
    SetHashWrong) if it is damaged or differs from the description, and OSError if it cannot be read.
    """
    size = file.stat().st_size
    if size != snapshot.size:
        raise invalid_snapshot_error(file, f"it has {size} bytes, not {snapshot.size}")
    with open_snapshot(file) as txn:
        stored = check_database_cluster_id(LmdbReader(txn), file, snapshot.cluster_id)
        if (stored.index, stored.term) != (snapshot.index, snapshot.term):
            raise invalid_snapshot_error(
                file, f"it ends at log entry {stored.index} of term {stored.term}, not at entry {snapshot.index}"
            )
    found = set_hash_to_bytes(verify_and_sum_rows(file, on_bytes).set_hash)
    if found != stored.set_hash:
        raise set_hash_mismatch_error(stored.index, found, stored.set_hash)
    if found.hex() != snapshot.set_hash:
        raise invalid_snapshot_error(file, f"the checksum of its rows is {found.hex()}, not {snapshot.set_hash}")


async def verify_snapshot_in_thread(file: Path, snapshot: SnapshotInfo, on_bytes: ProgressCallback) -> None:
    """Run `verify_snapshot` in a thread. A cancellation takes effect at the next progress report."""

    def report(count: int) -> None:
        trio.from_thread.check_cancelled()
        on_bytes(count)

    await trio.to_thread.run_sync(verify_snapshot, file, snapshot, report)


@contextlib.contextmanager
def open_snapshot(file: Path) -> Iterator[lmdb.Transaction[bytes]]:
    """Open a read transaction directly on a snapshot file, without changing the file or creating any file next to
    it."""
    with translate_lmdb_errors(file), contextlib.closing(open_file_read_only(file)) as env, env.begin() as txn:
        yield txn


def choose_temporary_folder(own: Path, spare: Path, size: int = 0) -> Path:
    """Choose a folder for a temporary snapshot of `size` bytes, where 0 means that the size is unknown.

    The result is `own`, unless its drive is read-only or has too little free space. Then it is the folder with the most
    free space among `own`, the system's temporary folder and `spare`.
    """

    def usable_bytes(folder: Path) -> int:
        if not os.access(folder, os.W_OK) or is_read_only(folder) or has_file_system_aborted(folder):
            return -1
        return -1 if folder != own and is_on_tmpfs(folder) and size > memory_bytes() // 8 else free_bytes(folder)

    if usable_bytes(own) >= SNAPSHOT_SPACE_FACTOR * (size or 64 * MIB):
        return own
    # A shared temporary directory is safe here, because callers create their files in it with `tempfile`.
    return max((own, Path(os.environ.get("TMPDIR") or "/tmp"), spare), key=usable_bytes)  # noqa: S108


def require_free_space(folder: Path, size: int) -> None:
    """Check that a folder has enough free space for a snapshot of `size` bytes, and raise Unavailable (NoRoom)
    otherwise."""
    free, needed = free_bytes(folder), int(SNAPSHOT_SPACE_FACTOR * size)
    if free < needed:
        raise Unavailable("NoRoom", f"{folder} has {free} bytes free, but a snapshot of {size} bytes needs {needed}")


def invalid_snapshot_error(file: Path, what: str) -> Corrupt:
    """Build the error for a file that is not the expected snapshot. `what` says what is wrong with it."""
    return Corrupt("CopyDamaged", f"{file} is not a valid snapshot of the metadata: {what}")


class HashingFileWriter:
    """Writes a file sequentially, hashes it, and syncs it every few MiB.

    Unless `stays_cached` is set, the written pages are dropped from the page cache. A backup is read again much later
    or never, and the members' data needs the cache.
    """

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
        """Append all of `data` to the file. After an OSError here or in `sync`, the file is unusable."""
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
