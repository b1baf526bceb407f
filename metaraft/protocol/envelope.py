"""Commands as they are in the log."""

from collections.abc import Sequence

import msgspec

from metaraft.protocol.clock import Reading
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.objects import ObjectAccess
from metaraft.protocol.feed import Origin
from metaraft.protocol.iam.changes import EVERY_SUBJECT, Subjects
from metaraft.protocol.model import Version, Which


class ObjectName(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The newest version of a key, or the one that `which` names."""

    bucket: str
    key: str
    which: Which | None = None


type Objects = tuple[tuple[ObjectName, ObjectAccess], ...]


def access_of(version: Version | None) -> ObjectAccess:
    """The properties of a version that authorization can depend on."""
    return None if version is None else (version.owner, version.acl, version.tags)


class Envelope(msgspec.Struct, frozen=True, array_like=True):
    """One command in the log, with its idempotency `key` (16 bytes) and its preconditions.

    `buckets` has the names and ids of the buckets that a decision outside the log was based on. The command is refused
    (NoSuchBucket) if one of these names has another bucket, or no bucket, when the command is applied. From level 3 on
    AccessChanged goes first, because the id may come from a cache that was outdated before the request began.

    `access_revision` is the revision of the rules that authorized the command, or 0 if no such rules did.
    `access_subjects` names these rules (`metaraft.protocol.iam.changes`). `objects` has the versions that the
    authorization depended on, as they were at that time. If one of these rules or versions has changed, the command has
    no effect (AccessChanged). Below level 3 any change of access rules counts, so `access_subjects` needs no level.

    `origin` is sent only for a bucket whose change feed is on.
    """

    version: int
    space: int
    key: bytes
    not_after_ms: int
    command: AnyCommand
    buckets: tuple[tuple[str, int], ...] = ()
    access_revision: int = 0
    objects: Objects = ()
    access_subjects: Subjects = (EVERY_SUBJECT,)
    origin: Origin | None = None


class Batch(msgspec.Struct, frozen=True, array_like=True):
    """One Raft entry: commands in order, with the state time and the clocks of the leader that proposed it."""

    state_time_ms: int
    envelopes: tuple[msgspec.Raw, ...]
    reading: Reading | None = None


class DecodedBatch(msgspec.Struct, frozen=True):
    """A `Batch` in memory. A member decodes each command once. `has_checked_versions`: this process has proposed the
    batch, and so has found that each envelope claims the version that its command needs."""

    state_time_ms: int
    envelopes: Sequence[Envelope]
    reading: Reading | None = None
    has_checked_versions: bool = False
