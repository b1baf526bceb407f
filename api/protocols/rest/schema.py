"""The JSON of responses in the native dialect, shared by the server and the client.

Clients depend on the fields, so fields may be added but never changed. A new field needs a default, because the client
also decodes the responses of older servers. The command must start quickly, so this module imports only msgspec.
"""

from typing import Annotated, Literal

import msgspec


class ErrorBody(msgspec.Struct):
    """An error. `limit` has the names and values of the limits that caused it. `operation` is the number
    of the operation that has ended a transaction, counted from 0."""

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
    """One page of a search. `denied` counts the objects that were not compared, because the caller may not read their
    tags or metadata."""

    objects: list[ObjectEntry]
    denied: int
    cursor: str | None


class ObjectRetention(msgspec.Struct):
    """The retention of a version. It may have ended."""

    mode: str
    until: str


class ObjectEncryption(msgspec.Struct, omit_defaults=True):
    """The encryption of an object: `SSE-S3`, `SSE-KMS` with the name of its `key`, or `SSE-C`."""

    mode: str
    key: str = ""


class ObjectMetadata(msgspec.Struct):
    """All metadata of an object. It has `retention` and `legal_hold` if they are set and the caller may read them.
    `lock_hidden` says that the caller may not read both, so that their absence means nothing. An `archived`
    object is only readable while it has `restored_until`."""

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
    """A bucket in a listing, and after it was created. It has `object_lock`, `feed`, `encrypted`, `coded`,
    `caching` and `compression` only if they are enabled."""

    name: str
    created: str
    owner: str = ""
    copies: int | None = None
    versioning: str = "off"
    object_lock: bool | msgspec.UnsetType = msgspec.UNSET
    feed: bool | msgspec.UnsetType = msgspec.UNSET
    encrypted: bool | msgspec.UnsetType = msgspec.UNSET
    coded: str | msgspec.UnsetType = msgspec.UNSET
    caching: "BucketCaching | msgspec.UnsetType" = msgspec.UNSET
    keeps_past: bool | msgspec.UnsetType = msgspec.UNSET
    compression: "BucketCompression | msgspec.UnsetType" = msgspec.UNSET


class Rewriting(msgspec.Struct):
    """The versions of a bucket that the steward has yet to store again, and those that it has since the bucket's last
    change. `failure` is about the latest of the `failed` ones, and `obstacle` says why all of them wait."""

    left: int
    left_bytes: int
    done: int
    done_bytes: int
    failed: int
    failure: str
    obstacle: str


class RewritePlan(msgspec.Struct):
    """What a change of a bucket to `scheme`, or its encryption, would do. It is estimated unless it is `exact`.

    `versions` with `bytes` of content would be stored again. The bucket's files take `stored_bytes` now,
    `planned_bytes` afterwards, and up to `extra_bytes` more than the larger of these meanwhile. Writing `written_bytes`
    at `bytes_per_s` takes `seconds`. The result survives the loss of any `survives_disks` disks, or of a zone if
    `survives_zone`.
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
    """A bucket with its exact usage. `converting`, `disks` and `rewriting` as in `BucketCopies`. If compression
    saves anything, `compressed_bytes` is what its `bytes` take in each replica."""

    objects: int
    bytes: int
    converting: bool
    disks: int
    rewriting: Rewriting | msgspec.UnsetType = msgspec.UNSET
    compressed_bytes: int | msgspec.UnsetType = msgspec.UNSET


class QuotaEntry(msgspec.Struct, omit_defaults=True):
    """The quota of the `bucket` or `user` with that name, and what counts against it. A limit of None is no limit.
    `upload_bytes` is the part of `bytes` in unfinished uploads; only the responses about a bucket have it."""

    kind: str
    name: str
    bytes: int
    bytes_max: int | None
    objects: int
    objects_max: int | None
    upload_bytes: int = 0


class QuotaList(msgspec.Struct):
    """The response to each request on quotas."""

    quotas: list[QuotaEntry]


type _Limit = Annotated[int, msgspec.Meta(gt=0, le=2**63 - 1)]


class QuotaChange(msgspec.Struct, forbid_unknown_fields=True):
    """The body that changes a quota. A limit of None is removed, and one that is left out stays."""

    bytes_max: _Limit | msgspec.UnsetType | None = msgspec.UNSET
    objects_max: _Limit | msgspec.UnsetType | None = msgspec.UNSET


RATE_BYTES_MIN = 65536
"""The lowest limit of bytes a second. A download pauses after each MiB, and clients give up after a minute."""


class RateLimits(msgspec.Struct, forbid_unknown_fields=True):
    """The rate limits of a bucket or a user. None is no limit. In a change, a limit that is left out stays."""

    requests_per_s: _Limit | msgspec.UnsetType | None = msgspec.UNSET
    bytes_per_s: Annotated[int, msgspec.Meta(ge=RATE_BYTES_MIN, le=2**63 - 1)] | msgspec.UnsetType | None = (
        msgspec.UNSET
    )


class BucketCopies(msgspec.Struct):
    """The number of replicas of each chunk. `converting`: objects stored before the last change may still have another
    number. `disks`: how many disks there are; with fewer than `copies`, that many replicas are missing. A bucket
    that is `coded`, like `4+2`, has no `copies`. `rewriting` is present while versions wait for new files."""

    copies: int | None
    converting: bool
    disks: int
    coded: str | msgspec.UnsetType = msgspec.UNSET
    rewriting: Rewriting | msgspec.UnsetType = msgspec.UNSET


class BucketVersioning(msgspec.Struct):
    """The versioning state of a bucket: `off`, `enabled` or `suspended`."""

    versioning: str


class DefaultEncryption(msgspec.Struct, forbid_unknown_fields=True):
    """The encryption of a bucket's new objects whose requests ask for none. With the `mode` None they stay plain. `key`
    belongs to `SSE-KMS`. `block_customer_keys` refuses new objects with SSE-C."""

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
    """A multipart upload in a listing, and after it was created."""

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
    """A part of an upload in a listing, and after it was written."""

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
    """Whether a bucket compresses its new objects, and whether that includes the `encrypted` ones. With `existing`, its
    other objects are compressed or decompressed in the background to match."""

    compress: bool
    encrypted: bool = False
    existing: bool = False


class BucketCaching(msgspec.Struct):
    """`cache_control` is that of a bucket's public objects that have none. With `edge_responses`, edges answer public
    reads without the origin."""

    cache_control: str = ""
    edge_responses: bool = False


class BucketFeed(msgspec.Struct):
    """The change feed of a bucket. It is on while it is `switched` on, has `targets`, or edges keep responses of the
    bucket. It has all changes from the time `since` on, in `bytes`. While it is `full`, the bucket's objects cannot be
    changed."""

    feed: bool
    switched: bool = False
    targets: list[str] = []
    since: str | None = None
    bytes: int = 0
    full: bool = False


class ChangeEntry(msgspec.Struct, omit_defaults=True):
    """One change of an object; `cursor` continues after it. `version_id` is None while versioning is off. `user`,
    `address` and `request_id` are left out for the cluster's own work, and for a caller who may not see them. The
    changes of one `transaction` follow each other, and all but the last say that it `continues`."""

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
    """Changes in order. `cursor` continues after them, and `more` says that the feed has later ones already."""

    changes: list[ChangeEntry]
    cursor: str
    more: bool
