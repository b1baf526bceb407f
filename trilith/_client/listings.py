"""Reads listings page by page: buckets, objects, versions, uploads in progress.

The functions `list_*` take the key of a name as an S3 prefix. The functions `select_*` take it as a user means it
(`trilith._protocol.folder_names`), and raise Refused (PartialName) if it matches only siblings.
"""

from collections.abc import Iterator
from typing import Protocol

from trilith._client.http import HttpClient, decode
from trilith._client.names import Name
from trilith._client.paths import bucket_path, uploads_path
from trilith._protocol.content_check import CHECK_CONTENT
from trilith._protocol.schema import (
    BucketEntry,
    BucketPage,
    ObjectEntry,
    ObjectPage,
    UploadEntry,
    UploadPage,
    VersionEntry,
    VersionPage,
)

LIST_PAGE = 1000


def list_buckets(client: HttpClient) -> Iterator[BucketEntry]:
    """Yield all buckets in order of name."""
    for page in iter_pages(client, "/buckets", BucketPage, {"limit": str(LIST_PAGE)}):
        yield from page.buckets


def list_object_pages(
    client: HttpClient, name: Name, delimiter: str = "", *, checked: bool = False
) -> Iterator[ObjectPage]:
    """Yield the listing pages of the objects under the prefix `name`. With `checked`, the server also flags the objects
    whose data cannot be read."""
    headers = CHECK_CONTENT if checked else None
    return iter_pages(
        client, bucket_path(name.bucket) + "/objects", ObjectPage, _listing_query(name, delimiter), headers
    )


def list_objects(client: HttpClient, name: Name, *, checked: bool = False) -> Iterator[ObjectEntry]:
    """Yield all objects under the prefix `name`."""
    for page in list_object_pages(client, name, checked=checked):
        yield from page.objects


def first_key(client: HttpClient, name: Name) -> str | None:
    """Return the first key under the prefix `name`, or None if there is none."""
    found = iter_pages(client, bucket_path(name.bucket) + "/objects", ObjectPage, _listing_query(name) | {"limit": "1"})
    return next((entry.key for page in found for entry in page.objects), None)


def list_version_pages(client: HttpClient, name: Name, delimiter: str = "") -> Iterator[VersionPage]:
    """Yield the listing pages of the object versions under the prefix `name`, with each key's newest version first."""
    return iter_pages(client, bucket_path(name.bucket) + "/versions", VersionPage, _listing_query(name, delimiter))


def list_uploads(client: HttpClient, name: Name) -> Iterator[UploadEntry]:
    """Yield all multipart uploads in progress under the prefix `name`."""
    for page in iter_pages(client, uploads_path(name.bucket), UploadPage, _listing_query(name)):
        yield from page.uploads


def select_objects(client: HttpClient, name: Name, *, checked: bool = False) -> Iterator[ObjectEntry]:
    """Yield the objects that a name selects."""
    return name.selection.entries(lambda prefix: list_objects(client, Name(name.bucket, prefix), checked=checked))


def select_versions(client: HttpClient, name: Name) -> Iterator[VersionEntry]:
    """Yield the versions and delete markers of the keys that a name selects."""
    return name.selection.entries(
        lambda prefix: (*page.versions for page in list_version_pages(client, Name(name.bucket, prefix)))
    )


def select_uploads(client: HttpClient, name: Name) -> Iterator[UploadEntry]:
    """Yield the multipart uploads in progress whose keys a name selects."""
    return name.selection.entries(
        lambda prefix: list_uploads(client, Name(name.bucket, prefix)), lambda: is_object_or_folder(client, name)
    )


def is_object_or_folder(client: HttpClient, name: Name) -> bool:
    """Return whether a name selects at least one current object."""
    first = first_key(client, name)
    return first is not None and (
        name.selection.selects(first) or first_key(client, Name(name.bucket, name.selection.folder)) is not None
    )


class ListingPage(Protocol):
    """Any page of a listing. `cursor` leads to the next page, and is None on the last page."""

    cursor: str | None


def iter_pages[P: ListingPage](
    client: HttpClient, path: str, shape: type[P], query: dict[str, str], headers: dict[str, str] | None = None
) -> Iterator[P]:
    """Yield all pages of a listing, following the cursor. Empty query parameters are omitted."""
    cursor: str | None = ""
    while cursor is not None:
        given = {name: value for name, value in {**query, "cursor": cursor}.items() if value}
        page = decode(client.call("GET", path, query=given, headers=headers), shape)
        yield page
        cursor = page.cursor


def _listing_query(name: Name, delimiter: str = "") -> dict[str, str]:
    return {"limit": str(LIST_PAGE), "prefix": name.key, "delimiter": delimiter}
