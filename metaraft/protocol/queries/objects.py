"""Queries on objects and their versions, and the results of these queries.

The `bucket` of a query may be a snapshot alias (`metaraft.protocol.bucket_snapshots`). The result then contains the
underlying bucket.
"""

import msgspec

from metaraft.protocol.classes import STANDARD
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.locks import Lock
from metaraft.protocol.model import Bucket, Checksum, ChecksumAlgorithm, UploadedPart, Version, VersionSelector
from metaraft.protocol.queries.lifecycle_filter import LifecycleFilter
from metaraft.protocol.queries.stripes import ListedStripe
from metaraft.protocol.search import Filter


class ObjectFound(msgspec.Struct, frozen=True, tag="object_found"):
    """An object version, with the information that is needed to read its data.

    * `holders` maps each chunk id to the disks that store the chunk. A holder that was just added may be missing;
      `GetHolders` returns all holders.
    * `parts` has the requested parts of an `AssembledBody` version.
    * `current` is True if the key has no newer version.
    * `stripes` has the first erasure-coded chunks that a read needs, which are not in `holders`. `GetStripes` returns
      the others.
    * `key` is set for a version stored in chunks, which a long read may have to look up again.
    * `restored_until_ms` is the time at which its restore from an archive expires, or 0 if no restore is active.
      Listings use the same convention.
    * `alias` is set if the query used a snapshot alias. If the tags may have changed since that snapshot, `last_tags`
      has the version's current tags, or its last tags before it was deleted.
    """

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
    """As many of the requested parts as fit in one response, and the disks that store their chunks."""

    parts: tuple[UploadedPart, ...]
    holders: dict[bytes, tuple[bytes, ...]] = {}


class ListedVersion(msgspec.Struct, frozen=True, array_like=True):
    """A version or delete marker in a listing. `latest` marks the newest version of its key. `tags` and `lock` are set
    only if the query has `with_details`. `attributes` works as in `ListedObject`."""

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
    """One page of versions. `next_after` is where the next page starts: the (key, revision) of the last entry or row
    read, or (prefix, None) after a common prefix. It is None on the last page. `skipped` counts the rows that a
    lifecycle filter has omitted."""

    bucket: Bucket
    versions: tuple[ListedVersion, ...]
    prefixes: tuple[str, ...]
    next_after: tuple[str, int | None] | None
    skipped: int = 0


class ListedObject(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The current version of an object in a listing. If the query has `with_attributes`, `attributes` is the complete
    version with an empty body of the same type."""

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
    is_inline: bool = False
    """Whether the content is known to be stored in the metadata. Members of older releases never set this."""


class ObjectsFound(msgspec.Struct, frozen=True, tag="objects_found"):
    """One page of objects and common prefixes, with at most `limit` entries in total.

    `next_after` is where the next page starts, or None on the last page. It is the last entry or key read, followed by
    U+0000 if that key has a common prefix that was not listed yet.
    """

    objects: tuple[ListedObject, ...]
    prefixes: tuple[str, ...]
    next_after: str | None
    bucket: Bucket | None = None


class GetObject(Query[ObjectFound], frozen=True, tag="get_object"):
    """Read the current version of a key, or the version `which`. With `with_holders`, the result also lists the disks
    that store its chunks.

    For an `AssembledBody` version the result also has parts. If `part` is set, it has the part with that number, if
    that part exists. Otherwise, with `with_holders`, it has the first parts that a read from `offset` needs; a negative
    offset counts from the end. These parts have up to 32 chunks together, but there is at least one part if `offset` is
    below the version's size. `GetParts` returns additional parts. With a `length`, parts, holders and stripes cover
    only this many bytes from `offset` on.

    A delete marker is returned as a version with the body `DeleteMarker`, even if it is the current version. Refused:
    NoSuchBucket; NoSuchKey, or NoSuchVersion for `which`. A null version cannot be selected by its revision.
    """

    bucket: str
    key: str
    with_holders: bool = True
    which: VersionSelector | None = None
    offset: int = 0
    part: int | None = None
    length: int | None = None


class GetParts(Query[PartsFound], frozen=True, tag="get_parts"):
    """Read parts of a completed multipart object, with the disks that store their chunks.

    The result has the leading parts of `numbers` in their order: up to 256 chunks, and at least one part. Refused:
    NoSuchUpload, if the object is gone or never had the first requested part.
    """

    upload_id: bytes
    numbers: tuple[int, ...]
    with_holders: bool = True


class ListVersions(Query[VersionsFound], frozen=True, tag="list_versions"):
    """List one page of all versions in a bucket, in byte order of their keys, with the newest version of each key
    first.

    The page starts after the version `after_revision` of `after_key`, or after all versions of that key if
    `after_revision` is None. With `after_null` it starts after the key's null version, or before all versions of the
    key if the null version is gone. Common prefixes work as in `ListObjects`. Refused: NoSuchBucket.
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
    """The id of the version after which the page starts. If set, it overrides `after_revision`."""
    sieve: LifecycleFilter | None = None
    """A filter that omits keys for which no lifecycle rule can be due. It is ignored with a delimiter, and in a
    snapshot alias."""
    last_key: str = ""
    """If not empty, the last key to list. It is ignored when a snapshot is listed through its bucket alias."""


class ListObjects(Query[ObjectsFound], frozen=True, tag="list_objects"):
    """List one page of the current versions in a bucket, in byte order of their keys.

    The page has the keys and common prefixes that are greater than `after`, compared as UTF-8 bytes. A common prefix is
    sorted like a key with the same text. If a page ended with a common prefix, the next page continues after all keys
    under that prefix.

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
    """List the current objects that match a search filter, like `ListObjects` without a delimiter.

    Refused: NoSuchBucket, InvalidArgument.
    """

    bucket: str
    filter: Filter
    prefix: str = ""
    after: str = ""
    limit: int = 1000
    with_attributes: bool = False


type ObjectQuery = GetObject | GetParts | ListVersions | ListObjects | FindObjects


type ObjectResult = ObjectFound | PartsFound | VersionsFound | ObjectsFound
