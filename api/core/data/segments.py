"""Maps a range of an object to byte ranges of chunks and to the disks that store them, one page at a time.

The chunks of a multipart object are listed in the metadata rows of its parts. The first of these rows are returned with
the version. The others are queried as the read proceeds, so an object of any size needs little memory. The rows are
deleted together with the object, long before its chunks are, so they are read well ahead. If the object is deleted or
replaced during a read, the read can still finish, or at least continue for 16 GiB.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from itertools import islice
from typing import NamedTuple

from api.core.encryption.cipher import ObjectKey, part_numbers_and_sizes
from api.core.encryption.decryption import ReadDecryptor
from api.runtime.http.ranges import Span
from cluster.errors import Refused, Unavailable
from metaraft.protocol.compression import Frames
from metaraft.protocol.model import AssembledBody, ChunkRef, Parts, Scheme, UploadedPart, Version
from metaraft.protocol.queries.objects import GetParts, ObjectFound, PartsFound

_PARTS_MAX = 256
"""The maximum number of parts in one query. The metadata returns no more than this in one response."""

_SEGMENTS_AHEAD_MAX = 2048
"""The number of chunk segments (byte ranges of chunks) that are looked up ahead of a read. They cover 16 GiB if the
chunks are full, and use about 1 MiB of memory."""

_ENTRY_BYTES = 512
"""The memory that a read uses to record one chunk and its disks (measured). Recording the number and size of a part
uses half as much."""

type ReadParts = Callable[[GetParts], Awaitable[PartsFound]]


class Segment(NamedTuple):
    """A byte range of one chunk's content: `length` bytes starting at `offset`. `chunk_bytes` is the stored size of the
    entire chunk."""

    chunk_id: bytes
    offset: int
    length: int
    scheme: Scheme
    chunk_bytes: int
    frames: Frames | None = None

    def stored_byte_range(self) -> Segment:
        """Return the range of stored bytes that a read of this segment needs. It differs from the segment only for a
        compressed chunk."""
        if self.frames is None:
            return self
        start, stop = self.frames.stored_byte_range(self.offset, self.offset + self.length)
        return self._replace(offset=start, length=stop - start, frames=None)


class PartRange(NamedTuple):
    """The bytes [start, stop) of a part of `size` bytes."""

    number: int
    size: int
    start: int
    stop: int


def segments_of_range(body: Parts, start: int, stop: int) -> list[Segment]:
    """Return the chunk segments that make up the bytes [start, stop) of a body, in order. `stop` must not exceed the
    body's size."""
    found: list[Segment] = []
    at = 0
    for part in body.parts:
        if at >= stop:
            break
        found += part_segments(part.chunks, part.scheme, start - at, stop - at)
        at += part.size
    return found


def part_segments(chunks: Iterable[ChunkRef], scheme: Scheme, start: int, stop: int) -> list[Segment]:
    """Return the chunk segments of one part that overlap the bytes [start, stop), in order."""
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


def part_ranges(body: AssembledBody, start: int, stop: int) -> list[PartRange]:
    """Return the byte range within each part that the bytes [start, stop) of a multipart body cover, in order. Empty
    parts are omitted."""
    found: list[PartRange] = []
    for part_index in body.part_indexes_in_range(start, stop):
        (number, size), at = body.parts[part_index], body.part_offsets[part_index]
        first, last = max(start, at), min(stop, at + size)
        if first < last:
            found.append(PartRange(number, size, first - at, last - at))
    return found


def byte_range_of_part(version: Version, number: int) -> Span | None:
    """Return the byte range of the object that part `number` covers, or None if the object has no such part.

    The parts of an object count from 1 without gaps, whichever numbers they had in the upload. For an object that is
    not multipart, part 1 is the entire object (S3: GetObject, partNumber).
    """
    if not isinstance(version.body, AssembledBody):
        return Span(0, version.size) if number == 1 else None
    return Span(*version.body.part_offsets[number - 1 : number + 1]) if number <= len(version.body.parts) else None


def part_number_in_upload(version: Version, number: int) -> int:
    """Return the number that part `number` of an object had in its upload, under which its row is stored. A number
    after the last part gives the last part's."""
    if not isinstance(version.body, AssembledBody) or not number:
        return number
    return version.body.parts[min(number, len(version.body.parts)) - 1][0]


def parts_count(version: Version) -> int | None:
    """Return the number of parts of a multipart object, or None for any other object."""
    return len(version.body.parts) if isinstance(version.body, AssembledBody) else None


class SegmentPage:
    """A batch of consecutive chunk segments, starting at byte `start` of the object.

    `holders` maps each chunk id to its disks, as read from the metadata at `read_at` (on trio's clock).
    """

    def __init__(
        self, start: int, found: Iterable[Segment], holders: dict[bytes, tuple[bytes, ...]], read_at: float
    ) -> None:
        self.start = start
        self.segments = list(found)
        self.stop = start + sum([segment.length for segment in self.segments])
        self.holders = dict(holders)
        self.read_at = read_at

    def remainder_from_offset(self, offset: int) -> SegmentPage:
        """Return the remainder of the page, starting at byte `offset` of the object."""
        left, at = [], self.start
        for segment in self.segments:
            skipped = max(0, offset - at)
            at += segment.length
            if skipped < segment.length:
                left.append(segment._replace(offset=segment.offset + skipped, length=segment.length - skipped))
        return SegmentPage(max(self.start, offset), left, self.holders, self.read_at)


class SegmentPages:
    """Looks up the chunk segments of one range of an object, page by page. `decryption` has the keys of the parts in
    these pages."""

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
        self.decryption = ReadDecryptor(found.version, key)
        self._key = key
        self._body = found.version.body
        self._read_parts = read_parts
        self._clock = clock
        self._built_until = start  # the object offset up to which pages have been built
        self._todo: list[PartRange] = []
        self._ahead: deque[SegmentPage] = deque()
        # The last two pages of the chunk list that were returned. Two are kept, because a reader may still be sending
        # the chunks of one page while it reads the next.
        self._returned: deque[SegmentPage] = deque(maxlen=2)
        match self._body:
            case Parts(parts):
                at = 0
                for (number, size), part in zip(part_numbers_and_sizes(self._body), parts, strict=True):
                    if at < stop and start < at + size:
                        self.decryption.load_part_key(at, number, size, part.chunks, part.seal)
                    at += size
                self._ahead.append(
                    SegmentPage(start, segments_of_range(self._body, start, stop), found.holders, clock())
                )
            case AssembledBody():
                self._todo = part_ranges(self._body, start, stop)
                first = self._build_page(found.parts, found.holders, clock())
                self._ahead.extend(() if first is None else (first,))

    async def next(self) -> SegmentPage | None:
        """Return the next page, or None at the end of the range.

        Raises Unavailable (ObjectGone) if the object was deleted, and passes on the errors of the metadata client.
        """
        while self._todo and sum(len(page.segments) for page in self._ahead) < _SEGMENTS_AHEAD_MAX:
            try:
                self._ahead.append(await self._read_next_page())
            except Unavailable:
                if not self._ahead:
                    raise
                break  # the pages already read are valid; the next call retries the query
        if not self._ahead:
            return None
        self._returned.append(self._ahead[0])
        return self._ahead.popleft()

    def take_page_if_it_covers_range(self) -> SegmentPage | None:
        """Consume and return the first page if it covers the entire range. Otherwise return None."""
        if self._todo or not self._ahead:
            return None
        self._returned.append(self._ahead[0])
        return self._ahead.popleft()

    def rewind_to_offset(self, offset: int) -> None:
        """Rewind to a byte offset of the object. The offset must be in one of the last two pages that were returned, or
        after them."""
        self._ahead.extendleft(
            page.remainder_from_offset(offset) for page in reversed(self._returned) if page.stop > offset
        )
        self._returned.clear()

    def chunk_ids(self) -> list[bytes]:
        """Return the ids of the chunks in the pages that are being read or were looked up ahead."""
        return [segment.chunk_id for page in (*self._returned, *self._ahead) for segment in page.segments]

    @property
    def is_encrypted(self) -> bool:
        """Whether the object is encrypted, so that its bytes must be decrypted."""
        return self._key is not None

    @property
    def held_bytes(self) -> int:
        """The approximate number of bytes of memory that the pages and the version use."""
        body = self._body
        named = len(body.parts) if isinstance(body, AssembledBody) else 0
        return _ENTRY_BYTES * (named + sum(len(page.segments) for page in (*self._returned, *self._ahead)))

    async def _read_next_page(self) -> SegmentPage:
        """Query the metadata for the next parts, and return them as a page."""
        assert isinstance(self._body, AssembledBody)
        numbers = tuple(part.number for part in islice(self._todo, _PARTS_MAX))
        began = self._clock()
        try:
            found = await self._read_parts(GetParts(self._body.upload_id, numbers))
        except Refused as error:
            if error.code != "NoSuchUpload":
                raise
            raise object_gone_error() from error
        page = self._build_page(found.parts, found.holders, began)
        if page is None:
            raise object_gone_error()
        return page

    def _build_page(
        self, parts: Iterable[UploadedPart], holders: dict[bytes, tuple[bytes, ...]], read_at: float
    ) -> SegmentPage | None:
        """Build a page from the next parts of the range. Return None if `parts` does not contain the very next part."""
        by_number = {part.head.number: part for part in parts}
        found: list[Segment] = []
        count, at = 0, self._built_until
        for todo in self._todo:
            part = by_number.get(todo.number)
            if part is None:
                break
            self.decryption.load_part_key(at - todo.start, todo.number, todo.size, part.chunks, part.head.seal)
            at += todo.stop - todo.start
            assert part.head.size == todo.size, "a part of a completed object has changed"
            found += part_segments(part.chunks, part.head.scheme, todo.start, todo.stop)
            count += 1
        del self._todo[:count]
        if not count:
            return None
        page = SegmentPage(self._built_until, found, holders, read_at)
        self._built_until = page.stop
        return page


def object_gone_error() -> Unavailable:
    """Return the error for an object that was deleted during a read. The bytes sent so far are correct, and no more
    follow."""
    return Unavailable("ObjectGone", "the object was deleted while it was read")
