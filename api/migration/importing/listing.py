"""Lists the versions or the objects in a bucket, with one page in memory at a time."""

import contextlib
import heapq
import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from email.utils import parsedate_to_datetime
from itertools import compress, groupby, takewhile
from urllib.parse import parse_qsl, unquote_plus, urlencode
from xml.etree import ElementTree

import msgspec

from api.client.http import ATTEMPTS, status_of
from api.client.s3 import S3Client, path_of
from api.runtime.http.content_check import CHECK_CONTENT
from api.runtime.http.timestamps import parse_iso_ms
from cluster.errors import Corrupt, Refused, TrilithError, Unavailable

NULL = "null"
"""The version id of objects that were stored without versioning."""

CUSTOMER_KEY = "SSE-C"
"""The `encryption` of a version whose key only its client has."""

PAGE_KEYS = 1000

_KEY_PAGE_KEYS = 20
"""The first page for one key is short, because many other keys may begin with that key."""
_MINIO_OWNER = "02d6176db174dc93cb1b899f7c6078f08654445fe8cf1b6ce98d8855f66bdbf4"
"""The owner of all objects in every MinIO."""
_DETAILS = {"metadata": "true"}


class Plain(msgspec.Struct, frozen=True, array_like=True):
    """All that a copy needs of a small version whose bytes are in local files as they are, and whose ETag is their MD5.
    Each of the `spans` has a drive, a file on that drive, an offset and a size."""

    headers: dict[str, str]
    spans: list[tuple[bytes, str, int, int]]


@dataclass(frozen=True, slots=True)
class Version:
    """A version of an object, or a delete marker, which has neither size nor ETag.

    `listed_etag` is the ETag of the listing, and is set when HEAD has replaced `etag`. Only `list_copies` finds
    that a version is `unreadable`. `damage` says why the source cannot read the version. `tags` (see `tags_text`)
    and `locked`, which means that the version has or had a lock, are None if the listing does not show them.
    The same holds for `encryption`, which is `AES256`, `aws:kms`, `CUSTOMER_KEY` or empty.
    """

    key: str
    version_id: str
    modified: str
    etag: str = ""
    size: int = 0
    marker: bool = False
    listed_etag: str | None = None
    unreadable: bool = False
    damage: str = ""
    tags: str | None = field(default=None, compare=False)
    locked: bool | None = field(default=None, compare=False)
    plain: Plain | None = field(default=None, compare=False)
    encryption: str | None = field(default=None, compare=False)

    @property
    def modified_ms(self) -> int | None:
        """The time of its last change in Unix milliseconds, None if it cannot be read."""
        if (found := parse_iso_ms(self.modified)) is None:
            with contextlib.suppress(ValueError, OverflowError):  # HEAD shows a date of HTTP
                return int(parsedate_to_datetime(self.modified).timestamp()) * 1000
        return found

    @property
    def modified_s(self) -> float:
        """The time of its last change in Unix seconds, infinite if it cannot be read."""
        return (parse_iso_ms(self.modified) or math.inf) / 1000


type Versions = tuple[Version, ...]
"""The versions of one key, the oldest first."""


class ListsItself(ABC):
    """A client that lists without requests. Its listings are complete, so the import trusts them."""

    @abstractmethod
    def buckets(self) -> Iterator[str]:
        """The names of all buckets."""

    @abstractmethod
    def versions(self, bucket: str, prefix: str) -> Iterator[Version]:
        """The versions of the key `prefix`, or of all keys if `prefix` is empty. Keys may have any order. The newest
        version of a key comes first."""


def tags_text(tags: Mapping[str, str]) -> str:
    """Tags as a text that does not depend on their order."""
    return urlencode(sorted(tags.items())) if tags else ""


def is_minio(client: S3Client, bucket: str) -> bool:
    """Whether the client's last response came from MinIO. A proxy may replace the Server header, so the owner in a
    listing counts too."""
    if client.server.startswith("MinIO"):
        return True
    with contextlib.suppress(TrilithError):
        page = client.call("GET", path_of(bucket), query={"versions": "", "max-keys": "1"}, repeatable=False).body()
        return f"<ID>{_MINIO_OWNER}</ID>".encode() in page
    return False


def list_buckets(client: S3Client) -> Iterator[str]:
    """The names of all buckets. Raises Corrupt (BadListing) and the errors of the source."""
    if isinstance(client, ListsItself):
        yield from client.buckets()
        return
    query: dict[str, str] = {}
    while True:
        try:
            page = client.document("/", query)
        except Refused as error:
            if status_of(error) == "403" and error.code == "AccessDenied":
                message = "the key of the source may not list the buckets; name them after the URL"
                raise Refused(error.code, message, detail=error.detail) from error
            raise
        if not page.name.startswith("ListAllMyBuckets"):
            message = f"the source answers with {page.name!r} instead of its buckets"
            raise Corrupt("BadListing", f"{message}; the URL must be its S3 endpoint, without the name of a bucket")
        found = page.find("Buckets")
        for bucket in () if found is None else found.children:
            yield bucket.value("Name") or ""
        if not (token := page.value("ContinuationToken")):
            return
        if token == query.get("continuation-token"):
            raise Corrupt("BadListing", "the listing of the source's buckets does not continue")
        query = {"continuation-token": token}


def list_versions(client: S3Client, bucket: str, prefix: str = "") -> Iterator[Version]:
    """ListObjectVersions, in the store's order. Raises Corrupt (BadListing) and the errors of the store."""
    if isinstance(client, ListsItself):
        return client.versions(bucket, prefix)
    return _pages(client, bucket, {"versions": ""}, prefix)


def list_details(client: S3Client, bucket: str, prefix: str = "") -> Iterator[Version]:
    """As `list_versions`, for MinIO and Trilith, which can also list tags."""
    return _pages(client, bucket, {"versions": "", **_DETAILS}, prefix, first_keys=_KEY_PAGE_KEYS)


def list_copies(
    client: S3Client, bucket: str, prefix: str = "", *, tags: bool = False, after: str = ""
) -> Iterator[Version]:
    """As `list_versions`, for this cluster, which also says what it cannot read. It starts after the key `after`."""
    kind = {"versions": ""} | (_DETAILS if tags else {}) | ({"key-marker": after} if after else {})
    return _pages(client, bucket, kind, prefix, CHECK_CONTENT, _KEY_PAGE_KEYS)


def list_objects(client: S3Client, bucket: str, prefix: str = "") -> Iterator[Version]:
    """ListObjectsV2, in the store's order. Raises Corrupt (BadListing) and the errors of the store."""
    return _pages(client, bucket, {"list-type": "2"}, prefix)


def keys(
    client: S3Client, bucket: str, prefix: str = "", *, tags: bool = False, after: str = ""
) -> Iterator[tuple[str, Versions]]:
    """Yield each key with its versions, sorted by UTF-8 bytes. Raises Corrupt (BadListing) if the store lists keys in
    another order, because keys would then seem to be missing."""
    last: str | None = None
    for key, found in groupby(list_copies(client, bucket, prefix, tags=tags, after=after), lambda version: version.key):
        if last is not None and key <= last:
            raise Corrupt("BadListing", f"{bucket} lists the key {key!r} after {last!r}")
        last = key
        yield key, tuple(found)[::-1]


def versions_of(
    client: S3Client, bucket: str, key: str, listing: Callable[[S3Client, str, str], Iterator[Version]] = list_versions
) -> Versions:
    """The versions of one key, () if none is listed. A key comes before all others that begin with it."""
    found = takewhile(lambda version: version.key <= key, listing(client, bucket, key))
    return oldest_first(version for version in found if version.key == key)  # SeaweedFS also lists the parent folder


def current_in_minio(client: S3Client, bucket: str, key: str) -> Version | None:
    """The current version of a key with its details, None if there is none. MinIO answers both requests without reading
    the key's folder, which takes 70 ms for 100,000 keys."""
    if (shown := head(client, bucket, key)) is None:
        return None
    listed = next(_pages(client, bucket, {"list-type": "2", **_DETAILS}, key, first_keys=1), shown)
    return replace(listed, version_id=shown.version_id) if (listed.key, listed.etag) == (key, shown.etag) else shown


def oldest_first(listed: Iterable[Version]) -> Versions:
    """The versions of one key in a listing, without repetitions."""
    unique: dict[str, Version] = {}
    for version in listed:
        unique.setdefault(version.version_id, version)
    return tuple(unique.values())[::-1]


def head(client: S3Client, bucket: str, key: str, version_id: str | None = None) -> Version | None:
    """A version as HEAD shows it, by default the current one. None if the store says that there is none."""
    query = {} if version_id is None else {"versionId": version_id}
    try:
        header = client.headers("HEAD", path_of(bucket, key), query=query).get
    except Refused as error:
        if status_of(error) == "404":
            return None
        if status_of(error) == "405" and version_id is not None:
            return Version(key, version_id, "", marker=True)
        raise
    if len(header("ETag", "")) >= 96 and key.endswith("/"):  # only MinIO's GET unseals the ETag of an encrypted folder
        header = client.headers("GET", path_of(bucket, key), query=query).get
    if not (size := header("Content-Length", "")).isdecimal():
        raise Corrupt("BadAnswer", f"HEAD of {bucket}/{key} has the length {size!r}")
    modified, etag = header("Last-Modified", ""), header("ETag", "").strip('"')
    return Version(key, version_id or header("x-amz-version-id") or NULL, modified, etag, int(size))


def _pages(
    client: S3Client,
    bucket: str,
    kind: dict[str, str],
    prefix: str,
    headers: dict[str, str] | None = None,
    first_keys: int = 0,
) -> Iterator[Version]:
    """With a prefix, the first page has `first_keys` entries, if that is given."""
    query = {"encoding-type": "url", "max-keys": str(PAGE_KEYS), **kind} | ({"prefix": prefix} if prefix else {})
    markers = {"max-keys": str(first_keys)} if prefix and first_keys else {}
    while True:
        page = _page(client, bucket, query | markers, headers)
        namespace = page.tag[: page.tag.rfind("}") + 1]
        decode = unquote_plus if page.findtext(f"{namespace}EncodingType") == "url" else str
        kinds = {f"{namespace}{name}" for name in ("Version", "DeleteMarker", "Contents")}
        if not page.tag.endswith("Result"):  # an error with the status 200 must not count as an empty bucket
            raise Corrupt("BadListing", f"the listing of {bucket} is a document of the type {page.tag!r}")
        nodes = [node for node in page if node.tag in kinds]
        entries = [_version(node, namespace, decode) for node in nodes]
        if sum(1 for _ in groupby(entries, lambda entry: entry.marker)) == 2:
            latest = (node.findtext(f"{namespace}IsLatest") == "true" for node in nodes)
            entries = list(_interleaved(entries, set(compress(entries, latest))))
        yield from entries
        if page.findtext(f"{namespace}IsTruncated") != "true":
            return
        found = {
            "key-marker": decode(page.findtext(f"{namespace}NextKeyMarker") or ""),
            "version-id-marker": page.findtext(f"{namespace}NextVersionIdMarker"),
            "continuation-token": page.findtext(f"{namespace}NextContinuationToken"),
        }
        following = {name: value for name, value in found.items() if value}
        if not following and entries and "list-type" in kind:  # an old store answers as to ListObjects
            following = {"marker": entries[-1].key}
        if following == markers or not following:
            raise Corrupt("BadListing", f"the listing of {bucket} does not continue after {markers}")
        markers = following


def _interleaved(entries: list[Version], latest: set[Version]) -> Iterator[Version]:
    """Put each delete marker at its place among the versions of its key. Some stores list all versions of a page first
    and then all markers, so that a deleted object would seem to exist."""
    by_key: dict[str, tuple[list[Version], list[Version]]] = {}
    for entry in entries:
        by_key.setdefault(entry.key, ([], []))[entry.marker != entries[0].marker].append(entry)
    for kinds in by_key.values():
        yield from heapq.merge(*kinds, key=lambda entry: (entry in latest, entry.modified_s), reverse=True)


def _page(client: S3Client, bucket: str, query: dict[str, str], headers: dict[str, str] | None) -> ElementTree.Element:
    try:
        return _parse(_read_page(client, bucket, query, headers))
    except Corrupt:
        if "metadata" not in query:
            raise
    # MinIO makes an element of each name of user metadata, even if XML does not allow the name.
    return _page(client, bucket, {name: value for name, value in query.items() if name != "metadata"}, headers)


def _read_page(client: S3Client, bucket: str, query: dict[str, str], headers: dict[str, str] | None) -> bytes:
    """The client repeats a request that fails, but not one whose body breaks."""
    for _ in range(ATTEMPTS - 1):
        response = client.call("GET", path_of(bucket), query=query, headers=headers)
        try:
            return response.body()
        except Unavailable:
            client.close()
    return client.call("GET", path_of(bucket), query=query, headers=headers).body()


def _parse(raw: bytes) -> ElementTree.Element:
    """Parse a page of a listing. `api.protocols.s3.protocol.xml` would take five times as long, and parsing is most of
    a pass."""
    if b"<!DOCTYPE" in raw or b"\0" in raw:  # rules out XML entities, in any encoding
        raise Corrupt("BadListing", "a listing has a DOCTYPE or zero bytes")
    try:
        return ElementTree.fromstring(raw)  # noqa: S314 - see above
    except ElementTree.ParseError as error:
        raise Corrupt("BadListing", f"a listing cannot be read: {error}") from error


def _version(node: ElementTree.Element, namespace: str, decode: Callable[[str], str]) -> Version:
    text = node.findtext
    key, size = text(f"{namespace}Key"), text(f"{namespace}Size") or "0"
    if not key or not size.isdecimal():
        raise Corrupt("BadListing", f"a version in a listing has the key {key!r} and the size {size!r}")
    tags = locked = encryption = None
    if (metadata := node.find(f"{namespace}UserMetadata")) is not None:
        tags = text(f"{namespace}UserTags") or ""
        tags = tags and tags_text(dict(parse_qsl(tags, keep_blank_values=True)))
        mode = f"{namespace}X-Amz-Server-Side-Encryption"
        encryption = CUSTOMER_KEY if metadata.findtext(f"{mode}-Customer-Algorithm") else metadata.findtext(mode) or ""
        if node.find(f"{namespace}Internal") is not None:  # only MinIO has this element, and lists locks
            locked = any("x-amz-object-lock-" in each.tag.lower() for each in metadata)
    return Version(
        decode(key),
        text(f"{namespace}VersionId") or NULL,
        text(f"{namespace}LastModified") or "",
        (text(f"{namespace}ETag") or "").strip('"'),
        int(size),
        node.tag.endswith("DeleteMarker"),
        unreadable=text(f"{namespace}Unreadable") == "true",
        tags=tags,
        locked=locked,
        encryption=encryption,
    )
