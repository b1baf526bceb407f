"""Commands on objects and their versions."""

from typing import ClassVar

import msgspec

from metaraft.protocol.command_and_query import Command
from metaraft.protocol.commands.chunks import StoredChunk
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.iam.model import Acl
from metaraft.protocol.locks import Lock
from metaraft.protocol.model import Body, Checksum, ChecksumAlgorithm, VersionSelector
from metaraft.protocol.originals import OriginalAttributes
from metaraft.protocol.replication import VersionOrigin
from metaraft.protocol.results import ObjectDone, ObjectsDeleted

DELETIONS_MAX = 250
"""The maximum number of deletions in one `DeleteObjects`, which bounds the time to apply it."""

type ObjectAccess = tuple[str, Acl | None, dict[str, str]] | None
"""The properties of a version that authorization can depend on: owner, ACL and tags. None: there is no such version."""


class Condition(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Preconditions that are evaluated at the commit. A field that is None sets no condition.

    `if_match=("*",)` matches any existing version. Dates are in milliseconds, and are compared in whole seconds like
    HTTP dates. `if_made_ms` and `if_size` must equal the creation time and the size of the version (S3: DeleteObject,
    x-amz-if-match-last-modified-time and x-amz-if-match-size).
    """

    if_match: tuple[str, ...] | None = None
    if_none_match: tuple[str, ...] | None = None
    if_modified_since_ms: int | None = None
    if_unmodified_since_ms: int | None = None
    if_made_ms: int | None = None
    if_size: int | None = None


class PutObject(Command[ObjectDone], frozen=True, tag="put_object", gc=False):
    """Create a new current version of a key.

    If versioning is enabled, the version is added to the older versions. Otherwise it replaces the key's null version.
    It gets the bucket's default retention, unless `lock` has a retention. A `lock` may be refused as in `SetRetention`.
    With an `origin`, the version is replicated from another site, and is refused (ReplicaSuperseded) unless it is newer
    than the key's newest version.

    Refused: NoSuchBucket (also if the bucket with that name has an id other than `bucket_id`), PreconditionFailed,
    InvalidKey, InvalidOwner, BadAcl, BadBody (sizes or acknowledgements do not match the references). Unavailable:
    PutAgain (an acknowledgement is older than the garbage collection horizon, or the disks that acknowledged a chunk do
    not make it durable).
    """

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
    lock: Lock | None = None
    encryption: Encryption | None = None
    origin: VersionOrigin | None = None
    storage_class: str = ""
    """The name of a defined storage class, or empty for STANDARD. Other names are refused with InvalidStorageClass."""
    original: OriginalAttributes | None = None
    """The attributes that an imported version keeps from its source store, such as its version id.
    `metaraft.state.originals` has the rules and their refusals."""

    added: ClassVar = {"acl": 2, "lock": 3, "encryption": 3, "origin": 3, "storage_class": 3, "original": 5}
    level_min, heavy, grows = 1, False, True

    @property
    def changed_keys(self) -> tuple[str]:
        return (self.key,)


class CopyObject(Command[ObjectDone], frozen=True, tag="copy_object"):
    """Create a new version of a key that references another version's chunks, as of this position in the log.

    `source_which` names the source version; None means the current version. `source_condition` applies to the source,
    and `condition` to the target. If `replace` is None, the copy keeps the source's content type, headers and user
    metadata. If `replace_tags` is None, it keeps the source's tags. `checksums` are added to those of the source.
    `lock` is as in PutObject; the source's lock is never copied. The copy of an encrypted source needs an `encryption`
    with the source's object key, and the copy of a plain source has none; otherwise it fails with SourceChanged.

    `source_revision` is the revision of the source that the caller has read. If the source has another revision at the
    commit, the copy fails with SourceChanged (unavailable). Refused: NoSuchBucket, NoSuchKey, NoSuchVersion,
    PreconditionFailed, InvalidKey, InvalidOwner, BadAcl, VersionIsDeleteMarker; NotDurable if the source's chunks would
    not survive the loss of a zone.
    """

    source_bucket: str
    source_key: str
    bucket: str
    key: str
    owner: str = ""
    source_condition: Condition = Condition()
    condition: Condition = Condition()
    replace: tuple[str, dict[str, str], dict[str, str]] | None = None
    source_which: VersionSelector | None = None
    source_revision: int | None = None
    replace_tags: dict[str, str] | None = None
    checksums: dict[ChecksumAlgorithm, Checksum] = {}
    acl: Acl | None = None
    lock: Lock | None = None
    encryption: Encryption | None = None
    storage_class: str = ""
    """The storage class of the copied object, or empty for STANDARD. The source object's class is never inherited."""

    added: ClassVar = {"acl": 2, "lock": 3, "encryption": 3, "storage_class": 3}
    level_min, heavy, grows = 1, True, True

    @property
    def changed_keys(self) -> tuple[str]:
        return (self.key,)


class DeleteObject(Command[ObjectDone], frozen=True, tag="delete_object", gc=False):
    """Delete a key's current version, or permanently delete the version `which`. A missing version is not an error.

    Without `which` the effect depends on the bucket's versioning. If it is off, the version is deleted. If it is
    enabled, a delete marker becomes the newest version, even if the key did not exist. If it is suspended, a null
    delete marker replaces the null version.

    The result has an empty ETag. If nothing changed, the result has the newest revision of the space. Refused:
    NoSuchBucket, InvalidOwner, PreconditionFailed, ObjectLocked. `bypass` overrides a retention of the mode GOVERNANCE.
    """

    bucket: str
    key: str
    condition: Condition = Condition()
    which: VersionSelector | None = None
    owner: str = ""
    bypass: bool = False
    origin: VersionOrigin | None = None
    original: OriginalAttributes | None = None
    """The attributes that an imported delete marker keeps from its source store, as in `PutObject`."""

    added: ClassVar = {"bypass": 3, "origin": 3, "original": 5}
    level_min, heavy, grows = 1, False, False

    @property
    def changed_keys(self) -> tuple[str]:
        return (self.key,)


class Deletion(msgspec.Struct, frozen=True, array_like=True):
    """One deletion in a `DeleteObjects` command. `checks_access` means that its authorization depended on the version
    to delete. `access` then has the owner, ACL and tags that the version had at that time."""

    key: str
    condition: Condition = Condition()
    which: VersionSelector | None = None
    checks_access: bool = False
    access: ObjectAccess = None
    bypass: bool = False


class DeleteObjects(Command[ObjectsDeleted], frozen=True, tag="delete_objects"):
    """Apply up to `DELETIONS_MAX` deletions in order. Each works like a `DeleteObject` and has its own result.

    None is a placeholder for a deletion that the caller omits, so that the other deletions have the same index in each
    attempt. A deletion is also skipped if the version's owner, ACL or tags (`access`) have changed since it was
    authorized, and so are the later deletions of the same key. Refused: NoSuchBucket, BadCommand.
    """

    bucket: str
    deletions: tuple[Deletion | None, ...]
    owner: str = ""

    level_min, heavy, grows = 3, True, False

    @property
    def changed_keys(self) -> tuple[str, ...]:
        return tuple(deletion.key for deletion in self.deletions if deletion is not None)


class SetTags(Command[ObjectDone], frozen=True, tag="set_tags"):
    """Replace the tags of the current version, or of the version `which`. The result describes that version, which
    keeps its revision. Refused: NoSuchBucket, NoSuchKey, NoSuchVersion, VersionIsDeleteMarker, PreconditionFailed."""

    bucket: str
    key: str
    tags: dict[str, str]
    which: VersionSelector | None = None
    condition: Condition = Condition()
    sender_version: str = ""
    """For a change that is replicated from another site, the revision of the version at that site, as 16 hex digits."""

    added: ClassVar = {"condition": 3, "sender_version": 4}
    level_min, heavy, grows = 1, False, True

    @property
    def changed_keys(self) -> tuple[str]:
        return (self.key,)


class SetAcl(Command[ObjectDone], frozen=True, tag="set_acl"):
    """Replace the ACL of the current version, or of the version `which`. With `acl` None only the owner has access. The
    result and the refusals are those of SetTags, plus BadAcl."""

    bucket: str
    key: str
    acl: Acl | None
    which: VersionSelector | None = None

    level_min, heavy = 2, False

    @property
    def grows(self) -> bool:
        return bool(self.acl)

    @property
    def changed_keys(self) -> tuple[str]:
        return (self.key,)


type ObjectCommand = PutObject | CopyObject | DeleteObject | DeleteObjects | SetTags | SetAcl
