"""The keys and versions of a source bucket, as listed for one import pass.

Listings of other stores cannot be trusted. SeaweedFS 4.18, for example, lists objects out of order, and lists versions
with different ETags than HEAD returns. So the inventory merges the listing of versions with the listing of objects, and
sorts the result in a temporary file. Where a listing may be wrong, a HEAD request decides (`Inventory.refresh_key`).
"""

import contextlib
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

import msgspec

from api.client.s3 import S3Client, s3_path
from api.migration.importing import listing
from api.migration.importing.alignment import source_record_id
from api.migration.importing.hidden_keys import KEY_FILE, KEYS_PER_CALL_MAX, fetch_keys_on_drives
from api.migration.importing.listing import (
    NULL,
    Version,
    Versions,
    fetch_current_minio_version,
    head_version,
    is_minio,
    list_key_versions,
    list_objects,
    list_versions,
    list_versions_with_tags,
    order_oldest_first,
)
from api.migration.importing.report import Remark, ReportedItems
from api.migration.importing.scratch import TemporaryDatabase
from api.migration.importing.settings import Versioning, get_versioning
from api.migration.importing.workers import Workers
from api.protocols.s3.formats.replication import ACCEPTS_REPLICAS
from cluster.errors import Corrupt, Refused, TrilithError
from trilith._client.http import http_status_of

UNLISTED_VERSION_ID = ""
"""The placeholder version id of an object in a versioned bucket that appears in ListObjectsV2, but not in
ListObjectVersions."""

_PAGE_ROWS = 1000
_NOT_SUPPORTED = ("400", "405", "501")

_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder(Version).decode_lines


class AddedVersion(NamedTuple):
    """A change that added exactly one version, `version_id`, to a key that previously had the versions in `earlier`."""

    earlier: Versions
    version_id: str


class Inventory(TemporaryDatabase):
    """The keys of one source bucket, with their versions. Thread-safe.

    * `state` is the versioning state to copy.
    * `versioned` means that versions are read by their ids.
    * `notes` has a report line for each kind of data that the source did not reveal.
    * `hides_versions` means that the bucket may have versions that are not in the inventory.
    * `is_partial` means the same, except that a bucket is assumed to be unversioned if nothing indicates versions.
    * `damaged` lists the keys with versions that the source cannot read.

    All methods raise Refused (CannotRecord) if the temporary file cannot be written.
    """

    def __init__(self, client: S3Client, bucket: str, only: Mapping[str, AddedVersion | None] | None = None) -> None:
        """List the entire bucket, and raise the errors of the source if that fails.

        If `only` selects some keys of a MinIO bucket, nothing is listed until `read_selected_keys` is called.
        """
        super().__init__("CREATE TABLE keys (key TEXT PRIMARY KEY, versions TEXT) WITHOUT ROWID")
        self.only = only
        self.bucket = bucket
        self.notes: list[str] = []
        self.hides_versions = self.is_partial = False
        self.damaged = ReportedItems()
        self._count = 0
        self._is_ordered = True
        self._has_ids = False
        self._newest = ("", "")  # the date and key of the newest object
        self._list = list_versions
        try:
            if only is None:
                self._list_bucket(client)
            else:
                self.state: Versioning = get_versioning(client, bucket) or ""
                self.versioned, self.is_minio, self._list = bool(self.state), True, list_versions_with_tags
        except BaseException:
            self._database.close()
            raise

    def __iter__(self) -> Iterator[tuple[str, Versions]]:
        """Yield each key with its versions, in UTF-8 byte order."""
        last, query = "", "SELECT key, versions FROM keys WHERE key > ? ORDER BY key LIMIT ?"
        while True:
            rows = self.execute(query, last, _PAGE_ROWS)
            for key, lines in rows:
                yield key, order_oldest_first(_decode(lines))
            if len(rows) < _PAGE_ROWS:
                return
            last = rows[-1][0]

    @property
    def is_empty(self) -> bool:
        """Whether the source's listing of the bucket was empty."""
        return not self._count

    def refresh_key(self, client: S3Client, key: str, seen: Versions, copied: Container[str]) -> Versions:
        """List the versions of a key again, update the inventory, and return them. `seen` has the versions from the
        earlier listing.

        Each version is confirmed with HEAD, unless it is immutable and its record id is in `copied`. Raises Corrupt
        (BadListing) if HEAD does not find a version that the source still lists.
        """
        listed = tuple(one for one in self._list_versions_of_key(client, key) if not one.damage) or seen
        if not self.versioned:
            listed = listed[-1:] or (Version(key, NULL, ""),)
        found, gone = [], set()
        for version in listed:
            if version.marker or (version.version_id != NULL and source_record_id(version) in copied):
                found.append(version)
            elif (shown := self.head(client, key, version.version_id)) is not None:
                found.append(_apply_head_result(version, shown))
            elif version.size or not key.endswith("/"):  # stores with real folders may list a folder as a key
                gone.add(version)
        if gone and not gone.isdisjoint(self._list_versions_of_key(client, key)):
            raise Corrupt("BadListing", "the source lists this object, but returns 404 when it is read")
        self._replace_versions(key, found)
        return tuple(found)

    def head(self, client: S3Client, key: str, version_id: str) -> Version | None:
        """Look up a version with a HEAD request. Return None if the version does not exist."""
        is_current = version_id == UNLISTED_VERSION_ID or (version_id == NULL and not self.versioned)
        return head_version(client, self.bucket, key, None if is_current else version_id)

    def _list_bucket(self, client: S3Client) -> None:
        state = self._read_versioning(client)
        is_direct = isinstance(client, listing.DirectLister)
        from_minio = not is_direct and is_minio(client, self.bucket)
        self.is_minio = from_minio or is_direct
        if from_minio or (not is_direct and _is_trilith(client, self.bucket)):
            self._list = list_versions_with_tags
        appending = "UPDATE SET versions = versions || excluded.versions"
        try:
            self._add_versions(self._list(client, self.bucket), appending)
        except TrilithError as error:
            is_refused = self.is_empty and http_status_of(error) in ("403", *_NOT_SUPPORTED)
            is_dispensable = state == "" and not self._has_ids and _is_error_response(error)
            if is_direct or not (is_refused or is_dispensable):
                raise
            self._list = list_objects
            self.hides_versions = bool(state) or (state is None and http_status_of(error) == "403")
        if self.hides_versions:
            self.notes.append(
                Remark(
                    f"{self.bucket}: older versions, if any, cannot be copied, because the source refuses to list them"
                )
            )
        if self.hides_versions and state:
            # Leave versioning off for the bucket in this cluster. Otherwise, deleting an imported object would bring
            # back the earlier imported object that it replaced.
            self.notes.append(
                f"{self.bucket}: versioning: it is {state} at the source; enable it in this cluster after the migration"
            )
            state, self.is_partial = "", True
        self.state = state or ("Enabled" if self._has_ids else "")
        self.versioned = bool(self.state) and self._list is not list_objects
        if is_direct:
            return
        has_pages = self._count >= listing.PAGE_KEYS
        current = list_objects(client, self.bucket)
        if self.versioned:
            current = (replace(each, version_id=UNLISTED_VERSION_ID) for each in current)
        try:
            self._add_versions(current, "NOTHING")
        except TrilithError as error:
            if self._list is list_objects or not _is_error_response(error):
                raise
            self.notes.append(
                Remark(
                    f"{self.bucket}: ListObjectsV2 failed with {error.code}, so objects that appear only in that "
                    "listing are not copied"
                )
            )
        if self.hides_versions and not self.is_partial and self._newest_object_has_version_id(client):
            self.notes.append(
                f"{self.bucket}: versioning: objects at the source have version ids, "
                "but their versions cannot be listed"
            )
            self.is_partial = True
        if self.versioned and has_pages and (not self._is_ordered or client.server.startswith("SeaweedFS")):
            self._list_versions_per_key(client)
        if from_minio and not self.is_empty:
            self._add_keys_omitted_by_minio(client)

    def read_selected_keys(self, client: S3Client, workers: Workers) -> None:
        """Look up the keys that were selected at construction (`only`) at the source, in parallel. Raises the errors of
        the source."""
        keys = self.only or {}
        found = dict(workers.map(lambda stores, key: self._add_key(stores.source, key, keys[key]), keys))
        if keys and not any(found.values()):  # `is_empty` must describe the entire bucket, not just these keys
            page = client.get_xml(s3_path(self.bucket), {"versions": "", "max-keys": "1"})
            self._count = len(page.all("Version") + page.all("DeleteMarker"))

    def _add_key(self, client: S3Client, key: str, addition: AddedVersion | None = None) -> bool:
        """Look up one key in MinIO, store its versions in the inventory, and return whether it exists."""
        found = self._list_versions_of_key(client, key, addition)
        if not found and (shown := head_version(client, self.bucket, key)) is not None:
            found = (replace(shown, version_id=UNLISTED_VERSION_ID if self.versioned else NULL),)
        self._replace_versions(key, found)
        self._count += len(found)
        return bool(found)

    def _list_versions_of_key(self, client: S3Client, key: str, addition: AddedVersion | None = None) -> Versions:
        if self.only is not None and not key.endswith("/") and (addition or not self.versioned):
            current = fetch_current_minio_version(client, self.bucket, key)
            if current is None and not self.versioned:
                return ()
            if current is not None and current.tags is not None:  # only listed entries have tags and millisecond dates
                if not self.versioned:
                    return (current,)
                if addition and addition.version_id == current.version_id:
                    return (*addition.earlier, current)
        return list_key_versions(client, self.bucket, key, self._list)

    def _add_keys_omitted_by_minio(self, client: S3Client) -> None:
        """Add the keys that MinIO omits from its listings. If the search for them fails, add a line to `notes`."""
        try:
            for prefix in self._prefixes_to_search_for_omitted_keys():
                stored = fetch_keys_on_drives(client, self.bucket, prefix)
                if not stored and any(one.key != prefix for one in self._list(client, self.bucket, prefix)):
                    raise Corrupt(
                        "BadAnswer", "MinIO's admin call inspect-data did not return the keys that MinIO lists"
                    )
                for key in sorted(filter(self.is_key_hidden_by_minio, stored)):
                    # MinIO hides some stored keys from its listings. If the last path segment of such a key is a prefix
                    # of `xl.meta`, MinIO never lists it, whatever prefix is requested.
                    if not self._add_key(client, key) and KEY_FILE.startswith(key.rpartition("/")[2] or "/"):
                        self.damaged.add(f"{self.bucket}/{key}", "MinIO does not list the versions of this deleted key")
        except TrilithError as error:
            if not _is_error_response(error):
                raise
            # A MinIO server with the `fs` storage layout has neither the admin call `inspect-data` nor keys that its
            # listings hide.
            if http_status_of(error) != "501":
                self.hides_versions = self.is_partial = True
                self.notes.append(
                    f"{self.bucket}: if an object `a` exists, keys such as `a/b` may be missing, because MinIO does "
                    "not list them. The search for such keys needs the permission admin:InspectData, "
                    f"and failed with {error.code}"
                )

    def is_key_hidden_by_minio(self, key: str) -> bool:
        """Return whether a key is missing from the inventory because MinIO hides it. MinIO does not list a key if one
        of its parent folders has the same name as an object."""

        def is_listed(name: str) -> bool:
            return bool(self.execute("SELECT 1 FROM keys WHERE key = ?", name))

        return not is_listed(key) and any(is_listed(key[:at]) for at, letter in enumerate(key) if letter == "/")

    def _prefixes_to_search_for_omitted_keys(self) -> Iterator[str]:
        """Yield prefixes that together cover all keys that MinIO may omit from its listings. Each prefix matches at
        most `KEYS_PER_CALL_MAX` listed keys."""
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

    def _list_versions_per_key(self, client: S3Client) -> None:
        """List the versions of each known key with a separate request.

        A store that does not list in key order skips versions between two pages, but includes them in the listing of a
        single key. A key that appears in no listing remains unknown.
        """
        for key, seen in self:
            if len(found := list_key_versions(client, self.bucket, key)) >= len(seen) and found != seen:
                self._replace_versions(key, found)
        self.hides_versions = self.is_partial = True
        self.notes.append(
            f"{self.bucket}: versions of deleted objects may be missing, because the source can omit them from its "
            "listing"
        )

    def _replace_versions(self, key: str, versions: Sequence[Version]) -> None:
        with self._locked_connection() as database:
            database.execute("DELETE FROM keys WHERE key = ?", (key,))
            if versions:
                database.execute(
                    "INSERT INTO keys VALUES (?, ?)", (key, "".join(map(_to_json_line, reversed(versions))))
                )

    def _read_versioning(self, client: S3Client) -> Versioning | None:
        """Return the bucket's versioning state, or None if the source does not reveal it."""
        try:
            state = get_versioning(client, self.bucket)
        except TrilithError as error:
            if http_status_of(error) in _NOT_SUPPORTED or http_status_of(error) == "404":
                return ""
            if not _is_error_response(error):
                raise
            self.notes.append(
                Remark(f"{self.bucket}: versioning: the setting cannot be read at the source ({error.code})")
            )
            return None
        if state is None:
            raise Refused("NoSuchBucket", f"the source has no bucket {self.bucket!r}")
        return state

    def _newest_object_has_version_id(self, client: S3Client) -> bool:
        """Return whether the newest object has a version id, which proves that the bucket has versioning. HEAD returns
        the id even to an access key that may only read objects."""
        with contextlib.suppress(Refused):  # an unreadable object is reported later, when it is copied
            shown = head_version(client, self.bucket, key) if (key := self._newest[1]) else None
            return shown is not None and shown.version_id != NULL
        return False

    def _add_versions(self, versions: Iterable[Version], on_conflict: str) -> None:
        def rows() -> Iterator[tuple[str, str]]:
            last = ""
            for version in versions:
                if version.damage:
                    self.damaged.add(f"{self.bucket}/{version.key}", version.damage)
                    continue
                self._count += 1
                self._is_ordered, last = self._is_ordered and last <= version.key, version.key
                self._has_ids |= version.version_id != NULL
                if not version.key.endswith("/"):  # MinIO assigns no version id to a folder object
                    self._newest = max(self._newest, (version.modified, version.key))
                yield version.key, _to_json_line(version)

        with self._locked_connection() as database:
            # The SQL is safe, because callers pass only constants as `on_conflict`.
            database.executemany(f"INSERT INTO keys VALUES (?, ?) ON CONFLICT DO {on_conflict}", rows())  # noqa: S608


def _is_trilith(client: S3Client, bucket: str) -> bool:
    with contextlib.suppress(TrilithError):
        return ACCEPTS_REPLICAS in client.call_for_headers("HEAD", s3_path(bucket), repeatable=False)
    return False


def _is_error_response(error: TrilithError) -> bool:
    """Return whether an error came from a response of the source, which means that the source may still serve other
    requests."""
    return isinstance(error, Corrupt) or bool(http_status_of(error))


def _to_json_line(version: Version) -> str:
    return _encode(version).decode() + "\n"


def _apply_head_result(listed: Version, from_head: Version) -> Version:
    """Return a listed version with the ETag and size from a HEAD request. The ETag from the listing is kept in
    `listed_etag`, so that the version's id in the import record stays the same."""
    if listed.version_id == UNLISTED_VERSION_ID:
        return from_head
    if not listed.modified:
        return replace(from_head, version_id=listed.version_id)
    listed_etag = listed.etag if listed.listed_etag is None else listed.listed_etag
    return replace(listed, etag=from_head.etag, size=from_head.size, listed_etag=listed_etag)
