"""Decides how the content of a version should be stored. Pure.

Whatever compares stored parts with their bucket asks `goal_of`, so no job undoes the work of another. Whatever changes
the goal of a version must start a conversion of that version (`metaraft.state.conversion`).
"""

import msgspec

from metaraft.protocol.model import (
    Bucket,
    Coded,
    DeleteMarker,
    Part,
    PartHead,
    Replicated,
    Scheme,
    Upload,
    Version,
    scheme_for,
)


class Goal(msgspec.Struct, frozen=True, array_like=True):
    """How a version or an upload should be stored. `encrypt` says that it is plain and must not stay so."""

    scheme: Scheme
    encrypt: bool = False

    def scheme_of(self, part_bytes: int) -> Scheme:
        """The scheme that a part of this size should have."""
        return scheme_for(self.scheme, part_bytes)

    def has(self, part: Part | PartHead) -> bool:
        """Whether a part has the scheme that it should have."""
        return part.scheme == self.scheme_of(part.size)

    def move_to(self, part: Part | PartHead) -> Replicated | None:
        """The scheme that a part gets by a move of its references, because only the number of replicas differs."""
        scheme = self.scheme_of(part.size)
        is_movable = isinstance(part.scheme, Replicated) and part.scheme != scheme and part.scheme.pool == scheme.pool
        return scheme if is_movable and isinstance(scheme, Replicated) else None

    def needs_rewrite(self, part: Part | PartHead) -> bool:
        """Whether a part can get its scheme only by new files."""
        return part.size > 0 and not self.has(part) and self.move_to(part) is None


def goal_of(bucket: Bucket, stored: Version | Upload) -> Goal:
    """How a version or an upload in this bucket should be stored. An upload is encrypted once it is completed."""
    has_content = isinstance(stored, Version) and not isinstance(stored.body, DeleteMarker)
    scheme = bucket.scheme if stored.storage_class is None else stored.storage_class.scheme
    return Goal(scheme, bucket.encrypts_existing and has_content and stored.encryption is None)


def file_bytes(scheme: Scheme, content_bytes: int) -> int:
    """About how much space content takes on all disks together."""
    return content_bytes * scheme.disks // (scheme.k if isinstance(scheme, Coded) else 1)
