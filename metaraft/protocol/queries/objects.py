"""Queries on objects and their versions, and the results of these queries."""

import msgspec

from metaraft.protocol.base import Query
from metaraft.protocol.model import Bucket, Checksum, ChecksumAlgorithm, UploadedPart, Version, Which


class ObjectFound(msgspec.Struct, frozen=True, tag="object_found"):
    """`holders` maps chunk id to the disks that hold it; one that was just added may be missing (`GetHolders` has
    all). `parts`: the requested ones of an `Assembled` version. `current`: no newer version of the key exists."""

    bucket: Bucket
    version: Version
    holders: dict[bytes, tuple[bytes, ...]] = {}
    parts: tuple[UploadedPart, ...] = ()
    current: bool = True


class PartsFound(msgspec.Struct, frozen=True, tag="parts_found"):
    """The first of the requested parts, and the holders of their chunks."""

    parts: tuple[UploadedPart, ...]
    holders: dict[bytes, tuple[bytes, ...]] = {}


class ListedVersion(msgspec.Struct, frozen=True, array_like=True):
    """A version or delete marker in a listing. `latest`: the newest of its key."""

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


class VersionsFound(msgspec.Struct, frozen=True, tag="versions_found"):
    """`next_after` is the (key, revision) of the last entry or row read, (prefix, None) after a common prefix, None at
    the end."""

    bucket: Bucket
    versions: tuple[ListedVersion, ...]
    prefixes: tuple[str, ...]
    next_after: tuple[str, int | None] | None


class ListedObject(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A version in a listing, without its body."""

    key: str
    revision: int
    created_ms: int
    size: int
    etag: str
    content_type: str
    owner: str
    sha256: bytes | None
    checksums: dict[ChecksumAlgorithm, Checksum] = {}


class ObjectsFound(msgspec.Struct, frozen=True, tag="objects_found"):
    """At most `limit` entries, objects and prefixes together. `next_after` is where to continue, None at the end. It is
    the last entry or key read, followed by U+0000 if the key has a common prefix that was not listed yet."""

    objects: tuple[ListedObject, ...]
    prefixes: tuple[str, ...]
    next_after: str | None
    bucket: Bucket | None = None


class GetObject(Query[ObjectFound], frozen=True, tag="get_object"):
    """The current version, or `which`; if `with_holders`, with its chunks' holders.

    An `Assembled` version has parts in the result: if `with_holders`, those that a read from `offset` on needs first (a
    negative offset counts from the end), up to 32 chunks, and at least one part if `offset` is below the version's
    size; or always the part with the number `part`, if it exists. `GetParts` returns more. A delete marker is returned
    as a version with that body, also if it is the current one. Refused: NoSuchBucket; NoSuchKey, or NoSuchVersion for
    `which` (a null version can only be named as null).
    """

    bucket: str
    key: str
    with_holders: bool = True
    which: Which | None = None
    offset: int = 0
    part: int | None = None


class GetParts(Query[PartsFound], frozen=True, tag="get_parts"):
    """Parts of a completed object with their chunks' holders: the first of `numbers`, in their order, up to 256 chunks
    (and at least one part). Refused: NoSuchUpload, if the object is gone or never had the first one."""

    upload_id: bytes
    numbers: tuple[int, ...]
    with_holders: bool = True


class ListVersions(Query[VersionsFound], frozen=True, tag="list_versions"):
    """One page of all versions in byte order of their keys, the newest of a key first, after (`after_key`,
    `after_revision`). `after_revision` None: after all versions of `after_key`. `after_null`: after its null version,
    or before all of its versions if that is gone. Common prefixes as in `ListObjects`. Refused: NoSuchBucket."""

    bucket: str
    prefix: str = ""
    delimiter: str = ""
    after_key: str = ""
    after_revision: int | None = None
    after_null: bool = False
    limit: int = 1000


class ListObjects(Query[ObjectsFound], frozen=True, tag="list_objects"):
    """One page of current versions in byte order. Returns keys and common prefixes greater than `after` (as bytes of
    UTF-8; a common prefix sorts as itself, and a page that ended with one continues after all keys under it). An
    `after` with a U+0000, which no key has, is only a position among the keys: the common prefix around it may follow.
    At most `limits.scan_rows_max` rows are read. Refused: NoSuchBucket."""

    bucket: str
    prefix: str = ""
    delimiter: str = ""
    after: str = ""
    limit: int = 1000


type ObjectQuery = GetObject | GetParts | ListVersions | ListObjects


type ObjectResult = ObjectFound | PartsFound | VersionsFound | ObjectsFound
