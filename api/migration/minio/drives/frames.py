"""Cuts a stream of pieces at other places. Pure."""

from collections.abc import Callable, Iterable, Iterator


def frames(pieces: Iterable[bytes], size_of: Callable[[bytes], int]) -> Iterator[bytes]:
    """The frames of a stream. `size_of` gets the first four bytes of a frame. Raises ValueError."""
    data = b""
    for piece in pieces:
        data, at = data + piece, 0
        while at + 4 <= len(data) and (end := at + size_of(data[at : at + 4])) <= len(data):
            yield data[at:end]
            at = end
        data = data[at:]
    if data:
        raise ValueError("its content is cut off")


class Cursor:
    """Reads ranges of a stream in rising order. `position` is the first byte that can still be read."""

    def __init__(self, pieces: Iterator[bytes]) -> None:
        self._pieces, self._left = pieces, b""
        self.position = 0

    def read(self, start: int, stop: int) -> Iterator[bytes]:
        """The bytes from `start` to before `stop`, or to the end. The stream must have no empty piece."""
        while self.position < stop and (piece := self._left or next(self._pieces, b"")):
            first, end = max(0, start - self.position), min(len(piece), stop - self.position)
            self._left, self.position = piece[end:], self.position + end
            if first < end:
                yield piece[first:end]
