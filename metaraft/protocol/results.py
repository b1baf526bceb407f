"""The results of all commands, as a tagged msgspec union.

Results are stored in rows, under their command's idempotency key. So a new field goes at the end, has a default, and is
listed in the struct's `added` (`metaraft.protocol.levels`).
"""

from typing import ClassVar, Literal, final

import msgspec

from metaraft.protocol.bucket_snapshots import Snapshot
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.jobs import JobDone
from metaraft.protocol.model import Bucket, Checksum, ChecksumAlgorithm, Scheme, Upload, Versioning
from metaraft.protocol.slices import Share


class BucketDone(msgspec.Struct, frozen=True, tag="bucket_done"):
    bucket: Bucket


class ObjectDone(msgspec.Struct, frozen=True, tag="object_done", gc=False):
    """The result of a put, copy or delete: the revision, time and ETag of the version that it created.

    `existed` means that the key had a current version before. `null` means that the version's id is `null`.
    `delete_marker` means that the created version, or the version that was deleted by its id, is a delete marker.
    `size` and `checksums` describe the version. If a new version's bucket has lifecycle rules, `lifecycle` identifies
    the rules and `tags` has the version's tags.
    """

    revision: int
    created_ms: int
    etag: str
    existed: bool
    null: bool = True
    delete_marker: bool = False
    size: int = 0
    checksums: dict[ChecksumAlgorithm, Checksum] = {}
    versioning: Versioning = "off"
    lifecycle: int = 0
    tags: dict[str, str] = {}
    stored_id: str = ""

    added: ClassVar = {"lifecycle": 3, "tags": 3, "stored_id": 5}


class UploadDone(msgspec.Struct, frozen=True, tag="upload_done"):
    upload: Upload


class PartDone(msgspec.Struct, frozen=True, tag="part_done"):
    """The result of a command that has created a part of an upload: the part, without its chunks."""

    number: int
    created_ms: int
    etag: str


class ReferencesReleased(msgspec.Struct, frozen=True, tag="dereferenced"):
    """The result of `ReleaseChunkReferences`: the number of chunk references that were released, and whether more trash
    rows remain."""

    references: int
    more: bool


class ChunksConverted(msgspec.Struct, frozen=True, tag="converted"):
    """The result of `ConvertChunks`: the number of chunk references that were moved to another scheme, and whether more
    remain."""

    references: int
    more: bool


class ExpiriesApplied(msgspec.Struct, frozen=True, tag="expired"):
    """The result of `ApplyExpiries`: how many lifecycle actions deleted something, were skipped, or moved a version to
    another storage class."""

    expired: int
    skipped: int
    moved: int = 0


class ObjectRestored(msgspec.Struct, frozen=True, tag="restored"):
    """The result of `RestoreObject`: the archived version is readable until `until_ms`. `was_readable` means that an
    earlier restore was still active."""

    until_ms: int
    was_readable: bool


class TrimDone(msgspec.Struct, frozen=True, tag="trimmed"):
    """The result of `TrimFeed` and `MaintainSnapshots`. `more` means that there may be more to delete."""

    more: bool


class SnapshotAdded(msgspec.Struct, frozen=True, tag="snapshot_added"):
    snapshot: Snapshot


class KeyErased(msgspec.Struct, frozen=True, tag="erased"):
    """The result of `EraseKey`: the number of old versions that were erased from snapshots, and whether the command
    must be sent again."""

    versions: int
    more: bool


class GarbageChunk(msgspec.Struct, frozen=True, array_like=True):
    """A chunk without references under its scheme, and the disks to delete it from."""

    scheme: Scheme
    chunk_id: bytes
    holders: tuple[bytes, ...]


class GarbageMarked(msgspec.Struct, frozen=True, tag="condemned"):
    """The result of `MarkGarbage`: the chunks that this or an earlier command has marked as garbage, and the garbage
    collection horizon (a metadata revision) that the disks need in order to delete them. `cursor` is None on the last
    page."""

    horizon: int
    chunks: tuple[GarbageChunk, ...]
    cursor: bytes | None


class GarbageDropped(msgspec.Struct, frozen=True, tag="garbage_dropped"):
    """The result of `DropGarbage`: the number of chunk rows that were deleted because no disk stores the chunk any
    more."""

    removed: int


class LeaseGranted(msgspec.Struct, frozen=True, tag="steward_done"):
    """The epoch of the steward's lease that was acquired or renewed."""

    epoch: int


class ShareGranted(msgspec.Struct, frozen=True, tag="share_granted"):
    """The result of `RenewShare`: the steward's lease and its share of the work.

    `lease_epoch` is 0 if another steward holds the lease. `must_stop` means that the shares are unbalanced, and that
    this share will change once the steward has stopped its work.
    """

    lease_epoch: int
    share: Share
    must_stop: bool = False


class TimeReserved(msgspec.Struct, frozen=True, tag="time_reserved"):
    """The result of `ReserveRateLimitTime`: the reserved time span starts in `wait_ms`."""

    wait_ms: int


@final
class Failed(msgspec.Struct, frozen=True, tag="failed"):
    """A deterministic refusal by the state machine, with a code and a message as in `cluster.errors`.

    The kind is `unavailable` for PutAgain, for the codes that end in Changed (such as SourceChanged), and for
    TooManyUploads, PastNotFreed, PrefixBusy, TimeNotReached and the NotDurable of a transaction. It is `refused`
    otherwise.

    Besides the codes listed at each command, any command may get TooLate, BadCommand, NoSuchSpace or UnknownLevel. A
    `refused` result is stored under its idempotency key like any other result, unless the envelope itself was invalid.
    An `unavailable` result is not stored, so the command may be retried with the same key.
    """

    kind: Literal["refused", "unavailable"]
    code: str
    message: str
    detail: dict[str, str] | None = None

    added: ClassVar = {"detail": 3}


class DeletionDone(msgspec.Struct, frozen=True, array_like=True):
    """One deletion of `DeleteObjects`, with the fields of `ObjectDone` that a delete sets."""

    revision: int
    existed: bool
    null: bool
    delete_marker: bool
    stored_id: str = ""

    added: ClassVar = {"stored_id": 5}


class ObjectsDeleted(msgspec.Struct, frozen=True, tag="objects_deleted"):
    """The result of `DeleteObjects`, keyed by the index of each deletion in the command. An omitted deletion is in
    neither `done` nor `refused`."""

    done: dict[int, DeletionDone]
    refused: dict[int, Failed]
    versioning: Versioning


class TransactionDone(msgspec.Struct, frozen=True, tag="transacted"):
    """The result of `Transact`: the newest revision after the transaction, its time, the result of each operation, and
    the command's `request` digest."""

    revision: int
    time_ms: int
    results: tuple[ObjectDone, ...]
    request: str


type Result = (
    Done
    | BucketDone
    | ObjectDone
    | ObjectsDeleted
    | TransactionDone
    | UploadDone
    | PartDone
    | ReferencesReleased
    | ChunksConverted
    | ExpiriesApplied
    | ObjectRestored
    | TrimDone
    | SnapshotAdded
    | KeyErased
    | GarbageMarked
    | GarbageDropped
    | LeaseGranted
    | ShareGranted
    | TimeReserved
    | JobDone
    | Failed
)


MESSAGE_CHARACTERS_MAX = 500
"""The maximum length of a refusal message. The limit is needed because a message may contain user input and is stored
in a row."""


def refused(code: str, message: str) -> Failed:
    """Build the result for a final refusal.

    The result is stored in rows, which must be the same on all members. Which characters `repr` escapes depends on the
    Python version (its Unicode tables), so everything beyond ASCII is escaped.
    """
    return Failed("refused", code, message.encode("ascii", "backslashreplace").decode()[:MESSAGE_CHARACTERS_MAX])
