"""Records the keys that commits change while the database is being copied (`metaraft.snapshot.copier`).

* The keys of a transaction are recorded before it becomes visible. So a reader that sees a transaction finds its keys.
* Recording a key that has not changed is harmless, so a commit may fail after its keys were recorded.
* Each running copy has a queue of changed keys, its **spool**, with a size limit. Beyond the limit the copy fails, so
  that no commit has to wait.
"""

import threading
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import msgspec

from cluster.errors import Unavailable
from cluster.limits import MIB
from cluster.memory import memory_budget

SPOOL_BYTES_MAX = 64 * MIB
"""The most memory that a copy of the database may use to track the keys that change while it is being made, if the
process has no memory limit. This is about a million keys, or a minute of writes at the highest rate."""

_ENTRY_BYTES = 128  # Python's memory overhead for each transaction, in addition to its keys

_encode = msgspec.msgpack.Encoder().encode
decode_keys = msgspec.msgpack.Decoder(list[bytes]).decode


class ChangedKeySpool:
    """A queue of the changed keys that one database copy has yet to reread. One thread adds keys, and another may take
    them."""

    def __init__(self) -> None:
        self._entries = deque[tuple[int, bytes]]()  # (LMDB transaction id, encoded keys that it changed)
        self._added_bytes = self._taken_bytes = 0
        self._bytes_max = memory_budget.bytes_for_budget_share(1 / 2, SPOOL_BYTES_MAX, min(SPOOL_BYTES_MAX, 4 * MIB))
        self.failure: Unavailable | None = None

    def add(self, transaction: int, keys: bytes) -> None:
        self._added_bytes += len(keys) + _ENTRY_BYTES
        if self._added_bytes - self._taken_bytes > self._bytes_max:
            self.failure = Unavailable("Overloaded", "the database changes faster than it can be copied")
        if self.failure is None:
            self._entries.append((transaction, keys))

    def take_keys(self, transaction: int, size: int) -> tuple[list[bytes], bool]:
        """Remove and return about `size` bytes of encoded keys from the transactions up to the visible `transaction`.

        The second result is whether no such keys remain. Raises the error in `failure` if the copy has failed.
        """
        if self.failure is not None:
            raise self.failure
        taken: list[bytes] = []
        entries, end = self._entries, self._taken_bytes + size
        while entries and entries[0][0] <= transaction:
            if self._taken_bytes >= end:
                return taken, False
            taken.append(keys := entries.popleft()[1])
            self._taken_bytes += len(keys) + _ENTRY_BYTES
        return taken, True


class ChangedKeySpools:
    """Distributes the keys that each commit changes to the queues of all running copies of one database."""

    def __init__(self) -> None:
        self.open: list[ChangedKeySpool] = []
        self._lock = threading.Lock()
        self._latest: tuple[int, Sequence[tuple[bytes, int]]] = 0, ()

    def record_transaction(self, transaction: int, changes: Sequence[tuple[bytes, int]]) -> None:
        """Record the keys in `changes` (`LmdbRows.changes`) for a transaction that is about to be committed."""
        with self._lock:
            self._latest = transaction, changes
            if self.open:
                self._add_latest_transaction(self.open)

    @contextmanager
    def open_spool(self) -> Iterator[ChangedKeySpool]:
        """Open a new queue of changed keys for the duration of the context. It receives the keys of all transactions
        that are not visible to readers yet."""
        with self._lock:
            self.open.append(spool := ChangedKeySpool())
            self._add_latest_transaction([spool])  # the latest transaction's commit may still be running
        try:
            yield spool
        finally:
            with self._lock:
                self.open.remove(spool)

    def fail_running_database_copies(self, error: Unavailable) -> None:
        """Make all running copies of the database fail with `error`."""
        with self._lock:
            self._latest = 0, ()
            for spool in self.open:
                spool.failure = error

    def _add_latest_transaction(self, spools: list[ChangedKeySpool]) -> None:
        transaction, changes = self._latest
        keys = _encode([key for key, _ in changes])
        for spool in spools:
            spool.add(transaction, keys)
