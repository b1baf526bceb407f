"""Lists the versions in a bucket, key by key, with one page in memory at a time.

Uses S3's ListObjectVersions, or ListObjectsV2 if a store does not support versions.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import groupby
from urllib.parse import unquote_plus
from xml.etree import ElementTree

from api.client.s3 import S3Client, path_of
from api.http.timestamps import parse_iso_ms
from cluster.errors import Corrupt, Refused

NULL = "null"
"""The version id of objects that were stored without versioning."""

_NO_VERSIONS = frozenset({"MethodNotAllowed", "NotImplemented"})


@dataclass(frozen=True, slots=True)
class Version:
    """A version of an object, or a delete marker, which has neither size nor ETag."""

    key: str
    version_id: str
    modified: str
    etag: str = ""
    size: int = 0
    marker: bool = False

    @property
    def modified_s(self) -> float:
        """The time of its last change in Unix seconds, 0 if it cannot be read."""
        return (parse_iso_ms(self.modified) or 0) / 1000


type Versions = tuple[Version, ...]
"""The versions of one key, the oldest first."""


def keys(client: S3Client, bucket: str, prefix: str = "") -> Iterator[tuple[str, Versions]]:
    """Yield each key with its versions, sorted by UTF-8 bytes. Raises Corrupt (BadListing) if the store lists keys in
    another order, because keys would then seem to be missing."""
    last: str | None = None
    for key, found in groupby(_versions(client, bucket, prefix), lambda version: version.key):
        if last is not None and key <= last:
            raise Corrupt("BadListing", f"{bucket} lists the key {key!r} after {last!r}")
        last = key
        yield key, tuple(found)[::-1]


def versions_of(client: S3Client, bucket: str, key: str) -> Versions:
    """The versions of one key, () if there is none."""
    first = next(keys(client, bucket, key), None)  # a key comes before all others that begin with it
    return first[1] if first is not None and first[0] == key else ()


def _versions(client: S3Client, bucket: str, prefix: str) -> Iterator[Version]:
    try:
        yield from _pages(client, bucket, {"versions": ""}, prefix)
    except Refused as error:
        if error.code not in _NO_VERSIONS:
            raise
        yield from _pages(client, bucket, {"list-type": "2"}, prefix)


def _pages(client: S3Client, bucket: str, kind: dict[str, str], prefix: str) -> Iterator[Version]:
    query = {"encoding-type": "url", **kind} | ({"prefix": prefix} if prefix else {})
    markers: dict[str, str] = {}
    while True:
        page = _parse(client.call("GET", path_of(bucket), query=query | markers).body())
        namespace = page.tag[: page.tag.rfind("}") + 1]
        decode = unquote_plus if page.findtext(f"{namespace}EncodingType") == "url" else str
        kinds = {f"{namespace}{name}" for name in ("Version", "DeleteMarker", "Contents")}
        for node in page:
            if node.tag in kinds:
                yield _version(node, namespace, decode)
        if page.findtext(f"{namespace}IsTruncated") != "true":
            return
        found = {
            "key-marker": decode(page.findtext(f"{namespace}NextKeyMarker") or ""),
            "version-id-marker": page.findtext(f"{namespace}NextVersionIdMarker"),
            "continuation-token": page.findtext(f"{namespace}NextContinuationToken"),
        }
        following = {name: value for name, value in found.items() if value}
        if following == markers or not following:
            raise Corrupt("BadListing", f"the listing of {bucket} does not continue after {markers}")
        markers = following


def _parse(raw: bytes) -> ElementTree.Element:
    """Parse a page of a listing. `api.s3.protocol.xml` would take five times as long, and parsing is most of a pass."""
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
    return Version(
        decode(key),
        text(f"{namespace}VersionId") or NULL,
        text(f"{namespace}LastModified") or "",
        (text(f"{namespace}ETag") or "").strip('"'),
        int(size),
        node.tag.endswith("DeleteMarker"),
    )
