"""Data types for rewrites: how a version should be stored, the queued versions, and the progress of a bucket. Does no
I/O.

All code that compares stored parts with their bucket's settings must use `target_storage_format`, so that no worker
undoes the work of another. All code that changes the goal of a version must start a conversion of that version
(`metaraft.state.conversion`).
"""

from typing import ClassVar

import msgspec

from metaraft.protocol.encryption import Encryption
from metaraft.protocol.model import (
    AssembledBody,
    Body,
    Bucket,
    DeleteMarker,
    ErasureCoded,
    Part,
    PartHead,
    Parts,
    Replicated,
    Scheme,
    Upload,
    Version,
    scheme_for_part,
)
from metaraft.protocol.slices import BlockingReasons

SHARED_PARTS_LEVEL = 7
"""The feature level from which a conversion lowers the copies of parts that versions in several buckets share."""


class StorageGoal(msgspec.Struct, frozen=True, array_like=True):
    """The format in which a version or an upload should be stored. `encrypt` means that it is unencrypted and must be
    encrypted. `compress` and `decompress` mean that its content must be rewritten with or without compression."""

    scheme: Scheme
    encrypt: bool = False
    compress: bool = False
    decompress: bool = False

    added: ClassVar = {"compress": 4, "decompress": 4}

    @property
    def needs_new_chunks(self) -> bool:
        """Whether the stored bytes of an object version must change, and not only their redundancy scheme."""
        return self.encrypt or self.compress or self.decompress

    def scheme_for_size(self, part_bytes: int) -> Scheme:
        """Return the redundancy scheme that an object part of this size should have."""
        return scheme_for_part(self.scheme, part_bytes)

    def has_target_scheme(self, part: Part | PartHead) -> bool:
        """Return whether an object part already has the redundancy scheme that it should have."""
        return part.scheme == scheme_for_part(self.scheme, part.size)

    def scheme_reachable_without_rewrite(self, part: Part | PartHead) -> Replicated | None:
        """Return the part's target scheme if only the number of replicas differs, so that moving its references is
        enough. Otherwise return None."""
        scheme = self.scheme_for_size(part.size)
        is_movable = isinstance(part.scheme, Replicated) and part.scheme != scheme and part.scheme.pool == scheme.pool
        return scheme if is_movable and isinstance(scheme, Replicated) else None

    def needs_rewrite(self, part: Part | PartHead) -> bool:
        """Return whether an object part can reach its target redundancy scheme only by writing new files."""
        return (
            part.size > 0 and not self.has_target_scheme(part) and self.scheme_reachable_without_rewrite(part) is None
        )


def target_storage_format(bucket: Bucket, stored: Version | Upload) -> StorageGoal:
    """Return the format in which a version or an upload in this bucket should be stored. The chunks of an upload are
    not rewritten until the upload is completed.

    A version that is to be encrypted also gets the compression that the bucket has for encrypted objects. So it is
    decompressed unless the bucket compresses those.
    """
    has_content = type(stored) is Version and type(stored.body) is not DeleteMarker
    scheme = bucket.scheme if stored.storage_class is None else stored.storage_class.scheme
    is_wanted = bucket.encrypts_existing or (type(stored) is Version and stored.must_encrypt)
    encrypt = is_wanted and has_content and stored.encryption is None
    if not (encrypt or bucket.compression.existing) or isinstance(stored, Upload):
        return StorageGoal(scheme)
    if not isinstance(stored.body, Parts | AssembledBody) or stored.encryption_mode == "customer":
        # Compression stays as it is: inline bodies are never compressed, and the steward cannot decrypt SSE-C data to
        # compress it.
        return StorageGoal(scheme, encrypt)
    if bucket.compression.applies_to(is_encrypted=encrypt or stored.encryption is not None):
        return StorageGoal(scheme, encrypt, compress=encrypt or not stored.body.compressed)
    return StorageGoal(scheme, encrypt, decompress=stored.saved_bytes > 0)


def is_certainly_in_target_format(bucket: Bucket, version: Version) -> bool:
    """Return True if a quick test shows that a version is stored in the bucket's target format, which is the case for
    most new versions. If it returns False, only `target_storage_format` can decide."""
    if bucket.encrypts_existing or bucket.compression.existing or version.storage_class or version.must_encrypt:
        return False
    if type(body := version.body) is not Parts:
        return type(body) is not AssembledBody
    for part in body.parts:
        if part.scheme != bucket.scheme:
            return False
    return type(bucket.scheme) is Replicated


def locked_unencrypted_message(key_name: str) -> str:
    """Return the message that explains why a version under object lock is not encrypted with a key in Vault."""
    return (
        f"it stays plain while it is locked, because the key {key_name!r} can be destroyed in Vault; "
        "to encrypt it now, give the bucket a key of the cluster"
    )


def estimated_disk_bytes(scheme: Scheme, content_bytes: int) -> int:
    """Estimate the total disk space that `content_bytes` occupy under a scheme, including all replicas or fragments."""
    return content_bytes * scheme.disks // (scheme.k if isinstance(scheme, ErasureCoded) else 1)


class RewriteDraft(msgspec.Struct, frozen=True, array_like=True):
    """The parts that a running rewrite of a version has stored so far. Their rows are stored under `upload_id`, like
    the parts of an upload.

    `attempt` is the id that the steward gave the draft. The first `parts` parts are complete, and `staged_bytes`
    includes the beginning of the next part. If the draft encrypts, `encryption` has its object key, so that another
    steward can resume.
    """

    attempt: bytes
    upload_id: bytes
    encryption: Encryption | None
    parts: int = 0
    staged_bytes: int = 0


class QueuedRewrite(msgspec.Struct, frozen=True, array_like=True):
    """A version of `size` bytes that must be rewritten to get the storage format `goal`. `error` is the code of its
    last failure."""

    goal: StorageGoal
    size: int
    draft: RewriteDraft | None = None
    error: str = ""


class RewriteProgress(msgspec.Struct, frozen=True, array_like=True):
    """The rewrite progress of a bucket: exact totals of its queued versions, and the work done since its target format
    last changed.

    `failed` of the `left` versions have failed, and `failure` describes the latest failure. `obstacle` is the reason
    why a steward currently cannot rewrite any version, or is empty.
    """

    left: int = 0
    left_bytes: int = 0
    staged_bytes: int = 0
    failed: int = 0
    done: int = 0
    done_bytes: int = 0
    failure: str = ""
    obstacle: str = ""
    obstacle_slices: dict[str, int] = {}

    added: ClassVar = {"obstacle_slices": 4}

    @property
    def obstacles(self) -> BlockingReasons:
        return BlockingReasons(self.obstacle, self.obstacle_slices)


def part_sizes(body: Body) -> tuple[tuple[int, int], ...]:
    """Return the (number, size) of each part that a rewrite of this body must produce."""
    if isinstance(body, Parts):
        return tuple(enumerate((part.size for part in body.parts), 1))
    return body.parts if isinstance(body, AssembledBody) else ()
