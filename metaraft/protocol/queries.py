"""The closed set of queries (linearizable reads of the metadata) and their results: tagged msgspec unions.

A query that finds nothing, or is invalid, results in `Failed`, with the codes listed at each query. Listings return at
most `limit` entries, read a bounded number of rows, and say where to continue.
"""

import msgspec

from metaraft.protocol.base import Query as Query
from metaraft.protocol.iam.queries import AccessQuery, AccessQueryResult
from metaraft.protocol.model import (
    AccessKey,
    Bucket,
    Checksum,
    ChecksumAlgorithm,
    Chunk,
    PartHead,
    Scheme,
    SpaceInfo,
    Upload,
    UploadedPart,
    Usage,
    User,
    Version,
    Which,
)
from metaraft.protocol.results import Failed

# ---- results


class BucketFound(msgspec.Struct, frozen=True, tag="bucket_found"):
    """`converting`: some of its objects may still be stored under another scheme."""

    bucket: Bucket
    usage: Usage
    converting: bool = False


class BucketAccessFound(msgspec.Struct, frozen=True, tag="bucket_access_found"):
    """A bucket and those of its settings that decide about access, by their names (`ACCESS_SETTINGS`). Missing: the
    bucket does not have the setting."""

    bucket: Bucket
    settings: dict[str, bytes]
    access_revision: int


class BucketsFound(msgspec.Struct, frozen=True, tag="buckets_found"):
    """`more`: names after `next_after` (the last bucket read) have not been read."""

    buckets: tuple[Bucket, ...]
    more: bool
    next_after: str | None = None


class ObjectFound(msgspec.Struct, frozen=True, tag="object_found"):
    """`holders` maps chunk id to the disks that hold it; one that was just added may be missing (`GetHolders` has
    all). `parts`: the requested ones of an `Assembled` version. `current`: no newer version of the key exists."""

    bucket: Bucket
    version: Version
    holders: dict[bytes, tuple[bytes, ...]] = {}
    parts: tuple[UploadedPart, ...] = ()
    current: bool = True


class BucketSettingFound(msgspec.Struct, frozen=True, tag="bucket_setting_found"):
    """`value` None: the bucket has no such setting."""

    bucket: Bucket
    value: bytes | None


class PartsFound(msgspec.Struct, frozen=True, tag="parts_found"):
    """The first of the requested parts, and the holders of their chunks."""

    parts: tuple[UploadedPart, ...]
    holders: dict[bytes, tuple[bytes, ...]] = {}


class UploadFound(msgspec.Struct, frozen=True, tag="upload_found"):
    bucket: Bucket
    upload: Upload


class PartsListed(msgspec.Struct, frozen=True, tag="parts_listed"):
    """`more`: parts with higher numbers follow. All are of one `upload`, as of its `generation`."""

    bucket: Bucket
    upload: Upload
    parts: tuple[PartHead, ...]
    more: bool


class UploadsFound(msgspec.Struct, frozen=True, tag="uploads_found"):
    """`next_after` is the (key, upload id) to continue after (an empty id: after the key, or the common prefix), None
    at the end."""

    bucket: Bucket
    uploads: tuple[Upload, ...]
    prefixes: tuple[str, ...]
    next_after: tuple[str, bytes] | None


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


class StaleUploadsFound(msgspec.Struct, frozen=True, tag="stale_uploads_found"):
    """(bucket name, key, upload id) of each; `cursor` is where to continue, None at the end."""

    uploads: tuple[tuple[str, str, bytes], ...]
    cursor: bytes | None


class AccessKeyFound(msgspec.Struct, frozen=True, tag="access_key_found"):
    key: AccessKey
    user: User


class UserFound(msgspec.Struct, frozen=True, tag="user_found"):
    user: User


class UsersFound(msgspec.Struct, frozen=True, tag="users_found"):
    """Users in order of their names, each with its access keys. `more`: others follow."""

    users: tuple[tuple[User, tuple[str, ...]], ...]
    more: bool


class HoldersFound(msgspec.Struct, frozen=True, tag="holders_found"):
    chunks: dict[bytes, Chunk]


class OrphansFound(msgspec.Struct, frozen=True, tag="strays_found"):
    """`horizon` is the space's at the same moment. Under it the disk may delete the orphans: a row that names the disk
    later is based on an acknowledgement that is not below it. `needed`: those of the chunks that are referenced, with
    the number of replicas that they should have, and their holders."""

    chunk_ids: tuple[bytes, ...]
    horizon: int
    needed: dict[bytes, tuple[int, tuple[bytes, ...]]] = {}


class ListedChunk(msgspec.Struct, frozen=True, array_like=True):
    """A chunk row: the disks that should hold the chunk."""

    scheme: Scheme
    chunk_id: bytes
    size: int
    holders: tuple[bytes, ...]

    @property
    def place(self) -> tuple[Scheme, bytes]:
        """What the row is known by: a chunk may have one for each scheme."""
        return self.scheme, self.chunk_id


class ChunksFound(msgspec.Struct, frozen=True, tag="chunks_found"):
    """`cursor` is where to continue, None at the end. `garbage_bytes`: size of the unreferenced chunks in between."""

    chunks: tuple[ListedChunk, ...]
    cursor: bytes | None
    garbage_bytes: int = 0


class Reference(msgspec.Struct, frozen=True, array_like=True):
    """Chunks of one scheme that one version, or (`upload_id`) one upload in progress, references: some of them, or
    all."""

    bucket: str
    key: str
    revision: int
    null: bool
    upload_id: bytes
    scheme: Scheme
    chunk_ids: tuple[bytes, ...]


class ReferencesFound(msgspec.Struct, frozen=True, tag="references_found"):
    """`cursor` is where to continue, None at the end."""

    references: tuple[Reference, ...]
    cursor: bytes | None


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


class SpaceFound(msgspec.Struct, frozen=True, tag="space_found"):
    space: SpaceInfo


class UsageFound(msgspec.Struct, frozen=True, tag="usage_found"):
    """`buckets`: the number of buckets in the cluster, if no single one was asked for."""

    usage: Usage
    buckets: int = 0


type QueryResult = (
    BucketFound
    | BucketSettingFound
    | BucketAccessFound
    | BucketsFound
    | ObjectFound
    | PartsFound
    | HoldersFound
    | OrphansFound
    | ChunksFound
    | ReferencesFound
    | ObjectsFound
    | VersionsFound
    | UploadFound
    | PartsListed
    | UploadsFound
    | StaleUploadsFound
    | AccessKeyFound
    | UserFound
    | UsersFound
    | SpaceFound
    | UsageFound
    | AccessQueryResult
    | Failed
)


# ---- queries


class GetBucket(Query[BucketFound], frozen=True, tag="get_bucket"):
    """Refused: NoSuchBucket."""

    name: str


class GetBucketSetting(Query[BucketSettingFound], frozen=True, tag="get_bucket_setting"):
    """A bucket with one of its settings. Refused: NoSuchBucket."""

    bucket: str
    name: str


class GetBucketAccess(Query[BucketAccessFound], frozen=True, tag="get_bucket_access"):
    """All that a bucket says about access. Refused: NoSuchBucket."""

    bucket: str


class ListBuckets(Query[BucketsFound], frozen=True, tag="list_buckets"):
    """Buckets after `after` whose names start with `prefix`, in order; `owner`: only those of that owner. A page may
    have fewer than `limit` and not be the last."""

    after: str = ""
    limit: int = 1000
    prefix: str = ""
    owner: str | None = None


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


class GetUpload(Query[UploadFound], frozen=True, tag="get_upload"):
    """An upload in progress. Refused: NoSuchBucket, NoSuchUpload."""

    bucket: str
    key: str
    upload_id: bytes


class ListParts(Query[PartsListed], frozen=True, tag="list_parts"):
    """Parts of an upload with numbers above `after`, in order, at most `limit` (up to 1,000), without their chunks.
    Refused: NoSuchBucket, NoSuchUpload."""

    bucket: str
    key: str
    upload_id: bytes
    after: int = 0
    limit: int = 1000


class ListUploads(Query[UploadsFound], frozen=True, tag="list_uploads"):
    """One page of a bucket's uploads in byte order of their keys, then of their ids (the order of their creation),
    after (`after_key`, `after_id`). An empty `after_id`: after all uploads of `after_key`. Common prefixes as in
    `ListObjects`. Refused: NoSuchBucket."""

    bucket: str
    prefix: str = ""
    delimiter: str = ""
    after_key: str = ""
    after_id: bytes = b""
    limit: int = 1000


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


class ListStaleUploads(Query[StaleUploadsFound], frozen=True, tag="list_stale_uploads"):
    """Uploads of all buckets that were created before `made_before_ms`, in order of their rows after `cursor`. Refused:
    BadQuery, for an invalid cursor."""

    made_before_ms: int
    cursor: bytes = b""
    limit: int = 1000


class GetAccessKey(Query[AccessKeyFound], frozen=True, tag="get_access_key"):
    """A key and its user. Refused: NoSuchAccessKey."""

    access_key: str


class ListUsers(Query[UsersFound], frozen=True, tag="list_users"):
    """Users after `after` by name, with their access keys (no secrets). A page may have fewer than `limit` and not be
    the last."""

    after: str = ""
    limit: int = 1000


class GetUser(Query[UserFound], frozen=True, tag="get_user"):
    """A user by canonical id or, if that is empty, by email address. Refused: NoSuchUser, also for a deleted user."""

    canonical_id: str = ""
    email: str = ""


class GetHolders(Query[HoldersFound], frozen=True, tag="get_holders"):
    """Chunk rows by id; ids without a row are left out. `converted`: for a chunk without references under the scheme,
    the row of another one that has some, because its bucket may have changed the scheme."""

    scheme: Scheme
    chunk_ids: tuple[bytes, ...]
    converted: bool = False


class FindOrphans(Query[OrphansFound], frozen=True, tag="find_strays"):
    """Those of a disk's chunks that are orphans: no row, under any scheme, names the disk. Refused: TooManyChunks,
    NoSuchSpace."""

    disk_id: bytes
    chunk_ids: tuple[bytes, ...]


class ListChunks(Query[ChunksFound], frozen=True, tag="list_chunks"):
    """Referenced chunks in order of their rows after `cursor`. Refused: BadQuery, for an invalid cursor."""

    cursor: bytes = b""
    limit: int = 1000


class ListReferences(Query[ReferencesFound], frozen=True, tag="list_references"):
    """References to chunks: of versions, then of uploads in progress, in order of their rows after `cursor`, about
    `limit` of them. A version or upload with many is split. Refused: BadQuery, for an invalid cursor."""

    cursor: bytes = b""
    limit: int = 10_000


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


class GetSpace(Query[SpaceFound], frozen=True, tag="get_space"):
    """The revision, horizon and disks of the space."""


class GetUsage(Query[UsageFound], frozen=True, tag="get_usage"):
    """Of a bucket, or of the whole space. Refused: NoSuchBucket (by older members always without a bucket),
    TooManyOwners."""

    bucket: str = ""


type AnyQuery = (
    GetBucket
    | GetBucketSetting
    | GetBucketAccess
    | ListBuckets
    | GetObject
    | GetParts
    | GetHolders
    | FindOrphans
    | ListChunks
    | ListReferences
    | ListObjects
    | ListVersions
    | GetUpload
    | ListParts
    | ListUploads
    | ListStaleUploads
    | GetAccessKey
    | GetUser
    | ListUsers
    | GetSpace
    | GetUsage
    | AccessQuery
)


class QueryRequest(msgspec.Struct, frozen=True, array_like=True):
    """A query as it is sent to a member."""

    space: int
    query: AnyQuery
