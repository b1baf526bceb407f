"""The configuration of an inventory, with the names of S3's JSON. It is part of the storage format. Pure.

Source: S3 API, 'InventoryConfiguration'.
"""

from typing import Literal

import msgspec

from cluster.errors import Refused
from cluster.limits import KEY_BYTES_MAX
from metaraft.protocol.inventory import NAME

BUCKET_ARN = "arn:aws:s3:::"

FIELDS = {
    "Size": "",
    "LastModifiedDate": "",
    "ETag": "",
    "StorageClass": "",
    "IsMultipartUploaded": "",
    "ReplicationStatus": "GetObject",
    "EncryptionStatus": "GetObject",
    "ObjectLockRetainUntilDate": "GetObjectRetention",
    "ObjectLockMode": "GetObjectRetention",
    "ObjectLockLegalHoldStatus": "GetObjectLegalHold",
    "IntelligentTieringAccessTier": "",
    "BucketKeyStatus": "GetObject",
    "ChecksumAlgorithm": "",
    "ObjectAccessControlList": "GetObjectAcl",
    "ObjectOwner": "",
}
"""The optional fields in the order of their columns, each with the operation that shows it if a listing does not."""

_DESTINATION_BYTES_MAX = KEY_BYTES_MAX - 200
"""The keys of a report add a bucket's name, an id and a file's name to this prefix."""


class _Element(msgspec.Struct, frozen=True, rename="pascal", omit_defaults=True, forbid_unknown_fields=True):
    pass


class SseS3(_Element, frozen=True):
    """Encrypts reports with the default key."""


class SseKms(_Element, frozen=True):
    """Encrypts reports with a named key."""

    key_id: str


class ReportEncryption(_Element, frozen=True):
    """Without either field, reports are encrypted like other new objects of their bucket."""

    s3: SseS3 | None = msgspec.field(name="SSES3", default=None)
    kms: SseKms | None = msgspec.field(name="SSEKMS", default=None)


class BucketDestination(_Element, frozen=True):
    """Where reports are stored. `Bucket` is an ARN. If there is an `AccountId`, that account must own the bucket."""

    bucket: str
    format: Literal["CSV", "ORC", "Parquet"]
    account_id: str = ""
    prefix: str = ""
    encryption: ReportEncryption | None = None

    @property
    def name(self) -> str:
        return self.bucket.removeprefix(BUCKET_ARN)


class InventoryDestination(_Element, frozen=True):
    s3_bucket_destination: BucketDestination


class InventoryFilter(_Element, frozen=True):
    prefix: str = ""


class InventorySchedule(_Element, frozen=True):
    frequency: Literal["Daily", "Weekly"]


class InventoryConfiguration(_Element, frozen=True):
    """One inventory of a bucket. Unless it is enabled, reports are only made on request."""

    id: str
    is_enabled: bool
    destination: InventoryDestination
    schedule: InventorySchedule
    included_object_versions: Literal["All", "Current"]
    filter: InventoryFilter | None = None
    optional_fields: tuple[str, ...] = ()

    @property
    def target(self) -> BucketDestination:
        return self.destination.s3_bucket_destination

    @property
    def prefix(self) -> str:
        return "" if self.filter is None else self.filter.prefix

    @property
    def has_versions(self) -> bool:
        return self.included_object_versions == "All"

    @property
    def every_days(self) -> int:
        return 0 if not self.is_enabled else 1 if self.schedule.frequency == "Daily" else 7

    def folder(self, bucket: str) -> str:
        """The prefix of all keys of the reports on a bucket."""
        return "".join(f"{part}/" for part in (self.target.prefix.removesuffix("/"), bucket, self.id) if part)


decode_configuration = msgspec.msgpack.Decoder(InventoryConfiguration).decode


def check_configuration(given: InventoryConfiguration, name: str, *, like_minio: bool) -> None:
    """Raises Refused (InvalidArgument, NotImplemented) unless it can be stored under this id."""
    if given.target.format != "CSV":
        raise Refused("NotImplemented", f"reports have the format CSV; {given.target.format} is not supported")
    if like_minio and "/" in (given.prefix[:1], given.target.prefix[:1]):
        raise Refused("InvalidArgument", "with s3.like_minio no key begins with a slash, so remove it from the prefix")
    if (reason := _invalid(given, name)) is not None:
        raise Refused("InvalidArgument", reason)


def _invalid(given: InventoryConfiguration, name: str) -> str | None:
    target = given.target
    if not NAME.fullmatch(given.id) or not given.id.strip("."):
        return f"an id has 1 to 64 letters, digits, dots, hyphens and underscores; {given.id[:100]!r} is no id"
    if given.id != name:
        return f"the configuration has the id {given.id!r}, but the request names {name[:100]!r}"
    if not target.bucket.startswith(BUCKET_ARN) or not target.name:
        return f"the destination must be {BUCKET_ARN}BUCKET, not {target.bucket[:100]!r}"
    for what, prefix, most in (
        ("filter", given.prefix, KEY_BYTES_MAX),
        ("destination", target.prefix, _DESTINATION_BYTES_MAX),
    ):
        if len(prefix.encode()) > most or any(character < " " for character in prefix):
            return f"the prefix of the {what} has at most {most} bytes, and no control characters"
    if target.encryption is not None and None not in (target.encryption.s3, target.encryption.kms):
        return "reports are encrypted with SSE-S3 or with SSE-KMS, not with both"
    unknown = [field for field in given.optional_fields if field not in FIELDS]
    return f"reports have no field {unknown[0][:100]!r}; they have {', '.join(FIELDS)}" if unknown else None
