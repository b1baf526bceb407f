"""Tables in a temporary file, for what grows with the number of keys."""

import contextlib
import sqlite3
import threading
from collections.abc import Iterator
from typing import Any, Self

from cluster.errors import Refused


class Scratch:
    """A temporary database. Thread-safe. All methods may raise Refused (CannotRecord)."""

    def __init__(self, *tables: str) -> None:
        self._lock = threading.Lock()
        self._database = sqlite3.connect("", check_same_thread=False)  # SQLite removes the file, also after a kill
        for statement in ("PRAGMA journal_mode = OFF", "PRAGMA cache_size = -512", *tables):
            self.execute(statement)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._database.close()

    def execute(self, statement: str, *values: object) -> list[Any]:
        """The rows of one statement."""
        with self._using() as database:
            return database.execute(statement, values).fetchall()

    @contextlib.contextmanager
    def _using(self) -> Iterator[sqlite3.Connection]:
        with self._lock:
            try:
                yield self._database
            except sqlite3.Error as error:
                message = f"the listing cannot be kept in a temporary file (TMPDIR): {error}"
                raise Refused("CannotRecord", message) from error
