"""An in-memory view of a database with additional log entries applied, for reads while the drive rejects writes.

Applying entries is deterministic, so executing them in memory gives the same rows as executing them on disk. Only the
changed rows are in memory.
"""

import heapq
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from pathlib import Path
lazy import tempfile

import lmdb

from cluster.limits import Limits
from metaraft.query import dispatch
from metaraft.query.dispatch import QueryAnswer
from metaraft.raft.log import Entry
from metaraft.raft.membership import MEMBERSHIP_CHANGE_PREFIX, Membership, is_command_batch
from metaraft.rows.encoding import encode_row
from metaraft.rows.lmdb import (
    DATA_FILE,
    LmdbReader,
    LmdbRows,
    open_environment,
    translate_lmdb_errors,
    used_tree_page_bytes,
)
from metaraft.rows.memory import MemoryRows
from metaraft.rows.schema import APPLIED_KEY, Reader
from metaraft.rows.verified_pages import VerifiedTree
from metaraft.rows.verified_rows import VerifyingReader
from metaraft.state.machine import Machine, read_membership
from metaraft.storage.inspect import (
    AppliedRow,
    DatabaseIdentity,
    read_applied_index_row,
    read_database_identity,
    set_hash_to_bytes,
)


class InMemoryPreview:
    """A read transaction on the database, with the log entries up to `applied` executed on top of it in memory.

    The methods raise Corrupt if the database is damaged, and OSError if the drive fails.
    """

    def __init__(self, tree: VerifiedTree, directory: Path, limits: Limits, initial_membership: Membership) -> None:
        self.on_close: Callable[[], None] = lambda: None
        self._env = tree.env
        self._map_bytes = limits.map_bytes
        self._directory = directory
        self._scan_rows_max = max(1, limits.scan_rows_max)
        self._initial_membership = initial_membership
        with translate_lmdb_errors(directory):
            self._txn, pages = tree.begin()
            self.rows = _OverlayRows(VerifyingReader(self._txn, pages))
            stored = read_applied_index_row(self.rows)
            self.applied, self._term = stored.index, stored.term
            self.machine = Machine(self.rows)

    def close(self) -> None:
        self._txn.abort()
        self.on_close()

    def apply(self, entries: Iterable[Entry]) -> None:
        """Execute the log entries that follow the index `applied`, in memory. Raises UnknownMeaning if a newer release
        of Trilith wrote one of them."""
        with translate_lmdb_errors(self._directory):
            for entry in entries:
                assert entry.index == self.applied + 1, "entries must be applied in order, without a gap"
                if is_command_batch(entry.data):
                    self.machine.apply(entry.data)
                elif entry.data[:1] == MEMBERSHIP_CHANGE_PREFIX:
                    self.machine.apply_membership_change(entry.index, entry.data, self._initial_membership)
                self.applied, self._term = entry.index, entry.term
            self.machine.flush()

    @property
    def membership(self) -> Membership:
        with translate_lmdb_errors(self._directory):
            return read_membership(self.rows) or self._initial_membership

    @property
    def size(self) -> int:
        """The approximate size of a copy of this database, in bytes."""
        return used_tree_page_bytes(self._txn)

    def make_copy_function(self) -> Callable[[Path], DatabaseIdentity]:
        """Return a blocking function that writes the current rows to a file, as a compact database.

        The stored database must not change while that function runs. It needs free space for two copies.
        """
        changes, index, term = self.rows.changes(), self.applied, self._term

        def copy(file: Path) -> DatabaseIdentity:
            with translate_lmdb_errors(file), tempfile.TemporaryDirectory(dir=file.parent) as draft:
                _write_compact_copy(self._env, Path(draft, DATA_FILE))
                with closing(open_environment(Path(draft), self._map_bytes, create=False)) as env:
                    with env.begin(write=True) as txn:
                        rows = LmdbRows(txn, int.from_bytes(read_applied_index_row(LmdbReader(txn)).set_hash))
                        for key, value in changes:
                            if value is not None:
                                rows.put(key, value)
                            elif rows.get(key) is not None:
                                rows.delete(key)
                        rows.put_local(
                            APPLIED_KEY, encode_row(AppliedRow(index, set_hash_to_bytes(rows.set_hash), term))
                        )
                        stored = read_database_identity(rows, file)
                    _write_compact_copy(env, file)
            return stored

        return copy

    def run_query(self, query: bytes) -> QueryAnswer:
        """Run an encoded `QueryRequest` on this view. Raises Refused (BadQuery) if the query is invalid."""
        with translate_lmdb_errors(self._directory):
            return dispatch.run_query(self.rows, query, self._scan_rows_max)


def _write_compact_copy(env: lmdb.Environment, file: Path) -> None:
    file.touch(0o600)
    with file.open("wb") as opened:
        env.copyfd(opened.fileno(), compact=True)


class _OverlayRows:
    """An implementation of `metaraft.rows.schema.Rows` that keeps its changes in memory, on top of the stored rows."""

    def __init__(self, stored: Reader) -> None:
        self._stored = stored
        self._changed: set[bytes] = set()
        self._written = MemoryRows()

    def changes(self) -> list[tuple[bytes, bytes | None]]:
        return [(key, self._written.get(key)) for key in sorted(self._changed)]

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
