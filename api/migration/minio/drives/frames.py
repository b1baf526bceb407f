"""Splits a stream of byte pieces into frames or ranges. Does no I/O."""

from collections.abc import Callable, Iterable, Iterator


def split_into_frames(pieces: Iterable[bytes], size_of: Callable[[bytes], int]) -> Iterator[bytes]:
    """Yield the frames of a stream. `size_of` computes a frame's size from its first four bytes. Raises ValueError if
    the stream ends in the middle of a frame."""
    data = b""
    for piece in pieces:
        data, at = data + piece, 0
        while at + 4 <= len(data) and (end := at + size_of(data[at : at + 4])) <= len(data):
            yield data[at:end]
            at = end
        data = data[at:]
    if data:
        raise ValueError("the content is truncated")


class RangeReader:
    """Reads byte ranges from a stream, in ascending order. `position` is the offset of the first byte that can still be
    read."""

    def __init__(self, pieces: Iterator[bytes]) -> None:
        self._pieces, self._left = pieces, b""
        self.position = 0

    def read(self, start: int, stop: int) -> Iterator[bytes]:
        """Yield the bytes from `start` up to `stop` (exclusive), or up to the end of the stream. The stream must not
        contain empty pieces."""
        while self.position < stop and (piece := self._left or next(self._pieces, b"")):
            first, end = max(0, start - self.position), min(len(piece), stop - self.position)
            self._left, self.position = piece[end:], self.position + end
            if first < end:
                yield piece[first:end]
