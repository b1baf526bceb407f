"""The apply loop, which executes committed journal entries on the database, in a task separate from the Ready loop.

* Entries are applied in order, in **slices**: groups of consecutive entries with a bounded size. Only one slice runs at
  a time. A short slice runs on the event loop. A slice runs in a thread if it is long or may be heavy, or if the
  database is cold (`metaraft.rows.cold_pages`). The thread first prefetches the slice's uncached pages
  (`metaraft.storage.prefetch`). On a slow disk, the commit always runs in a thread.
* A slice is one transaction. But while clients only write objects and there is free space, the leader's transaction
  stays open for a moment (`TRANSACTION_OPEN_S`) to take in the following slices. A query ends the transaction
  immediately. On the event loop, `advance_commit_index` executes these slices itself, because a task switch costs more
  than a command.
* On a hard drive, a commit needs a seek for each changed page. So the transaction of each member stays open for
  seconds, and its commit is a **checkpoint**. Queries do not end it: they see each slice as soon as it is executed
  (`metaraft.rows.uncommitted`). An administrative command ends it, so that all parts of the member see that command.
* A result is reported as soon as its slice is executed, before the database's own sync. This is safe because the entry
  is durable in the journals of a majority, and has the same result wherever and whenever it is executed. Reads wait
  until the entry is `readable`.
* The Ready loop never waits for a slow disk. It passes on only the commit index. Entries are read from the journal, so
  a backlog takes no memory.
* If no client is waiting for a result, a short delay gathers more entries into one slice, which saves fsyncs.
* A full disk is not a failure. The loop tries smaller slices, and then waits for free space.
"""

import threading
import time
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from typing import Any, Protocol

import lmdb
import msgspec
import trio

from cluster.disk import DISK_FULL_ERRNOS
from cluster.errors import Corrupt, FatalProcessError
from cluster.log import get_logger
from cluster.tasks import in_thread
from metaraft.journal.journal import Journal
from metaraft.protocol.commands.chunks import AddHolders
from metaraft.protocol.commands.locks import SetLegalHold, SetRetention
from metaraft.protocol.commands.objects import DeleteObject, PutObject, SetAcl, SetTags
from metaraft.protocol.commands.uploads import AbortUpload, CompleteUpload, CreateUpload, PutPart
from metaraft.protocol.envelope import DecodedBatch
from metaraft.protocol.model import Inline
from metaraft.raft.log import Entry
from metaraft.raft.membership import is_command_batch
from metaraft.rows.cold_pages import PageFaultTracker, ReadTransactionRunner
from metaraft.state.machine import UnknownMeaning, decode_batch
from metaraft.storage.drive_thread import DriveThread
from metaraft.storage.latency import LatencyEstimate
from metaraft.storage.prefetch import prefetch_batches

SLICE_BYTES_MAX = 1024 * 1024
"""The maximum size of the log entries that are applied in one go, and after which a transaction accepts no more. This
is a few tens of milliseconds of work."""

SLICE_ENTRIES_MAX = 4096
"""The maximum number of log entries that are applied in one go.

The limit in bytes is not enough: a small entry has 60 bytes and costs 16 us, and an empty entry has no bytes at all.
"""

INLINE_BYTES_MAX = 32 * 1024
"""The maximum size of the entries that are executed on the event loop in one go. This is a few milliseconds of work at
most."""

INLINE_ENTRIES_MAX = 1024
"""The maximum number of entries that are executed on the event loop in one go.

More commands than this never fit in `INLINE_BYTES_MAX`, so a backlog need not be decoded to find that out.
"""

INLINE_CONTENT_BYTES_MAX = 480 * 1024
"""The additional budget, in bytes, for the content of small objects in the log entries that are executed on the event
loop. Content is cheap because it is only copied, so it is counted separately from the other bytes of the entries."""

LINGER_S = 0.1
"""How long a follower gathers committed entries before it applies them. This is one heartbeat interval."""

LINGER_ENTRIES_MAX = 32
"""The number of committed but unapplied log entries at which a follower stops waiting for more and applies them. Until
they are applied, reads of the keys that they change have to go to the leader."""

TRANSACTION_OPEN_S = 0.05
"""How long the leader's database write transaction stays open for additional log entries. Long-polling reads of change
feeds have to wait until it ends."""

LARGE_TRANSACTION_BYTES_MIN = 32 * 1024
"""The transaction size, in bytes of entries, from which the leader commits in a thread, so that it can propose more
entries meanwhile."""

CHECKPOINT_INTERVAL_S = 5.0
"""How long a transaction on a hard drive stays open at most. A backup waits this long for the latest writes."""

CHECKPOINT_IDLE_S = 0.5
"""A pause of this length between two entries causes a checkpoint, because the drive has time for it."""

CHECKPOINT_DURATION_S = 0.5
"""The duration that a checkpoint should not exceed, because writes wait for it."""

CHECKPOINT_ROWS_MIN, CHECKPOINT_ROWS_MAX = 256, 4096
"""The range of the number of changed rows that causes a checkpoint. The number adapts to `CHECKPOINT_DURATION_S`: the
rows of a large database share few pages."""

CHECKPOINT_BYTES_MAX = 4 * SLICE_BYTES_MAX
"""The size of the executed entries that causes a checkpoint. It bounds the memory for uncommitted rows."""

FULL_DISK_RETRY_S = 1.0
"""How long the apply loop waits before it retries on a full disk. The member preallocates space at the same
interval."""

_SYNCS_PER_COMMIT_MAX = 4
"""When the disk's sync time is estimated, a database commit counts as one sync for each group of log entries in it, but
as at most this many syncs."""

_LONG_OPEN_FACTOR = 4
"""How many times longer a transaction stays open after a large one, or on a cluster's only voter. The commands of a
large transaction share many pages, and each commit of an only voter also costs thread switches."""

_OBJECT_WRITES = frozenset(
    {
        PutObject,
        PutPart,
        DeleteObject,
        AddHolders,
        SetTags,
        SetAcl,
        SetRetention,
        SetLegalHold,
        CreateUpload,
        AbortUpload,
    }
)

_COMPLETED_PART_BYTES = 256
"""What each part of an upload adds to the size of the command that completes it, which reads all parts. The command
that stores a part has about this size, and costs more."""

type _ReportResults = Callable[[Sequence[Entry], list[list[bytes]]], None]

_log = get_logger("applier")


class DecodedEntry(Entry, frozen=True):
    """A log entry together with its decoded commands, so that they need not be decoded again."""

    batch: DecodedBatch


class ExecutedEntry(msgspec.Struct, frozen=True):
    """The outcome of one committed entry: its index and term, and the encoded result of each command."""

    index: int
    term: int
    results: Sequence[bytes]


class DiskFailed(FatalProcessError):
    """Raised when the journal or the database is unreliable. The process must exit and must not be restarted."""


@contextmanager
def translate_disk_errors() -> Iterator[None]:
    """Convert any error of the journal or the database inside this context into DiskFailed, which stops the process."""
    try:
        yield
    except (OSError, lmdb.Error, Corrupt) as error:
        what = error.code if isinstance(error, Corrupt) else type(error).__name__
        raise DiskFailed(f"{what}: {error}") from error


class Database(Protocol):
    @property
    def applied(self) -> int:
        """The index of the last applied log entry."""

    def execute(self, entries: Sequence[Entry]) -> list[list[bytes]]:
        """Execute the entries in a new or the open transaction, and return the results of each entry.

        Call `commit` afterwards, in the same thread. Raises OSError if the drive fails. If the disk was full
        (`cluster.disk.DISK_FULL_ERRNOS`), the entire transaction is rolled back.
        """

    def publish(self) -> int:
        """Make the open transaction visible to queries, and return how many rows it has changed."""

    def begin_in_thread(self) -> DriveThread:
        """Begin a transaction for `execute`, and return the thread in which its `commit` must run."""

    def commit(self) -> None:
        """Commit the open transaction. Blocks. Raises OSError if the drive fails or is full."""


class _ApplyWorkKind(Enum):
    HEAVY = auto()
    LIGHT = auto()
    OBJECT_WRITES = auto()
    """Cheap object writes whose effect is visible only to queries. Unlike entries that change the feature level or the
    membership, they need not be committed to the database immediately."""
    MANY_OBJECT_WRITES = auto()
    """Like OBJECT_WRITES, but too many to execute on the event loop."""


_IN_THREAD = frozenset({_ApplyWorkKind.HEAVY, _ApplyWorkKind.MANY_OBJECT_WRITES})
_STAYING_OPEN = frozenset({_ApplyWorkKind.OBJECT_WRITES, _ApplyWorkKind.MANY_OBJECT_WRITES})


@dataclass(slots=True)
class _Transaction:
    """The progress of an open database transaction: its last executed log index, the size of its entries, and the
    number of groups (`slices`) in which they were executed."""

    last: int
    size: int
    slices: int = 1
    failure: Exception | None = None
    """An error that occurred while another task executed entries in this transaction."""


def _decode_entries(entries: Sequence[Entry]) -> list[Entry]:
    """Return the entries with their batches decoded. Entries from the first undecodable batch on are left as they
    are."""
    decoded = [*entries]
    for at, entry in enumerate(entries):
        if type(entry) is not DecodedEntry and is_command_batch(entry.data):
            try:
                decoded[at] = DecodedEntry(entry.index, entry.term, entry.data, decode_batch(entry.data))
            except UnknownMeaning:
                break  # the database will raise the same error at this entry, and then stop applying
    return decoded


def _classify_entries_to_apply(entries: Sequence[Entry], size: int) -> _ApplyWorkKind:
    work = _ApplyWorkKind.OBJECT_WRITES
    for entry in entries:
        if not isinstance(entry, DecodedEntry):
            work = _ApplyWorkKind.LIGHT
            continue
        for envelope in entry.batch.envelopes:
            command = envelope.command
            if type(command) is PutObject and type(command.body) is Inline:
                size -= len(command.body.data)
            elif type(command) is CompleteUpload:
                size += _COMPLETED_PART_BYTES * abs(command.generation)  # each stored part has raised the generation
            elif type(command) not in _OBJECT_WRITES:
                if command.heavy:
                    return _ApplyWorkKind.HEAVY
                work = _ApplyWorkKind.LIGHT
    if size <= INLINE_BYTES_MAX:
        return work
    return _ApplyWorkKind.MANY_OBJECT_WRITES if work is _ApplyWorkKind.OBJECT_WRITES else _ApplyWorkKind.HEAVY


def _can_wait_for_checkpoint(entries: Sequence[Entry]) -> bool:
    """Return whether the entries have only frequent commands. Any other entry suspends all direct reads until it is
    committed, and may change the feature level or the membership."""
    return all(
        isinstance(entry, DecodedEntry) and all(one.command.changed_keys is not None for one in entry.batch.envelopes)
        for entry in entries
    )


class Applier:
    """The loop that applies a member's committed log entries to its database.

    It calls `on_executed` for each group of entries, and `on_applied` when `applied` or `readable` has advanced, both
    on the event loop.
    """

    def __init__(
        self,
        journal: Journal,
        database: Database,
        *,
        on_executed: Callable[[Iterable[ExecutedEntry]], None],
        on_applied: Callable[[], None],
        linger_s: float = LINGER_S,
        has_space: Callable[[], bool] = lambda: True,
        is_awaited: Callable[[int], bool] = lambda _index: True,
        watched: Callable[[Callable[[], Any]], Any] = lambda call: call(),
        may_block: Callable[[], bool] = lambda: True,
        readers: ReadTransactionRunner | None = None,
        is_alone: Callable[[], bool] = lambda: False,
        on_full: Callable[[], None] = lambda: None,
        proposed: Callable[[int, int], DecodedBatch | None] = lambda _index, _term: None,
        is_on_hard_drive: Callable[[], bool] = lambda: False,
    ) -> None:
        """Create the apply loop with its callbacks.

        * `on_executed` gets the results of a slice before its transaction ends.
        * `has_space` returns whether there is plenty of preallocated space, not counting what an open transaction
          needs.
        * `is_awaited` returns whether a client is waiting for an entry up to an index. If not, `on_executed` gets no
          results.
        * `readers` prefetch pages for a cold database.
        * `watched` runs each commit.
        * `may_block` returns whether a fast disk may be synced on the event loop.
        * `is_alone` returns whether this member is the only voter, which commits in a thread.
        * `on_full` is called while no entry fits on the disk.
        * `proposed` returns the batch with a given index and term, if it is already decoded.
        * `is_on_hard_drive` returns whether transactions should stay open until a checkpoint.
        """
        self._is_on_hard_drive = is_on_hard_drive
        self._checkpoint_rows = CHECKPOINT_ROWS_MAX
        self._proposed = proposed
        self._open: _Transaction | None = None  # the event loop's transaction, while it stays open for more entries
        self._is_alone = is_alone
        self._was_large = False  # True if the last transaction was large
        self._on_full = on_full
        self._commit = partial(watched, database.commit)
        self._may_block = may_block
        self._watched = watched
        self._readers = readers
        self._pages = PageFaultTracker() if readers is None else readers.pages
        self._awaiting = trio.lowlevel.ParkingLot()
        self._is_awaited = is_awaited
        self._has_space = has_space
        self._journal = journal
        self._database = database
        self._on_executed = on_executed
        self._on_applied = on_applied
        self._linger_s = linger_s
        self._open_s = min(linger_s, TRANSACTION_OPEN_S)
        self.latency = LatencyEstimate()
        self._committed = trio.Event()
        self._wake_thread = threading.Event()
        self._hurried = trio.Event()
        self._hurry_to = 0
        self._read_to = 0
        self._is_read = False  # True if a read has arrived since the last transaction ended
        self._entries_max = SLICE_ENTRIES_MAX
        self._disk_full = False
        self._is_in_slice = False
        self._resumed: trio.Event | None = None
        self.commit = database.applied
        """The commit index: the highest log index that may be applied."""
        self.applied = database.applied
        """The highest log index whose transaction has been committed to the database."""
        self.readable = database.applied
        """The highest log index whose effects the member's queries see. It is at least `applied`."""

    def advance_commit_index(self, index: int) -> None:
        """Advance the commit index to `index`. This may execute entries and call `on_executed` before it returns."""
        if index > self.commit:
            self.commit = index
            if (transaction := self._open) is not None:
                try:
                    if self._execute_newly_committed_entries(transaction, self._report_results):
                        return
                except Exception as error:  # noqa: BLE001 - passed to the applier's task, which raises it
                    transaction.failure = error
                self._open = None
            self._wake_apply_loop()
            if index >= self.applied + LINGER_ENTRIES_MAX:
                self._hurried.set()

    def apply_entries_without_delay(self, index: int) -> None:
        """Apply the entries up to `index` without the usual batching delay, because a client is waiting for them."""
        if index > self._hurry_to:
            self._hurry_to = index
            self._hurried.set()

    def record_pending_read(self, index: int) -> None:
        """Record that a read needs the entries up to `index`, and that more reads are likely. This ends an open
        transaction."""
        self._is_read = True
        if index > self.applied:
            self._read_to = max(self._read_to, index)
            self._wake_apply_loop()

    async def wait_until_index_applied(self, index: int) -> None:
        """Wait until the entries up to `index` are readable, and skip their batching delay.

        Returns immediately if too many entries are still missing.
        """
        while self.readable < index <= self.readable + SLICE_ENTRIES_MAX:
            self.apply_entries_without_delay(index)
            self.record_pending_read(index)
            await self._awaiting.park()

    @asynccontextmanager
    async def paused(self) -> AsyncIterator[None]:
        """Pause applying: wait for the open transaction to end, and begin no new one until the context exits."""
        self._resumed = resumed = trio.Event()
        self._wake_apply_loop()
        try:
            # Polls for the end of the transaction, because setting an event would slow down every transaction.
            while self._is_in_slice:  # noqa: ASYNC110
                await trio.sleep(TRANSACTION_OPEN_S / 10)
            yield
        finally:
            self._resumed = None
            resumed.set()

    def _wake_apply_loop(self) -> None:
        self._committed.set()
        if not self._wake_thread.is_set():
            self._wake_thread.set()

    async def run(self) -> None:
        """Apply committed entries until cancelled. Raises DiskFailed if the journal or the database fails."""
        lingered_to = 0  # last index that has had its batching delay; each entry is delayed only once
        while True:
            while self.applied == self.commit:
                self._committed = trio.Event()
                await self._committed.wait()
            gathered = self.commit - self.applied >= min(self._entries_max, LINGER_ENTRIES_MAX)
            if self._linger_s > 0 and max(self._hurry_to, lingered_to) <= self.applied and not gathered:
                await self._wait_for_more_entries()
                lingered_to = self.commit
            while self._resumed is not None:
                await self._resumed.wait()
            self._is_in_slice = True
            with translate_disk_errors():
                try:
                    await self._apply_next_entries()
                except OSError as error:
                    if error.errno not in DISK_FULL_ERRNOS:
                        raise
                    await self._on_full_disk(error)
            self._is_in_slice = False

    async def _on_full_disk(self, error: OSError) -> None:
        """Handle a full disk by halving the number of log entries applied per attempt, or by waiting if even one entry
        did not fit."""
        if self._entries_max > 1:
            self._entries_max //= 2
            await trio.lowlevel.checkpoint()
            return
        if not self._disk_full:
            self._disk_full = True
            _log.error("apply_blocked_disk_full", index=self.applied + 1, reason=str(error))
        self._on_full()
        await trio.sleep(FULL_DISK_RETRY_S)

    async def _wait_for_more_entries(self) -> None:
        self._hurried = trio.Event()
        with trio.move_on_after(self._linger_s):
            await self._hurried.wait()

    async def _apply_next_entries(self) -> None:
        entries, size, work = self._read_entries_after(self.applied)
        transaction = _Transaction(entries[-1].index, size)
        stays_open = work in _STAYING_OPEN and self._may_keep_transaction_open()
        is_alone, is_fast = self._is_alone(), self.latency.is_fast
        factor = _LONG_OPEN_FACTOR if is_alone or self._was_large else 1
        if self.readable == self.applied and self._is_on_hard_drive():  # the two differ after a failed checkpoint
            await self._apply_until_checkpoint(entries, transaction)
        elif work in _IN_THREAD or self._pages.is_cold or not ((is_fast or stays_open) and self._may_block()):
            on_loop: Callable[..., None] = trio.lowlevel.current_trio_token().run_sync_soon
            report = partial(on_loop, self._report_results)
            await in_thread(self._apply_in_thread, entries, transaction, report, factor if stays_open else 0)
        else:
            commits_in_thread = is_alone or not is_fast or (stays_open and self._was_large)
            thread = self._database.begin_in_thread() if commits_in_thread else None
            self._report_results(entries, self._execute(entries))
            if stays_open and self._execute_newly_committed_entries(transaction, self._report_results):
                await self._keep_transaction_open(transaction, factor * self._open_s)
            await trio.lowlevel.cancel_shielded_checkpoint()  # yields, so that the responses are sent before the commit
            commit = partial(self._commit_and_measure, transaction, factor)
            if thread is None:
                commit()
            elif not thread.call_with_short_wait(
                commit, blocks=is_fast and transaction.size < LARGE_TRANSACTION_BYTES_MIN
            ):
                with trio.CancelScope(shield=True):
                    await thread.wait()
        self.applied, self._was_large = transaction.last, transaction.size >= LARGE_TRANSACTION_BYTES_MIN
        self._is_read = False
        self._entries_max = min(2 * self._entries_max, SLICE_ENTRIES_MAX)
        if self._disk_full:
            self._disk_full = False
            _log.info("apply_resumed", applied=self.applied)
        self._advance_readable(self.applied)

    def _advance_readable(self, index: int) -> None:
        self.readable = max(self.readable, index)
        self._on_applied()
        if self._awaiting:
            self._awaiting.unpark_all()

    async def _apply_until_checkpoint(self, entries: Sequence[Entry], transaction: _Transaction) -> None:
        """Execute the entries and those that follow in one transaction, and commit it when a checkpoint is due.

        A cancellation also commits, so that the database of a stopped member is complete.
        """
        due_at = trio.current_time() + CHECKPOINT_INTERVAL_S
        thread = await in_thread(self._database.begin_in_thread)
        while True:
            with trio.CancelScope(shield=True):
                results, rows = await in_thread(self._execute_and_publish, entries)
            self._report_results(entries, results)
            if rows is None:
                break
            self._advance_readable(transaction.last)
            if rows >= self._checkpoint_rows or transaction.size >= CHECKPOINT_BYTES_MAX or not self._has_space():
                break
            try:
                if not await self._wait_for_entries_after(transaction.last, due_at):
                    break
            except trio.Cancelled:
                await self._checkpoint(thread, rows)
                raise
            entries, size, _ = self._read_entries_after(transaction.last)
            transaction.last = entries[-1].index
            transaction.size += size
        await self._checkpoint(thread, rows or 0)

    def _execute_and_publish(self, entries: Sequence[Entry]) -> tuple[list[list[bytes]], int | None]:
        """Execute the entries, and return their results and the number of rows that wait for the checkpoint. The number
        is None if the checkpoint must follow immediately."""
        results = self._execute_in_thread(entries := _decode_entries(entries))
        can_wait = self._entries_max == SLICE_ENTRIES_MAX and _can_wait_for_checkpoint(entries)
        return results, self._database.publish() if can_wait else None

    async def _wait_for_entries_after(self, index: int, due_at: float) -> bool:
        """Wait until Raft has committed an entry after `index`. Return False if it is time for a checkpoint instead."""
        with trio.move_on_at(min(due_at, trio.current_time() + CHECKPOINT_IDLE_S)):
            await trio.lowlevel.checkpoint_if_cancelled()
            while self._resumed is None:
                if self.commit > index:
                    return True
                self._committed = trio.Event()
                await self._committed.wait()
        return False

    async def _checkpoint(self, thread: DriveThread, rows: int) -> None:
        began = trio.current_time()
        with trio.CancelScope(shield=True):
            await in_thread(thread.call, self._commit)
        took_s = trio.current_time() - began
        if took_s > CHECKPOINT_DURATION_S:
            self._checkpoint_rows = max(CHECKPOINT_ROWS_MIN, min(rows, self._checkpoint_rows) // 2)
        elif took_s < CHECKPOINT_DURATION_S / 2 and rows >= self._checkpoint_rows:
            self._checkpoint_rows = min(CHECKPOINT_ROWS_MAX, 2 * self._checkpoint_rows)

    async def _keep_transaction_open(self, transaction: _Transaction, seconds: float) -> None:
        """Keep the database transaction open so that `advance_commit_index` can add log entries to it.

        Returns when the next entries do not fit in the transaction, a read is waiting for its entries, or `seconds`
        have passed.
        """
        self._open, self._committed = transaction, trio.Event()
        with trio.move_on_after(seconds, shield=True):
            await self._committed.wait()
        self._open = None
        if transaction.failure is not None:
            raise transaction.failure

    def _read_entries_after(self, index: int) -> tuple[list[Entry], int, _ApplyWorkKind]:
        """Return the next group of committed entries after `index`, their total size, and the kind of work they
        need."""
        first = index + 1
        entries = self._journal.entries(first, min(self.commit + 1, first + self._entries_max), SLICE_BYTES_MAX)
        assert entries, "a committed entry is missing from the journal"
        assert entries[0].index == first, "entries must be applied in order"
        size = sum([len(entry.data) for entry in entries])
        is_long = size > INLINE_BYTES_MAX + INLINE_CONTENT_BYTES_MAX or len(entries) > INLINE_ENTRIES_MAX
        for at, entry in enumerate(entries):
            if (batch := self._proposed(entry.index, entry.term)) is not None:
                entries[at] = DecodedEntry(entry.index, entry.term, entry.data, batch)
        if is_long:
            return entries, size, _ApplyWorkKind.HEAVY
        entries = _decode_entries(entries)
        return entries, size, _classify_entries_to_apply(entries, size)

    def _execute(self, entries: Sequence[Entry]) -> list[list[bytes]]:
        """Execute the entries on the event loop, under the monitor for slow syncs (`SlowSyncMonitor`).

        The first uncached pages can block the event loop. The monitor then notifies the other members that this member
        is still running.
        """
        execute = partial(self._pages.call_and_record_faults, self._database.execute, entries)
        results: list[list[bytes]] = self._watched(execute)
        return results

    def _execute_in_thread(self, entries: Sequence[Entry]) -> list[list[bytes]]:
        if self._pages.has_recent_faults and self._readers is not None:
            entries = _decode_entries(entries)
            prefetch_batches(self._readers, [entry.batch for entry in entries if isinstance(entry, DecodedEntry)])
        return self._pages.call_and_record_faults(self._database.execute, entries)

    def _may_keep_transaction_open(self) -> bool:
        if self._is_read or self._read_to > self.applied or self._hurry_to <= self.applied:
            return False
        return self._entries_max == SLICE_ENTRIES_MAX and self._has_space()

    def _execute_newly_committed_entries(
        self, transaction: _Transaction, report: _ReportResults, *, is_in_thread: bool = False
    ) -> bool:
        """Execute, in the open database transaction, the object writes that Raft has committed in the meantime. Return
        whether the transaction may stay open."""
        commit = self.commit
        while self._read_to <= self.applied and transaction.size < SLICE_BYTES_MAX:
            if transaction.last >= commit:
                return True
            entries, size, work = self._read_entries_after(transaction.last)
            if work not in _STAYING_OPEN or (work in _IN_THREAD and not is_in_thread):
                break
            report(entries, self._execute_in_thread(entries) if is_in_thread else self._execute(entries))
            transaction.last = entries[-1].index
            transaction.size += size
            transaction.slices += 1
        return False

    def _apply_in_thread(
        self, entries: Sequence[Entry], transaction: _Transaction, report: _ReportResults, factor: int
    ) -> None:
        """Execute and commit the entries, in a transaction that stays open for `factor` times the usual time."""
        report(entries, self._execute_in_thread(entries))
        until, stays_open = time.monotonic() + factor * self._open_s, True
        while stays_open and time.monotonic() < until:
            self._wake_thread.clear()
            if stays_open := self._execute_newly_committed_entries(transaction, report, is_in_thread=True):
                self._wake_thread.wait(until - time.monotonic())
        self._commit_and_measure(transaction, max(factor, 1))

    def _commit_and_measure(self, transaction: _Transaction, factor: int) -> None:
        self.latency.call_and_measure(self._commit, min(transaction.slices, factor * _SYNCS_PER_COMMIT_MAX))

    def _report_results(self, entries: Sequence[Entry], results: list[list[bytes]]) -> None:
        assert len(entries) == len(results), "the database must return one list of results for each entry"
        awaited = zip(entries, results, strict=True) if self._is_awaited(entries[-1].index) else ()
        self._on_executed([ExecutedEntry(entry.index, entry.term, each) for entry, each in awaited])
