"""Maps a range of an object to byte ranges of chunks, and to their holders, a page at a time.

The chunks of an object that was completed from an upload are in the rows of its parts. The first of these rows come
with the version. The others are queried as the read proceeds, so that an object of any size needs little memory. The
rows are deleted with the object, long before its chunks are. So the rows are read well ahead. If the object is deleted
or replaced during a read, the read can still finish, or continue for 16 GiB.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from itertools import islice
from typing import NamedTuple

from api.core.encryption.cipher import ObjectKey, parts_of
from api.core.encryption.decryption import Decryption
from api.runtime.http.ranges import Span
from cluster.errors import Refused, Unavailable
from metaraft.protocol.compression import Frames
from metaraft.protocol.model import Assembled, ChunkRef, Parts, Scheme, UploadedPart, Version
from metaraft.protocol.queries.objects import GetParts, ObjectFound, PartsFound

_PARTS_MAX = 256
"""Parts in one query. The metadata returns no more than this in one response."""

_AHEAD_MAX = 2048
"""Segments that are known ahead: 16 GiB in whole chunks, and about 1 MiB of memory."""

_ENTRY_BYTES = 512
"""Memory of a chunk with its holders (measured); a part's number and size take half of it."""

type ReadParts = Callable[[GetParts], Awaitable[PartsFound]]


class Segment(NamedTuple):
    """`length` bytes from `offset` on, of the content of a chunk that is stored in `chunk_bytes`."""

    chunk_id: bytes
    offset: int
    length: int
    scheme: Scheme
    chunk_bytes: int
    frames: Frames | None = None

    def as_stored(self) -> "Segment":
        """The stored bytes that a read of this segment needs."""
        if self.frames is None:
            return self
        start, stop = self.frames.cover(self.offset, self.offset + self.length)
        return self._replace(offset=start, length=stop - start, frames=None)


class PartRange(NamedTuple):
    """The bytes [start, stop) of a part of `size` bytes."""

    number: int
    size: int
    start: int
    stop: int


def segments(body: Parts, start: int, stop: int) -> list[Segment]:
    """The bytes [start, stop) of a body, in order. `stop` is at most the body's size."""
    found: list[Segment] = []
    at = 0
    for part in body.parts:
        if at >= stop:
            break
        found += _part_segments(part.chunks, part.scheme, start - at, stop - at)
        at += part.size
    return found


def _part_segments(chunks: Iterable[ChunkRef], scheme: Scheme, start: int, stop: int) -> list[Segment]:
    """Those of the bytes [start, stop) that a part with these chunks has, in order."""
    found: list[Segment] = []
    at = 0
    for ref in chunks:
        if at >= stop:
            break
        if at + ref.length > start and (first := max(start, at)) < (last := min(stop, at + ref.length)):
            offset = ref.offset + first - at
            found.append(Segment(ref.chunk_id, offset, last - first, scheme, ref.chunk_bytes, ref.frames))
        at += ref.length
    return found


def part_ranges(body: Assembled, start: int, stop: int) -> list[PartRange]:
    """The ranges of parts that make the bytes [start, stop) of a body, in order. Empty parts are left out."""
    found: list[PartRange] = []
    for place in body.places(start, stop):
        (number, size), at = body.parts[place], body.starts[place]
        first, last = max(start, at), min(stop, at + size)
        if first < last:
            found.append(PartRange(number, size, first - at, last - at))
    return found


def part_span(version: Version, number: int) -> Span | None:
    """The range of the object that the part `number` covers, or None if the object has no such part.

    Part 1 of an object that was not made of parts is the whole (S3: GetObject, partNumber).
    """
    if not isinstance(version.body, Assembled):
        return Span(0, version.size) if number == 1 else None
    place = version.body.place_of(number)
    return None if place is None else Span(*version.body.starts[place : place + 2])


def parts_count(version: Version) -> int | None:
    """The number of parts that an object was completed from; None if it was not."""
    return len(version.body.parts) if isinstance(version.body, Assembled) else None


class Page:
    """Consecutive segments from byte `start` of the object on, and the holders of their chunks by id, as the metadata
    had them at `read_at` (trio clock)."""

    def __init__(
        self, start: int, found: Iterable[Segment], holders: dict[bytes, tuple[bytes, ...]], read_at: float
    ) -> None:
        self.start = start
        self.segments = list(found)
        self.stop = start + sum([segment.length for segment in self.segments])
        self.holders = dict(holders)
        self.read_at = read_at

    def rest(self, offset: int) -> "Page":
        """The rest of the page, from byte `offset` of the object on."""
        left, at = [], self.start
        for segment in self.segments:
            skipped = max(0, offset - at)
            at += segment.length
            if skipped < segment.length:
                left.append(segment._replace(offset=segment.offset + skipped, length=segment.length - skipped))
        return Page(max(self.start, offset), left, self.holders, self.read_at)


class Pages:
    """The pages of one range. `decryption` has the keys of their parts."""

    def __init__(
        self,
        found: ObjectFound,
        start: int,
        stop: int,
        read_parts: ReadParts,
        clock: Callable[[], float],
        key: ObjectKey | None = None,
    ) -> None:
        self.version = found.version
        self.decryption = Decryption(found.version, key)
        self._key = key
        self._body = found.version.body
        self._read_parts = read_parts
        self._clock = clock
        self._known = start  # pages were made up to this byte
        self._todo: list[PartRange] = []
        self._ahead: deque[Page] = deque()
        self._given: deque[Page] = deque(maxlen=2)  # a reader may be sending the end of one while it reads the next
        match self._body:
            case Parts(parts):
                at = 0
                for (number, size), part in zip(parts_of(self._body), parts, strict=True):
                    if at < stop and start < at + size:
                        self.decryption.open_part(at, number, size, part.chunks, part.seal)
                    at += size
                self._ahead.append(Page(start, segments(self._body, start, stop), found.holders, clock()))
            case Assembled():
                self._todo = part_ranges(self._body, start, stop)
                first = self._page(found.parts, found.holders, clock())
                self._ahead.extend(() if first is None else (first,))

    async def next(self) -> Page | None:
        """The next page, None at the end. Raises Unavailable (ObjectGone, and what the metadata raises)."""
        while self._todo and sum(len(page.segments) for page in self._ahead) < _AHEAD_MAX:
            try:
                self._ahead.append(await self._read())
            except Unavailable:
                if not self._ahead:
                    raise
                break  # the known pages are valid; the next call repeats the query
        if not self._ahead:
            return None
        self._given.append(self._ahead[0])
        return self._ahead.popleft()

    def maybe_whole(self) -> Page | None:
        """As the first `next`, if that page has the whole range."""
        if self._todo or not self._ahead:
            return None
        self._given.append(self._ahead[0])
        return self._ahead.popleft()

    def return_to(self, offset: int) -> None:
        """Continue at that byte of the object, which is in one of the last two pages returned, or after them."""
        self._ahead.extendleft(page.rest(offset) for page in reversed(self._given) if page.stop > offset)
        self._given.clear()

    @property
    def is_encrypted(self) -> bool:
        """Whether the bytes are decrypted on their way."""
        return self._key is not None

    @property
    def held_bytes(self) -> int:
        """About how much memory the pages and the version take."""
        body = self._body
        named = len(body.parts) if isinstance(body, Assembled) else 0
        return _ENTRY_BYTES * (named + sum(len(page.segments) for page in (*self._given, *self._ahead)))

    async def _read(self) -> Page:
        """The page after the known ones."""
        assert isinstance(self._body, Assembled)
        numbers = tuple(part.number for part in islice(self._todo, _PARTS_MAX))
        began = self._clock()
        try:
            found = await self._read_parts(GetParts(self._body.upload_id, numbers))
        except Refused as error:
            if error.code != "NoSuchUpload":
                raise
            raise gone() from error
        page = self._page(found.parts, found.holders, began)
        if page is None:
            raise gone()
        return page

    def _page(
        self, parts: Iterable[UploadedPart], holders: dict[bytes, tuple[bytes, ...]], read_at: float
    ) -> Page | None:
        """Make a page from the next parts of the range. Returns None if `parts` lacks the very next one."""
        by_number = {part.head.number: part for part in parts}
        found: list[Segment] = []
        count, at = 0, self._known
        for todo in self._todo:
            part = by_number.get(todo.number)
            if part is None:
                break
            self.decryption.open_part(at - todo.start, todo.number, todo.size, part.chunks, part.head.seal)
            at += todo.stop - todo.start
            assert part.head.size == todo.size, "a part of a completed object has changed"
            found += _part_segments(part.chunks, part.head.scheme, todo.start, todo.stop)
            count += 1
        del self._todo[:count]
        if not count:
            return None
        page = Page(self._known, found, holders, read_at)
        self._known = page.stop
        return page


def gone() -> Unavailable:
    """The error for an object that was deleted during a read. The bytes so far are correct, and no more follow."""
    return Unavailable("ObjectGone", "the object was deleted while it was read")
