"""The import record, which maps each copied version in this cluster to its original at the source.

Each pair of endpoints has one SQLite file, `$XDG_STATE_HOME/trilith/imports/ID.db`. Losing the file or its last rows is
safe, because the listings of both stores still show what is missing. With the record, an import can also distinguish
its own copies from versions and settings that others stored, leave out what they have deleted, and resume an
unfinished upload. The file uses WAL mode, so a commit does not wait for the disk.
"""

import hashlib
import os
import sqlite3
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

from api.migration.importing.confirmations import CONFIRMATION_PREFIX, confirmation_id
from api.migration.importing.scratch import LockedDatabase
from cluster.disk import lock_file
from cluster.errors import Refused
from trilith._client.resume_state import state_folder

SCAN_ROWS = 1000
"""The number of rows that `ImportRecord.scan` reads at a time. It matches the number of keys in a page of a listing."""

_CONFIRMED_ITEM = "stored "
"""The beginning of the names under which the table `settings` confirms a bucket, a user or a similar item."""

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
    """A setting's value at the source, and the value that this cluster returned after the import had set it."""

    source: str
    copy: str


class ImportRecord(LockedDatabase):
    """The open SQLite file of an import record, locked for this process. Thread-safe."""

    def __init__(self, source: str, target: str, directory: Path | None = None) -> None:
        """Open and lock the record for a pair of endpoints.

        If `directory` is given, the record is stored in that folder of the target, and remains valid if the target's
        endpoint changes. Such a record keeps no confirmations, because a takeover ends before clients can delete
        anything. Raises Refused (ImportRunning) if another process holds the lock, and Refused (CannotRecord) if the
        file cannot be used.
        """
        self.keeps_confirmations = directory is None
        path = import_record_path(source, target) if directory is None else directory / "import.db"
        try:
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._lock_descriptor = lock_file(path.with_suffix(".lock"))
        except BlockingIOError:
            raise Refused(
                "ImportRunning", f"another process is already importing from {source}, and has locked {path}"
            ) from None
        except OSError as error:
            advice = "; set XDG_STATE_HOME to a folder that you can write to" * (directory is None)
            raise Refused(
                "CannotRecord", f"cannot write the import record in {path.parent} ({error.strerror}){advice}"
            ) from error
        try:
            super().__init__(
                sqlite3.connect(path, isolation_level=None, check_same_thread=False),
                f"cannot write the import record in {path.parent}",
            )
            self._database.executescript(_TABLES)
        except sqlite3.Error as error:
            os.close(self._lock_descriptor)
            raise Refused(
                "CannotRecord", f"the import record {path} cannot be used ({error}); remove it and try again"
            ) from error

    def __exit__(self, *_: object) -> None:
        with self._locked_connection() as database:
            database.close()
            os.close(self._lock_descriptor)

    def get_copies(self, bucket: str, key: str) -> dict[str, str]:
        """Return the recorded copies of a key, as a map from each copy's record id to its source's record id. The map
        also has the entries that list lost features (`lost_features_record_id`)."""
        query = "SELECT copy, source FROM copied WHERE bucket = ? AND key = ?"
        return dict(self.execute(query, bucket, key))

    def has_copies(self, bucket: str) -> bool:
        return bool(self.execute("SELECT 1 FROM copied WHERE bucket = ? LIMIT 1", bucket))

    def scan(self, bucket: str) -> Callable[[str], dict[str, str]]:
        """Return a faster variant of `get_copies` for one bucket, which must be called with keys in ascending order.

        The returned function reads `SCAN_ROWS` rows at a time, so it may miss rows that are added for later keys during
        the scan.
        """
        rows: dict[str, dict[str, str]] = {}
        last: str | None = ""  # all rows up to this key were read; None after the last row

        def copies(key: str) -> dict[str, str]:
            nonlocal rows, last
            if last is not None and key > last:
                query = "SELECT key, copy, source FROM copied WHERE bucket = ? AND key >= ? ORDER BY key LIMIT ?"
                found = self.execute(query, bucket, key, SCAN_ROWS)
                rows, last = {}, None
                if len(found) == SCAN_ROWS:  # the query's row limit may have cut off some rows of the last object key
                    last = max((each[0] for each in found if each[0] != found[-1][0]), default="")
                for each, copy, source in found:
                    rows.setdefault(each, {})[copy] = source
                if last is not None and key > last:
                    return self.get_copies(bucket, key)
            return rows.get(key, {})

        return copies

    def add(self, bucket: str, key: str, copies: Iterable[tuple[str, str]]) -> None:
        self.add_copies(bucket, [(key, copy, source) for copy, source in copies])

    def add_copies(self, bucket: str, copies: Iterable[tuple[str, str, str]]) -> None:
        """Record several copies in one commit. Each entry consists of the object key, the copy's record id and the
        source's record id."""
        with self._locked_connection() as database, database:
            database.execute("BEGIN")
            database.executemany(
                "INSERT OR REPLACE INTO copied VALUES (?, ?, ?, ?)", [(bucket, *one) for one in copies]
            )

    def remove(self, bucket: str, key: str, copy: str, source: str) -> None:
        """Remove the entry of a copy that was replaced or deleted. A new copy with the same record id has a different
        source, so its entry is kept."""
        statement = "DELETE FROM copied WHERE bucket = ? AND key = ? AND copy = ? AND source = ?"
        self.execute(statement, bucket, key, copy, source)

    def confirm_copies(self, bucket: str, copies: Iterable[tuple[str, str, str]]) -> None:
        """Record that copies exist in this cluster. Each entry consists of the object key, the source's record id, and
        the `tags_digest` of the copy."""
        if self.keeps_confirmations and (rows := [(key, confirmation_id(one), tags) for key, one, tags in copies]):
            self.add_copies(bucket, rows)

    def remove_confirmation(self, bucket: str, key: str, source: str) -> None:
        """Forget that a version has a copy, before the import deletes or replaces that copy."""
        statement = "DELETE FROM copied WHERE bucket = ? AND key = ? AND copy = ?"
        self.execute(statement, bucket, key, confirmation_id(source))

    def confirm_item(self, item: str, bucket: str = "") -> None:
        """Record that this cluster has an item of the source, such as `user ann`."""
        if self.keeps_confirmations and not self.is_confirmed(item, bucket):
            self.set_setting(bucket, _CONFIRMED_ITEM + item, CopiedSetting("", ""))

    def is_confirmed(self, item: str, bucket: str = "") -> bool:
        """Return whether this cluster once had an item of the source."""
        return self.get_setting(bucket, _CONFIRMED_ITEM + item) is not None

    def forget_confirmations_of_other_clusters(self, cluster_id: str) -> None:
        """Remove all confirmations if they are from another cluster that has used the same endpoint."""
        if not self.is_confirmed(item := f"cluster {cluster_id}"):
            self.execute("DELETE FROM copied WHERE copy GLOB ?", f"{CONFIRMATION_PREFIX}*")
            self.execute("DELETE FROM settings WHERE name GLOB ?", f"{_CONFIRMED_ITEM}*")
            self.confirm_item(item)

    def forget_bucket(self, bucket: str) -> None:
        """Remove the recorded copies and settings of a bucket that has been deleted in either store."""
        self.execute("DELETE FROM copied WHERE bucket = ?", bucket)
        self.execute("DELETE FROM settings WHERE bucket = ?", bucket)

    def get_setting(self, bucket: str, name: str) -> CopiedSetting | None:
        """Return the value that an import last gave to a bucket setting, or None."""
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

    @property
    def cluster_id(self) -> str:
        """The id of the cluster that has received all recorded copies, or an empty string if that is unknown."""
        return found.copy if (found := self.get_setting("", "cluster id")) else ""

    def record_cluster_id(self, cluster_id: str) -> None:
        """Record which cluster receives the copies. Different clusters may have used the same endpoint."""
        is_same = self.get_setting("", "cluster id") is None or self.cluster_id == cluster_id
        self.set_setting("", "cluster id", CopiedSetting("", cluster_id if is_same else ""))

    def get_upload_id(self, bucket: str, key: str, source: str) -> str | None:
        """Return the id of the unfinished multipart upload of a source version, or None."""
        query = "SELECT upload_id FROM uploads WHERE bucket = ? AND key = ? AND source = ?"
        found = self.execute(query, bucket, key, source)
        return str(found[0][0]) if found else None

    def set_upload_id(self, bucket: str, key: str, source: str, upload_id: str | None) -> None:
        """Record the id of a started multipart upload. None removes the entry."""
        if upload_id is None:
            statement = "DELETE FROM uploads WHERE bucket = ? AND key = ? AND source = ?"
            self.execute(statement, bucket, key, source)
        else:
            self.execute("INSERT OR REPLACE INTO uploads VALUES (?, ?, ?, ?)", bucket, key, source, upload_id)


def import_record_path(source: str, target: str) -> Path:
    """Return the default file of the import record for a pair of endpoints."""
    name = hashlib.sha256(f"{source}\n{target}".encode()).hexdigest()[:32]
    return import_records_folder() / f"{name}.db"


def import_records_folder() -> Path:
    """Return the default folder for import records."""
    return state_folder() / "imports"
