"""The rows that a database will have after further entries, for reads while its drive takes no writes.

Apply is a pure function, so executing the entries in memory gives the same rows. Memory holds only the changed ones.
"""

import heapq
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import lmdb

from cluster.limits import Limits
from metaraft.query import dispatch
from metaraft.query.dispatch import Answer
from metaraft.raft.log import Entry
from metaraft.raft.membership import CHANGE, Membership, is_batch
from metaraft.rows.lmdb import errors
from metaraft.rows.memory import MemoryRows
from metaraft.rows.schema import Reader
from metaraft.rows.verified_gaps import GapVerifyingReader
from metaraft.state.machine import Machine, membership
from metaraft.storage.inspect import read_applied


class Preview:
    """One read transaction, and the entries up to `applied` on top of it. Methods raise Corrupt, OSError."""

    def __init__(self, env: lmdb.Environment, directory: Path, limits: Limits, initial_membership: Membership) -> None:
        self.on_close: Callable[[], None] = lambda: None
        self._directory = directory
        self._scan_rows_max = max(1, limits.scan_rows_max)
        self._initial_membership = initial_membership
        with errors(directory):
            self._txn = env.begin()
            self.rows = _ChangedRows(GapVerifyingReader(self._txn))
            self.applied = read_applied(self.rows).index
            self.machine = Machine(self.rows)

    def close(self) -> None:
        self._txn.abort()
        self.on_close()

    def apply(self, entries: Iterable[Entry]) -> None:
        """Execute the entries that follow `applied`. Also raises UnknownMeaning."""
        with errors(self._directory):
            for entry in entries:
                assert entry.index == self.applied + 1, "entries are applied in order, without a gap"
                if is_batch(entry.data):
                    self.machine.apply(entry.data)
                elif entry.data[:1] == CHANGE:
                    self.machine.change_members(entry.index, entry.data, self._initial_membership)
                self.applied = entry.index
            self.machine.flush()

    @property
    def membership(self) -> Membership:
        with errors(self._directory):
            return membership(self.rows) or self._initial_membership

    def run_query(self, query: bytes) -> Answer:
        """Run an encoded `QueryRequest`. Also raises Refused (BadQuery)."""
        with errors(self._directory):
            return dispatch.run_query(self.rows, query, self._scan_rows_max)


class _ChangedRows:
    """Implements `metaraft.rows.schema.Rows` without changing the stored rows."""

    def __init__(self, stored: Reader) -> None:
        self._stored = stored
        self._changed: set[bytes] = set()
        self._written = MemoryRows()

    def get(self, key: bytes) -> bytes | None:
        return self._written.get(key) if key in self._changed else self._stored.get(key)

    def first(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        return next(self.scan(start, stop), None)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        unchanged = (row for row in self._stored.scan(start, stop) if row[0] not in self._changed)
        yield from heapq.merge(self._written.scan(start, stop), unchanged)

    def put(self, key: bytes, value: bytes) -> None:
        self._changed.add(key)
        self._written.put(key, value)

    insert = put

    def delete(self, key: bytes) -> None:
        self._changed.add(key)
        if self._written.get(key) is not None:
            self._written.delete(key)
