"""SQLite tables for import data that grows with the number of keys, and therefore must not be kept in memory."""

import contextlib
import sqlite3
import threading
from collections.abc import Iterator
from typing import Any, Self

from cluster.errors import Refused


class LockedDatabase:
    """A thread-safe wrapper around an SQLite database. On an SQLite error, the methods raise Refused (CannotRecord)
    with a message that starts with `failure`."""

    def __init__(self, database: sqlite3.Connection, failure: str) -> None:
        self._lock, self._database, self._failure = threading.Lock(), database, failure

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._database.close()

    def execute(self, statement: str, *values: object) -> list[Any]:
        """Execute an SQL statement, and return all its rows."""
        with self._locked_connection() as database:
            return database.execute(statement, values).fetchall()

    @contextlib.contextmanager
    def _locked_connection(self) -> Iterator[sqlite3.Connection]:
        with self._lock:
            try:
                yield self._database
            except sqlite3.Error as error:
                raise Refused("CannotRecord", f"{self._failure}: {error}") from error


class TemporaryDatabase(LockedDatabase):
    """SQLite tables in a temporary file. SQLite removes the file even if the process is killed."""

    def __init__(self, *tables: str) -> None:
        failure = "cannot store the listing in a temporary file (see TMPDIR)"
        super().__init__(sqlite3.connect("", check_same_thread=False), failure)
        for statement in ("PRAGMA journal_mode = OFF", "PRAGMA cache_size = -512", *tables):
            self.execute(statement)
