"""Copies the database of a running member: for another member, a backup, a mirror or a compaction.

* The database is read in short transactions (`metaraft.snapshot.batches`). LMDB reuses no page that a transaction can
  see, so one long transaction would make the file grow by everything that is written meanwhile. Only a hard
  drive needs a longer transaction, for one sequential pass over the file (`metaraft.snapshot.file_order`).
* The member records the keys that its commits change (`metaraft.storage.spool`). Each step begins a transaction, takes
  the keys that changed up to that transaction, and reads them along with the next rows. Their pages were just written,
  and so are cached.
* A child process runs the steps, because a thread would compete with requests for the interpreter lock at each row. If
  the child crashes, only the copy fails. A small database is copied in a thread.
* Copies run at full speed unless commits are slow (`metaraft.server.slowdown`). If `limits.snapshot_bytes_per_s` is
  set, it limits the total rate of all copies.
"""

import math
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from typing import Literal

import msgspec
import trio

from cluster.errors import Corrupt, Unavailable, error_from_wire
from cluster.limits import KIB, MIB, Limits
from cluster.memory import memory_budget
from cluster.tasks import cancel_after_unfrozen_time, in_thread, open_unwrapping_nursery
from metaraft.protocol.messages import CopyProgress, CopyPurpose
from metaraft.rows.tree import Tree
from metaraft.snapshot import copy_steps
from metaraft.snapshot.copy_steps import (
    LENGTH,
    Begin,
    Copied,
    CopyJob,
    CopyWorker,
    Failed,
    Hash,
    Read,
    Request,
    Result,
    encode,
)
from metaraft.snapshot.snapshot_file import SYNC_BYTES, SnapshotInfo
from metaraft.storage.database import Store
from metaraft.storage.spool import ChangedKeySpool

THREAD_BYTES_MAX = 2 * MIB
"""The size up to which a database is copied or verified in a thread. That takes less time than starting a process."""

_CHILD_EXIT_TIMEOUT_S = 1.0  # timeout for the child's exit; a process that waits for a drive cannot be killed

type _RunRequest = Callable[[Request], Awaitable[Result]]

_decode: Callable[[bytearray], Result | Failed] = msgspec.msgpack.Decoder(int | Copied | str | Failed).decode


class DatabaseCopier:
    """Starts and throttles the copies of one member's database. They take `slowdown()` times as long as at full
    speed."""

    def __init__(self, store: Store, limits: Limits, slowdown: Callable[[], int] = lambda: 1) -> None:
        self.store = store
        self.copies: list[DatabaseCopy] = []
        self.limits = limits
        self._bytes_per_s = limits.snapshot_bytes_per_s
        self._slowdown = slowdown
        self._allowed_at = 0.0  # the time from which the rate limit allows the next step of a database copy

    @contextmanager
    def begin_copy(self, purpose: CopyPurpose) -> Iterator[DatabaseCopy]:
        """Start a new copy and yield it. The member's status lists the copy until the context exits."""
        self.copies.append(copy := DatabaseCopy(self, purpose))
        try:
            yield copy
        finally:
            self.copies.remove(copy)

    def progress(self) -> tuple[CopyProgress, ...]:
        return tuple(CopyProgress(one.purpose, one.step, int(100 * one.fraction_done)) for one in self.copies)

    async def throttle(self, began: float, size: int = 0, *, yields: bool = True) -> None:
        """Pause as long as the throttle and the rate limit require, after a step that started at `began` and copied
        `size` bytes."""
        now = trio.current_time()
        # The step's duration is capped at 1 s, because a step that took longer was paused rather than working.
        until = now + yields * (self._slowdown() - 1) * min(now - began, 1.0)
        if self._bytes_per_s is not None and size:
            self._allowed_at = max(self._allowed_at, began) + size / max(1, self._bytes_per_s)
            until = max(until, self._allowed_at)
        await trio.sleep_until(until)


class DatabaseCopy:
    """A copy of the database that is in progress.

    `write_to_file` and `send_batches` raise Corrupt if the database is damaged. They raise Unavailable if the changes
    outrun the copy (Overloaded), the child process has exited (CopyFailed) or the database was compacted (CopyStopped).
    """

    def __init__(self, copier: DatabaseCopier, purpose: CopyPurpose) -> None:
        self._copier = copier
        self.purpose = purpose
        self.step: Literal["copy", "check", "send"] = "copy"
        self.fraction_done = 0.0
        """The fraction of the database copy's current step (copy, check or send) that is done."""
        self.index = copier.store.applied
        """The lowest applied log index that the finished database copy can have."""
        self.size = 0
        """The number of bytes written to the file so far."""
        self.has_changes = False
        """Whether rows were overwritten in the database copy, in which case its free pages may still contain the old
        rows."""

    async def write_to_file(self, file: Path, *, hashes: bool = True, hang_s: float = math.inf) -> SnapshotInfo:
        """Write a synced copy of the database into an empty file. The caller must verify its rows.

        With `hashes`, the file is read back from the drive to compute its BLAKE3. Pass `hang_s`, a timeout for each
        step, for a drive that the member must not depend on. Only a child process touches the file then.

        Raises OSError if the write fails, and Unavailable (DriveHangs) if a step times out.
        """
        batch_bytes = memory_budget.bytes_for_budget_share(1 / 8, SYNC_BYTES, min(SYNC_BYTES, 512 * KIB))
        async with self._start_worker(str(file), batch_bytes, hang_s) as (run, spool):
            last, digest = await self._copy_all_batches(run, spool, batch_bytes, None), ""
            while hashes and not digest:
                began, digest = trio.current_time(), str(await run(Hash()))
                await self._copier.throttle(began)
        stored = last.stored
        return SnapshotInfo(stored.cluster_id, stored.index, stored.term, stored.set_hash.hex(), last.size, digest)

    async def send_batches(self, batch_bytes: int, take: Callable[[bytes], Awaitable[None]]) -> None:
        """Stream the database copy by calling `take` with each encoded `RowBatch`. Errors from `take` propagate."""
        async with self._start_worker("", batch_bytes, math.inf) as (run, spool):
            await self._copy_all_batches(run, spool, batch_bytes, take)

    def begin_progress_step(self, step: Literal["check", "send"], total: int) -> Callable[[int], None]:
        """Start the progress display for a new step, and return a thread-safe function that reports additional bytes as
        done."""
        self.step, self.fraction_done = step, 0.0

        def advance(count: int) -> None:
            self.fraction_done = min(1.0, self.fraction_done + count / total)

        return advance

    async def _copy_all_batches(
        self,
        run: _RunRequest,
        spool: ChangedKeySpool,
        batch_bytes: int,
        take: Callable[[bytes], Awaitable[None]] | None,
    ) -> Copied:
        has_backlog = False
        while True:
            began, transaction = trio.current_time(), await run(Begin())
            assert isinstance(transaction, int)
            keys, is_all = spool.take_keys(transaction, 0 if has_backlog else batch_bytes // 4)
            copied = await run(Read(keys, is_all))
            assert isinstance(copied, Copied)
            # Outdated pages can add up to a valid earlier state, which the set hash does not reveal.
            if copied.stored.index < self.index:
                message = f"the database has applied log entry {self.index}, but returns entry {copied.stored.index}"
                raise Corrupt("StoreRot", message)
            self.index, self.fraction_done, self.size = copied.stored.index, copied.share, copied.size
            self.has_changes |= copied.changes > 0
            has_backlog = copied.has_backlog
            await self._copier.throttle(began, copied.row_bytes, yields=is_all and not has_backlog)
            if take is not None:
                await take(copied.batch)
            if copied.is_last:
                return copied

    @asynccontextmanager
    async def _start_worker(
        self, file: str, batch_bytes: int, hang_s: float
    ) -> AsyncIterator[tuple[_RunRequest, ChangedKeySpool]]:
        store = self._copier.store
        job = CopyJob(str(store.directory), file, batch_bytes)
        with store.open_tree_for_copying() as (tree, spool):
            is_small = store.tree_bytes <= THREAD_BYTES_MAX and hang_s == math.inf
            async with (
                _start_thread_worker(job, tree)
                if is_small
                else _start_child_worker(job, store.lock_table, hang_s) as run
            ):
                yield partial(_run_unless_copy_failed, spool, run), spool


async def _run_unless_copy_failed(spool: ChangedKeySpool, run: _RunRequest, request: Request) -> Result:
    """Run one request of a database copy, but raise the error of the changed-key queue `spool` instead if the copy has
    failed meanwhile.

    After a compaction, the child process may have read another file, so neither its result nor its error is valid.
    """
    try:
        return await run(request)
    finally:
        if spool.failure is not None and type(request) is not Hash:
            await trio.lowlevel.checkpoint_if_cancelled()
            raise spool.failure


@asynccontextmanager
async def _start_thread_worker(job: CopyJob, tree: Tree) -> AsyncIterator[_RunRequest]:
    steps = CopyWorker(job, tree)
    try:
        yield lambda request: in_thread(steps.run, request)
    finally:
        steps.close()


@asynccontextmanager
async def _start_child_worker(job: CopyJob, table: int | None, hang_s: float) -> AsyncIterator[_RunRequest]:
    async def run(request: Request) -> Result:
        result: Result | Failed | None = None
        async with open_unwrapping_nursery() as nursery:
            if hang_s < math.inf:
                nursery.start_soon(cancel_after_unfrozen_time, nursery.cancel_scope, hang_s)
            result = await _send_request_to_child(stream, request)
            nursery.cancel_scope.cancel()
        if result is None:
            raise Unavailable("DriveHangs", f"the drive of {job.file} hangs: it did not respond in time")
        if isinstance(result, Failed):
            raise error_from_wire(result.error) if result.error else OSError(result.errno, result.text)
        return result

    ours, theirs = socket.socketpair()
    with ExitStack() as undo, theirs:
        undo.callback(ours.close)
        socket.send_fds(ours, [b"\0"], [] if table is None else [table])
        stream = trio.SocketStream(trio.socket.from_stdlib_socket(ours))
        arguments = copy_steps.__name__, str(theirs.fileno()), msgspec.json.encode(job).decode()
        child = await trio.lowlevel.open_process(
            [sys.executable, "-P", "-m", *arguments], stdin=subprocess.DEVNULL, pass_fds=[theirs.fileno()]
        )
        undo.pop_all()
    try:
        yield run
    finally:
        stream.socket.close()
        with trio.move_on_after(_CHILD_EXIT_TIMEOUT_S, shield=True):
            await child.wait()
        child.kill()
        with trio.move_on_after(_CHILD_EXIT_TIMEOUT_S, shield=True):
            await child.wait()


async def _send_request_to_child(stream: trio.SocketStream, request: Request) -> Result | Failed:
    async def receive(size: int) -> bytearray:
        received = bytearray()
        while len(received) < size:
            if not (more := await stream.receive_some(size - len(received))):
                raise trio.BrokenResourceError
            received += more
        return received

    try:
        await stream.send_all(LENGTH.pack(len(encoded := encode(request))) + encoded)
        return _decode(await receive(*LENGTH.unpack(await receive(LENGTH.size))))
    except trio.BrokenResourceError as error:
        raise Unavailable("CopyFailed", "the process that copies the database has exited unexpectedly") from error
