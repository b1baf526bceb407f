"""Results of commands: a closed set of tagged msgspec unions.

Results are stored in rows, under their command's idempotency key. So a new field goes at the end, has a default, and is
named in the struct's `added` (`metaraft.protocol.levels`).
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


class ObjectDone(msgspec.Struct, frozen=True, tag="object_done"):
    """The revision, time and ETag of the version that a put, copy or delete created.

    `existed`: the key had a current version before. `null`: the version's id is `null`. `delete_marker`: the created
    version, or the version that was deleted by its id, is a delete marker. `size` and `checksums` are those of the
    version. If a new version's bucket has lifecycle rules, `lifecycle` names them and `tags` are those of the version.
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
    """The created part, without its chunks."""

    number: int
    created_ms: int
    etag: str


class Dereferenced(msgspec.Struct, frozen=True, tag="dereferenced"):
    """How many references were removed, and whether trash rows are left."""

    references: int
    more: bool


class Converted(msgspec.Struct, frozen=True, tag="converted"):
    """How many references were moved to another scheme, and whether there is more to convert."""

    references: int
    more: bool


class Expired(msgspec.Struct, frozen=True, tag="expired"):
    """How many expiries ended something, how many were skipped, and how many moved a version."""

    expired: int
    skipped: int
    moved: int = 0


class Restored(msgspec.Struct, frozen=True, tag="restored"):
    """A version in an archive is readable until `until_ms`. `was_readable`: an earlier restore had not ended."""

    until_ms: int
    was_readable: bool


class Trimmed(msgspec.Struct, frozen=True, tag="trimmed"):
    """Whether a feed, or the snapshots and history of a bucket, may have more to delete."""

    more: bool


class SnapshotAdded(msgspec.Struct, frozen=True, tag="snapshot_added"):
    snapshot: Snapshot


class Erased(msgspec.Struct, frozen=True, tag="erased"):
    """How many ended versions of a key were erased, and whether the command must be sent again."""

    versions: int
    more: bool


class GarbageChunk(msgspec.Struct, frozen=True, array_like=True):
    """A chunk without references under its scheme, and the disks to delete it from."""

    scheme: Scheme
    chunk_id: bytes
    holders: tuple[bytes, ...]


class GarbageMarked(msgspec.Struct, frozen=True, tag="condemned"):
    """Chunks marked as garbage by this command or earlier, and the horizon under which they may be deleted; `cursor`
    None at the end."""

    horizon: int
    chunks: tuple[GarbageChunk, ...]
    cursor: bytes | None


class GarbageDropped(msgspec.Struct, frozen=True, tag="garbage_dropped"):
    """How many chunks have lost their last holder, and with it their rows."""

    removed: int


class LeaseGranted(msgspec.Struct, frozen=True, tag="steward_done"):
    """The epoch of the steward's lease that was acquired or renewed."""

    epoch: int


class ShareGranted(msgspec.Struct, frozen=True, tag="share_granted"):
    """What a steward holds. `lease_epoch` is 0 if another steward holds the lease. With `must_stop` the share is not
    fair, and changes once the steward has stopped its work."""

    lease_epoch: int
    share: Share
    must_stop: bool = False


class TimeReserved(msgspec.Struct, frozen=True, tag="time_reserved"):
    """The reserved span begins after `wait_ms`."""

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
    """The result of each deletion, by its number. A deletion that was left out is in neither `done` nor `refused`."""

    done: dict[int, DeletionDone]
    refused: dict[int, Failed]
    versioning: Versioning


class Transacted(msgspec.Struct, frozen=True, tag="transacted"):
    """The newest revision after a transaction, its time, the result of each operation, and the command's `request`."""

    revision: int
    time_ms: int
    results: tuple[ObjectDone, ...]
    request: str


type Result = (
    Done
    | BucketDone
    | ObjectDone
    | ObjectsDeleted
    | Transacted
    | UploadDone
    | PartDone
    | Dereferenced
    | Converted
    | Expired
    | Restored
    | Trimmed
    | SnapshotAdded
    | Erased
    | GarbageMarked
    | GarbageDropped
    | LeaseGranted
    | ShareGranted
    | TimeReserved
    | JobDone
    | Failed
)


MESSAGE_CHARACTERS_MAX = 500
"""A refusal may contain user input, and is stored with the results, so its size is limited."""


def refused(code: str, message: str) -> Failed:
    """A final refusal. It is stored in rows, which must be the same on all members. Which characters `repr` escapes
    depends on the Python version (its Unicode tables), so everything beyond ASCII is escaped."""
    return Failed("refused", code, message.encode("ascii", "backslashreplace").decode()[:MESSAGE_CHARACTERS_MAX])
