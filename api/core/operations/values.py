"""Arguments and results of the operations, and the ids of uploads as text. Pure.

The id of an upload has 16 bytes: the revision that created the upload, and 8 random bytes. It is shown as 32 hex
digits.
"""

import re
from dataclasses import dataclass, field

import msgspec

from api.core.encryption.choice import Choice
from api.core.encryption.cipher import ObjectKey
from api.runtime.http.records import record
from api.runtime.http.version_ids import id_of
from cluster.errors import Refused
from metaraft.protocol.iam.model import Acl
from metaraft.protocol.locks import Lock
from metaraft.protocol.model import Bucket, Checksum, ChecksumAlgorithm, Version, Which
from metaraft.protocol.queries.objects import ObjectFound
from metaraft.protocol.results import ObjectDone

_UPLOAD = re.compile(r"[0-9a-f]{32}", re.ASCII)


@record
class Description:
    """Headers and metadata of an object. Names are in lower case, those of user metadata without the prefix."""

    content_type: str
    headers: dict[str, str]
    user_metadata: dict[str, str]
    tags: dict[str, str] = field(default_factory=dict)


@record
class Changes:
    """How the description of a copy differs from that of its source.

    `metadata` replaces all but the tags, and `tags` replaces the tags; None keeps what the source has. `headers` are
    set afterwards, and a header whose value is None is removed.
    """

    metadata: Description | None = None
    tags: dict[str, str] | None = None
    headers: dict[str, str | None] = field(default_factory=dict)


@record
class NewObject[D: (Description, Changes) = Description]:
    """Everything that a request gives to a new object besides its content. A copy is described by `Changes`."""

    description: D
    acl: Acl | None = None
    lock: Lock | None = None
    encryption: Choice | None = None
    storage_class: str = ""
    """Empty for STANDARD."""

    def key_suffix(self) -> tuple[object, ...]:
        """What the fields after `description` add to an idempotency key.

        A field that is not set adds nothing, so that a release without that field computes the same key.
        """
        if self.storage_class:
            return self.acl, self.lock, self.encryption and self.encryption.fingerprint(), self.storage_class
        if self.encryption is not None:
            return self.acl, self.lock, self.encryption.fingerprint()
        if self.lock is not None:
            return self.acl, self.lock
        return () if self.acl is None else (self.acl,)


@dataclass(frozen=True, slots=True)
class ObjectToCopy:
    """The object that is copied: its current version, or the one named."""

    bucket: str
    key: str
    version: Which | None = None


@record
class Written:
    """A version that was written. The ids of versions are None if versioning of their bucket is off. `lifecycle` and
    `tags` are as in `ObjectDone`."""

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
    encryption: Choice | None = None

    @classmethod
    def of(cls, name: tuple[str, str], done: ObjectDone, *, encryption: Choice | None = None) -> "Written":
        """The result of a command on (bucket, key)."""
        return cls(
            *name,
            done.etag,
            done.revision,
            done.created_ms,
            done.existed,
            done.size,
            done.checksums,
            done_version(done),
            None,
            done.lifecycle,
            done.tags,
            encryption,
        )


@record
class Deleted:
    """The version that was deleted permanently, or the delete marker that was created.

    `existed` is true if the key had a current version, or the named one. `delete_marker` is true if a delete marker was
    created or deleted.
    """

    version_id: str | None
    delete_marker: bool
    existed: bool


@dataclass(frozen=True, slots=True)
class NamedPart:
    """A part in a request that completes an upload. The ETag may have quotes."""

    number: int
    etag: str
    checksums: dict[ChecksumAlgorithm, bytes] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class PartStored:
    """A part that was written. The first of its checksums is the one that the client requested."""

    etag: str
    size: int
    created_ms: int
    checksums: dict[ChecksumAlgorithm, Checksum]
    source_version_id: str | None = None
    encryption: Choice | None = None


class Unlocked(msgspec.Struct, frozen=True):
    """A version with its encryption as responses show it. If it has a `key`, its checksums have their values."""

    found: ObjectFound
    key: ObjectKey | None = None
    encryption: Choice | None = None


def shown_version(bucket: Bucket, version: Version) -> str | None:
    """The version id that responses show, or None if versioning was never enabled for the bucket."""
    return None if bucket.versioning == "off" else id_of(version)


def done_version(done: ObjectDone) -> str | None:
    """Like `shown_version`, for a version that a command wrote or changed."""
    return None if done.versioning == "off" else id_of(done)


def upload_id(raw: bytes) -> str:
    """The id of an upload."""
    return raw.hex()


def parse_upload_id(text: str) -> bytes:
    """The inverse of `upload_id`. Raises Refused (NoSuchUpload) for any other text."""
    raw = maybe_upload_id(text)
    if raw is None:
        raise Refused("NoSuchUpload", "there is no upload of this id; it may have been completed or aborted")
    return raw


def maybe_upload_id(text: str) -> bytes | None:
    """The inverse of `upload_id`, or None for any other text."""
    return bytes.fromhex(text) if text and _UPLOAD.fullmatch(text) else None
