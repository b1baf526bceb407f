"""The values that say how chunks are compressed. docs/internals/compression-format.md specifies the format, and
`api.core.data.frames` has the compressor. Members store these values and never decompress."""

from collections.abc import Iterable
from itertools import accumulate
from typing import Self

import msgspec

from cluster.limits import CHUNK_BYTES, KIB

COMPRESSION_LEVEL = 4
"""The feature level that introduced frames."""

FRAME_BYTES = 256 * KIB
"""The content of each frame of a chunk but the last."""

_END_BYTES = 3

FRAMES_BYTES_MAX = 3 + _END_BYTES * CHUNK_BYTES // FRAME_BYTES
"""How much longer a reference becomes in a command or a row if its chunk is compressed."""


class Compression(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Whether a bucket compresses its new `plain` objects, and its new `encrypted` ones. With `existing`, the steward
    compresses or decompresses the bucket's other versions to match."""

    plain: bool = False
    encrypted: bool = False
    existing: bool = False

    def covers(self, *, is_encrypted: bool) -> bool:
        """Whether such an object is compressed."""
        return self.encrypted if is_encrypted else self.plain


NO_COMPRESSION = Compression()


class Frames(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The frames of a compressed chunk with `content_bytes`. `ends` has the offset in the chunk at which each frame
    ends, packed so that the references of a 5 GiB object fit into one command."""

    content_bytes: int
    ends: bytes

    @classmethod
    def of(cls, content_bytes: int, lengths: Iterable[int]) -> Self:
        """The frames that have these stored lengths."""
        return cls(content_bytes, b"".join(end.to_bytes(_END_BYTES) for end in accumulate(lengths)))

    @property
    def chunk_bytes(self) -> int:
        """The length of the chunk as it is stored."""
        return int.from_bytes(self.ends[-_END_BYTES:])

    def start_of(self, number: int) -> int:
        """The offset in the chunk at which a frame begins, and the frame before it ends."""
        return int.from_bytes(self.ends[(number - 1) * _END_BYTES : number * _END_BYTES]) if number else 0

    def lengths_of(self, number: int) -> tuple[int, int]:
        """The stored length of a frame, and the length of its content. They are equal if it is not compressed."""
        content_bytes = min(FRAME_BYTES, self.content_bytes - number * FRAME_BYTES)
        return self.start_of(number + 1) - self.start_of(number), content_bytes

    def cover(self, start: int, stop: int) -> tuple[int, int]:
        """The start and stop in the chunk of the frames that have the bytes [start, stop) of the content."""
        return self.start_of(start // FRAME_BYTES), self.start_of(-(-stop // FRAME_BYTES))

    def invalid(self) -> str | None:
        """Why no chunk can have these frames, or None."""
        count = -(-self.content_bytes // FRAME_BYTES)
        if not self.chunk_bytes < self.content_bytes <= CHUNK_BYTES or len(self.ends) != count * _END_BYTES:
            return f"these are not the frames of a compressed chunk with {self.content_bytes} bytes of content"
        if not all(0 < stored <= content for stored, content in map(self.lengths_of, range(count))):
            return "a frame is empty, or longer than its content"
        return None
