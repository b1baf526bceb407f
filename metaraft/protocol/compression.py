"""Data types that describe how chunks are compressed. `api.core.data.frames` has the compressor.

Members only store these values and never decompress data. A reference to a chunk has one of two forms:

    [chunk id, offset, length, size of the chunk]             without frames
    [chunk id, offset, length, [size of the content, ends]]   with frames

`ends` has the offset in the stored chunk at which each frame ends, in three bytes, big-endian. Offset and length refer
to the uncompressed content, so a range of an object can be copied by copying references.
"""

from collections.abc import Iterable
from itertools import accumulate
from typing import Self

import msgspec

from cluster.limits import CHUNK_BYTES, KIB

COMPRESSION_FEATURE_LEVEL = 4
"""The feature level that introduced compression."""

FRAME_BYTES = 256 * KIB
"""The uncompressed size of each frame of a chunk. Only the last frame may be smaller."""

_FRAME_OFFSET_BYTES = 3

FRAME_INDEX_BYTES_MAX = 3 + _FRAME_OFFSET_BYTES * CHUNK_BYTES // FRAME_BYTES
"""The maximum number of bytes that the frame index of a compressed chunk adds to a chunk reference in a command or
row."""


class Compression(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The compression settings of a bucket. `plain` compresses new unencrypted objects, and `encrypted` compresses new
    encrypted objects. With `existing`, the steward compresses or decompresses the existing versions to match."""

    plain: bool = False
    encrypted: bool = False
    existing: bool = False

    def applies_to(self, *, is_encrypted: bool) -> bool:
        """Return whether these settings compress an encrypted or an unencrypted object, depending on `is_encrypted`."""
        return self.encrypted if is_encrypted else self.plain


NO_COMPRESSION = Compression()


class Frames(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The frame index of a compressed chunk whose uncompressed size is `content_bytes`. `ends` has the offset in the
    stored chunk at which each frame ends, packed so that the references of a 5 GiB object fit into one command."""

    content_bytes: int
    ends: bytes

    @classmethod
    def from_frame_lengths(cls, content_bytes: int, lengths: Iterable[int]) -> Self:
        """Build the frame index from the stored lengths of the frames."""
        return cls(content_bytes, b"".join(end.to_bytes(_FRAME_OFFSET_BYTES) for end in accumulate(lengths)))

    @property
    def chunk_bytes(self) -> int:
        """The length of the chunk as it is stored."""
        return int.from_bytes(self.ends[-_FRAME_OFFSET_BYTES:])

    def frame_start(self, number: int) -> int:
        """Return the offset in the stored chunk at which the frame `number` starts, which is also where the previous
        frame ends."""
        return (
            int.from_bytes(self.ends[(number - 1) * _FRAME_OFFSET_BYTES : number * _FRAME_OFFSET_BYTES])
            if number
            else 0
        )

    def frame_lengths(self, number: int) -> tuple[int, int]:
        """Return the stored length and the uncompressed length of a frame. They are equal if the frame is not
        compressed."""
        content_bytes = min(FRAME_BYTES, self.content_bytes - number * FRAME_BYTES)
        return self.frame_start(number + 1) - self.frame_start(number), content_bytes

    def stored_byte_range(self, start: int, stop: int) -> tuple[int, int]:
        """Return the byte range in the stored chunk of the frames that contain the uncompressed bytes [start, stop)."""
        return self.frame_start(start // FRAME_BYTES), self.frame_start(-(-stop // FRAME_BYTES))

    def invalid(self) -> str | None:
        """Return the reason why this frame index is invalid, or None if it is valid."""
        count = -(-self.content_bytes // FRAME_BYTES)
        if not self.chunk_bytes < self.content_bytes <= CHUNK_BYTES or len(self.ends) != count * _FRAME_OFFSET_BYTES:
            return f"these are not the frames of a compressed chunk with {self.content_bytes} bytes of content"
        if not all(0 < stored <= content for stored, content in map(self.frame_lengths, range(count))):
            return "a frame is empty, or longer than its content"
        return None
