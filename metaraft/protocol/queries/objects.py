"""Queries on objects and their versions, and the results of these queries.

The `bucket` of a query may be an alias (`metaraft.protocol.bucket_snapshots`). The result has the bucket itself.
"""

import msgspec

from metaraft.protocol.classes import STANDARD
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.locks import Lock
from metaraft.protocol.model import Bucket, Checksum, ChecksumAlgorithm, UploadedPart, Version, Which
from metaraft.protocol.queries.lifecycle_filter import Sieve
from metaraft.protocol.queries.stripes import ListedStripe
from metaraft.protocol.search import Filter


class ObjectFound(msgspec.Struct, frozen=True, tag="object_found"):
    """`holders` maps each chunk id to the disks that hold the chunk. A holder that was just added may be missing;
    `GetHolders` returns all holders. `parts` has the requested parts of an `Assembled` version. `current` is True if
    the key has no newer version. Coded chunks have no `holders`; `stripes` has the first ones that a read needs, and
    `GetStripes` returns the others. `key` is set for a version in chunks, which a long read may have to find again.
    `restored_until_ms` is the end of its restore from an archive, or 0 if no restore lasts; so also in listings.
    `alias` is set if the query named one. Then `last_tags` has the tags that the version has now, or had at its end,
    if these may be others."""

    bucket: Bucket
    version: Version
    holders: dict[bytes, tuple[bytes, ...]] = {}
    parts: tuple[UploadedPart, ...] = ()
    current: bool = True
    stripes: tuple[ListedStripe, ...] = ()
    key: str = ""
    restored_until_ms: int = 0
    alias: str = ""
    last_tags: dict[str, str] | None = None


class PartsFound(msgspec.Struct, frozen=True, tag="parts_found"):
    """As many of the requested parts as fit in one response, and the holders of their chunks."""

    parts: tuple[UploadedPart, ...]
    holders: dict[bytes, tuple[bytes, ...]] = {}


class ListedVersion(msgspec.Struct, frozen=True, array_like=True):
    """A version or delete marker in a listing. `latest`: the newest of its key. `tags` and `lock` are set only
    `with_details`. `attributes` are as in `ListedObject`."""

    key: str
    revision: int
    null: bool
    latest: bool
    delete_marker: bool
    created_ms: int
    size: int
    etag: str
    owner: str
    checksums: dict[ChecksumAlgorithm, Checksum] = {}
    tags: dict[str, str] = {}
    lock: Lock | None = None
    storage_class: str = STANDARD
    restored_until_ms: int = 0
    attributes: Version | None = None
    stored_id: str = ""
    arrived_ms: int = 0


class VersionsFound(msgspec.Struct, frozen=True, tag="versions_found"):
    """One page of versions. `next_after` is where to continue: the (key, revision) of the last entry or row read, or
    (prefix, None) after a common prefix. It is None at the end. A filter has `skipped` this many rows."""

    bucket: Bucket
    versions: tuple[ListedVersion, ...]
    prefixes: tuple[str, ...]
    next_after: tuple[str, int | None] | None
    skipped: int = 0


class ListedObject(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A version in a listing. If the query asks for them, `attributes` has the whole version with an empty body of the
    same type. Members of releases up to level 3 never set that field."""

    key: str
    revision: int
    created_ms: int
    size: int
    etag: str
    content_type: str
    owner: str
    sha256: bytes | None
    checksums: dict[ChecksumAlgorithm, Checksum] = {}
    storage_class: str = STANDARD
    restored_until_ms: int = 0
    attributes: Version | None = None


class ObjectsFound(msgspec.Struct, frozen=True, tag="objects_found"):
    """At most `limit` entries, objects and prefixes together. `next_after` is where to continue, None at the end. It is
    the last entry or key read, followed by U+0000 if the key has a common prefix that was not listed yet."""

    objects: tuple[ListedObject, ...]
    prefixes: tuple[str, ...]
    next_after: str | None
    bucket: Bucket | None = None


class GetObject(Query[ObjectFound], frozen=True, tag="get_object"):
    """The current version of a key, or the version `which`. With `with_holders` the result has the chunks' holders.

    For an `Assembled` version the result also has parts. If `part` is set, it has the part with that number, if that
    part exists. Otherwise, with `with_holders`, it has the first parts that a read from `offset` needs; a negative
    offset counts from the end. These parts have up to 32 chunks together, but there is at least one part if `offset` is
    below the version's size. `GetParts` returns additional parts. With a `length`, parts, holders and stripes cover
    only this many bytes from `offset` on.

    A delete marker is returned as a version with the body `DeleteMarker`, even if it is the current version. Refused:
    NoSuchBucket; NoSuchKey, or NoSuchVersion for `which`. A null version cannot be named by its revision.
    """

    bucket: str
    key: str
    with_holders: bool = True
    which: Which | None = None
    offset: int = 0
    part: int | None = None
    length: int | None = None


class GetParts(Query[PartsFound], frozen=True, tag="get_parts"):
    """Parts of a completed object, with the holders of their chunks. The result has the leading parts of `numbers` in
    their order: up to 256 chunks, and at least one part. Refused: NoSuchUpload, if the object is gone or never had the
    first requested part."""

    upload_id: bytes
    numbers: tuple[int, ...]
    with_holders: bool = True


class ListVersions(Query[VersionsFound], frozen=True, tag="list_versions"):
    """One page of all versions, in byte order of their keys, with the newest version of each key first.

    The page starts after the version `after_revision` of `after_key`, or after all versions of that key if
    `after_revision` is None. With `after_null` it starts after the key's null version, or before all versions of the
    key if the null version is gone. Common prefixes work as in `ListObjects`. Members below level 3 ignore
    `with_details`. Refused: NoSuchBucket.
    """

    bucket: str
    prefix: str = ""
    delimiter: str = ""
    after_key: str = ""
    after_revision: int | None = None
    after_null: bool = False
    limit: int = 1000
    with_details: bool = False
    with_attributes: bool = False
    after_id: str = ""
    """The id of the version after which the page starts. It takes the place of `after_revision`."""
    sieve: Sieve | None = None
    """Ignored with a delimiter, in an alias, and by members that do not know level 6."""
    last_key: str = ""
    """Unless it is empty, the listing ends after this key. Ignored in an alias, and by those members too."""


class ListObjects(Query[ObjectsFound], frozen=True, tag="list_objects"):
    """One page of current versions, in byte order of their keys.

    The page has the keys and common prefixes that are greater than `after`, compared as UTF-8 bytes. A common prefix
    sorts as itself. If a page ended with a common prefix, the next page continues after all keys under that prefix.

    No key contains U+0000. So an `after` with that character is only a position among the keys, and the common prefix
    around that position may still be listed. The query reads at most `limits.scan_rows_max` rows. Refused:
    NoSuchBucket.
    """

    bucket: str
    prefix: str = ""
    delimiter: str = ""
    after: str = ""
    limit: int = 1000
    with_attributes: bool = False


class FindObjects(Query[ObjectsFound], frozen=True, tag="find_objects"):
    """As `ListObjects` without a delimiter, for the objects that meet a filter. It is a query of its own because an
    older member ignores an unknown field, but refuses an unknown query. Refused: NoSuchBucket, InvalidArgument."""

    bucket: str
    filter: Filter
    prefix: str = ""
    after: str = ""
    limit: int = 1000
    with_attributes: bool = False


type ObjectQuery = GetObject | GetParts | ListVersions | ListObjects | FindObjects


type ObjectResult = ObjectFound | PartsFound | VersionsFound | ObjectsFound
