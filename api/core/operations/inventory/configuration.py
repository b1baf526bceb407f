"""The configuration of an inventory, with the field names of S3's JSON. The structs are part of the storage format.
Does no I/O.

Source: S3 API, 'InventoryConfiguration'.
"""

from typing import Literal

import msgspec

from cluster.errors import Refused
from cluster.limits import KEY_BYTES_MAX
from metaraft.protocol.inventory import INVENTORY_NAME_PATTERN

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
"""The optional fields of a report, in column order. Each maps to the S3 operation that reveals the field, or to an
empty string if a listing already reveals it."""

_DESTINATION_BYTES_MAX = KEY_BYTES_MAX - 200
"""The maximum length of the destination prefix. The keys of a report append a bucket name, an inventory id and a file
name to it."""


class _Element(msgspec.Struct, frozen=True, rename="pascal", omit_defaults=True, forbid_unknown_fields=True):
    pass


class SseS3(_Element, frozen=True):
    """The setting that encrypts reports with the default key (SSE-S3)."""


class SseKms(_Element, frozen=True):
    """The setting that encrypts reports with a named key (SSE-KMS)."""

    key_id: str


class ReportEncryption(_Element, frozen=True):
    """How reports are encrypted. If neither field is set, they are encrypted like other new objects in the destination
    bucket."""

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
    """The configuration of one inventory of a bucket. If it is not enabled, reports are only generated on request."""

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
    def includes_versions(self) -> bool:
        return self.included_object_versions == "All"

    @property
    def interval_days(self) -> int:
        return 0 if not self.is_enabled else 1 if self.schedule.frequency == "Daily" else 7

    def report_prefix(self, bucket: str) -> str:
        """Return the key prefix under which this inventory stores its reports about `bucket`."""
        return "".join(f"{part}/" for part in (self.target.prefix.removesuffix("/"), bucket, self.id) if part)


decode_configuration = msgspec.msgpack.Decoder(InventoryConfiguration).decode


def check_configuration(configuration: InventoryConfiguration, name: str, *, like_minio: bool) -> None:
    """Check that a configuration is valid and can be stored under the id `name`. Raises Refused (InvalidArgument,
    NotImplemented) otherwise."""
    if configuration.target.format != "CSV":
        raise Refused(
            "NotImplemented",
            f"inventory reports must have the format CSV; {configuration.target.format} is not supported",
        )
    if like_minio and "/" in (configuration.prefix[:1], configuration.target.prefix[:1]):
        raise Refused(
            "InvalidArgument",
            "remove the leading slash from the prefix, because keys never begin with a slash when s3.like_minio is set",
        )
    if (reason := _validation_error(configuration, name)) is not None:
        raise Refused("InvalidArgument", reason)


def _validation_error(configuration: InventoryConfiguration, name: str) -> str | None:
    target = configuration.target
    if not INVENTORY_NAME_PATTERN.fullmatch(configuration.id) or not configuration.id.strip("."):
        return (
            f"{configuration.id[:100]!r} is not a valid inventory id; use 1 to 64 letters, digits, dots, "
            "hyphens and underscores"
        )
    if configuration.id != name:
        return f"the configuration has the id {configuration.id!r}, but the request specifies the id {name[:100]!r}"
    if not target.bucket.startswith(BUCKET_ARN) or not target.name:
        return f"the destination must be {BUCKET_ARN}BUCKET, not {target.bucket[:100]!r}"
    for what, prefix, most in (
        ("filter", configuration.prefix, KEY_BYTES_MAX),
        ("destination", target.prefix, _DESTINATION_BYTES_MAX),
    ):
        if len(prefix.encode()) > most or any(character < " " for character in prefix):
            return f"the prefix of the {what} must have at most {most} bytes, and no control characters"
    if target.encryption is not None and None not in (target.encryption.s3, target.encryption.kms):
        return "inventory reports can be encrypted with SSE-S3 or with SSE-KMS, but not with both"
    unknown = [field for field in configuration.optional_fields if field not in FIELDS]
    return (
        f"inventory reports have no field {unknown[0][:100]!r}; the available fields are {', '.join(FIELDS)}"
        if unknown
        else None
    )
