"""What a bucket has at the source, during one pass.

Listings of other stores cannot be trusted. SeaweedFS 4.18, for example, lists objects out of order, and lists versions
with other ETags than HEAD returns. So the inventory joins the listings of versions and of objects, and sorts them in a
temporary file. Where a listing is in doubt, HEAD decides (`Inventory.look_up`).
"""

import contextlib
import sqlite3
import threading
from collections.abc import Container, Iterable, Iterator
from dataclasses import replace
from typing import Self

import msgspec

from api.cli.importing.alignment import mark_of_source
from api.cli.importing.listing import NULL, Version, Versions, head, list_objects, list_versions, versions_of
from api.cli.importing.settings import Versioning, versioning
from api.client.http import status_of
from api.client.s3 import S3Client
from cluster.errors import Corrupt, Refused, Unavailable

UNLISTED = ""
"""The version id of an object in a versioned bucket that only the listing of objects shows."""

_ROWS = 1000
_NOT_SUPPORTED = ("400", "405", "501")

_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder(Version).decode_lines


class Inventory:
    """The keys of one bucket with their versions. Thread-safe. All methods may raise Refused (CannotRecord).

    `state` is the bucket's versioning. `versioned` means that its versions are read by their ids. `notes` names what
    the source did not show. `hides_versions` means that the bucket may have versions that are not in the inventory.
    """

    def __init__(self, client: S3Client, bucket: str) -> None:
        """List the bucket. Raises the errors of the source."""
        self.bucket = bucket
        self.notes: list[str] = []
        self.hides_versions = False
        self.is_empty = True
        self._has_ids = False
        self._list = list_versions
        self._lock = threading.Lock()
        self._database = sqlite3.connect("", check_same_thread=False)  # SQLite removes the file, also after a kill
        try:
            self._fill(client)
        except BaseException:
            self._database.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._database.close()

    def __iter__(self) -> Iterator[tuple[str, Versions]]:
        """Each key with its versions, sorted by UTF-8 bytes."""
        last, query = "", "SELECT key, versions FROM keys WHERE key > ? ORDER BY key LIMIT ?"
        while True:
            with self._using() as database:
                rows = database.execute(query, (last, _ROWS)).fetchall()
            for key, lines in rows:
                unique: dict[str, Version] = {}
                for version in _decode(lines):
                    unique.setdefault(version.version_id, version)
                yield key, tuple(unique.values())[::-1]
            if len(rows) < _ROWS:
                return
            last = rows[-1][0]

    def look_up(self, client: S3Client, key: str, seen: Versions, copied: Container[str]) -> Versions:
        """Ask the source again for the versions of a key, which were `seen` earlier, and correct the inventory.

        HEAD confirms each version, except for those that cannot change and whose marks are in `copied`.
        """
        listed = versions_of(client, self.bucket, key, self._list) or seen
        if not self.versioned:
            listed = listed[-1:] or (Version(key, NULL, ""),)
        found = []
        for version in listed:
            if version.marker or (version.version_id != NULL and mark_of_source(version) in copied):
                found.append(version)
            elif (shown := self.head(client, key, version.version_id)) is not None:
                found.append(_corrected(version, shown))
        with self._using() as database:
            database.execute("DELETE FROM keys WHERE key = ?", (key,))
            if found:
                database.execute("INSERT INTO keys VALUES (?, ?)", (key, "".join(map(_line, reversed(found)))))
        return tuple(found)

    def head(self, client: S3Client, key: str, version_id: str) -> Version | None:
        """A version as HEAD shows it, None if it is gone."""
        is_current = version_id == UNLISTED or (version_id == NULL and not self.versioned)
        return head(client, self.bucket, key, None if is_current else version_id)

    def _fill(self, client: S3Client) -> None:
        with self._using() as database:
            database.execute("PRAGMA journal_mode = OFF")
            database.execute("CREATE TABLE keys (key TEXT PRIMARY KEY, versions TEXT) WITHOUT ROWID")
        state = self._read_state(client)
        appending = "UPDATE SET versions = versions || excluded.versions"
        try:
            self._add(list_versions(client, self.bucket), appending)
        except Refused as error:
            if not self.is_empty or status_of(error) not in ("403", *_NOT_SUPPORTED):
                raise
            self._list = list_objects
            self.hides_versions = bool(state) or (state is None and status_of(error) == "403")
        if self.hides_versions:
            self.notes.append(f"{self.bucket}: older versions, if there are any: the source refuses to list them")
        self.state: Versioning = state or ("Enabled" if self._has_ids else "")
        self.versioned = bool(self.state) and self._list is list_versions
        current = list_objects(client, self.bucket)
        try:
            self._add(
                (replace(each, version_id=UNLISTED) for each in current) if self.versioned else current, "NOTHING"
            )
        except Refused as error:
            if self._list is list_objects or status_of(error) not in ("403", *_NOT_SUPPORTED):
                raise

    def _read_state(self, client: S3Client) -> Versioning | None:
        """The state of versioning, None if the source does not show it."""
        try:
            state = versioning(client, self.bucket)
        except (Refused, Unavailable, Corrupt) as error:
            if status_of(error) in _NOT_SUPPORTED or status_of(error) == "404":
                return ""
            if isinstance(error, Unavailable) and not status_of(error):
                raise
            self.notes.append(f"{self.bucket}: versioning: it cannot be read at the source ({error.code})")
            return None
        if state is None:
            raise Refused("NoSuchBucket", f"the source has no bucket {self.bucket!r}")
        return state

    def _add(self, versions: Iterable[Version], on_conflict: str) -> None:
        def rows() -> Iterator[tuple[str, str]]:
            for version in versions:
                self.is_empty = False
                self._has_ids |= version.version_id != NULL
                yield version.key, _line(version)

        with self._using() as database:
            database.executemany(f"INSERT INTO keys VALUES (?, ?) ON CONFLICT DO {on_conflict}", rows())  # noqa: S608 - constants

    @contextlib.contextmanager
    def _using(self) -> Iterator[sqlite3.Connection]:
        with self._lock:
            try:
                yield self._database
            except sqlite3.Error as error:
                message = f"the listing cannot be kept in a temporary file (TMPDIR): {error}"
                raise Refused("CannotRecord", message) from error


def _line(version: Version) -> str:
    return _encode(version).decode() + "\n"


def _corrected(listed: Version, shown: Version) -> Version:
    """A listed version with the ETag and size that HEAD shows. Its mark stays that of the listing, if there was one."""
    if listed.version_id == UNLISTED:
        return shown
    if not listed.modified:
        return replace(shown, version_id=listed.version_id)
    listed_etag = listed.etag if listed.listed_etag is None else listed.listed_etag
    return replace(listed, etag=shown.etag, size=shown.size, listed_etag=listed_etag)
