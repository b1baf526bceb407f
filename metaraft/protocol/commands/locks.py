"""Commands for S3 Object Lock: bucket configuration, retention and legal holds."""

from typing import ClassVar

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.locks import BucketLock, Retention
from metaraft.protocol.model import VersionSelector
from metaraft.protocol.results import ObjectDone


class SetBucketLock(Command[Done], frozen=True, tag="set_bucket_lock"):
    """Permanently enable object lock on a bucket, and replace its default retention. Existing versions do not change.
    Refused: NoSuchBucket, InvalidBucketState (versioning is not enabled), InvalidRetentionPeriod."""

    bucket: str
    lock: BucketLock

    level_min, heavy, grows = 3, False, False


class SetRetention(Command[ObjectDone], frozen=True, tag="set_retention"):
    """Replace or remove (None) the Object Lock retention of the current version, or of the version `which`.

    A retention that has not ended may only be extended, unless its mode is GOVERNANCE and `bypass` is set. The result
    and the refusals are those of SetTags, plus NoObjectLock, InvalidRetentionPeriod and ObjectLocked.
    """

    bucket: str
    key: str
    retention: Retention | None
    which: VersionSelector | None = None
    bypass: bool = False
    sender_version: str = ""

    added: ClassVar = {"sender_version": 4}
    level_min, heavy, grows = 3, False, False  # clients must be able to extend a retention even if a disk is full

    @property
    def changed_keys(self) -> tuple[str]:
        return (self.key,)


class SetLegalHold(Command[ObjectDone], frozen=True, tag="set_legal_hold"):
    """Set or lift the legal hold of the current version, or of the version `which`. The result and the refusals are
    those of SetTags, plus NoObjectLock."""

    bucket: str
    key: str
    hold: bool
    which: VersionSelector | None = None
    sender_version: str = ""

    added: ClassVar = {"sender_version": 4}
    level_min, heavy, grows = 3, False, False

    @property
    def changed_keys(self) -> tuple[str]:
        return (self.key,)


type LockCommand = SetBucketLock | SetRetention | SetLegalHold
