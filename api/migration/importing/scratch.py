"""Tables of SQLite, for what grows with the number of keys."""

import contextlib
import sqlite3
import threading
from collections.abc import Iterator
from typing import Any, Self

from cluster.errors import Refused


class Tables:
    """A database for several threads. If it fails, the methods raise Refused (CannotRecord) with the text `failure`."""

    def __init__(self, database: sqlite3.Connection, failure: str) -> None:
        self._lock, self._database, self._failure = threading.Lock(), database, failure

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
                raise Refused("CannotRecord", f"{self._failure}: {error}") from error


class Scratch(Tables):
    """Tables in a temporary file. SQLite removes that file, also after a kill."""

    def __init__(self, *tables: str) -> None:
        failure = "the listing cannot be kept in a temporary file (TMPDIR)"
        super().__init__(sqlite3.connect("", check_same_thread=False), failure)
        for statement in ("PRAGMA journal_mode = OFF", "PRAGMA cache_size = -512", *tables):
            self.execute(statement)
