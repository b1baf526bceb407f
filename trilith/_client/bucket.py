"""`trilith.Bucket`: the objects, links, snapshots and change feed of one bucket."""

import os
import stat
import time
from collections.abc import Iterator, Mapping
from datetime import datetime, timedelta
from math import ceil
from pathlib import Path
from types import NoneType
from typing import Any, Literal
from urllib.parse import quote

import msgspec
from msgspec import Struct

from trilith._client import multipart, objects, uploads
from trilith._client.downloads import Download, ObjectReader
from trilith._client.http import decode_header_value
from trilith._client.names import Name
from trilith._client.paths import bucket_path, copy_headers, object_path, version_query
from trilith._client.pool import Pool
from trilith._client.presigned import presigned_link
from trilith._client.progress import NoMeter
from trilith._client.results import (
    BucketInfo,
    Change,
    Difference,
    Link,
    ListedObject,
    Object,
    ObjectInfo,
    Snapshot,
    Version,
    Written,
)
from trilith._client.transaction import Transaction
from trilith._client.uploads import Content
from trilith._errors import NotFound, Refused
from trilith._protocol.limits import GIB
from trilith._protocol.presigning import EXPIRES_S_MAX

_METADATA_PREFIX = "x-amz-meta-"
_WAIT_S_MAX = 20  # how long one request waits for a change


class Bucket:
    """A bucket, or a past state of one. `Client.bucket` returns it. It is safe to share between threads.

    A write with `if_match` succeeds only if the object has that ETag, and a write with `if_absent` only if the key has
    no object. Otherwise the write raises `PreconditionFailed`.
    """

    name: str

    def __init__(self, pool: Pool, name: str) -> None:
        if not name:
            raise Refused("InvalidBucketName", "the name of a bucket must not be empty")
        self._pool, self.name, self._path = pool, name, bucket_path(name)

    def __repr__(self) -> str:
        return f"Bucket({self.name!r})"

    def info(self) -> BucketInfo:
        """Return the bucket's settings and usage."""
        return self._pool.get(self._path, BucketInfo)

    def set_versioning(self, state: Literal["enabled", "suspended"]) -> None:
        """Begin or stop keeping the versions that are overwritten or deleted."""
        self._pool.send("PUT", f"{self._path}/versioning", NoneType, {"versioning": state})

    def put(
        self,
        key: str,
        content: Content,
        *,
        content_type: str | None = None,
        metadata: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
        if_match: str | None = None,
        if_absent: bool = False,
    ) -> Written:
        """Store an object. It becomes visible only when it is complete and verified.

        `content` is bytes, text, a `Path`, an open binary file, or an iterable of bytes. A `Path` above 64 MiB is
        uploaded in parallel parts, and after an interruption the same call sends only the missing parts.

        `content_type` defaults to the type of the key's extension, or else of the `Path`'s. `headers` are other request
        headers, such as `Cache-Control` or `x-amz-storage-class`. A file that cannot be opened raises `OSError`.
        """
        target, pool = self._name(key), self._pool
        sent = uploads.object_headers(content_type or uploads.type_of_file(key, content, headers), metadata, headers)
        sent |= uploads.condition_headers(if_match, if_absent=if_absent)
        with pool.connection() as client:
            if isinstance(content, os.PathLike) and stat.S_ISREG((found := os.stat(content)).st_mode) and found.st_size:
                options = multipart.UploadOptions()
                stored = multipart.put_file(
                    pool.access, client, Path(content), target, NoMeter(), sent, options, lambda _: None
                )
            else:
                stored = uploads.put_content(client, target, content, sent)
        return msgspec.convert(stored, Written)

    def get(self, key: str, *, version_id: str | None = None, offset: int = 0, length: int | None = None) -> Object:
        """Read an object into memory, or at most `length` bytes from `offset`. Raises `NotFound` if there is none."""
        if offset < 0 or (length is not None and length < 1):
            raise ValueError(f"offset must be at least 0, and length at least 1, not {offset} and {length}")
        download = Download(self._pool, self._name(key, version_id))
        try:
            content = b"".join(download.pieces(offset, None if length is None else offset + length, GIB))
        except Refused as error:
            if offset or error.code != "InvalidRange":
                raise
            content = b"".join(download.pieces())[:length]  # HTTP has no range of an empty object
        found = {name.lower(): decode_header_value(value) for name, value in download.headers.raw_items()}
        metadata = {
            name.removeprefix(_METADATA_PREFIX): value
            for name, value in found.items()
            if name.startswith(_METADATA_PREFIX)
        }
        return Object(key, content, download.etag, found.get("x-version-id"), found.get("content-type", ""), metadata)

    def open(self, key: str, *, version_id: str | None = None) -> ObjectReader:
        """Open an object as a binary file, which streams it. Raises `NotFound` if there is none."""
        return ObjectReader(Download(self._pool, self._name(key, version_id)))

    def download(self, key: str, path: str | os.PathLike[str], *, version_id: str | None = None) -> None:
        """Save an object as a file. The file appears under its name only when it is complete and verified."""
        with self._pool.connection() as client:
            objects.get_file(client, self._name(key, version_id), Path(path), NoMeter())

    def stat(self, key: str, *, version_id: str | None = None) -> ObjectInfo:
        """Return the metadata of an object. Raises `NotFound` if there is none."""
        name = self._name(key, version_id)
        return self._pool.get(object_path(name), ObjectInfo, {"metadata": "", **version_query(name)})

    def exists(self, key: str) -> bool:
        """Return whether the key has an object. Raises `NotFound` if the bucket does not exist."""
        try:
            self.stat(key)
        except NotFound as error:
            if error.code != "NoSuchKey":
                raise
            return False
        return True

    def copy(
        self,
        source: str,
        key: str,
        *,
        source_bucket: str | None = None,
        headers: Mapping[str, str] | None = None,
        if_match: str | None = None,
        if_absent: bool = False,
    ) -> Written:
        """Copy the object `source` to `key` inside the cluster, with its metadata. The conditions apply to `key`.

        As in S3, the copy gets its bucket's default encryption and not that of `source`, unless `headers` has
        `x-amz-server-side-encryption`.
        """
        sent = uploads.object_headers(None, None, headers)
        sent |= copy_headers(Name(self.name if source_bucket is None else source_bucket, source))
        sent |= uploads.condition_headers(if_match, if_absent=if_absent)
        return self._pool.send("PUT", object_path(self._name(key)), Written, headers=sent)

    def delete(self, key: str, *, version_id: str | None = None, if_match: str | None = None) -> None:
        """Delete an object, or one version permanently. A missing object is not an error."""
        name, sent = self._name(key, version_id), uploads.condition_headers(if_match, if_absent=False)
        self._pool.send("DELETE", object_path(name), NoneType, query=version_query(name), headers=sent)

    def list(self, prefix: str = "", *, recursive: bool = True) -> Iterator[ListedObject]:
        """Yield the objects whose keys begin with `prefix`, in order. Unless `recursive`, leave out the subfolders."""
        query = {"prefix": prefix, "delimiter": "" if recursive else "/"}
        return self._pool.entries(f"{self._path}/objects", "objects", ListedObject, query)

    def folders(self, prefix: str = "") -> Iterator[str]:
        """Yield the folders directly under `prefix`, each as a prefix that ends with a slash."""
        return self._pool.entries(f"{self._path}/objects", "prefixes", str, {"prefix": prefix, "delimiter": "/"})

    def versions(self, prefix: str = "") -> Iterator[Version]:
        """Yield the versions and delete markers of the keys that begin with `prefix`, the newest of each key first."""
        return self._pool.entries(f"{self._path}/versions", "versions", Version, {"prefix": prefix})

    def transaction(self) -> Transaction:
        """Return a transaction, for a `with` statement."""
        return Transaction(self._pool, self.name)

    def presign(
        self, key: str, expires: timedelta = timedelta(hours=1), *, method: Literal["GET", "PUT"] = "GET"
    ) -> str:
        """Return an S3 presigned URL, with which anybody can download or upload the object for up to seven days."""
        if not 0 < (expires_s := ceil(expires.total_seconds())) <= EXPIRES_S_MAX:
            raise ValueError(f"a presigned URL must expire within seven days, not in {expires}; `share` has no limit")
        access = self._pool.access
        token = {"X-Amz-Security-Token": access.session_token} if access.session_token else {}
        return presigned_link(access, method, self._name(key), expires_s, time.time(), more=token)

    def share(self, key: str, expires: timedelta | None = timedelta(hours=1)) -> Link:
        """Create a revocable link to an object, or to a folder if `key` ends with a slash. None never expires."""
        self._name(key)  # for the server, the empty key is the entire bucket
        if expires is not None and expires <= timedelta(0):
            raise ValueError(f"a link must expire in the future, not in {expires}")
        request = {"key": key, "expires_s": 0 if expires is None else ceil(expires.total_seconds())}
        return self._with_endpoint(self._pool.send("POST", f"{self._path}/links", Link, request, idempotent=False))

    def links(self) -> Iterator[Link]:
        """Yield the caller's links that have not expired. Whoever may change the bucket's policy gets all links."""
        return map(self._with_endpoint, self._pool.entries(f"{self._path}/links", "links", Link, {}))

    def revoke_link(self, link_id: str) -> None:
        """Revoke a link that `share` has created."""
        self._pool.send("DELETE", f"{self._path}/links/{quote(link_id, safe='')}", NoneType)

    def snapshot(self, label: str) -> Snapshot:
        """Take a snapshot of the bucket. It copies no data."""
        return self._pool.send("POST", f"{self._path}/snapshots", Snapshot, {"label": label})

    def snapshots(self) -> Iterator[Snapshot]:
        """Yield the bucket's snapshots, the oldest first."""
        return self._pool.entries(f"{self._path}/snapshots", "snapshots", Snapshot, {})

    def delete_snapshot(self, label: str) -> None:
        """Delete a snapshot."""
        self._pool.send("DELETE", f"{self._path}/snapshots/{quote(label, safe='')}", NoneType)

    def at(self, when: Snapshot | str | datetime) -> Bucket:
        """Return the bucket as it was, read-only: in a snapshot, given also by its label, or at a time of its
        history."""
        return Bucket(self._pool, self._pool.get(f"{self._path}/alias", dict[str, Any], {"at": _point(when)})["alias"])

    def diff(
        self, old: Snapshot | str | datetime, new: Snapshot | str | datetime | None = None, *, prefix: str = ""
    ) -> Iterator[Difference]:
        """Yield the keys whose objects differ between two states, given as for `at`. `new` defaults to the present."""
        query = {"from": _point(old), "to": "" if new is None else _point(new), "prefix": prefix}
        return self._pool.entries(f"{self._path}/diff", "differences", Difference, query)

    def enable_changes(self, enabled: bool = True) -> None:
        """Switch the bucket's change feed on or off. It records changes only while it is on."""
        self._pool.send("PUT", f"{self._path}/feed", NoneType, {"feed": enabled})

    def cursor(self) -> str:
        """Return the current position in the change feed."""
        return self._pool.get(f"{self._path}/changes", _ChangePage, {"wait": "0"}).cursor

    def changes(self, since: str | datetime = "start", *, prefix: str = "", follow: bool = False) -> Iterator[Change]:
        """Yield each change after a cursor or a time once, in order. By default, begin with the oldest recorded change.

        The iteration ends at the present, unless `follow` is true. Raises `Refused` with the code `CursorExpired` if
        the feed no longer has all changes after the cursor.
        """
        wait_s = min(_WAIT_S_MAX, max(1, int((self._pool.access.timeout_s or 0) / 2))) if follow else 0
        query = {"since": _point(since), "prefix": prefix, "wait": str(wait_s)}
        while True:
            page = self._pool.get(f"{self._path}/changes", _ChangePage, query)
            yield from page.changes
            if not (page.more or follow):
                return
            query["since"] = page.cursor

    def _name(self, key: str, version_id: str | None = None) -> Name:
        if not key:
            raise Refused("InvalidKey", "the key of an object must not be empty")
        return Name(self.name, key, version_id)

    def _with_endpoint(self, link: Link) -> Link:
        return link if link.url is None else msgspec.structs.replace(link, url=self._pool.access.endpoint + link.url)


class _ChangePage(Struct):
    changes: tuple[Change, ...]
    cursor: str
    more: bool


def _point(when: Snapshot | str | datetime) -> str:
    if isinstance(when, datetime):
        return when.astimezone().isoformat()  # a time without a zone is local, as everywhere in Python
    return when.label if isinstance(when, Snapshot) else when
