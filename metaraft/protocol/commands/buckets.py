"""Commands on buckets and their settings."""

import re
from typing import ClassVar, Literal

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.compression import Compression
from metaraft.protocol.encryption import BucketEncryption
from metaraft.protocol.locks import BucketLock
from metaraft.protocol.model import Scheme
from metaraft.protocol.results import BucketDone

STORABLE_BUCKET_NAME = re.compile(r"[^\0\ud800-\udfff]{1,63}")
"""Matches each name that `CreateBucket` accepts. Its callers apply the stricter rules of S3, but a restore from a
backup did not do so before release 0.6.0."""


class CreateBucket(Command[BucketDone], frozen=True, tag="create_bucket"):
    """Create a bucket. `region` is the region that its owner chose, or empty. `settings` are the bucket's initial
    settings. A bucket with `lock` starts with versioning enabled.

    Refused: BucketAlreadyExists, InvalidBucketName, InvalidOwner, InvalidScheme, InvalidRegion, BadSetting,
    InvalidRetentionPeriod, TooManyBuckets.
    """

    name: str
    owner: str
    scheme: Scheme
    region: str = ""
    settings: dict[str, bytes] = {}
    lock: BucketLock | None = None
    encryption: BucketEncryption | None = None
    compression: Compression | None = None

    added: ClassVar = {"region": 2, "settings": 3, "lock": 3, "encryption": 3, "compression": 4}
    level_min, heavy, grows = 1, False, True


class DeleteBucket(Command[Done], frozen=True, tag="delete_bucket"):
    """Delete an empty bucket and its settings.

    A bucket is not empty if it has versions, delete markers, snapshots, or deleted versions in its history. Uploads in
    progress also count as contents, unless `with_uploads` is set, which aborts them.

    Refused: NoSuchBucket, BucketNotEmpty. Unavailable: TooManyUploads or PastNotFreed if the bucket has more uploads,
    or more leftover versions of removed snapshots and history, than one command may delete.
    """

    name: str
    with_uploads: bool = False

    added: ClassVar = {"with_uploads": 2}
    level_min, heavy, grows = 1, True, False


class SetVersioning(Command[Done], frozen=True, tag="set_versioning"):
    """Enable or suspend versioning of a bucket; it never returns to `off`. Refused: NoSuchBucket;
    InvalidBucketState for suspending it under object lock."""

    bucket: str
    versioning: Literal["enabled", "suspended"]

    level_min, heavy, grows = 1, False, False


class SetScheme(Command[Done], frozen=True, tag="set_scheme"):
    """Change the redundancy scheme (replicas or erasure coding) for a bucket's new chunks. `ConvertChunks` later
    converts the existing chunks. With `restarts`, the command only repeats that conversion, and only if the bucket
    has this scheme.

    Refused: NoSuchBucket, InvalidScheme; InvalidBucketState for lowering a bucket with object lock to one copy.
    """

    bucket: str
    scheme: Scheme
    restarts: bool = False

    level_min, heavy, grows = 2, False, False
    added: ClassVar = {"restarts": 7}


class SetBucketEncryption(Command[Done], frozen=True, tag="set_bucket_encryption"):
    """Set or remove the default encryption for a bucket's new objects. The API processes perform the encryption.
    Refused: NoSuchBucket."""

    bucket: str
    encryption: BucketEncryption | None

    level_min, heavy, grows = 3, False, False


class SetCompression(Command[Done], frozen=True, tag="set_compression"):
    """Replace the compression settings of a bucket. Refused: NoSuchBucket."""

    bucket: str
    compression: Compression

    level_min, heavy, grows = 4, False, False


class SetBucketSetting(Command[Done], frozen=True, tag="set_bucket_setting"):
    """Write a bucket setting, or delete it if `value` is None. The API defines the content of the value.

    If `replaces` is not None, the setting must currently have that value; an empty `replaces` means that the setting
    must not exist.

    Refused: NoSuchBucket, BadSetting (a name of over 64 bytes, a value of over 64 KiB, more than 64 settings).
    Unavailable: SettingChanged if `replaces` does not match.
    """

    bucket: str
    name: str
    value: bytes | None
    replaces: bytes | None = None

    added: ClassVar = {"replaces": 3}
    level_min, heavy, grows = 1, False, False


type BucketCommand = (
    CreateBucket | DeleteBucket | SetVersioning | SetScheme | SetBucketEncryption | SetCompression | SetBucketSetting
)
