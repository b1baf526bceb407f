"""Makes a sequence of commands revocable.

Checking all commands before the first write would not do, because each must see the effects of those before it: two of
them may share a chunk, a key or the last room under a quota.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from metaraft.rows.schema import Rows
from metaraft.state.counters import Counters


class UndoLog:
    """`Rows` that remember the former value of each row that is written."""

    def __init__(self, rows: Rows) -> None:
        self._rows = rows
        self._former: dict[bytes, bytes | None] = {}
        self.is_undone = False

    def get(self, key: bytes) -> bytes | None:
        return self._rows.get(key)

    def first(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        return self._rows.first(start, stop)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self._rows.scan(start, stop)

    def put(self, key: bytes, value: bytes) -> None:
        self._remember(key)
        self._rows.put(key, value)

    def insert(self, key: bytes, value: bytes) -> None:
        self._former.setdefault(key, None)
        self._rows.insert(key, value)

    def delete(self, key: bytes) -> None:
        self._remember(key)
        self._rows.delete(key)

    def undo(self) -> None:
        """Give each written row its former value."""
        for key, value in self._former.items():
            if value is not None:
                self._rows.put(key, value)
            elif self._rows.get(key) is not None:
                self._rows.delete(key)
        self.is_undone = True

    def _remember(self, key: bytes) -> None:
        if key not in self._former:
            self._former[key] = self._rows.get(key)


@contextmanager
def revocable(counters: Counters) -> Iterator[UndoLog]:
    """Log the writes inside. If they end with `undo`, the rows and the counters are as before."""
    counters.flush()  # so that an undo can load the counters from the restored rows
    rows = counters.rows
    counters.rows = log = UndoLog(rows)
    try:
        yield log
    finally:
        counters.rows = rows
    if log.is_undone:
        counters.load()
