"""The JSON types of the REST API's responses, shared by the server and the client.

Clients depend on the fields, so fields may be added but never changed. A new field needs a default, because the client
also decodes the responses of servers that are not upgraded yet. The command line tool must start quickly, so this
module imports only msgspec.
"""

from typing import Annotated, Literal

import msgspec


class ErrorBody(msgspec.Struct):
    """An error response. `limit` has the names and values of the limits that caused the error. For a transaction,
    `operation` is the zero-based index of the operation that failed."""

    code: str
    message: str = ""
    request_id: str = ""
    limit: dict[str, int | float | str] | msgspec.UnsetType = msgspec.UNSET
    operation: int | msgspec.UnsetType = msgspec.UNSET


class ObjectEntry(msgspec.Struct, kw_only=True):
    """An object in a listing."""

    key: str
    size: int
    etag: str
    sha256: str | None = None
    content_type: str | None = None
    created: str
    revision: int | None = None
    storage_class: str | msgspec.UnsetType = msgspec.UNSET
    unreadable: bool | msgspec.UnsetType = msgspec.UNSET


class ObjectPage(msgspec.Struct):
    """One page of objects."""

    objects: list[ObjectEntry]
    prefixes: tuple[str, ...]
    cursor: str | None


class SearchPage(msgspec.Struct):
    """One page of search results. `denied` counts the objects that were skipped because the caller may not read their
    tags or metadata. `prefixes` are the matching folders, which a later page may repeat."""

    objects: list[ObjectEntry]
    denied: int
    cursor: str | None
    prefixes: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET


class ObjectRetention(msgspec.Struct):
    """The object lock retention of a version. `until` may be in the past."""

    mode: str
    until: str


class ObjectEncryption(msgspec.Struct, omit_defaults=True):
    """The encryption of an object: `SSE-S3`, `SSE-KMS` with the name of its `key`, or `SSE-C`."""

    mode: str
    key: str = ""


class ObjectMetadata(msgspec.Struct):
    """All metadata of an object. `retention` and `legal_hold` are included if they are set and the caller may read
    them. If `lock_hidden` is true, the caller may not read at least one of them, so they may be set although they are
    absent. An `archived` object is readable only while it has `restored_until`."""

    bucket: str
    key: str
    size: int
    content_type: str
    metadata: dict[str, str]
    headers: dict[str, str]
    created: str
    etag: str
    sha256: str | None
    blake3: str | None
    crc64nvme: str | None
    revision: int
    version_id: str | None
    parts: int | None
    retention: ObjectRetention | msgspec.UnsetType = msgspec.UNSET
    legal_hold: bool | msgspec.UnsetType = msgspec.UNSET
    archived: bool | msgspec.UnsetType = msgspec.UNSET
    restored_until: str | msgspec.UnsetType = msgspec.UNSET
    lock_hidden: bool | msgspec.UnsetType = msgspec.UNSET
    encryption: ObjectEncryption | msgspec.UnsetType = msgspec.UNSET
    replication: str | msgspec.UnsetType = msgspec.UNSET
    storage_class: str | msgspec.UnsetType = msgspec.UNSET
    unreadable: bool | msgspec.UnsetType = msgspec.UNSET


class VersionEntry(msgspec.Struct, kw_only=True):
    """A version or delete marker in a listing. A delete marker has neither bytes nor ETag."""

    key: str
    version_id: str
    latest: bool
    delete_marker: bool
    size: int
    etag: str | None = None
    sha256: str | None = None
    created: str
    revision: int | None = None
    storage_class: str | msgspec.UnsetType = msgspec.UNSET


class VersionPage(msgspec.Struct):
    """One page of versions."""

    versions: list[VersionEntry]
    prefixes: tuple[str, ...]
    cursor: str | None


class DeletedEntry(msgspec.Struct):
    """A deleted object: its newest version with content, and the delete markers that hide it, newest first. Deleting
    those markers restores the object."""

    version: VersionEntry
    markers: list[VersionEntry]


class DeletedPage(msgspec.Struct):
    """One page of deleted objects. `prefixes` are the subfolders that contain deleted objects."""

    objects: list[DeletedEntry]
    prefixes: list[str]
    cursor: str | None


class ObjectStored(msgspec.Struct):
    """The response to a request that wrote an object. `version_id` is null while versioning of the bucket is off."""

    bucket: str
    key: str
    size: int | None
    etag: str
    sha256: str | None
    blake3: str | None
    created: str
    revision: int
    version_id: str | None


class BucketEntry(msgspec.Struct):
    """A bucket, as returned by a listing or after its creation. `object_lock`, `feed`, `encrypted`, `coded`, `caching`
    and `compression` are included only if they are enabled."""

    name: str
    created: str
    owner: str = ""
    copies: int | None = None
    versioning: str = "off"
    object_lock: bool | msgspec.UnsetType = msgspec.UNSET
    feed: bool | msgspec.UnsetType = msgspec.UNSET
    encrypted: bool | msgspec.UnsetType = msgspec.UNSET
    coded: str | msgspec.UnsetType = msgspec.UNSET
    caching: BucketCaching | msgspec.UnsetType = msgspec.UNSET
    keeps_past: bool | msgspec.UnsetType = msgspec.UNSET
    compression: BucketCompression | msgspec.UnsetType = msgspec.UNSET


class Rewriting(msgspec.Struct):
    """The progress of rewriting a bucket's objects after a change of its settings. `left` counts the versions that
    remain, and `done` counts the versions rewritten since the last change. `failure` describes the latest of the
    `failed` versions, and `obstacle` explains why the entire rewrite is waiting."""

    left: int
    left_bytes: int
    done: int
    done_bytes: int
    failed: int
    failure: str
    obstacle: str


class RewritePlan(msgspec.Struct):
    """The effect of changing a bucket to `scheme`, or of encrypting it. The figures are estimates unless `exact` is
    true.

    `versions` versions with `bytes` bytes of content would be rewritten. The bucket uses `stored_bytes` on disk now and
    `planned_bytes` afterwards. During the rewrite it needs up to `extra_bytes` more than the larger of the two. Writing
    `written_bytes` at `bytes_per_s` takes `seconds`. The result survives the loss of any `survives_disks` disks, and of
    a zone if `survives_zone` is true.
    """

    scheme: str
    exact: bool
    versions: int
    bytes: int
    stored_bytes: int
    planned_bytes: int
    extra_bytes: int
    written_bytes: int
    bytes_per_s: int
    seconds: int
    survives_disks: int
    survives_zone: bool


class BucketMetadata(BucketEntry, kw_only=True):
    """A bucket with its exact usage. `converting`, `disks` and `rewriting` have the same meaning as in `BucketCopies`.
    `compressed_bytes` is the size of one replica of the data, and is included only if compression saves space."""

    objects: int
    bytes: int
    converting: bool
    disks: int
    rewriting: Rewriting | msgspec.UnsetType = msgspec.UNSET
    compressed_bytes: int | msgspec.UnsetType = msgspec.UNSET


class QuotaEntry(msgspec.Struct, omit_defaults=True):
    """The quota and usage of a bucket or a user. A limit of null means unlimited. `upload_bytes` is the part of `bytes`
    that unfinished uploads use, and is included only in responses about a bucket."""

    kind: str
    name: str
    bytes: int
    bytes_max: int | None
    objects: int
    objects_max: int | None
    upload_bytes: int = 0


class QuotaList(msgspec.Struct):
    """A list of quotas, which is the response to every quota request."""

    quotas: list[QuotaEntry]


type _Limit = Annotated[int, msgspec.Meta(gt=0, le=2**63 - 1)]


class QuotaChange(msgspec.Struct, forbid_unknown_fields=True):
    """The request body that changes a quota. Null removes a limit, and an omitted limit stays unchanged."""

    bytes_max: _Limit | msgspec.UnsetType | None = msgspec.UNSET
    objects_max: _Limit | msgspec.UnsetType | None = msgspec.UNSET


RATE_BYTES_MIN = 65536
"""The lowest bandwidth limit that may be set for a bucket or a user, in bytes per second. A throttled download pauses
after each MiB, and clients time out after a minute."""


class RateLimits(msgspec.Struct, forbid_unknown_fields=True):
    """The rate limits of a bucket or a user. Null means unlimited. In an update, an omitted limit stays unchanged."""

    requests_per_s: _Limit | msgspec.UnsetType | None = msgspec.UNSET
    bytes_per_s: Annotated[int, msgspec.Meta(ge=RATE_BYTES_MIN, le=2**63 - 1)] | msgspec.UnsetType | None = (
        msgspec.UNSET
    )


class BucketCopies(msgspec.Struct):
    """The redundancy of a bucket. `copies` is the number of replicas of each chunk, or null if the bucket has an
    erasure coding such as `4+2` in `coded`. While `converting` is true, objects from before the last change may still
    have another number of replicas. `disks` is the number of disks; if it is below `copies`, chunks are
    under-replicated. `rewriting` is included while versions are waiting to be rewritten."""

    copies: int | None
    converting: bool
    disks: int
    coded: str | msgspec.UnsetType = msgspec.UNSET
    rewriting: Rewriting | msgspec.UnsetType = msgspec.UNSET


class BucketVersioning(msgspec.Struct):
    """The versioning state of a bucket: `off`, `enabled` or `suspended`."""

    versioning: str


class DefaultEncryption(msgspec.Struct, forbid_unknown_fields=True):
    """The encryption for a bucket's new objects if a request specifies none. If `mode` is null, the objects are not
    encrypted. `key` is only for `SSE-KMS`. `block_customer_keys` refuses new objects with SSE-C."""

    mode: Literal["SSE-S3", "SSE-KMS"] | None
    key: str | None = None
    bucket_key: bool = False
    block_customer_keys: bool = False


class DefaultRetention(msgspec.Struct, omit_defaults=True):
    """The retention that new versions get, in `days` or `years`."""

    mode: str
    days: int = 0
    years: int = 0


class ObjectLock(msgspec.Struct):
    """Whether a bucket has object lock, and its default retention."""

    enabled: bool
    default: DefaultRetention | None


class BucketPage(msgspec.Struct):
    """One page of buckets."""

    buckets: list[BucketEntry]
    cursor: str | None = None


class UploadEntry(msgspec.Struct):
    """A multipart upload, as returned by a listing or after its creation."""

    upload_id: str
    bucket: str
    key: str
    created: str


class UploadPage(msgspec.Struct):
    """One page of uploads."""

    uploads: list[UploadEntry]
    prefixes: tuple[str, ...]
    cursor: str | None


class PartEntry(msgspec.Struct):
    """A part of a multipart upload, as returned by a listing or after it was uploaded."""

    number: int
    size: int
    etag: str
    sha256: str | None = None
    blake3: str | None = None
    crc64nvme: str | None = None
    created: str = ""


class UploadMetadata(UploadEntry):
    """An upload with one page of its parts."""

    content_type: str
    metadata: dict[str, str]
    headers: dict[str, str]
    parts: list[PartEntry]
    cursor: str | None


class BucketCompression(msgspec.Struct):
    """The compression settings of a bucket. `compress` compresses new objects, and `encrypted` includes encrypted
    objects. With `existing`, the objects that are already stored are compressed or decompressed in the background to
    match."""

    compress: bool
    encrypted: bool = False
    existing: bool = False


class BucketCaching(msgspec.Struct):
    """The caching settings of a bucket. `cache_control` is the default Cache-Control for public objects that have none.
    With `edge_responses`, edges serve public reads without contacting the origin."""

    cache_control: str = ""
    edge_responses: bool = False


class BucketFeed(msgspec.Struct):
    """The state of a bucket's change feed. The feed is on if it was `switched` on, if it has notification `targets`, or
    if edges cache the bucket's responses. It has all changes from the time `since`, which use `bytes` bytes. While it
    is `full`, the bucket's objects cannot be changed."""

    feed: bool
    switched: bool = False
    targets: list[str] = []
    since: str | None = None
    bytes: int = 0
    full: bool = False


class ChangeEntry(msgspec.Struct, omit_defaults=True):
    """One change of an object. Pass its `cursor` to continue after it. `version_id` is null while versioning is off.
    `user`, `address` and `request_id` are omitted for the cluster's own changes, and if the caller may not see them.
    The changes of one `transaction` are consecutive, and `continues` is true in all but the last."""

    cursor: str
    time: str
    kind: str
    key: str
    version_id: str | None
    delete_marker: bool
    size: int
    etag: str
    user: str = ""
    address: str = ""
    request_id: str = ""
    transaction: str = ""
    continues: bool = False


class ChangePage(msgspec.Struct):
    """One page of changes, in order. Pass `cursor` to continue after them. `more` is true if later changes are already
    available."""

    changes: list[ChangeEntry]
    cursor: str
    more: bool
