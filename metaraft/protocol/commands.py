"""The closed set of commands, which change the metadata through the log: tagged msgspec unions. Nothing else is
decoded, and nothing is unpickled.

Results are in `metaraft.protocol.results`, queries in `metaraft.protocol.queries`. Fields that are added later must be
listed in `metaraft.protocol.levels`, too.

A command is proposed in an `Envelope`, which makes it exactly-once: `key` is its idempotency key. The state machine
refuses the command after `not_after_ms` of state time, and keeps its result for another minute. `version` of the
envelope is the feature level that the command needs.
"""

from typing import Literal

import msgspec

from metaraft.protocol.base import Command as Command
from metaraft.protocol.iam.commands import AccessCommand, ReplaceSealedSecrets, ReportKeyUse
from metaraft.protocol.iam.commands import AddAccessKey as AddAccessKey
from metaraft.protocol.iam.commands import AddUser as AddUser
from metaraft.protocol.iam.commands import RemoveAccessKey as RemoveAccessKey
from metaraft.protocol.iam.commands import RemoveUser as RemoveUser
from metaraft.protocol.iam.model import Acl
from metaraft.protocol.model import (
    Body,
    Checksum,
    ChecksumAlgorithm,
    ChecksumType,
    Disk,
    Part,
    RepairProgress,
    Scheme,
    Which,
)
from metaraft.protocol.results import (
    BucketDone,
    Converted,
    Dereferenced,
    Done,
    GarbageMarked,
    LeaseGranted,
    ObjectDone,
    PartDone,
    UploadDone,
)


class Ack(msgspec.Struct, frozen=True, array_like=True):
    """A chunk daemon's acknowledgement that it has fsynced a chunk: the disk, and the `seen` revision sent with the
    request."""

    disk_id: bytes
    seen: int


class StoredChunk(msgspec.Struct, frozen=True, array_like=True):
    """A chunk that a command references, with the acknowledgements of the same write."""

    chunk_id: bytes
    size: int
    acks: tuple[Ack, ...]


class Condition(msgspec.Struct, frozen=True, array_like=True):
    """Preconditions evaluated at the commit. None: no condition. `if_match` `("*",)`: any existing version. Dates are
    in milliseconds and compared in whole seconds, as HTTP dates are. `if_made_ms` and `if_size` must equal the
    version's (S3: DeleteObject, x-amz-if-match-last-modified-time and x-amz-if-match-size)."""

    if_match: tuple[str, ...] | None = None
    if_none_match: tuple[str, ...] | None = None
    if_modified_since_ms: int | None = None
    if_unmodified_since_ms: int | None = None
    if_made_ms: int | None = None
    if_size: int | None = None


class CreateBucket(Command[BucketDone], frozen=True, tag="create_bucket"):
    """`region`: the one its owner chose; empty for none. Refused: BucketAlreadyExists, InvalidBucketName, InvalidOwner,
    InvalidScheme, InvalidRegion, TooManyBuckets."""

    name: str
    owner: str
    scheme: Scheme
    region: str = ""


class DeleteBucket(Command[Done], frozen=True, tag="delete_bucket"):
    """Delete an empty bucket with its settings. Versions and delete markers make it non-empty, and so do uploads in
    progress, unless `with_uploads`, which aborts them. Refused: NoSuchBucket, BucketNotEmpty. Unavailable:
    TooManyUploads (more than one command may abort)."""

    name: str
    with_uploads: bool = False


class SetVersioning(Command[Done], frozen=True, tag="set_versioning"):
    """Enable or suspend versioning of a bucket; it never returns to `off`. Refused: NoSuchBucket."""

    bucket: str
    versioning: Literal["enabled", "suspended"]


class SetScheme(Command[Done], frozen=True, tag="set_scheme"):
    """Change how a bucket stores chunks; `Convert` does it for those it has. Refused: NoSuchBucket, InvalidScheme."""

    bucket: str
    scheme: Scheme


class SetBucketSetting(Command[Done], frozen=True, tag="set_bucket_setting"):
    """Write a bucket's setting (its content is defined by the API), or delete it (None). Refused: NoSuchBucket,
    BadSetting (a name of over 64 bytes, a value of over 64 KiB, more than 64 settings)."""

    bucket: str
    name: str
    value: bytes | None


class PutObject(Command[ObjectDone], frozen=True, tag="put_object"):
    """Create a new current version of a key: an additional one if versioning is enabled, else it replaces the key's
    null version. Refused: NoSuchBucket (also if the bucket of that name no longer has the id `bucket_id`),
    PreconditionFailed, InvalidKey, InvalidOwner, BadBody (sizes or acknowledgements do not match the references).
    Unavailable: PutAgain (an acknowledgement below the horizon, or fewer than W registered disks)."""

    bucket: str
    bucket_id: int
    key: str
    size: int
    etag: str
    content_type: str
    body: Body
    chunks: tuple[StoredChunk, ...] = ()
    headers: dict[str, str] = {}
    user_metadata: dict[str, str] = {}
    checksums: dict[ChecksumAlgorithm, Checksum] = {}
    owner: str = ""
    condition: Condition = Condition()
    tags: dict[str, str] = {}
    acl: Acl | None = None


class CopyObject(Command[ObjectDone], frozen=True, tag="copy_object"):
    """Create a new version of a key that references another version's chunks, as of this position in the log.

    `source_condition` applies to the source, `condition` to the target. `replace` None keeps the source's content type,
    headers and user metadata, `replace_tags` None its tags. `source_which` None: the current version. `checksums` are
    added to the source's. `source_revision` is the source that the caller has read: if it is another version now, the
    copy fails with SourceChanged (unavailable). Refused: NoSuchBucket, NoSuchKey, NoSuchVersion, PreconditionFailed,
    InvalidKey, InvalidOwner, VersionIsDeleteMarker.
    """

    source_bucket: str
    source_key: str
    bucket: str
    key: str
    owner: str = ""
    source_condition: Condition = Condition()
    condition: Condition = Condition()
    replace: tuple[str, dict[str, str], dict[str, str]] | None = None
    source_which: Which | None = None
    source_revision: int | None = None
    replace_tags: dict[str, str] | None = None
    checksums: dict[ChecksumAlgorithm, Checksum] = {}
    acl: Acl | None = None


class DeleteObject(Command[ObjectDone], frozen=True, tag="delete_object"):
    """Delete a key's current version, or (`which`) one version permanently. A missing version is no error.

    Without `which`: if versioning is off, the version is deleted; if enabled, a delete marker becomes the newest
    version (also of a key that did not exist); if suspended, a null delete marker replaces the null version. Refused:
    NoSuchBucket, InvalidOwner, PreconditionFailed. The result has an empty ETag, and if nothing changed the newest
    revision there is.
    """

    bucket: str
    key: str
    condition: Condition = Condition()
    which: Which | None = None
    owner: str = ""


class SetTags(Command[ObjectDone], frozen=True, tag="set_tags"):
    """Replace the tags of the current version, or of `which`. The result is that of the version, whose revision does
    not change. Refused: NoSuchBucket, NoSuchKey, NoSuchVersion, VersionIsDeleteMarker."""

    bucket: str
    key: str
    tags: dict[str, str]
    which: Which | None = None


class SetAcl(Command[ObjectDone], frozen=True, tag="set_acl"):
    """Replace the ACL of the current version, or of `which`; None: only the owner has access. Result and refusals as
    SetTags, and BadAcl."""

    bucket: str
    key: str
    acl: Acl | None
    which: Which | None = None


class CreateUpload(Command[UploadDone], frozen=True, tag="create_upload"):
    """Start a multipart upload. `nonce`: 8 random bytes, the unguessable half of its id. Refused: NoSuchBucket,
    InvalidKey, InvalidOwner, BadCommand."""

    bucket: str
    key: str
    nonce: bytes
    content_type: str
    headers: dict[str, str] = {}
    user_metadata: dict[str, str] = {}
    tags: dict[str, str] = {}
    checksum: tuple[ChecksumAlgorithm, ChecksumType] | None = None
    owner: str = ""
    acl: Acl | None = None


class PutPart(Command[PartDone], frozen=True, tag="put_part"):
    """Create or replace a part of an upload from newly written `chunks`, acknowledged as for PutObject. Refused:
    NoSuchBucket, NoSuchUpload, BadPartNumber (1 to 10,000), BadBody. Unavailable: PutAgain."""

    bucket: str
    bucket_id: int
    key: str
    upload_id: bytes
    number: int
    etag: str
    part: Part
    chunks: tuple[StoredChunk, ...] = ()


class CopyPart(Command[PartDone], frozen=True, tag="copy_part"):
    """Create or replace a part that references bytes [start, stop) of a version, which the caller has read and hashed
    (`etag`, `md5`, `checksums`).

    The source must still be the version of `source_revision`, else SourceChanged (unavailable). BadBody if the source
    is stored in its row (Inline), or the range has chunks of two schemes: upload the bytes with PutPart instead.
    Refused: NoSuchBucket, NoSuchKey, NoSuchVersion, VersionIsDeleteMarker, NoSuchUpload, BadPartNumber, BadBody.
    """

    bucket: str
    key: str
    upload_id: bytes
    number: int
    etag: str
    md5: bytes
    checksums: dict[ChecksumAlgorithm, Checksum]
    source_bucket: str
    source_key: str
    source_revision: int
    start: int
    stop: int
    source_which: Which | None = None


class CompleteUpload(Command[ObjectDone], frozen=True, tag="complete_upload"):
    """Create the object of an upload from its parts, in the given order (ascending numbers), as of `generation`.

    The caller has checked ETags, sizes and checksums on that generation; with a later one the command fails with
    UploadChanged (unavailable: read the parts again). Parts not listed are discarded. A repeated completion returns the
    first result, as long as the created version exists and `etag` is the same. Refused: NoSuchBucket, NoSuchUpload,
    InvalidPart, BadCommand, PreconditionFailed (the upload stays).
    """

    bucket: str
    key: str
    upload_id: bytes
    generation: int
    parts: tuple[int, ...]
    etag: str
    checksums: dict[ChecksumAlgorithm, Checksum] = {}
    condition: Condition = Condition()


class AbortUpload(Command[Done], frozen=True, tag="abort_upload"):
    """Abort an upload and discard its parts. `made_before_ms`: only if it was created before that state time, else
    NotStale. Refused: NoSuchBucket, NoSuchUpload, NotStale; StaleSteward. `epoch`, here and below: that of the
    steward's lease, which must be the present one (else StaleSteward); 0: the command is not from a steward."""

    bucket: str
    key: str
    upload_id: bytes
    made_before_ms: int | None = None
    epoch: int = 0


class RegisterDisk(Command[Done], frozen=True, tag="register_disk"):
    """Add a disk, or update its node, zone and weight; a known disk keeps its state, a new one is active. Refused:
    InvalidDisk, TooManyDisks."""

    disk: Disk


class ReplaceDisk(Command[Done], frozen=True, tag="replace_disk"):
    """Register `disk` in place of the disk `disk_id`, whose replicas no longer count. It may have been replaced before.
    `others`: the disks whose replicas make this replacement safe; if one of them has been replaced since, nothing
    changes (DisksChanged). Refused: NoSuchDisk, DiskExists, InvalidDisk, DisksChanged."""

    disk_id: bytes
    disk: Disk
    others: tuple[bytes, ...]


class ChangeDisk(Command[Done], frozen=True, tag="change_disk"):
    """Change what is not None: the weight or zone of a disk, or whether it is draining. Refused: NoSuchDisk,
    InvalidDisk."""

    disk_id: bytes
    weight: int | None = None
    zone: str | None = None
    state: Literal["active", "draining"] | None = None


class RemoveDisk(Command[Done], frozen=True, tag="remove_disk"):
    """Remove a disk: its replicas and acknowledgements no longer count. `others` as in ReplaceDisk. `restore`: undo
    that, if the disk was removed; it is draining then, or `active`. Refused: NoSuchDisk, DisksChanged."""

    disk_id: bytes
    others: tuple[bytes, ...] = ()
    restore: bool = False
    active: bool = False


class NoteDown(Command[Done], frozen=True, tag="note_down"):
    """A disk's daemon does not respond since a state time, or responds again (None). Refused: NoSuchDisk,
    StaleSteward."""

    disk_id: bytes
    since_ms: int | None
    epoch: int = 0


class ReportRepair(Command[Done], frozen=True, tag="report_repair"):
    """Store the steward's progress, for the next steward and the operator. Refused: StaleSteward."""

    progress: RepairProgress
    epoch: int = 0


class CountUnderReplicated(Command[Done], frozen=True, tag="count_under_replicated"):
    """Store the number of referenced chunks with too few replicas, counted since `revision`; `lost` of them have none.
    Kept until a count finds none. Refused: DisksChanged if a disk was replaced after that revision; StaleSteward."""

    revision: int
    chunks: int
    lost: int
    epoch: int = 0


class AddHolders(Command[Done], frozen=True, tag="add_holders"):
    """Late acknowledgements: additional holders of referenced chunks. Ignored if below the horizon, or if the chunk
    does not exist."""

    scheme: Scheme
    chunks: tuple[StoredChunk, ...]


class SurplusReplica(msgspec.Struct, frozen=True, array_like=True):
    """A holder that a chunk does not need, because the disks `kept` have it."""

    chunk_id: bytes
    disk_id: bytes
    kept: tuple[bytes, ...]


class DropSurplus(Command[Done], frozen=True, tag="drop_surplus"):
    """Remove disks from the holders of chunks, each only if all its `kept` are still registered holders. The disks
    delete the replicas as orphans. Refused: BadCommand, InvalidScheme, StaleSteward."""

    scheme: Scheme
    replicas: tuple[SurplusReplica, ...]
    epoch: int = 0


class DropHolder(Command[Done], frozen=True, tag="drop_holder"):
    """Remove a disk from a chunk's holders. The last holder stays in the row, unless the chunk is marked as garbage:
    then the row is deleted. `horizon`: the disk has deleted the chunk under that horizon. The chunk may have been
    referenced again since, so the row changes only if it is marked as garbage and has had no reference since before the
    horizon. Refused: StaleSteward, BadCommand, InvalidScheme."""

    scheme: Scheme
    chunk_id: bytes
    disk_id: bytes
    horizon: int | None = None
    epoch: int = 0


class Dereference(Command[Dereferenced], frozen=True, tag="dereference"):
    """Remove up to `limit` (at most 1,000) references of trash rows. Refused: StaleSteward."""

    limit: int
    epoch: int = 0


class Convert(Command[Converted], frozen=True, tag="convert"):
    """Move up to `limit` references (at most 1,000) to the scheme that their bucket has now. Refused: StaleSteward."""

    limit: int
    epoch: int = 0


class MarkGarbage(Command[GarbageMarked], frozen=True, tag="condemn"):
    """Raise the horizon to `horizon`, and mark up to `limit` chunks as garbage that have had no references since before
    it. Chunks that were marked earlier are returned again until their last holder is dropped. `after` is the cursor of
    the previous result. From level 2 on it always raises the revision: else, while nobody writes, the horizon could not
    pass the newest one. Refused: StaleSteward; HorizonTooNew if it is above the newest revision."""

    horizon: int
    limit: int
    after: bytes = b""
    epoch: int = 0


class AcquireLease(Command[LeaseGranted], frozen=True, tag="take_stewardship"):
    """Become the steward (`epoch` 0), if there is none or its lease has expired (`STEWARD_LEASE_MS`); or renew the
    lease with its epoch. Refused: StewardshipHeld (to a steward that renews: another one has replaced it),
    BadCommand."""

    holder: str
    epoch: int


class RaiseLevel(Command[Done], frozen=True, tag="raise_level"):
    """Raise the replicated feature level, by one at a time. Refused: UnknownLevel, by the leader too if a member does
    not know the level: it would stop when it applies this command."""

    level: int


class Touch(Command[Done], frozen=True, tag="touch"):
    """Changes nothing, through the log: advances state time and proves that a majority commits."""

    padding: bytes = b""


type AnyCommand = (
    CreateBucket
    | DeleteBucket
    | SetVersioning
    | SetScheme
    | SetBucketSetting
    | PutObject
    | CopyObject
    | DeleteObject
    | SetTags
    | SetAcl
    | CreateUpload
    | PutPart
    | CopyPart
    | CompleteUpload
    | AbortUpload
    | RegisterDisk
    | ReplaceDisk
    | ChangeDisk
    | RemoveDisk
    | NoteDown
    | ReportRepair
    | CountUnderReplicated
    | AddHolders
    | DropSurplus
    | DropHolder
    | Dereference
    | Convert
    | MarkGarbage
    | AcquireLease
    | RaiseLevel
    | Touch
    | AccessCommand
)


HEAVY = (
    DeleteBucket,
    CopyObject,
    CopyPart,
    CompleteUpload,
    Dereference,
    Convert,
    MarkGarbage,
    ReportKeyUse,
    ReplaceSealedSecrets,
)
"""Commands that may read or change thousands of rows, however small they are."""
