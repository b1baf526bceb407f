"""What a bucket has at the source, during one pass.

Listings of other stores cannot be trusted. SeaweedFS 4.18, for example, lists objects out of order, and lists versions
with other ETags than HEAD returns. So the inventory joins the listings of versions and of objects, and sorts them in a
temporary file. Where a listing may be wrong, HEAD decides (`Inventory.look_up`).
"""

import contextlib
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

import msgspec

from api.client.http import status_of
from api.client.s3 import S3Client, path_of
from api.migration.importing import listing
from api.migration.importing.alignment import mark_of_source
from api.migration.importing.hidden_keys import KEY_FILE, KEYS_PER_CALL_MAX, stored_keys
from api.migration.importing.listing import (
    NULL,
    Version,
    Versions,
    current_in_minio,
    head,
    is_minio,
    list_details,
    list_objects,
    list_versions,
    oldest_first,
    versions_of,
)
from api.migration.importing.report import Names
from api.migration.importing.scratch import Scratch
from api.migration.importing.settings import Versioning, versioning
from api.migration.importing.workers import Workers
from api.protocols.s3.formats.replication import ACCEPTS_REPLICAS
from cluster.errors import Corrupt, Refused, TrilithError

UNLISTED = ""
"""The version id of an object in a versioned bucket that only the listing of objects shows."""

_ROWS = 1000
_NOT_SUPPORTED = ("400", "405", "501")

_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder(Version).decode_lines


class Addition(NamedTuple):
    """The only change of a key since it had the `earlier` versions is a new version with this id."""

    earlier: Versions
    version_id: str


class Inventory(Scratch):
    """The keys of one bucket with their versions. Thread-safe. All methods may raise Refused (CannotRecord).

    `state` is the versioning to copy. `versioned` means that its versions are read by their ids. `notes` names what
    the source did not show. `hides_versions` means that the bucket may have versions that are not in the inventory.
    `is_partial` means the same, except that a bucket counts as unversioned if nothing shows that it has versions.
    `damaged` names the keys with versions that the source cannot read.
    """

    def __init__(self, client: S3Client, bucket: str, only: Mapping[str, Addition | None] | None = None) -> None:
        """List the whole bucket. If `only` names some keys of a MinIO, nothing is listed until `read_keys`. Raises the
        errors of the source."""
        super().__init__("CREATE TABLE keys (key TEXT PRIMARY KEY, versions TEXT) WITHOUT ROWID")
        self.only = only
        self.bucket = bucket
        self.notes: list[str] = []
        self.hides_versions = self.is_partial = False
        self.damaged = Names()
        self._count = 0
        self._is_ordered = True
        self._has_ids = False
        self._newest = ("", "")  # the date and the key of an object
        self._list = list_versions
        try:
            if only is None:
                self._fill(client)
            else:
                self.state: Versioning = versioning(client, bucket) or ""
                self.versioned, self.is_minio, self._list = bool(self.state), True, list_details
        except BaseException:
            self._database.close()
            raise

    def __iter__(self) -> Iterator[tuple[str, Versions]]:
        """Each key with its versions, sorted by UTF-8 bytes."""
        last, query = "", "SELECT key, versions FROM keys WHERE key > ? ORDER BY key LIMIT ?"
        while True:
            rows = self.execute(query, last, _ROWS)
            for key, lines in rows:
                yield key, oldest_first(_decode(lines))
            if len(rows) < _ROWS:
                return
            last = rows[-1][0]

    @property
    def is_empty(self) -> bool:
        """Whether the source has listed nothing."""
        return not self._count

    def look_up(self, client: S3Client, key: str, seen: Versions, copied: Container[str]) -> Versions:
        """Ask the source again for the versions of a key, which were `seen` earlier, and correct the inventory.

        HEAD confirms each version, except for those that cannot change and whose marks are in `copied`. Raises
        Corrupt (BadListing) for a version that HEAD does not find although the source goes on listing it.
        """
        listed = tuple(one for one in self._list_key(client, key) if not one.damage) or seen
        if not self.versioned:
            listed = listed[-1:] or (Version(key, NULL, ""),)
        found, gone = [], set()
        for version in listed:
            if version.marker or (version.version_id != NULL and mark_of_source(version) in copied):
                found.append(version)
            elif (shown := self.head(client, key, version.version_id)) is not None:
                found.append(_corrected(version, shown))
            elif version.size or not key.endswith("/"):  # a store with real folders may list one that is no object
                gone.add(version)
        if gone and not gone.isdisjoint(self._list_key(client, key)):
            raise Corrupt("BadListing", "the source lists it, but answers 404 when it is read")
        self._replace(key, found)
        return tuple(found)

    def head(self, client: S3Client, key: str, version_id: str) -> Version | None:
        """A version as HEAD shows it, None if it is gone."""
        is_current = version_id == UNLISTED or (version_id == NULL and not self.versioned)
        return head(client, self.bucket, key, None if is_current else version_id)

    def _fill(self, client: S3Client) -> None:
        state = self._read_state(client)
        is_direct = isinstance(client, listing.ListsItself)
        from_minio = not is_direct and is_minio(client, self.bucket)
        self.is_minio = from_minio or is_direct
        if from_minio or (not is_direct and _is_trilith(client, self.bucket)):
            self._list = list_details
        appending = "UPDATE SET versions = versions || excluded.versions"
        try:
            self._add(self._list(client, self.bucket), appending)
        except TrilithError as error:
            is_refused = self.is_empty and status_of(error) in ("403", *_NOT_SUPPORTED)
            is_dispensable = state == "" and not self._has_ids and _is_answer(error)
            if is_direct or not (is_refused or is_dispensable):
                raise
            self._list = list_objects
            self.hides_versions = bool(state) or (state is None and status_of(error) == "403")
        if self.hides_versions:
            self.notes.append(f"{self.bucket}: older versions, if there are any: the source refuses to list them")
        if self.hides_versions and state:
            # With versioning here, deleting a copy would bring back the copy that it replaced.
            self.notes.append(f"{self.bucket}: versioning: it is {state} at the source; enable it after the move")
            state, self.is_partial = "", True
        self.state = state or ("Enabled" if self._has_ids else "")
        self.versioned = bool(self.state) and self._list is not list_objects
        if is_direct:
            return
        has_pages = self._count >= listing.PAGE_KEYS
        current = list_objects(client, self.bucket)
        if self.versioned:
            current = (replace(each, version_id=UNLISTED) for each in current)
        try:
            self._add(current, "NOTHING")
        except TrilithError as error:
            if self._list is list_objects or not _is_answer(error):
                raise
            self.notes.append(f"{self.bucket}: objects that only ListObjectsV2 shows: it fails with {error.code}")
        if self.hides_versions and not self.is_partial and self._newest_has_id(client):
            self.notes.append(f"{self.bucket}: versioning: objects at the source have version ids")
            self.is_partial = True
        if self.versioned and has_pages and (not self._is_ordered or client.server.startswith("SeaweedFS")):
            self._list_each_key(client)
        if from_minio and not self.is_empty:
            self._add_hidden(client)

    def read_keys(self, client: S3Client, workers: Workers) -> None:
        """Ask for the keys in `only`, several at a time. Raises the errors of the source."""
        keys = self.only or {}
        found = dict(workers.map(lambda stores, key: self._add_key(stores.source, key, keys[key]), keys))
        if keys and not any(found.values()):  # `is_empty` is about the whole bucket
            page = client.document(path_of(self.bucket), {"versions": "", "max-keys": "1"})
            self._count = len(page.all("Version") + page.all("DeleteMarker"))

    def _add_key(self, client: S3Client, key: str, addition: Addition | None = None) -> bool:
        """Ask MinIO for one key, and return whether it exists."""
        found = self._list_key(client, key, addition)
        if not found and (shown := head(client, self.bucket, key)) is not None:
            found = (replace(shown, version_id=UNLISTED if self.versioned else NULL),)
        self._replace(key, found)
        self._count += len(found)
        return bool(found)

    def _list_key(self, client: S3Client, key: str, addition: Addition | None = None) -> Versions:
        if self.only is not None and not key.endswith("/") and (addition or not self.versioned):
            current = current_in_minio(client, self.bucket, key)
            if current is None and not self.versioned:
                return ()
            if current is not None and current.tags is not None:  # HEAD alone shows no milliseconds
                if not self.versioned:
                    return (current,)
                if addition and addition.version_id == current.version_id:
                    return (*addition.earlier, current)
        return versions_of(client, self.bucket, key, self._list)

    def _add_hidden(self, client: S3Client) -> None:
        """Add the keys that MinIO's listings leave out, or note that they cannot be found."""
        try:
            for prefix in self._prefixes():
                stored = stored_keys(client, self.bucket, prefix)
                if not stored and any(one.key != prefix for one in self._list(client, self.bucket, prefix)):
                    raise Corrupt("BadAnswer", "inspect-data does not show the listed keys")
                for key in sorted(filter(self.is_hidden, stored)):
                    # No prefix lists a hidden key whose name is the beginning of `xl.meta`.
                    if not self._add_key(client, key) and KEY_FILE.startswith(key.rpartition("/")[2] or "/"):
                        self.damaged.add(f"{self.bucket}/{key}", "MinIO does not list the versions of this deleted key")
        except TrilithError as error:
            if not _is_answer(error):
                raise
            if status_of(error) != "501":  # the layout of plain files lacks the call, and cannot have such keys
                self.hides_versions = self.is_partial = True
                self.notes.append(
                    f"{self.bucket}: keys such as a/b below an object a, if there are any: MinIO does not list them, "
                    f"and the search for them, which needs the right admin:InspectData, fails with {error.code}"
                )

    def is_hidden(self, key: str) -> bool:
        """Whether the inventory lacks a key that MinIO would not list, because an object has the name of its folder."""

        def is_listed(name: str) -> bool:
            return bool(self.execute("SELECT 1 FROM keys WHERE key = ?", name))

        return not is_listed(key) and any(is_listed(key[:at]) for at, letter in enumerate(key) if letter == "/")

    def _prefixes(self) -> Iterator[str]:
        """Prefixes of at most `KEYS_PER_CALL_MAX` listed keys each, which together cover all that listed keys hide."""
        query = "SELECT key FROM keys WHERE key >= ? ORDER BY key LIMIT 1 OFFSET ?"
        waiting = [""]
        while waiting:
            prefix = waiting.pop()
            if not any(key.startswith(prefix) for (key,) in self.execute(query, prefix, KEYS_PER_CALL_MAX)):
                yield prefix
                continue
            longer, start = set(), prefix
            while (rows := self.execute(query, start, 0)) and (key := rows[0][0]).startswith(prefix):
                longer.add(f"{key}/"[: len(prefix) + 1])
                start = f"{key}\1" if key == prefix else max(f"{key}\1", f"{key[: len(prefix) + 1]}\U0010ffff")
            waiting += (each for each in longer if not each.endswith("//"))

    def _list_each_key(self, client: S3Client) -> None:
        """List each key separately. A store that does not list in key order skips versions between two pages, but
        shows them in the listing of a single key. A key that no listing shows stays unknown."""
        for key, seen in self:
            if len(found := versions_of(client, self.bucket, key)) >= len(seen) and found != seen:
                self._replace(key, found)
        self.hides_versions = self.is_partial = True
        self.notes.append(f"{self.bucket}: versions of deleted objects, if the source leaves them out of its listing")

    def _replace(self, key: str, versions: Sequence[Version]) -> None:
        with self._using() as database:
            database.execute("DELETE FROM keys WHERE key = ?", (key,))
            if versions:
                database.execute("INSERT INTO keys VALUES (?, ?)", (key, "".join(map(_line, reversed(versions)))))

    def _read_state(self, client: S3Client) -> Versioning | None:
        """The state of versioning, None if the source does not show it."""
        try:
            state = versioning(client, self.bucket)
        except TrilithError as error:
            if status_of(error) in _NOT_SUPPORTED or status_of(error) == "404":
                return ""
            if not _is_answer(error):
                raise
            self.notes.append(f"{self.bucket}: versioning: it cannot be read at the source ({error.code})")
            return None
        if state is None:
            raise Refused("NoSuchBucket", f"the source has no bucket {self.bucket!r}")
        return state

    def _newest_has_id(self, client: S3Client) -> bool:
        """Whether the newest object has a version id, which proves versioning. HEAD shows the id even to a key that may
        only read objects."""
        with contextlib.suppress(Refused):  # the copy reports an object that cannot be read
            shown = head(client, self.bucket, key) if (key := self._newest[1]) else None
            return shown is not None and shown.version_id != NULL
        return False

    def _add(self, versions: Iterable[Version], on_conflict: str) -> None:
        def rows() -> Iterator[tuple[str, str]]:
            last = ""
            for version in versions:
                if version.damage:
                    self.damaged.add(f"{self.bucket}/{version.key}", version.damage)
                    continue
                self._count += 1
                self._is_ordered, last = self._is_ordered and last <= version.key, version.key
                self._has_ids |= version.version_id != NULL
                if not version.key.endswith("/"):  # MinIO gives a folder no id
                    self._newest = max(self._newest, (version.modified, version.key))
                yield version.key, _line(version)

        with self._using() as database:
            database.executemany(f"INSERT INTO keys VALUES (?, ?) ON CONFLICT DO {on_conflict}", rows())  # noqa: S608 - constants


def _is_trilith(client: S3Client, bucket: str) -> bool:
    with contextlib.suppress(TrilithError):
        return ACCEPTS_REPLICAS in client.headers("HEAD", path_of(bucket), repeatable=False)
    return False


def _is_answer(error: TrilithError) -> bool:
    """Whether the source has responded, so that it may still serve other requests."""
    return isinstance(error, Corrupt) or bool(status_of(error))


def _line(version: Version) -> str:
    return _encode(version).decode() + "\n"


def _corrected(listed: Version, shown: Version) -> Version:
    """A listed version with the ETag and size that HEAD shows. It keeps the mark from its listing, if it has one."""
    if listed.version_id == UNLISTED:
        return shown
    if not listed.modified:
        return replace(shown, version_id=listed.version_id)
    listed_etag = listed.etag if listed.listed_etag is None else listed.listed_etag
    return replace(listed, etag=shown.etag, size=shown.size, listed_etag=listed_etag)
