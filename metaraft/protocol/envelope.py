"""The format in which commands are stored in the Raft log: an envelope wraps one command with its idempotency key and
preconditions, and a batch of envelopes forms one log entry."""

from collections.abc import Sequence

import msgspec

from metaraft.protocol.clock import TOLERANCE_MS, ClockReading
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.objects import ObjectAccess
from metaraft.protocol.feed import ChangeOrigin
from metaraft.protocol.iam.changes import EVERY_SUBJECT, Subjects
from metaraft.protocol.model import Version, VersionSelector


class ObjectName(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Identifies an object version: the newest version of a key, or the version that `which` selects."""

    bucket: str
    key: str
    which: VersionSelector | None = None


type AuthorizedObjects = tuple[tuple[ObjectName, ObjectAccess], ...]


def authorization_attributes(version: Version | None) -> ObjectAccess:
    """Return the properties of a version that authorization can depend on: its owner, ACL and tags."""
    return None if version is None else (version.owner, version.acl, version.tags)


class Envelope(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One command in the log, with its idempotency `key` (16 bytes) and its preconditions.

    `buckets` has the names and ids of the buckets that a decision outside the log was based on. The command is refused
    (NoSuchBucket) if one of these names refers to another bucket, or to no bucket, when the command is applied. From
    level 3 on, AccessChanged takes precedence, because the id may come from a cache that was outdated before the
    request began.

    `access_revision` is the revision of the rules that authorized the command, or 0 if no such rules did.
    `access_subjects` identifies these rules (`metaraft.protocol.iam.changes`). `objects` has the versions that the
    authorization depended on, as they were at that time. If one of these rules or versions has changed, the command has
    no effect (AccessChanged). Below level 3 any change of access rules counts, so `access_subjects` does not depend on
    a feature level.

    `origin` is sent only for a bucket whose change feed is on.
    """

    version: int
    space: int
    key: bytes
    not_after_ms: int
    command: AnyCommand
    buckets: tuple[tuple[str, int], ...] = ()
    access_revision: int = 0
    objects: AuthorizedObjects = ()
    access_subjects: Subjects = (EVERY_SUBJECT,)
    origin: ChangeOrigin | None = None


class Batch(msgspec.Struct, frozen=True, array_like=True):
    """One Raft entry: commands in order, with the entry's timestamp (the state time) and the clock readings of the
    leader that proposed it."""

    state_time_ms: int
    envelopes: tuple[msgspec.Raw, ...]
    reading: ClockReading | None = None

    @property
    def date_ms(self) -> int:
        """The date of the entry, for messages. The state time stays ahead after a wrong clock."""
        is_far = self.reading is not None and abs(self.reading.wall_ms - self.state_time_ms) > TOLERANCE_MS
        return self.reading.wall_ms if self.reading and is_far else self.state_time_ms


class DecodedBatch(msgspec.Struct, frozen=True):
    """A `Batch` with its commands decoded, so that a member decodes each command only once.

    `has_checked_versions` means that the feature levels need no second check: this process proposed the batch, and has
    therefore already verified that each command's envelope declares the feature level that the command needs.
    """

    state_time_ms: int
    envelopes: Sequence[Envelope]
    reading: ClockReading | None = None
    has_checked_versions: bool = False
