"""Commands on objects and their versions."""

from typing import ClassVar

import msgspec

from metaraft.protocol.base import Command
from metaraft.protocol.commands.chunks import StoredChunk
from metaraft.protocol.iam.model import Acl
from metaraft.protocol.model import Body, Checksum, ChecksumAlgorithm, Which
from metaraft.protocol.results import ObjectDone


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

    added: ClassVar = {"acl": 2}
    level_min, heavy, grows = 1, False, True

    @property
    def changed_keys(self) -> tuple[str]:
        return (self.key,)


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

    added: ClassVar = {"acl": 2}
    level_min, heavy, grows = 1, True, True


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

    level_min, heavy, grows = 1, False, False

    @property
    def changed_keys(self) -> tuple[str]:
        return (self.key,)


class SetTags(Command[ObjectDone], frozen=True, tag="set_tags"):
    """Replace the tags of the current version, or of `which`. The result is that of the version, whose revision does
    not change. Refused: NoSuchBucket, NoSuchKey, NoSuchVersion, VersionIsDeleteMarker."""

    bucket: str
    key: str
    tags: dict[str, str]
    which: Which | None = None

    level_min, heavy, grows = 1, False, True


class SetAcl(Command[ObjectDone], frozen=True, tag="set_acl"):
    """Replace the ACL of the current version, or of `which`; None: only the owner has access. Result and refusals as
    SetTags, and BadAcl."""

    bucket: str
    key: str
    acl: Acl | None
    which: Which | None = None

    level_min, heavy = 2, False

    @property
    def grows(self) -> bool:
        return bool(self.acl)


type ObjectCommand = PutObject | CopyObject | DeleteObject | SetTags | SetAcl
