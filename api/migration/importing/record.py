"""The record of imports: which version in this cluster is a copy of which version at the source.

Each pair of endpoints has one SQLite file, `$XDG_STATE_HOME/trilith/imports/ID.db`. Losing the file or its last rows is
safe, because the listings of both stores still show what is missing. With the record, an import can also distinguish
its copies from versions and settings that others stored, and resume an unfinished upload. The file uses WAL mode, so a
commit does not wait for the disk.
"""

import hashlib
import os
import sqlite3
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

from api.client.resume_state import state_folder
from api.migration.importing.scratch import Tables
from cluster.disk import lock_file
from cluster.errors import Refused

SCAN_ROWS = 1000
"""Rows that `Record.scan` reads at a time. A page of a listing has as many keys."""

_TABLES = """
    PRAGMA locking_mode = EXCLUSIVE; -- saves four system calls in each commit
    PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA cache_size = -512;
    CREATE TABLE IF NOT EXISTS copied (
        bucket TEXT, key TEXT, copy TEXT, source TEXT, PRIMARY KEY (bucket, key, copy)
    ) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS uploads (
        bucket TEXT, key TEXT, source TEXT, upload_id TEXT, PRIMARY KEY (bucket, key, source)
    ) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS settings (
        bucket TEXT, name TEXT, source TEXT, copy TEXT, PRIMARY KEY (bucket, name)
    ) WITHOUT ROWID;
"""


@dataclass(frozen=True, slots=True)
class CopiedSetting:
    """The value of a setting at the source, and the one that this cluster showed after it was set."""

    source: str
    copy: str


class Record(Tables):
    """The open file, locked for this process. Thread-safe."""

    def __init__(self, source: str, target: str, place: Path | None = None) -> None:
        """`place` is a folder that belongs to the target, whose endpoint may then change. Raises
        Refused (ImportRunning, CannotRecord)."""
        name = hashlib.sha256(f"{source}\n{target}".encode()).hexdigest()[:32]
        path = folder() / f"{name}.db" if place is None else place / "import.db"
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        try:
            self._lock_descriptor = lock_file(path.with_suffix(".lock"))
        except BlockingIOError:
            raise Refused("ImportRunning", f"another process imports from {source}; it holds {path}") from None
        try:
            super().__init__(
                sqlite3.connect(path, isolation_level=None, check_same_thread=False), f"{path.parent} cannot be written"
            )
            self._database.executescript(_TABLES)
        except sqlite3.Error as error:
            os.close(self._lock_descriptor)
            raise Refused("CannotRecord", f"{path} cannot be used ({error}); remove it and try again") from error

    def __exit__(self, *_: object) -> None:
        with self._using() as database:
            database.close()
            os.close(self._lock_descriptor)

    def copies(self, bucket: str, key: str) -> dict[str, str]:
        """Map the mark of each copy of a key to the mark of its source. See also `mark_of_losses`."""
        query = "SELECT copy, source FROM copied WHERE bucket = ? AND key = ?"
        return dict(self.execute(query, bucket, key))

    def scan(self, bucket: str) -> Callable[[str], dict[str, str]]:
        """Return a function like `copies` that must be called with keys in ascending order.

        The function reads `SCAN_ROWS` rows at a time, so it may miss rows that are added for later keys during the
        scan.
        """
        rows: dict[str, dict[str, str]] = {}
        last: str | None = ""  # all rows up to this key were read; None after the last row

        def copies(key: str) -> dict[str, str]:
            nonlocal rows, last
            if last is not None and key > last:
                query = "SELECT key, copy, source FROM copied WHERE bucket = ? AND key >= ? ORDER BY key LIMIT ?"
                found = self.execute(query, bucket, key, SCAN_ROWS)
                rows, last = {}, None
                if len(found) == SCAN_ROWS:  # rows of the last key may be missing
                    last = max((each[0] for each in found if each[0] != found[-1][0]), default="")
                for each, copy, source in found:
                    rows.setdefault(each, {})[copy] = source
                if last is not None and key > last:
                    return self.copies(bucket, key)
            return rows.get(key, {})

        return copies

    def add(self, bucket: str, key: str, copies: Iterable[tuple[str, str]]) -> None:
        self.add_all(bucket, [(key, copy, source) for copy, source in copies])

    def add_all(self, bucket: str, copies: Iterable[tuple[str, str, str]]) -> None:
        """Add copies with their keys, in one commit."""
        with self._using() as database, database:
            database.execute("BEGIN")
            database.executemany(
                "INSERT OR REPLACE INTO copied VALUES (?, ?, ?, ?)", [(bucket, *one) for one in copies]
            )

    def remove(self, bucket: str, key: str, copy: str, source: str) -> None:
        """Forget a copy that was replaced or deleted. A new copy with the same mark has another source, and stays."""
        statement = "DELETE FROM copied WHERE bucket = ? AND key = ? AND copy = ? AND source = ?"
        self.execute(statement, bucket, key, copy, source)

    def forget(self, bucket: str) -> None:
        """Forget the copies and settings of a bucket that no longer exists."""
        self.execute("DELETE FROM copied WHERE bucket = ?", bucket)
        self.execute("DELETE FROM settings WHERE bucket = ?", bucket)

    def setting(self, bucket: str, name: str) -> CopiedSetting | None:
        """The value that an import last gave to a setting, if any."""
        query = "SELECT source, copy FROM settings WHERE bucket = ? AND name = ?"
        found = self.execute(query, bucket, name)
        return CopiedSetting(*found[0]) if found else None

    def set_setting(self, bucket: str, name: str, copied: CopiedSetting | None) -> None:
        """Record the value that an import gave to a setting. None removes the record."""
        if copied is None:
            self.execute("DELETE FROM settings WHERE bucket = ? AND name = ?", bucket, name)
        else:
            row = (bucket, name, copied.source, copied.copy)
            self.execute("INSERT OR REPLACE INTO settings VALUES (?, ?, ?, ?)", *row)

    def upload(self, bucket: str, key: str, source: str) -> str | None:
        """The id of the unfinished upload of a version."""
        query = "SELECT upload_id FROM uploads WHERE bucket = ? AND key = ? AND source = ?"
        found = self.execute(query, bucket, key, source)
        return str(found[0][0]) if found else None

    def set_upload(self, bucket: str, key: str, source: str, upload_id: str | None) -> None:
        """Store the id of an upload that has begun, or forget it."""
        if upload_id is None:
            statement = "DELETE FROM uploads WHERE bucket = ? AND key = ? AND source = ?"
            self.execute(statement, bucket, key, source)
        else:
            self.execute("INSERT OR REPLACE INTO uploads VALUES (?, ?, ?, ?)", bucket, key, source, upload_id)


def folder() -> Path:
    """The folder of all records."""
    return state_folder() / "imports"
