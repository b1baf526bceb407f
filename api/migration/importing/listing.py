"""Lists the versions or objects in a bucket, keeping only one page in memory at a time."""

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

from api.client.s3 import S3Client, s3_path, server_reason_of
from api.runtime.http.timestamps import parse_iso_ms
from cluster.errors import Corrupt, Refused, TrilithError, Unavailable
from trilith._client.http import ATTEMPTS, http_status_of
from trilith._protocol.content_check import CHECK_CONTENT

NULL = "null"
"""The version id of objects that were stored without versioning."""

CUSTOMER_KEY = "SSE-C"
"""The value of `Version.encryption` for a version that is encrypted with a client's own key (SSE-C)."""

PAGE_KEYS = 1000

_KEY_PAGE_KEYS = 20
"""The size of the first page when the versions of a single key are listed. It is small, because many other keys may
have that key as their prefix."""
_MINIO_OWNER = "02d6176db174dc93cb1b899f7c6078f08654445fe8cf1b6ce98d8855f66bdbf4"
"""The fixed owner id that every MinIO server reports for all objects."""
_METADATA_QUERY = {"metadata": "true"}


class SmallLocalContent(msgspec.Struct, frozen=True, array_like=True):
    """The headers and file locations of a small object version that can be copied directly from the source's local
    files.

    The version is stored without compression or encryption, and its ETag is the MD5 of its content. Each entry of
    `spans` consists of a drive, a file on that drive, an offset and a size.
    """

    headers: dict[str, str]
    spans: list[tuple[bytes, str, int, int]]


@dataclass(frozen=True, slots=True)
class Version:
    """A listed version of an object, or a delete marker (`marker`), which has neither size nor ETag.

    * `listed_etag` keeps the ETag from the listing after a HEAD request has replaced `etag`.
    * `unreadable` means that this cluster cannot read the version. Only `list_cluster_versions` sets it.
    * `damage` is the reason why the source cannot read the version.
    * `tags` has the format of `encode_tags`.
    * `locked` means that the version has or had an object lock.
    * `encryption` is `AES256`, `aws:kms`, `CUSTOMER_KEY` or empty.

    `tags`, `locked` and `encryption` are None if the listing does not include them.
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
    plain: SmallLocalContent | None = field(default=None, compare=False)
    encryption: str | None = field(default=None, compare=False)

    @property
    def modified_ms(self) -> int | None:
        """The modification time in Unix milliseconds, or None if it cannot be parsed."""
        if (found := parse_iso_ms(self.modified)) is None:
            with contextlib.suppress(ValueError, OverflowError):  # a HEAD response has an HTTP date, not ISO 8601
                return int(parsedate_to_datetime(self.modified).timestamp()) * 1000
        return found

    @property
    def modified_s(self) -> float:
        """The modification time in Unix seconds, or infinity if it cannot be parsed."""
        return (parse_iso_ms(self.modified) or math.inf) / 1000


type Versions = tuple[Version, ...]
"""The versions of one key, oldest first."""


class DirectLister(ABC):
    """A client that lists buckets and versions directly, without S3 requests. Its listings are complete, so the import
    trusts them."""

    @abstractmethod
    def buckets(self) -> Iterator[str]:
        """Yield the names of all buckets."""

    @abstractmethod
    def versions(self, bucket: str, prefix: str) -> Iterator[Version]:
        """Yield the versions of the key `prefix`, or of all keys if `prefix` is empty. Keys may come in any order, and
        each key's newest version comes first."""


def encode_tags(tags: Mapping[str, str]) -> str:
    """Encode tags as a string that does not depend on their order."""
    return urlencode(sorted(tags.items())) if tags else ""


def is_minio(client: S3Client, bucket: str) -> bool:
    """Return whether the client is connected to MinIO.

    This checks the Server header of the last response. A proxy may replace that header, so MinIO's fixed owner id in a
    listing also counts.
    """
    if client.server.startswith("MinIO"):
        return True
    with contextlib.suppress(TrilithError):
        page = client.call("GET", s3_path(bucket), query={"versions": "", "max-keys": "1"}, repeatable=False).body()
        return f"<ID>{_MINIO_OWNER}</ID>".encode() in page
    return False


def list_buckets(client: S3Client) -> Iterator[str]:
    """Yield the names of all buckets. Raises Corrupt (BadListing) if the response is invalid, and the errors of the
    source."""
    return (name for name, _ in list_buckets_with_dates(client))


def list_buckets_with_dates(client: S3Client) -> Iterator[tuple[str, str]]:
    """Yield the name and the creation date of each bucket. The date is empty if it is unknown. Raises as
    `list_buckets`."""
    if isinstance(client, DirectLister):
        yield from ((name, "") for name in client.buckets())
        return
    query: dict[str, str] = {}
    while True:
        try:
            page = client.get_xml("/", query)
        except Refused as error:
            if http_status_of(error) == "403" and error.code == "AccessDenied":
                message = (  # Garage also responds to a wrong signature with this code
                    f"the access key cannot list buckets ({server_reason_of(error)}); "
                    "if the key is correct, specify the bucket names after the URL"
                )
                raise Refused(error.code, message, detail=error.detail) from error
            raise
        if not page.name.startswith("ListAllMyBuckets"):
            message = f"the source responded with {page.name!r} instead of a list of buckets"
            raise Corrupt("BadListing", f"{message}; the URL must be the source's S3 endpoint, without a bucket name")
        found = page.find("Buckets")
        for bucket in () if found is None else found.children:
            yield bucket.value("Name") or "", bucket.value("CreationDate") or ""
        if not (token := page.value("ContinuationToken")):
            return
        if token == query.get("continuation-token"):
            raise Corrupt(
                "BadListing",
                "cannot list the source's buckets, because the source keeps returning the same continuation token",
            )
        query = {"continuation-token": token}


def list_versions(client: S3Client, bucket: str, prefix: str = "") -> Iterator[Version]:
    """Yield the versions from ListObjectVersions, in the store's order. Raises Corrupt (BadListing) if a page is
    invalid, and the errors of the store."""
    if isinstance(client, DirectLister):
        return client.versions(bucket, prefix)
    return _list_all_pages(client, bucket, {"versions": ""}, prefix)


def list_versions_with_tags(client: S3Client, bucket: str, prefix: str = "") -> Iterator[Version]:
    """Yield the versions in a bucket together with their tags. Only MinIO and Trilith support this kind of listing."""
    return _list_all_pages(client, bucket, {"versions": "", **_METADATA_QUERY}, prefix, first_keys=_KEY_PAGE_KEYS)


def list_cluster_versions(
    client: S3Client, bucket: str, prefix: str = "", *, tags: bool = False, after: str = ""
) -> Iterator[Version]:
    """Yield the versions in a bucket of this cluster, starting after the key `after`. Versions that the cluster cannot
    read are flagged as `unreadable`."""
    kind = {"versions": ""} | (_METADATA_QUERY if tags else {}) | ({"key-marker": after} if after else {})
    return _list_all_pages(client, bucket, kind, prefix, CHECK_CONTENT, _KEY_PAGE_KEYS)


def list_objects(client: S3Client, bucket: str, prefix: str = "") -> Iterator[Version]:
    """Yield the objects from ListObjectsV2, in the store's order. Raises Corrupt (BadListing) if a page is invalid, and
    the errors of the store."""
    return _list_all_pages(client, bucket, {"list-type": "2"}, prefix)


def list_keys_with_versions(
    client: S3Client, bucket: str, prefix: str = "", *, tags: bool = False, after: str = ""
) -> Iterator[tuple[str, Versions]]:
    """Yield each key in a bucket of this cluster with its versions, in UTF-8 byte order.

    Raises Corrupt (BadListing) if the keys arrive in a different order, because keys would then appear to be missing.
    """
    last: str | None = None
    for key, found in groupby(
        list_cluster_versions(client, bucket, prefix, tags=tags, after=after), lambda version: version.key
    ):
        if last is not None and key <= last:
            raise Corrupt(
                "BadListing", f"the listing of {bucket} is out of order: the key {key!r} comes after {last!r}"
            )
        last = key
        yield key, tuple(found)[::-1]


def list_key_versions(
    client: S3Client, bucket: str, key: str, listing: Callable[[S3Client, str, str], Iterator[Version]] = list_versions
) -> Versions:
    """Return the versions of one key, or () if none is listed. The listing can stop early, because a key sorts before
    all other keys that begin with it."""
    found = takewhile(lambda version: version.key <= key, listing(client, bucket, key))
    # SeaweedFS also lists the parent folder.
    return order_oldest_first(version for version in found if version.key == key)


def fetch_current_minio_version(client: S3Client, bucket: str, key: str) -> Version | None:
    """Return the current version of a key in MinIO with its tags, or None if the key does not exist.

    MinIO serves the two requests that this uses without reading the key's folder, which would take 70 ms for 100,000
    keys.
    """
    if (shown := head_version(client, bucket, key)) is None:
        return None
    listed = next(_list_all_pages(client, bucket, {"list-type": "2", **_METADATA_QUERY}, key, first_keys=1), shown)
    return replace(listed, version_id=shown.version_id) if (listed.key, listed.etag) == (key, shown.etag) else shown


def order_oldest_first(listed: Iterable[Version]) -> Versions:
    """Return the listed versions of one key in reverse order (oldest first), without duplicates."""
    unique: dict[str, Version] = {}
    for version in listed:
        unique.setdefault(version.version_id, version)
    return tuple(unique.values())[::-1]


def head_version(client: S3Client, bucket: str, key: str, version_id: str | None = None) -> Version | None:
    """Look up a version, by default the current one, with a HEAD request. Return None if it does not exist."""
    query = {} if version_id is None else {"versionId": version_id}
    try:
        header = client.call_for_headers("HEAD", s3_path(bucket, key), query=query).get
    except Refused as error:
        if http_status_of(error) == "404":
            return None
        if http_status_of(error) == "405" and version_id is not None:
            return Version(key, version_id, "", marker=True)
        raise
    if len(header("ETag", "")) >= 96 and key.endswith("/"):  # MinIO decrypts an encrypted folder's ETag only for GET
        header = client.call_for_headers("GET", s3_path(bucket, key), query=query).get
    if not (size := header("Content-Length", "")).isdecimal():
        raise Corrupt("BadAnswer", f"the response to HEAD {bucket}/{key} has the invalid Content-Length {size!r}")
    modified, etag = header("Last-Modified", ""), header("ETag", "").strip('"')
    return Version(key, version_id or header("x-amz-version-id") or NULL, modified, etag, int(size))


def _list_all_pages(
    client: S3Client,
    bucket: str,
    kind: dict[str, str],
    prefix: str,
    headers: dict[str, str] | None = None,
    first_keys: int = 0,
) -> Iterator[Version]:
    """Yield the entries of all pages of a listing. If a prefix and `first_keys` are given, the first page is limited to
    `first_keys` entries."""
    query = {"encoding-type": "url", "max-keys": str(PAGE_KEYS), **kind} | ({"prefix": prefix} if prefix else {})
    markers = {"max-keys": str(first_keys)} if prefix and first_keys else {}
    while True:
        page = _fetch_and_parse_page(client, bucket, query | markers, headers)
        namespace = page.tag[: page.tag.rfind("}") + 1]
        decode = unquote_plus if page.findtext(f"{namespace}EncodingType") == "url" else str
        kinds = {f"{namespace}{name}" for name in ("Version", "DeleteMarker", "Contents")}
        if not page.tag.endswith("Result"):  # an error document with status 200 must not count as an empty bucket
            raise Corrupt(
                "BadListing", f"the response to a listing of {bucket} has the unexpected XML root element {page.tag!r}"
            )
        nodes = [node for node in page if node.tag in kinds]
        entries = [_parse_version_entry(node, namespace, decode) for node in nodes]
        if sum(1 for _ in groupby(entries, lambda entry: entry.marker)) == 2:
            latest = (node.findtext(f"{namespace}IsLatest") == "true" for node in nodes)
            entries = list(_interleave_delete_markers(entries, set(compress(entries, latest))))
        yield from entries
        if page.findtext(f"{namespace}IsTruncated") != "true":
            return
        found = {
            "key-marker": decode(page.findtext(f"{namespace}NextKeyMarker") or ""),
            "version-id-marker": page.findtext(f"{namespace}NextVersionIdMarker"),
            "continuation-token": page.findtext(f"{namespace}NextContinuationToken"),
        }
        following = {name: value for name, value in found.items() if value}
        if not following and entries and "list-type" in kind:  # an old store responds in the ListObjects V1 format
            following = {"marker": entries[-1].key}
        if following == markers or not following:
            raise Corrupt(
                "BadListing",
                f"cannot finish listing {bucket}, because the store returns no new continuation marker after {markers}",
            )
        markers = following


def _interleave_delete_markers(entries: list[Version], latest: set[Version]) -> Iterator[Version]:
    """Sort each delete marker into its position among the versions of its key.

    Some stores list all versions of a page first and then all delete markers, so a deleted object would appear to
    exist.
    """
    by_key: dict[str, tuple[list[Version], list[Version]]] = {}
    for entry in entries:
        by_key.setdefault(entry.key, ([], []))[entry.marker != entries[0].marker].append(entry)
    for kinds in by_key.values():
        yield from heapq.merge(*kinds, key=lambda entry: (entry in latest, entry.modified_s), reverse=True)


def _fetch_and_parse_page(
    client: S3Client, bucket: str, query: dict[str, str], headers: dict[str, str] | None
) -> ElementTree.Element:
    try:
        return _parse_listing_xml(_read_page(client, bucket, query, headers))
    except Corrupt:
        if "metadata" not in query:
            raise
    # Retry the listing without user metadata. MinIO turns each user metadata name into an XML element, even if that
    # produces invalid XML.
    return _fetch_and_parse_page(
        client, bucket, {name: value for name, value in query.items() if name != "metadata"}, headers
    )


def _read_page(client: S3Client, bucket: str, query: dict[str, str], headers: dict[str, str] | None) -> bytes:
    """Fetch one page of a listing, and retry if its body is cut off. The client retries failed requests itself, but not
    broken bodies."""
    for _ in range(ATTEMPTS - 1):
        response = client.call("GET", s3_path(bucket), query=query, headers=headers)
        try:
            return response.body()
        except Unavailable:
            client.close()
    return client.call("GET", s3_path(bucket), query=query, headers=headers).body()


def _parse_listing_xml(raw: bytes) -> ElementTree.Element:
    """Parse one page of a listing with ElementTree. `api.protocols.s3.protocol.xml` would take five times as long, and
    parsing dominates the time that an import needs to compare a bucket."""
    if b"<!DOCTYPE" in raw or b"\0" in raw:  # rejects XML entities, in any encoding
        raise Corrupt("BadListing", "the XML of a listing contains a DOCTYPE or NUL bytes, which are not allowed")
    try:
        return ElementTree.fromstring(raw)  # noqa: S314 - XML entities are rejected above
    except ElementTree.ParseError as error:
        raise Corrupt("BadListing", f"the XML of a listing cannot be parsed: {error}") from error


def _parse_version_entry(node: ElementTree.Element, namespace: str, decode: Callable[[str], str]) -> Version:
    text = node.findtext
    key, size = text(f"{namespace}Key"), text(f"{namespace}Size") or "0"
    if not key or not size.isdecimal():
        raise Corrupt("BadListing", f"a listing has an invalid entry, with the key {key!r} and the size {size!r}")
    tags = locked = encryption = None
    if (metadata := node.find(f"{namespace}UserMetadata")) is not None:
        tags = text(f"{namespace}UserTags") or ""
        tags = tags and encode_tags(dict(parse_qsl(tags, keep_blank_values=True)))
        mode = f"{namespace}X-Amz-Server-Side-Encryption"
        encryption = CUSTOMER_KEY if metadata.findtext(f"{mode}-Customer-Algorithm") else metadata.findtext(mode) or ""
        if node.find(f"{namespace}Internal") is not None:  # only MinIO has this element; it also lists object locks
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
