"""Commands on buckets and their settings."""

from typing import ClassVar, Literal

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.compression import Compression
from metaraft.protocol.encryption import BucketEncryption
from metaraft.protocol.locks import BucketLock
from metaraft.protocol.model import Scheme
from metaraft.protocol.results import BucketDone


class CreateBucket(Command[BucketDone], frozen=True, tag="create_bucket"):
    """Create a bucket. `region` is the region that its owner chose, or empty. `settings` are those that the
    bucket starts with. Refused: BucketAlreadyExists, InvalidBucketName, InvalidOwner, InvalidScheme, InvalidRegion,
    BadSetting, InvalidRetentionPeriod, TooManyBuckets. A bucket with `lock` starts with versioning enabled."""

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
    """Delete an empty bucket with its settings. A bucket with versions, delete markers, snapshots or ended versions
    in its history is not empty. Uploads in progress count as contents too, unless `with_uploads` is set, which aborts
    them. Refused: NoSuchBucket, BucketNotEmpty. Unavailable: TooManyUploads and PastNotFreed (the bucket has more
    uploads, or more uncovered versions, than one command may delete)."""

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
    """Change how a bucket stores new chunks. `Convert` then converts the chunks that the bucket already has.
    Refused: NoSuchBucket, InvalidScheme; InvalidBucketState for lowering a bucket with object lock to one copy."""

    bucket: str
    scheme: Scheme

    level_min, heavy, grows = 2, False, False


class SetBucketEncryption(Command[Done], frozen=True, tag="set_bucket_encryption"):
    """Replace or remove the encryption of a bucket's new objects, which the API applies. Refused: NoSuchBucket."""

    bucket: str
    encryption: BucketEncryption | None

    level_min, heavy, grows = 3, False, False


class SetCompression(Command[Done], frozen=True, tag="set_compression"):
    """Replace the compression of a bucket. Refused: NoSuchBucket."""

    bucket: str
    compression: Compression

    level_min, heavy, grows = 4, False, False


class SetBucketSetting(Command[Done], frozen=True, tag="set_bucket_setting"):
    """Write a bucket's setting (its content is defined by the API), or delete it (None). Refused: NoSuchBucket,
    BadSetting (a name of over 64 bytes, a value of over 64 KiB, more than 64 settings).

    Unless `replaces` is None, the setting must have that value; empty means that it must not be set. Unavailable:
    SettingChanged.
    """

    bucket: str
    name: str
    value: bytes | None
    replaces: bytes | None = None

    added: ClassVar = {"replaces": 3}
    level_min, heavy = 1, False

    @property
    def grows(self) -> bool:
        return self.value is not None


type BucketCommand = (
    CreateBucket | DeleteBucket | SetVersioning | SetScheme | SetBucketEncryption | SetCompression | SetBucketSetting
)
