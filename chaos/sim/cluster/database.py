"""A member's database in memory: the real state machine over rows whose changes can be undone.

It follows the same rules as `metaraft.storage.database` does over LMDB:
* The entries of one `execute` call, and the applied index, are written in one transaction. Queries see only committed
  data.
* A process that crashes loses the open transaction. A power cut may also undo the last committed transactions, as
  `metasync=False` allows. They are undone entirely and in order, and never from before the last `sync`.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import NamedTuple

from cluster.disk import Disk, write_all
from cluster.feature_level import LEVEL
from cluster.limits import Limits
from metaraft.query import dispatch
from metaraft.query.dispatch import QueryAnswer
from metaraft.raft.log import Entry
from metaraft.raft.membership import MEMBERSHIP_CHANGE_PREFIX, NO_MEMBERS, Membership, is_command_batch
from metaraft.rows.lmdb import DATA_FILE
from metaraft.rows.memory import MemoryRows
from metaraft.rows.schema import Kind
from metaraft.snapshot.snapshot_file import SnapshotInfo
from metaraft.state import machine
from metaraft.state.machine import Machine

CLUSTER_ID = "simulated"
MEMBER_DIRECTORY = Path("/member")
DATABASE = MEMBER_DIRECTORY / "store" / DATA_FILE

NAME_BYTES = 8

_APPLIED_KEY = bytes([Kind.LOCAL]) + b"applied"

UNSYNCED_MAX = 40
"""The maximum number of transactions that a power cut may undo. Older transactions are assumed to have reached the
disk."""

type _Changes = list[tuple[bytes, bytes | None, bytes | None]]


class Snapshot(NamedTuple):
    """A Raft snapshot: the database rows as of one log entry."""

    info: SnapshotInfo
    rows: MemoryRows

    @property
    def name(self) -> str:
        return self.info.blake3


class UndoableRows(MemoryRows):
    """Database rows that record their changes as (key, value before, value after), so that the changes can be
    undone."""

    def __init__(self) -> None:
        super().__init__()
        self.changes: _Changes = []

    @classmethod
    def copy_of_rows(cls, rows: MemoryRows) -> UndoableRows:
        """Return an independent copy of `rows`."""
        other = cls()
        other._values, other._keys, other.set_hash = dict(rows._values), list(rows._keys), rows.set_hash
        return other

    def put(self, key: bytes, value: bytes) -> None:
        self.changes.append((key, self.get(key), value))
        super().put(key, value)

    def delete(self, key: bytes) -> None:
        self.changes.append((key, self.get(key), None))
        super().delete(key)

    def undo(self, changes: _Changes) -> None:
        """Undo changes, which must be the most recent changes to the rows."""
        for key, before, _ in reversed(changes):
            self._set(key, before)

    def redo(self, changes: _Changes) -> None:
        """Reapply changes that were undone."""
        for key, _, after in changes:
            self._set(key, after)

    def _set(self, key: bytes, value: bytes | None) -> None:
        if value is None:
            MemoryRows.delete(self, key)
        else:
            MemoryRows.put(self, key, value)


class Database:
    """The open database of a simulated member. Its rows survive a restart of the process, but its state machine does
    not."""

    def __init__(self, rows: UndoableRows, limits: Limits) -> None:
        self.rows = rows
        self.failed = False
        self._limits = limits
        self._machine = Machine(rows)
        self._in_transaction = False
        self._unsynced: list[_Changes] = []
        self._refresh_applied_state()
        rows.changes = []

    @classmethod
    def initial_rows(cls) -> UndoableRows:
        """Return the initial rows of a new member."""
        rows = UndoableRows()
        machine.initialize_state_rows(rows, LEVEL)
        rows.put(_APPLIED_KEY, (0).to_bytes(8, "big"))
        return rows

    def _refresh_applied_state(self) -> None:
        self.applied = int.from_bytes(self.rows.get(_APPLIED_KEY) or b"", "big")
        self.state_time_ms = self._machine.state_time_ms
        self.level = self._machine.level
        self.set_hash = self.rows.set_hash

    def execute(self, entries: Sequence[Entry], founders: Membership = NO_MEMBERS) -> list[list[bytes]]:
        """Apply log entries in a new transaction, leave it open, and return the results of each entry.

        `founders` is the initial membership of the cluster.
        """
        assert not self._in_transaction, "the previous transaction is still open"
        applied = self.applied
        results = []
        for entry in entries:
            assert entry.index == applied + 1, "log entries must be applied in order, without a gap"
            applied = entry.index
            if entry.data[:1] == MEMBERSHIP_CHANGE_PREFIX:
                self._machine.apply_membership_change(entry.index, entry.data, founders)
            results.append(self._machine.apply(entry.data) if is_command_batch(entry.data) else [])
        self._machine.flush()
        self.rows.put(_APPLIED_KEY, applied.to_bytes(8, "big"))
        self._in_transaction = True
        return results

    def commit(self) -> None:
        """Commit the transaction."""
        assert self._in_transaction, "no transaction is open"
        self._in_transaction = False
        self._unsynced.append(self.rows.changes)
        del self._unsynced[:-UNSYNCED_MAX]
        self.rows.changes = []
        self._refresh_applied_state()

    @contextmanager
    def _committed_view(self) -> Iterator[UndoableRows]:
        """Yield the rows with the changes of the open transaction temporarily undone."""
        changes = self.rows.changes
        self.rows.undo(changes)
        try:
            yield self.rows
        finally:
            self.rows.redo(changes)

    def run_query_nowait(self, query: bytes) -> QueryAnswer:
        """Run an encoded query on the committed rows, and return its answer."""
        with self._committed_view() as rows:
            return dispatch.run_query(rows, query, self._limits.scan_rows_max)

    def committed_rows(self) -> MemoryRows:
        """Return a copy of the committed rows."""
        with self._committed_view() as rows:
            return rows.copy()

    def sync(self) -> int:
        """Make all applied entries durable, and return the applied index."""
        self._unsynced = []
        return self.applied

    def roll_back_after_crash(self, random: Random, *, power_cut: bool) -> int:
        """Undo the transactions that are lost when the process dies. Return how many committed transactions a power cut
        undid."""
        lost = [self.rows.changes]
        if power_cut and self._unsynced:
            count = random.choice((0, 1, 1, 2, 3, len(self._unsynced)))
            lost += [self._unsynced.pop() for _ in range(min(count, len(self._unsynced)))]
        for changes in lost:
            self.rows.undo(changes)
        self.rows.changes = []
        return len(lost) - 1


def create_database_file(disk: Disk, name: str) -> None:
    """Create and sync the database file of a new member. The file contains only `name`."""
    fd = disk.create(DATABASE)
    write_all(disk, fd, bytes.fromhex(name), 0)
    disk.fsync(fd)
    disk.close(fd)
    disk.sync_directory(DATABASE.parent)


def read_database_name(disk: Disk) -> str:
    """Return the snapshot name that is stored in the member's simulated database file."""
    fd = disk.open(DATABASE)
    name = disk.read(fd, NAME_BYTES, 0)
    disk.close(fd)
    return name.hex()
