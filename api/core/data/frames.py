"""Compresses a chunk into frames, and reads ranges from them (docs/internals/compression-format.md).

* Each frame is compressed by itself, so a range costs only its frames.
* Block hashes cover the stored bytes, and so no fault of the compressor. The writer therefore decompresses and compares
  each frame, and each compressed frame has zstd's checksum.
* A reader never produces more bytes than the metadata says that a frame has.
"""

from collections import deque
from collections.abc import Buffer
from typing import TYPE_CHECKING

import trio

from cluster import import_lazily
from cluster.errors import Corrupt
from metaraft.protocol.compression import FRAME_BYTES, Frames

if TYPE_CHECKING:
    import zstandard
else:  # many clusters compress nothing
    zstandard = import_lazily("zstandard")

_LEVEL = 1

_SHARES = 8
"""A chunk is stored compressed only if that saves at least one of these shares of it."""

SAMPLED_BYTES_MIN = 2 * _SHARES * FRAME_BYTES
"""For a shorter chunk, `may_shrink` takes as long as `compress`."""


def may_shrink(content: memoryview) -> bool:
    """Whether any frame of a sample shrinks. The sample meets every run of frames that could save enough."""
    compressor = zstandard.ZstdCompressor(_LEVEL)
    frames = _split(content)
    return any(len(compressor.compress(frame)) < len(frame) for frame in frames[:: max(1, len(frames) // _SHARES)])


def compress(content: memoryview, into: memoryview) -> Frames | None:
    """Write the compressed chunk to the start of `into`, which may be the memory of `content`. Returns None and writes
    nothing if it would save too little. Raises Corrupt (BadFrame) if a frame does not decompress to its content."""
    compressor = zstandard.ZstdCompressor(_LEVEL, write_checksum=True)
    plain, stored = _split(content), list[bytes | memoryview]()
    for frame in plain:
        packed = compressor.compress(frame)
        stored.append(packed if len(packed) < len(frame) else frame)
    if _SHARES * sum(map(len, stored)) > (_SHARES - 1) * len(content):
        return None
    decompressor, at = zstandard.ZstdDecompressor(), 0
    for frame, kept in zip(plain, stored, strict=True):
        # `==` with a memoryview would compare item by item.
        if isinstance(kept, bytes) and not _decompress(decompressor, kept, len(frame)).startswith(frame):
            raise _bad_frame("it differs from the content that was compressed")
        into[at : at + len(kept)] = kept
        at += len(kept)
    return Frames.of(len(content), map(len, stored))


class FrameReader:
    """Turns stored bytes into the bytes [start, stop) of a chunk's content. `offset` is the position in the chunk of
    the next byte that `feed` expects."""

    def __init__(self, frames: Frames, start: int, stop: int) -> None:
        self._frames = frames
        self._at, self._stop = start, stop
        self._number = start // FRAME_BYTES  # of the frame that is being fed
        self._begun = b""
        self._whole: deque[bytes] = deque()
        self._decompressor = zstandard.ZstdDecompressor()
        self.offset, self._end = frames.cover(start, stop)

    def feed(self, stored: Buffer) -> None:
        """Copy the next verified bytes."""
        rest = memoryview(stored)
        assert self.offset + len(rest) <= self._end, "only the frames of the range are read"
        while rest:
            end = self._frames.start_of(self._number + 1)
            some, rest = rest[: end - self.offset], rest[end - self.offset :]
            self._begun += some
            self.offset += len(some)
            if self.offset == end:
                self._whole.append(self._begun)
                self._begun, self._number = b"", self._number + 1

    @property
    def has_content(self) -> bool:
        """Whether `read` can return bytes."""
        return bool(self._whole)

    async def read(self, bytes_max: int) -> memoryview:
        """The next content: one frame, or as many as fit into `bytes_max`. If the call is cancelled, it has consumed
        nothing. Raises Corrupt (BadFrame)."""
        count = min(len(self._whole), bytes_max // FRAME_BYTES)
        if count <= 1:
            await trio.lowlevel.checkpoint()
            return self.read_nowait()
        return await trio.to_thread.run_sync(lambda: memoryview(b"".join([self.read_nowait() for _ in range(count)])))

    def read_nowait(self) -> memoryview:
        """The content of the next frame. Raises Corrupt (BadFrame)."""
        number, skipped = divmod(self._at, FRAME_BYTES)
        stored, (_, size) = self._whole.popleft(), self._frames.lengths_of(number)
        content = stored if len(stored) == size else _decompress(self._decompressor, stored, size)
        piece = memoryview(content)[skipped : skipped + self._stop - self._at]
        self._at += len(piece)
        return piece


def _split(content: memoryview) -> list[memoryview]:
    return [content[at : at + FRAME_BYTES] for at in range(0, len(content), FRAME_BYTES)]


def _decompress(decompressor: "zstandard.ZstdDecompressor", stored: bytes, size: int) -> bytes:
    try:
        header = zstandard.get_frame_parameters(stored)
        if header.content_size != size or not header.has_checksum:  # the library allocates what the header claims
            raise _bad_frame(f"its header does not announce {size} bytes with a checksum")
        return decompressor.decompress(stored, allow_extra_data=False)
    except zstandard.ZstdError as error:
        raise _bad_frame(str(error)) from error


def _bad_frame(why: str) -> Corrupt:
    return Corrupt("BadFrame", f"a compressed frame is invalid: {why}")
