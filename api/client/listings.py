"""Reads listings page by page: buckets, objects, versions, uploads in progress."""

from collections.abc import Iterator
from typing import Protocol

from api.client.http import Client, decode
from api.client.names import Name
from api.client.paths import bucket_path, uploads_path
from api.protocols.rest.schema import (
    BucketEntry,
    BucketPage,
    ObjectEntry,
    ObjectPage,
    UploadEntry,
    UploadPage,
    VersionPage,
)
from api.runtime.http.content_check import CHECK_CONTENT

LIST_PAGE = 1000


def buckets(client: Client) -> Iterator[BucketEntry]:
    """All buckets by name."""
    for page in pages(client, "/buckets", BucketPage, {"limit": str(LIST_PAGE)}):
        yield from page.buckets


def objects(client: Client, name: Name, delimiter: str = "", *, checked: bool = False) -> Iterator[ObjectPage]:
    """All pages of the objects whose key begins with the name's key. If `checked`, they say what is unreadable."""
    headers = CHECK_CONTENT if checked else None
    return pages(client, bucket_path(name.bucket) + "/objects", ObjectPage, _query(name, delimiter), headers)


def keys(client: Client, name: Name, *, checked: bool = False) -> Iterator[ObjectEntry]:
    """All objects whose key begins with the name's key."""
    for page in objects(client, name, checked=checked):
        yield from page.objects


def first_key(client: Client, name: Name) -> str | None:
    """The first key that begins with the name's key, None if there is none."""
    found = pages(client, bucket_path(name.bucket) + "/objects", ObjectPage, _query(name) | {"limit": "1"})
    return next((entry.key for page in found for entry in page.objects), None)


def versions(client: Client, name: Name, delimiter: str = "") -> Iterator[VersionPage]:
    """All pages of the versions of keys that begin with the name's key, the newest of a key first."""
    return pages(client, bucket_path(name.bucket) + "/versions", VersionPage, _query(name, delimiter))


def uploads(client: Client, name: Name) -> Iterator[UploadEntry]:
    """All uploads in progress of keys that begin with the name's key."""
    for page in pages(client, uploads_path(name.bucket), UploadPage, _query(name)):
        yield from page.uploads


class Paged(Protocol):
    """The common part of all pages."""

    cursor: str | None


def pages[P: Paged](
    client: Client, path: str, shape: type[P], query: dict[str, str], headers: dict[str, str] | None = None
) -> Iterator[P]:
    """All pages of a listing; empty parameters are omitted."""
    cursor: str | None = ""
    while cursor is not None:
        given = {name: value for name, value in {**query, "cursor": cursor}.items() if value}
        page = decode(client.call("GET", path, query=given, headers=headers), shape)
        yield page
        cursor = page.cursor


def _query(name: Name, delimiter: str = "") -> dict[str, str]:
    return {"limit": str(LIST_PAGE), "prefix": name.key, "delimiter": delimiter}
