"""Commands on multipart uploads."""

from typing import ClassVar

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.commands.chunks import StoredChunk
from metaraft.protocol.commands.objects import Condition
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.iam.model import Acl
from metaraft.protocol.locks import Lock
from metaraft.protocol.model import Checksum, ChecksumAlgorithm, ChecksumType, Part, VersionSelector
from metaraft.protocol.originals import OriginalAttributes
from metaraft.protocol.replication import VersionOrigin
from metaraft.protocol.results import ObjectDone, PartDone, UploadDone


class CreateUpload(Command[UploadDone], frozen=True, tag="create_upload"):
    """Start a multipart upload.

    `nonce` is 8 random bytes, which form the unguessable half of the upload id. `lock` works as in `PutObject`; the
    bucket's default retention is determined when the upload completes. Refused: NoSuchBucket, InvalidKey, InvalidOwner,
    BadCommand.
    """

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
    initiator: str = ""
    lock: Lock | None = None
    encryption: Encryption | None = None
    origin: VersionOrigin | None = None
    storage_class: str = ""

    added: ClassVar = {"acl": 2, "initiator": 3, "lock": 3, "encryption": 3, "origin": 3, "storage_class": 3}
    level_min, heavy, grows = 1, False, True
    changed_keys = ()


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

    level_min, heavy, grows = 1, False, True
    # The command affects no read of an object: for existing objects it can only add replica locations, and a read need
    # not return all locations.
    changed_keys = ()


class CopyPart(Command[PartDone], frozen=True, tag="copy_part"):
    """Create or replace a part that references bytes [start, stop) of a version, which the caller has read and hashed
    (`etag`, `md5`, `checksums`).

    The source must still have the revision `source_revision`; otherwise the command fails with SourceChanged
    (unavailable). BadBody means that the source is stored in its row (Inline), or that the range has chunks of two
    schemes. NotDurable means that its chunks would not survive the loss of a zone. In both cases the caller must upload
    the bytes with PutPart. Refused: NoSuchBucket, NoSuchKey, NoSuchVersion, VersionIsDeleteMarker, NoSuchUpload,
    BadPartNumber, BadBody (also if the source or the upload is encrypted), NotDurable.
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
    source_which: VersionSelector | None = None

    level_min, heavy, grows = 1, True, True
    changed_keys = ()


class CompleteUpload(Command[ObjectDone], frozen=True, tag="complete_upload"):
    """Create the object of an upload from its parts, in the given order (ascending numbers), as of `generation`.

    The caller has checked the ETags, sizes and checksums of that generation. If the upload has a later generation, the
    command fails with UploadChanged (unavailable), and the caller must read the parts again. Parts that are not listed
    are discarded. A repeated completion returns the first result, as long as the created version exists and `etag` is
    the same. Refused: NoSuchBucket, NoSuchUpload, InvalidPart, BadCommand, PreconditionFailed (the upload stays).
    """

    bucket: str
    key: str
    upload_id: bytes
    generation: int
    parts: tuple[int, ...]
    etag: str
    checksums: dict[ChecksumAlgorithm, Checksum] = {}
    condition: Condition = Condition()
    list_tag: bytes = b""
    sealed_checksums: bytes = b""
    """The encrypted checksums that, together with `list_tag`, are added to the `Encryption` of an encrypted upload when
    it completes."""
    original: OriginalAttributes | None = None
    """The attributes that an imported version keeps from its source store, as in `PutObject`. If the key already has
    that version, the upload is discarded."""

    added: ClassVar = {"list_tag": 3, "sealed_checksums": 3, "original": 5}
    level_min, heavy, grows = 1, True, True

    @property
    def changed_keys(self) -> tuple[str]:
        return (self.key,)


class AbortUpload(Command[Done], frozen=True, tag="abort_upload"):
    """Abort a multipart upload and discard its parts.

    `made_before_ms` restricts the command to abandoned uploads. It is then refused (NotStale) if the upload was not
    created before that time on the metadata's clock. It is also refused (NotStale) if `lifecycle` differs from the
    bucket's value, because lifecycle rules take precedence. Refused: NoSuchBucket, NoSuchUpload, NotStale,
    StaleSteward.
    """

    bucket: str
    key: str
    upload_id: bytes
    made_before_ms: int | None = None
    epoch: int = 0
    lifecycle: int = 0

    added: ClassVar = {"lifecycle": 3}
    level_min, heavy, grows = 1, False, False
    changed_keys = ()


type UploadCommand = CreateUpload | PutPart | CopyPart | CompleteUpload | AbortUpload
