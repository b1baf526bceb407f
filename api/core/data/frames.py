"""Compresses a chunk into frames, and reads ranges from the frames.

* Each frame is compressed independently, so reading a range only costs the frames that it overlaps.
* Block hashes cover the stored bytes, so they cannot detect a fault of the compressor. The writer therefore
  decompresses and compares each frame, and each compressed frame has zstd's checksum.
* A reader never produces more bytes from a frame than the size recorded in the metadata.

The content is split into frames of 256 KiB, and the stored chunk is their concatenation. Each is a zstd frame with its
content size and a checksum. A frame that does not shrink is stored as it is, which a reader recognizes by its length.
`metaraft.protocol.compression` has the index of the frames.

Repair, erasure coding and backups copy the stored bytes. They never compress the content again, because another version
of zstd may produce other bytes, and so another chunk id.
"""

from collections import deque
from collections.abc import Buffer
lazy from compression import zstd

import trio

from cluster.errors import Corrupt
from metaraft.protocol.compression import FRAME_BYTES, Frames

_COMPRESSION_LEVEL = 1

_DESCRIPTOR_OFFSET, _CHECKSUM_FLAG = 4, 0x04
"""The byte and the bit of a frame's header which declare that the frame has a checksum (RFC 8878, 3.1.1.1.1)."""

_SAVINGS_DIVISOR = 8
"""A chunk is stored compressed only if compression saves at least 1/N of its size, where N is this value."""

SAMPLED_BYTES_MIN = 2 * _SAVINGS_DIVISOR * FRAME_BYTES
"""The smallest chunk for which a sample is tested for compressibility before the entire chunk is compressed. For a
smaller chunk, `may_be_compressible` takes as long as `compress`."""


def may_be_compressible(content: memoryview) -> bool:
    """Return whether the content may be worth compressing, which is the case if any frame in a sample shrinks.

    The sample is dense enough to include a frame from any sequence of consecutive frames that is long enough to save
    the required amount.
    """
    compressor = zstd.ZstdCompressor(_COMPRESSION_LEVEL)
    frames = _split_into_frames(content)
    return any(
        len(compressor.compress(frame, compressor.FLUSH_FRAME)) < len(frame)
        for frame in frames[:: max(1, len(frames) // _SAVINGS_DIVISOR)]
    )


def compress(content: memoryview, into: memoryview) -> Frames | None:
    """Compress a chunk into the start of `into`, and return the sizes of its frames. `into` may be the same memory as
    `content`.

    Returns None and writes nothing if compression would save too little. Raises Corrupt (BadFrame) if a frame does not
    decompress to its original content.
    """
    parameter = zstd.CompressionParameter
    options: dict[int, int] = {parameter.compression_level: _COMPRESSION_LEVEL, parameter.checksum_flag: True}
    compressor = zstd.ZstdCompressor(options=options)
    plain, stored = _split_into_frames(content), list[bytes | memoryview]()
    for frame in plain:
        packed = compressor.compress(frame, compressor.FLUSH_FRAME)
        stored.append(packed if len(packed) < len(frame) else frame)
    if _SAVINGS_DIVISOR * sum(map(len, stored)) > (_SAVINGS_DIVISOR - 1) * len(content):
        return None
    at = 0
    for frame, kept in zip(plain, stored, strict=True):
        # `startswith` is used because `==` with a memoryview would compare item by item, which is slow.
        if isinstance(kept, bytes) and not _decompress(kept, len(frame)).startswith(frame):
            raise _bad_frame_error("the frame does not decompress to its original content")
        into[at : at + len(kept)] = kept
        at += len(kept)
    return Frames.from_frame_lengths(len(content), map(len, stored))


class FrameReader:
    """Decompresses the bytes [start, stop) of a chunk's content from its stored frames.

    `offset` is the position in the stored chunk of the next byte that `feed` expects.
    """

    def __init__(self, frames: Frames, start: int, stop: int) -> None:
        self._frames = frames
        self._at, self._stop = start, stop
        self._frame_index = start // FRAME_BYTES  # the index of the frame that is being fed
        self._partial_frame = b""
        self._complete_frames: deque[bytes] = deque()
        self.offset, self._end = frames.stored_byte_range(start, stop)

    def feed(self, stored: Buffer) -> None:
        """Append a copy of the next stored bytes, which must already be verified."""
        rest = memoryview(stored)
        assert self.offset + len(rest) <= self._end, (
            "more bytes were fed than the frames of the requested range contain"
        )
        while rest:
            end = self._frames.frame_start(self._frame_index + 1)
            some, rest = rest[: end - self.offset], rest[end - self.offset :]
            self._partial_frame += some
            self.offset += len(some)
            if self.offset == end:
                self._complete_frames.append(self._partial_frame)
                self._partial_frame, self._frame_index = b"", self._frame_index + 1

    @property
    def has_content_to_read(self) -> bool:
        """Whether `read` can return bytes."""
        return bool(self._complete_frames)

    async def read(self, bytes_max: int) -> memoryview:
        """Decompress and return the next frames: as many as fit in `bytes_max`, but at least one.

        A cancelled call consumes nothing. Raises Corrupt (BadFrame) if a frame is invalid.
        """
        count = min(len(self._complete_frames), bytes_max // FRAME_BYTES)
        if count <= 1:
            await trio.lowlevel.checkpoint()
            return self.read_nowait()
        return await trio.to_thread.run_sync(lambda: memoryview(b"".join([self.read_nowait() for _ in range(count)])))

    def read_nowait(self) -> memoryview:
        """Decompress and return the content of the next frame. Raises Corrupt (BadFrame) if the frame is invalid."""
        number, skipped = divmod(self._at, FRAME_BYTES)
        stored, (_, size) = self._complete_frames.popleft(), self._frames.frame_lengths(number)
        content = stored if len(stored) == size else _decompress(stored, size)
        piece = memoryview(content)[skipped : skipped + self._stop - self._at]
        self._at += len(piece)
        return piece


def _split_into_frames(content: memoryview) -> list[memoryview]:
    return [content[at : at + FRAME_BYTES] for at in range(0, len(content), FRAME_BYTES)]


def _decompress(stored: bytes, size: int) -> bytes:
    decompressor = zstd.ZstdDecompressor()
    try:
        # Check the frame's header before decompressing, because zstd allocates the size that the header claims.
        if zstd.get_frame_info(stored).decompressed_size != size or not stored[_DESCRIPTOR_OFFSET] & _CHECKSUM_FLAG:
            raise _bad_frame_error(f"the frame's header does not declare {size} bytes and a checksum")
        content = decompressor.decompress(stored, size)
    except zstd.ZstdError as error:
        raise _bad_frame_error(str(error)) from error
    if len(content) != size or not decompressor.eof or decompressor.unused_data:
        raise _bad_frame_error("the frame does not end where its stored bytes end")
    return content


def _bad_frame_error(why: str) -> Corrupt:
    return Corrupt("BadFrame", f"a compressed frame is invalid: {why}")
