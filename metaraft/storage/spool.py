"""Notes the keys that commits change while the database is copied (`metaraft.snapshot.copier`).

* The keys of a transaction are noted before it becomes visible. So whoever sees a transaction finds its keys.
* A key that has not changed is harmless, and so a commit may fail after its keys were noted.
* A spool has a limit. Beyond the limit its copy fails, and no commit waits.
"""

import threading
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import msgspec

from cluster.errors import Unavailable
from cluster.limits import MIB
from cluster.memory import memory_budget

BYTES_MAX = 64 * MIB
"""The limit of a spool without a memory limit: about a million keys, or a minute at the highest rate."""

_ENTRY_BYTES = 128  # what Python needs beside the keys of a transaction

_encode = msgspec.msgpack.Encoder().encode
decode_keys = msgspec.msgpack.Decoder(list[bytes]).decode


class Spool:
    """The keys that one copy has yet to take. One thread adds, and another one may take."""

    def __init__(self) -> None:
        self._entries = deque[tuple[int, bytes]]()  # LMDB's number of a transaction, and its encoded keys
        self._added_bytes = self._taken_bytes = 0
        self._bytes_max = memory_budget.size(1 / 2, BYTES_MAX, min(BYTES_MAX, 4 * MIB))
        self.failure: Unavailable | None = None

    def add(self, transaction: int, keys: bytes) -> None:
        self._added_bytes += len(keys) + _ENTRY_BYTES
        if self._added_bytes - self._taken_bytes > self._bytes_max:
            self.failure = Unavailable("Overloaded", "the database changes faster than it can be copied")
        if self.failure is None:
            self._entries.append((transaction, keys))

    def take(self, transaction: int, size: int) -> tuple[list[bytes], bool]:
        """Remove about `size` bytes of encoded keys that have changed up to a visible transaction. Also returns whether
        these are all. Raises `failure`."""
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


class Spools:
    """The spools of one database."""

    def __init__(self) -> None:
        self.open: list[Spool] = []
        self._lock = threading.Lock()
        self._latest: tuple[int, Sequence[tuple[bytes, int]]] = 0, ()

    def note(self, transaction: int, changes: Sequence[tuple[bytes, int]]) -> None:
        """A transaction with these `LmdbRows.changes` is about to be committed."""
        with self._lock:
            self._latest = transaction, changes
            if self.open:
                self._add_latest(self.open)

    @contextmanager
    def spool(self) -> Iterator[Spool]:
        """A spool with the keys of all transactions that are not visible yet."""
        with self._lock:
            self.open.append(spool := Spool())
            self._add_latest([spool])  # its commit may still run
        try:
            yield spool
        finally:
            with self._lock:
                self.open.remove(spool)

    def fail(self, error: Unavailable) -> None:
        """End the running copies."""
        with self._lock:
            self._latest = 0, ()
            for spool in self.open:
                spool.failure = error

    def _add_latest(self, spools: list[Spool]) -> None:
        transaction, changes = self._latest
        keys = _encode([key for key, _ in changes])
        for spool in spools:
            spool.add(transaction, keys)
