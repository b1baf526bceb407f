"""A member's database: the rows in LMDB, the state machine that changes them, and the queries that read them.

* All entries up to a `commit` share a write transaction, which also stores the applied index, the set hash (a checksum
  of all rows) and the state time. Entries at or below the applied index are skipped. A transaction ends in the thread
  in which it began.
* The journal is the point of durability. LMDB runs with `metasync=False`, so a power failure may lose its last
  transactions, but never corrupts it. The journal keeps their entries until `sync` reports them durable.
* The database uses engine 1 of py-lmdb (`lib_version=1`), which allows keys of up to 1,978 bytes. The map has a fixed
  size, which uses only address space.
* Each page that a query or an entry uses is verified against a table of checksums (`metaraft.storage.page_tracker`).
* Readers never wait for the writer's drive. A query is one read transaction, without an await in it.
* Queries also see the entries of an open transaction once `publish` has been called. They keep seeing them even if that
  transaction fails, until a later one commits them.
* On a full disk, `execute` or `commit` raises OSError (`cluster.disk.DISK_FULL_ERRNOS`) and nothing is changed, because
  LMDB writes new pages before the page that refers to them. Both can be repeated once there is space. A full map is
  treated as a full disk.
* After any other error in `execute` or `commit`, nothing more is applied. The process exits, and the next process
  applies the entries again.
"""

import contextlib
import os
import re
import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, Self

import lmdb
import msgspec

from cluster.disk import DISK_FULL_ERRNOS, allocate, free_bytes, lock_folder, sync_directory
from cluster.errors import Corrupt, Refused, Unavailable
from cluster.limits import Limits
from metaraft.journal.preallocation import Preallocation, can_preallocate
from metaraft.protocol.envelope import DecodedBatch
from metaraft.protocol.messages import SetHashAtIndex
from metaraft.query import dispatch
from metaraft.query.dispatch import QueryAnswer
from metaraft.raft.history import Landmark, update_entry_fingerprints
from metaraft.raft.log import Entry
from metaraft.raft.membership import MEMBERSHIP_CHANGE_PREFIX, NO_MEMBERS, Membership, is_command_batch
from metaraft.rows.cold_pages import MayBlock, PageFaultTracker, ReadTransactionRunner
from metaraft.rows.encoding import encode_row
from metaraft.rows.lmdb import (
    DATA_FILE,
    LmdbReader,
    LmdbRows,
    MapFull,
    cacheable_database_bytes,
    convert_lmdb_error,
    open_environment,
    translate_lmdb_errors,
    used_bytes,
    used_tree_page_bytes,
)
from metaraft.rows.lock_table import create_lock_table, folder_with_lock_table
from metaraft.rows.schema import APPLIED_KEY, MEMBERSHIP_KEY, SCHEMA, Reader, Rows
from metaraft.rows.tree import Tree
from metaraft.rows.uncommitted import UncommittedRows
from metaraft.rows.verified_pages import VerifiedTree
from metaraft.rows.verified_rows import VerifyingReader
from metaraft.rows.verified_writes import VerifyingRows
from metaraft.rows.write_buffer import WriteBuffer
from metaraft.state import machine
from metaraft.state.machine import Machine
from metaraft.storage import inspect
from metaraft.storage.applier import DecodedEntry
from metaraft.storage.divergence import HASH_POINT_INTERVAL_MS, HASH_POINTS_PER_REPORT
from metaraft.storage.drive_thread import DriveThread
from metaraft.storage.inspect import AppliedRow, ScrubResult, check_database_cluster_id, set_hash_to_bytes
from metaraft.storage.page_tracker import PageTracker
from metaraft.storage.prefetch import keys_of_object_writes
from metaraft.storage.preview import InMemoryPreview
from metaraft.storage.quarantine import raise_if_quarantined
from metaraft.storage.read_ahead import ReadAhead
from metaraft.storage.scrub import Scrub
from metaraft.storage.spool import ChangedKeySpool, ChangedKeySpools

_CANNOT_PREALLOCATE = 1 << 62
# Parses a line of mdb_reader_list: pid, thread, transaction.
_READER_LIST_LINE = re.compile(r"^ *([0-9]+) [0-9a-f]+ ([0-9]+|-)$", re.MULTILINE)

ORIGIN_INDEX = 2
"""The applied index of a database that was created from a snapshot (a `DatabaseOrigin`).

No log entry contains the initial rows of such a database, so they cannot be replicated from entry 1, where the log of a
new empty member starts. With this index an empty member lags too far for the log, and fetches a snapshot.
"""


class StoreSummary(msgspec.Struct, frozen=True):
    """A summary of a database's state.

    `set_hash` is the hexadecimal checksum of all rows, which is the same on all members at the same `applied` index.
    """

    applied: int
    state_time_ms: int
    revision: int
    level: int
    set_hash: str
    rows: int
    used_bytes: int


class DatabaseOrigin(NamedTuple):
    """The snapshot from which a new database is created, if it does not start empty.

    `lay` writes a snapshot of the database of cluster `cluster_id` to a path. `begin` then converts its rows into those
    of a new cluster.
    """

    cluster_id: str
    lay: Callable[[Path], None]
    begin: Callable[[Rows], None]


_encode = msgspec.msgpack.Encoder().encode


class _OpenTransaction(msgspec.Struct):
    """An open write transaction, with its rows and the index and term of the last entry executed in it."""

    txn: lmdb.Transaction[memoryview]
    rows: VerifyingRows
    applied: int
    term: int
    points: list[SetHashAtIndex]
    landmarks: tuple[Landmark, ...]
    published: int = 0
    """The number of `rows.changes` that queries can see."""


class Store:
    """A member's open LMDB database. Only one process may open it, and one thread at a time may call `apply` or
    `sync`."""

    _open: _OpenTransaction | None = None  # the transaction that is executed but not committed yet
    _is_in_thread = False  # True if the write transaction belongs to `_thread`
    _uncommitted: UncommittedRows | None = None

    lock_table: int | None = None
    """The file descriptor of LMDB's lock table, which other processes need to read the database
    (`metaraft.rows.lock_table`)."""

    def __init__(
        self,
        directory: Path,
        env: lmdb.Environment,
        lock: int,
        cluster_id: str,
        limits: Limits,
        initial_membership: Membership,
    ) -> None:
        self._directory = directory
        self._initial_membership = initial_membership
        self._env = env
        with translate_lmdb_errors(directory):
            self._tracker = PageTracker(env, directory / DATA_FILE)
        self._tree = tree = self._tracker.tree
        self._lock = lock
        self._thread = DriveThread()
        self._limits = limits
        # One item per open reader; a list, because append and pop are atomic across threads.
        self._open_readers: list[None] = []
        self.spools = ChangedKeySpools()
        self._read_ahead = ReadAhead(env)
        self._cached_bytes_max = cacheable_database_bytes()
        self._has_new_members = True
        self.pages = PageFaultTracker()
        self.readers = ReadTransactionRunner(tree, self.pages)
        self.map_bytes = int(env.info()["map_size"])
        """The size of LMDB's memory map. It is less than `limits.map_bytes` or its default if the process lacks the
        address space."""
        self.is_map_full = False
        """Whether the last transaction failed because LMDB's memory map is full."""
        self._scan_rows_max = max(1, limits.scan_rows_max)
        self._preallocate_bytes = limits.preallocate_bytes
        found = (directory / DATA_FILE).stat()
        # Space that an earlier process has preallocated is still available, except for holes in the file.
        self._preallocated_end = min(found.st_size, found.st_blocks * 512)
        self._applied_at = time.monotonic()
        with self.reader() as rows:
            self._cluster_id = check_database_cluster_id(rows, directory, cluster_id).cluster_id
            self.landmarks = inspect.read_entry_fingerprints(rows, cluster_id)
            """Fingerprints of some applied log entries, used to recognize a forked cluster
            (`metaraft.raft.history`)."""
        applied = self._load_state_machine()
        self.applied = applied.index
        """Index of the last entry whose transaction is committed."""
        self._term = applied.term
        self.acknowledged = applied.acknowledged
        """The index of a log entry that all voters have acknowledged. The member advances it, and each commit stores
        it."""
        self.verified_ms = applied.verified_ms
        """The wall-clock time at which the last scrub finished, or 0. Each commit stores it."""
        self.hash_points: tuple[SetHashAtIndex, ...] = ()
        """The most recent (index, checksum of all rows) pairs, which are compared with those of the other members."""
        self._set_hash = int.from_bytes(applied.set_hash, "big")
        self.scrub = Scrub(tree, self._read_ahead, directory, applied)
        self._refresh_cached_state()

    def _load_state_machine(self) -> AppliedRow:
        """Create the state machine from the last committed rows."""
        with translate_lmdb_errors(self._directory):
            txn, rows = self._tracker.begin(0)
            try:
                applied = inspect.read_applied_index_row(rows)
                self._rows = WriteBuffer(rows)
                self._machine = Machine(self._rows)
                self._tracker.confirm(rows)
            finally:
                txn.abort()
        self._second = self._machine.state_time_ms // HASH_POINT_INTERVAL_MS
        self._failed = False
        return applied

    @contextlib.contextmanager
    def _disable_writes_on_error(self) -> Iterator[None]:
        """Wrap a write transaction, so that any error other than a full disk prevents all later writes."""
        self._failed = True
        try:
            with translate_lmdb_errors(self._directory):
                yield
        except OSError as error:
            self.is_map_full = isinstance(error, MapFull)
            if error.errno in DISK_FULL_ERRNOS:
                self._load_state_machine()
            raise

    @classmethod
    def create(
        cls,
        directory: Path,
        *,
        cluster_id: str,
        limits: Limits | None = None,
        origin: DatabaseOrigin | None = None,
        initial_membership: Membership = NO_MEMBERS,
        founding_level: int = 1,
    ) -> None:
        """Create a database, either empty or with the rows of `origin`, which count as the entries up to
        `ORIGIN_INDEX`.

        `initial_membership` is the membership of a new cluster, if this is a member's database. `founding_level` is the
        feature level at which the cluster began. A crash leaves no partial database.

        Raises Refused if the directory is not empty (StoreExists) or the origin is from another cluster (WrongStore),
        and Corrupt if the origin is damaged.
        """
        if directory.exists() and any(directory.iterdir()):
            raise Refused("StoreExists", f"{directory} is not empty; a new database needs an empty directory")
        new = directory.with_name(directory.name + ".new")
        if new.exists():
            shutil.rmtree(new)
        new.mkdir(mode=0o700, parents=True)
        if origin is not None:
            origin.lay(new / DATA_FILE)
        with contextlib.closing(open_environment(new, (limits or Limits()).map_bytes, create=origin is None)) as env:
            with translate_lmdb_errors(new), env.begin(write=True) as txn:
                rows = _initialize_rows(txn, new, origin, founding_level)
                if initial_membership != NO_MEMBERS:
                    rows.put(MEMBERSHIP_KEY, encode_row(initial_membership))
                rows.put_local(inspect.FORMAT_KEY, _encode(inspect.DatabaseFormat(SCHEMA, cluster_id)))
                _write_applied_index_row(rows, 0 if origin is None else ORIGIN_INDEX, 0)
            env.sync(True)
        sync_directory(new)
        new.replace(directory)
        sync_directory(directory.parent)

    @classmethod
    def open(
        cls,
        directory: Path,
        *,
        cluster_id: str,
        limits: Limits | None = None,
        initial_membership: Membership = NO_MEMBERS,
    ) -> Self:
        """Open an existing database. `initial_membership` is used if the database is too old to store its membership.

        Raises Refused if the database is missing (NoStore), open in another process (StoreInUse), from another cluster
        (WrongStore) or cannot be locked (CannotLock). Raises Corrupt (RowRot, StoreRot) if it is damaged, and OSError
        if the drive fails.
        """
        if not (directory / DATA_FILE).is_file():
            raise Refused(
                "NoStore",
                f"{directory} has no database; a database is created only when a cluster or a member is created",
            )
        raise_if_quarantined(directory)
        if (directory / DATA_FILE).stat().st_size == 0:  # LMDB would silently create a new database in an empty file
            raise Corrupt("StoreRot", f"the database {directory / DATA_FILE} is empty")
        with contextlib.ExitStack() as opened:
            lock = lock_folder(
                directory, busy=Refused("StoreInUse", f"another process has the database in {directory} open")
            )
            opened.callback(os.close, lock)
            if (table := create_lock_table()) is not None:
                opened.callback(os.close, table)
            with folder_with_lock_table(directory, table) as linked:
                map_bytes = (limits or Limits()).map_bytes
                env = open_environment(directory, map_bytes, create=False, readahead=False, through=linked)
            opened.callback(env.close)
            _restore_file_length(directory, env)
            store = cls(directory, env, lock, cluster_id, limits or Limits(), initial_membership)
            store.lock_table = table
            opened.pop_all()
            return store

    def close(self) -> None:
        """Close the files, without a sync or a commit."""
        if self._open is not None and self._is_in_thread:
            self._abort_transaction(self._open.txn)
        self._thread.close()
        self.readers.join()
        self._env.close()
        if self.lock_table is not None:
            os.close(self.lock_table)
        os.close(self._lock)

    def swap_files_with(self, other: Store) -> None:
        """Swap files with `other`, a database with the same rows. Neither may be applying entries. Blocks.

        Afterwards the only use of `other` is to close it, once `has_open_readers` is false.
        """
        self.spools.fail_running_database_copies(
            Unavailable("CopyStopped", "the database was compacted while it was being copied")
        )
        self._env, other._env = other._env, self._env
        self._tree, other._tree = other._tree, self._tree
        self._tracker, other._tracker = other._tracker, self._tracker
        self._tracker.file.move_over(other._tracker.file)
        self.readers.tree = self._tree
        self.readers.join()
        self.lock_table, other.lock_table = other.lock_table, self.lock_table
        self._read_ahead, self._preallocated_end, self.map_bytes = (
            other._read_ahead,
            other._preallocated_end,
            other.map_bytes,
        )
        self.scrub.switch_database(self._tree, self._read_ahead)
        self._refresh_cached_state()

    @property
    def page_checksums(self) -> int | None:
        """The file descriptor of the table of page checksums, which other processes need to read the database."""
        return self._tree.checksums.file

    @property
    def has_open_readers(self) -> bool:
        """Whether any long-running read transaction is open: one from `reader`, `open_in_memory_preview` or
        `open_tree_for_copying`."""
        return bool(self._open_readers)

    @contextlib.contextmanager
    def _track_open_reader(self) -> Iterator[VerifiedTree]:
        self._open_readers.append(None)
        try:
            with translate_lmdb_errors(self._directory):
                yield self._tree
        finally:
            self._open_readers.pop()

    def apply(self, entries: Sequence[Entry]) -> list[list[bytes]]:
        """Execute the entries and commit them in one transaction, and return the results of each entry."""
        results = self.execute(entries)
        self.commit()
        return results

    def execute(self, entries: Sequence[Entry]) -> list[list[bytes]]:
        """Execute committed entries in a new or the open transaction, and return each entry's encoded command results.

        Blocks. Readers see no effect before `publish` or `commit`. The commit must follow in the same thread. Entries
        at or below `applied` are skipped and have no results. The other entries must follow `applied` without a gap.

        Raises UnknownMeaning if a later release wrote an entry, Corrupt (RowRot, StoreRot) if the database is damaged,
        and OSError if the drive fails. The process must then exit, unless the disk was only full.
        """
        begun, self._open = self._open, None
        if self._failed and begun is None:
            raise OSError("the database accepts no more changes because of an earlier failure")
        if begun is None:
            with self._disable_writes_on_error():
                begun = self._begin_transaction()
        try:
            results = [self._execute_entry(begun, entry) for entry in entries]
            self._tracker.confirm(begun.rows)
        except BaseException:
            with self._disable_writes_on_error():
                self._abort_transaction(begun.txn)
                self._tracker.raise_if_damaged()
                raise
        self._open = begun
        return results

    def _execute_entry(self, begun: _OpenTransaction, entry: Entry) -> list[bytes]:
        results: list[bytes] = []
        if entry.index <= begun.applied:
            return results
        assert entry.index == begun.applied + 1, "entries must be applied in order, without a gap"
        begun.landmarks = update_entry_fingerprints(begun.landmarks, begun.term, entry)
        begun.applied, begun.term = entry.index, entry.term
        if isinstance(entry, DecodedEntry):
            results = self._apply_batch(entry.batch)
        elif is_command_batch(entry.data):
            results = self._apply_batch(machine.decode_batch(entry.data))
        elif entry.data[:1] == MEMBERSHIP_CHANGE_PREFIX:
            self._machine.apply_membership_change(entry.index, entry.data, self._initial_membership)
            self._has_new_members = True
        if (second := self._machine.state_time_ms // HASH_POINT_INTERVAL_MS) != self._second:
            self._second = second
            self._write_changes()
            begun.points.append(SetHashAtIndex(entry.index, set_hash_to_bytes(begun.rows.set_hash)))
        self._rows.flush_if_full()
        return results

    def _apply_batch(self, batch: DecodedBatch) -> list[bytes]:
        # Python runs one step for all commands faster than all steps for one command after another (measured).
        self._rows.read_ahead(keys_of_object_writes(self._rows, batch))
        return self._machine.apply(batch)

    def _write_changes(self) -> None:
        """Write all changes that are still in memory to the open transaction."""
        self._machine.flush()
        self._rows.flush()

    def publish(self) -> int:
        """Make the open transaction visible to this process's queries, and return how many rows it has changed.

        All entries that an earlier transaction has published must be committed. Raises the same errors as `execute`.
        """
        assert self._open is not None, "publish was called without an open transaction"
        begun, self._open = self._open, None
        try:
            self._write_changes()
            changes = {key: begun.rows.get(key) for key, _ in begun.rows.changes[begun.published :]}
            self._tracker.confirm(begun.rows)
        except BaseException:
            with self._disable_writes_on_error():
                self._abort_transaction(begun.txn)
                self._tracker.raise_if_damaged()
                raise
        self._open, begun.published = begun, len(begun.rows.changes)
        self._uncommitted = (self._uncommitted or UncommittedRows(0, {}, ())).updated(begun.applied, changes)
        self._applied_at, self.changes = time.monotonic(), self._machine.changes
        self.hash_points, begun.points = (*self.hash_points, *begun.points)[-HASH_POINTS_PER_REPORT:], []
        return len(self._uncommitted.keys)

    @property
    def readable(self) -> int:
        """The index of the last entry whose effects queries see."""
        return self.applied if (uncommitted := self._uncommitted) is None else uncommitted.executed

    def begin_in_thread(self) -> DriveThread:
        """Begin a transaction for `execute`, and return the thread in which its `commit` must run.

        LMDB's write lock belongs to the thread that acquired it. Raises the same errors as `execute`.
        """

        def begin() -> None:
            with self._disable_writes_on_error():
                self._open = self._begin_transaction()
            self._is_in_thread = True

        if not self._failed:  # after a failure, the following `execute` raises the error
            self._thread.call(begin)
        return self._thread

    def _abort_transaction(self, txn: lmdb.Transaction[memoryview]) -> None:
        if self._is_in_thread:
            self._thread.call(txn.abort)
        else:
            txn.abort()

    def _begin_transaction(self) -> _OpenTransaction:
        self._is_in_thread = False
        self._applied_at = time.monotonic()
        if self.pages.may_stall:
            self._tree.preload_roots()
        txn, rows = self._tracker.begin(self._set_hash)
        self._rows.stored = rows
        return _OpenTransaction(txn, rows, self.applied, self._term, [], self.landmarks)

    def commit(self) -> None:
        """Commit the transaction that `execute` began. Blocks.

        Raises Corrupt (StoreRot) if the database is damaged, and OSError if the drive fails. The process must then
        exit, unless the disk was only full.
        """
        assert self._open is not None, "commit was called without an open transaction"
        done, self._open = self._open, None
        with self._disable_writes_on_error():
            try:
                if done.applied != self.applied:
                    self._write_changes()
                    bookmark = self.scrub.build_saved_progress(done.rows.changes, done.applied, done.rows.set_hash)
                    bookkeeping = min(self.acknowledged, done.applied), self.verified_ms, bookmark
                    _write_applied_index_row(done.rows, done.applied, done.term, *bookkeeping)
                if done.landmarks is not self.landmarks:
                    done.rows.put_local(inspect.LANDMARKS_KEY, _encode((self._cluster_id, done.landmarks)))
                self._tracker.confirm(done.rows, commits=True)
            except BaseException:
                done.txn.abort()
                self._tracker.raise_if_damaged()
                raise
            self.spools.record_transaction(done.txn.id(), done.rows.changes)
            commit = partial(self._tracker.commit, done.txn)
            self.scrub.commit_and_track_changes(commit, done.rows.changes, done.applied, done.rows.set_hash)
        self._tracker.save()
        self._set_hash, self._term, self.landmarks = done.rows.set_hash, done.term, done.landmarks
        self.hash_points = (*self.hash_points, *done.points)[-HASH_POINTS_PER_REPORT:]
        self._refresh_cached_state()
        self.applied = done.applied
        if self._uncommitted is not None and self._uncommitted.executed <= done.applied:
            self._uncommitted = None
        self._failed = self.is_map_full = False

    def _refresh_cached_state(self) -> None:
        self.state_time_ms = self._machine.state_time_ms
        self.changes = self._machine.changes
        self.level = self._machine.level
        self.revision = self._machine.revision()
        with translate_lmdb_errors(self._directory):
            self.used_bytes, self.tree_bytes = used_bytes(self._env), used_tree_page_bytes(self._env)
            self._entries = int(self._env.stat()["entries"])
        self.pages.is_large = self.tree_bytes > self._cached_bytes_max
        self._read_ahead.is_allowed = not self.pages.is_large
        if self._has_new_members:
            with self.reader() as rows:
                self.membership = machine.read_membership(rows) or self._initial_membership
                """The Raft membership at the applied index."""
            self._has_new_members = False

    def run_query(self, query: bytes) -> QueryAnswer:
        """Run an encoded `QueryRequest` on the committed rows. Blocks on the disk, but never waits for `apply`.

        Raises Refused (BadQuery) for an invalid query, Corrupt (RowRot, StoreRot) if the database is damaged, and
        OSError if the drive fails.
        """
        with self.reader() as rows:
            return self.run_query_with_reader(rows, query)

    def run_query_nowait(self, query: bytes) -> QueryAnswer:
        """Run an encoded `QueryRequest` on the event loop.

        Raises MayBlock if the query might have to wait for the disk, and the same errors as `run_query`.
        """
        try:
            if (uncommitted := self._uncommitted) is not None:
                return self.readers.read_nowait(_including(uncommitted, self.run_query_with_reader), query)
            return self.readers.read_nowait(self.run_query_with_reader, query)
        except lmdb.Error as error:
            raise convert_lmdb_error(error, self._directory) from error

    async def read[*A, T](self, read: Callable[[Reader, *A], T], *arguments: *A) -> T:
        """Call `read` with a reader of the current rows, in a thread if the database's pages may not be cached.

        Raises Corrupt if the database is damaged, and OSError if the drive fails.
        """
        read_current = read if (uncommitted := self._uncommitted) is None else _including(uncommitted, read)
        with translate_lmdb_errors(self._directory):
            with contextlib.suppress(MayBlock):
                return self.readers.read_nowait(read_current, *arguments)
            return await self.readers.read_in_thread(read_current, *arguments)

    def run_query_with_reader(self, rows: Reader, query: bytes) -> QueryAnswer:
        """Run an encoded `QueryRequest` with the given reader of this database's rows."""
        return dispatch.run_query(rows, query, self._scan_rows_max, 1000 * int(time.monotonic() - self._applied_at))

    def open_in_memory_preview(self) -> InMemoryPreview:
        """Return a view of the applied rows on which later entries can be executed in memory. The caller must close it.

        Raises Corrupt if the database is damaged, and OSError if the drive fails.
        """
        preview = InMemoryPreview(self._tree, self._directory, self._limits, self._initial_membership)
        self._open_readers.append(None)
        preview.on_close = self._open_readers.pop
        return preview

    @contextlib.contextmanager
    def reader(self) -> Iterator[Reader]:
        """Open a read transaction for the duration of the context, and yield a reader of the committed rows. Keep it
        short."""
        with self._track_open_reader() as tree:
            txn, pages = tree.begin(may_be_cold=True)
            with txn:
                yield VerifyingReader(txn, pages)

    def release_dead_readers(self) -> bool:
        """Free the LMDB reader slots of processes that have died, and return whether any of them was in a
        transaction."""
        with translate_lmdb_errors(self._directory):
            reading = {pid for pid, transaction in _READER_LIST_LINE.findall(self._env.readers()) if transaction != "-"}
            if not self._env.reader_check():
                return False
            return not reading.issubset(pid for pid, _ in _READER_LIST_LINE.findall(self._env.readers()))

    def sync(self) -> int:
        """Make all applied entries durable, and return the index of the last one. Blocks. Raises OSError if the drive
        fails."""
        applied = self.applied
        with translate_lmdb_errors(self._directory):
            self._env.sync(True)
        return applied

    @property
    def preallocated(self) -> Preallocation:
        """The bytes that are preallocated after the database's last page, or the disk's free space if the file system
        cannot preallocate."""
        if self._preallocated_end == _CANNOT_PREALLOCATE:
            return Preallocation(free_bytes(self._directory), self._preallocate_bytes)
        return Preallocation(self._preallocated_end - self.used_bytes, self._preallocate_bytes)

    def preallocate(self) -> None:
        """Preallocate space after the database's last page, so that applying log entries does not fail when other files
        fill the disk.

        Blocks. Raises OSError if the drive fails, but not if the disk is full or the file system cannot preallocate.
        """
        if not self.preallocated.needs_next_piece or not can_preallocate(
            free_bytes(self._directory), self._preallocate_bytes
        ):
            return
        used = self.used_bytes
        file = os.open(self._directory / DATA_FILE, os.O_RDWR | os.O_CLOEXEC)
        try:
            can = allocate(file, used, self._preallocate_bytes)
            self._preallocated_end = used + self._preallocate_bytes if can else _CANNOT_PREALLOCATE
        except OSError as error:
            if error.errno not in DISK_FULL_ERRNOS:
                raise
        finally:
            os.close(file)

    def summarize(self) -> StoreSummary:
        """Return a summary of the database's current state. Reads no page."""
        # Excludes the row that stores the fingerprints of log entries, so that the row count matches that of earlier
        # releases.
        rows = self._entries - bool(self.landmarks)
        return StoreSummary(
            applied=self.applied,
            state_time_ms=self.state_time_ms,
            revision=self.revision,
            level=self.level,
            set_hash=set_hash_to_bytes(self._set_hash).hex(),
            rows=rows,
            used_bytes=self.used_bytes,
        )

    def verify_rows(self) -> ScrubResult:
        """Read and verify all rows of the database with `walk_rows`. Slow and blocking.

        Raises Corrupt (RowRot, StoreRot, SetHashWrong) if a row, a page or the checksum of all rows is wrong.
        """
        with translate_lmdb_errors(self._directory), self._env.begin() as txn, self._read_ahead:
            return inspect.verify_all_rows(txn)

    @contextlib.contextmanager
    def open_tree_for_copying(self) -> Iterator[tuple[Tree, ChangedKeySpool]]:
        """Yield the database's B-tree for copying, and a queue that records the keys which later commits change.

        Raises Corrupt if the database is damaged, and OSError if the drive fails.
        """
        with self._track_open_reader() as tree, self.spools.open_spool() as spool:
            yield tree, spool

    @property
    def directory(self) -> Path:
        return self._directory


def _including[*A, T](
    uncommitted: UncommittedRows, read: Callable[[Reader, *A], T]
) -> Callable[[VerifyingReader, *A], T]:
    """Wrap `read`, so that it also sees the uncommitted rows, unless a commit has overtaken them."""

    def read_with_uncommitted(rows: VerifyingReader, *arguments: *A) -> T:
        is_older = inspect.read_applied_index_row(rows).index < uncommitted.executed
        return read(uncommitted.on_top_of(rows) if is_older else rows, *arguments)

    return read_with_uncommitted


def _initialize_rows(
    txn: lmdb.Transaction[bytes], directory: Path, origin: DatabaseOrigin | None, founding_level: int
) -> LmdbRows:
    if origin is None:
        rows = LmdbRows(txn, 0)
        machine.initialize_state_rows(rows, founding_level)
        return rows
    stored = check_database_cluster_id(LmdbReader(txn), directory, origin.cluster_id)
    rows = LmdbRows(txn, int.from_bytes(stored.set_hash, "big"))
    origin.begin(rows)
    return rows


def _restore_file_length(directory: Path, env: lmdb.Environment) -> None:
    """Extend the database file to the length that its header specifies.

    Reading the map beyond the end of the file would kill the process, whereas LMDB reports zeros as a damaged page. The
    file of a healthy database may lack its last pages if they are unused.
    """
    with translate_lmdb_errors(directory):
        size = used_bytes(env)
    if (directory / DATA_FILE).stat().st_size < size:
        os.truncate(directory / DATA_FILE, size)


def _write_applied_index_row(rows: LmdbRows, index: int, term: int, *bookkeeping: Any) -> None:
    rows.put_local(APPLIED_KEY, _encode(AppliedRow(index, set_hash_to_bytes(rows.set_hash), term, *bookkeeping)))
