"""The arguments and results of the operations, and the text form of upload ids. Does no I/O.

An upload id has 16 bytes: the revision that created the upload, and 8 random bytes. It is shown as 32 hex digits.
"""

import re
from dataclasses import dataclass, field

import msgspec

from api.core.encryption.choice import EncryptionChoice
from api.core.encryption.cipher import ObjectKey
from api.runtime.http.records import record
from api.runtime.http.version_ids import normalize_for_idempotency_key, version_id_of
from cluster.errors import Refused
from metaraft.protocol.iam.model import Acl
from metaraft.protocol.locks import Lock
from metaraft.protocol.model import Bucket, Checksum, ChecksumAlgorithm, Version, VersionSelector
from metaraft.protocol.queries.objects import ObjectFound
from metaraft.protocol.results import ObjectDone

_UPLOAD = re.compile(r"[0-9a-f]{32}", re.ASCII)


@record
class ObjectDescription:
    """The content type, headers, user metadata and tags of an object. Names are in lower case, and user metadata names
    have no header prefix."""

    content_type: str
    headers: dict[str, str]
    user_metadata: dict[str, str]
    tags: dict[str, str] = field(default_factory=dict)


@record
class MetadataChanges:
    """How the metadata of a copy differs from the metadata of its source.

    `metadata` replaces everything except the tags, and `tags` replaces the tags; None keeps the source's values.
    `headers` are applied afterwards, and a header whose value is None is removed.
    """

    metadata: ObjectDescription | None = None
    tags: dict[str, str] | None = None
    headers: dict[str, str | None] = field(default_factory=dict)


@record
class NewObject[D: (ObjectDescription, MetadataChanges) = ObjectDescription]:
    """Everything that a request specifies for a new object besides its content. For a copy, the description is a
    `MetadataChanges`."""

    description: D
    acl: Acl | None = None
    lock: Lock | None = None
    encryption: EncryptionChoice | None = None
    storage_class: str = ""
    """The object's storage class, or an empty string for STANDARD."""

    def idempotency_fields(self) -> tuple[object, ...]:
        """Return the values that the fields after `description` contribute to an idempotency key.

        A field that is not set contributes nothing, so that a new field does not change the keys of other requests.
        """
        lock = self.lock and normalize_for_idempotency_key(self.lock)
        if self.storage_class:
            return self.acl, lock, self.encryption and self.encryption.fingerprint(), self.storage_class
        if self.encryption is not None:
            return self.acl, lock, self.encryption.fingerprint()
        if self.lock is not None:
            return self.acl, lock
        return () if self.acl is None else (self.acl,)


@dataclass(frozen=True, slots=True)
class ObjectToCopy:
    """The source of a copy: the current version of the key, or the specified `version`."""

    bucket: str
    key: str
    version: VersionSelector | None = None


@record
class WriteResult:
    """The result of writing a version. Version ids are None if versioning is off in their bucket. For `lifecycle` and
    `tags`, see `ObjectDone`."""

    bucket: str
    key: str
    etag: str
    revision: int
    created_ms: int
    existed: bool
    size: int
    checksums: dict[ChecksumAlgorithm, Checksum]
    version_id: str | None = None
    source_version_id: str | None = None
    lifecycle: int = 0
    tags: dict[str, str] = field(default_factory=dict)
    encryption: EncryptionChoice | None = None

    @classmethod
    def from_commit(
        cls, name: tuple[str, str], done: ObjectDone, *, encryption: EncryptionChoice | None = None
    ) -> WriteResult:
        """Build the result from the outcome of a command on `name`, which is (bucket, key)."""
        return cls(
            *name,
            done.etag,
            done.revision,
            done.created_ms,
            done.existed,
            done.size,
            done.checksums,
            committed_version_id(done),
            None,
            done.lifecycle,
            done.tags,
            encryption,
        )


@record
class DeleteResult:
    """The result of a delete: the version that was deleted permanently, or the delete marker that was created.

    `existed` is true if the key had a current version, or had the specified version. `delete_marker` is true if a
    delete marker was created or deleted.
    """

    version_id: str | None
    delete_marker: bool
    existed: bool


@dataclass(frozen=True, slots=True)
class RequestedPart:
    """A part in a request that completes an upload. The ETag may have quotes."""

    number: int
    etag: str
    checksums: dict[ChecksumAlgorithm, bytes] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class PartStored:
    """The result of writing a part. Its first checksum is the checksum that the client requested."""

    etag: str
    size: int
    created_ms: int
    checksums: dict[ChecksumAlgorithm, Checksum]
    source_version_id: str | None = None
    encryption: EncryptionChoice | None = None


class UnlockedVersion(msgspec.Struct, frozen=True):
    """A version with its decrypted object key, and its encryption as reported in responses. If `key` is set, the
    version's checksums are decrypted too."""

    found: ObjectFound
    key: ObjectKey | None = None
    encryption: EncryptionChoice | None = None


def reported_version_id(bucket: Bucket, version: Version) -> str | None:
    """Return the version id to report in responses, or None if versioning was never enabled for the bucket."""
    return None if bucket.versioning == "off" else version_id_of(version)


def committed_version_id(done: ObjectDone) -> str | None:
    """Return the id of the version that a command wrote or changed, or None if versioning was never enabled for the
    bucket."""
    return None if done.versioning == "off" else version_id_of(done)


def format_upload_id(raw: bytes) -> str:
    """Format an upload id as 32 hex digits."""
    return raw.hex()


def parse_upload_id(text: str) -> bytes:
    """Parse an upload id from 32 hex digits. Raises Refused (NoSuchUpload) for any other text."""
    raw = maybe_parse_upload_id(text)
    if raw is None:
        raise Refused("NoSuchUpload", "there is no upload with this id; it may have been completed or aborted")
    return raw


def maybe_parse_upload_id(text: str) -> bytes | None:
    """Parse an upload id from 32 hex digits, or return None for any other text."""
    return bytes.fromhex(text) if text and _UPLOAD.fullmatch(text) else None
