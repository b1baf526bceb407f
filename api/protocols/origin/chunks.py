"""Sends edges the chunk references of a response body, and the blocks that their tickets (signed read tokens) allow
them to read."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, asynccontextmanager

import trio

from api.core.data.reader import Reader
from api.core.data.segments import Segment, SegmentPages, object_gone_error
from api.protocols.origin.protocol import (
    CHUNK_TICKET_S,
    DOWNLOAD_TICKET_S,
    REFERENCES_MAX,
    GetBlocks,
    GetReferences,
    Reference,
    References,
    decode,
    encode,
)
from api.protocols.origin.tickets import ChunkGrant, DownloadGrant, Tickets
from api.runtime.http.messages import Buffer, Request, Response
from api.runtime.http.ranges import Span
from chunkd.protocol.chunk_format import block_count
from cluster.errors import Refused
from cluster.limits import BLOCK_BYTES
from metaraft.protocol.client import Metadata
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.model import VersionSelector
from metaraft.protocol.queries.objects import GetObject, ObjectFound


class EdgeChunkServer:
    """Serves chunk references and blocks to edges. Errors of the metadata client and the chunk reader propagate."""

    def __init__(self, meta: Metadata, reader: Reader, tickets: Tickets) -> None:
        self._meta = meta
        self._reader = reader
        self.tickets = tickets

    async def build_chunk_references(
        self, request: Request, found: ObjectFound, span: Span, start: int = 0
    ) -> References:
        """Return the chunk references for a byte range of an unencrypted, chunked version, starting `start` bytes into
        the range."""

        async def read_metadata[T](query: Query[T]) -> T:
            return await self._meta.read(query, deadline=request.deadline, trace_id=request.request_id)

        pages, segments = (
            SegmentPages(found, span.start + start, span.stop, read_metadata, trio.current_time),
            list[Segment](),
        )
        while len(segments) < REFERENCES_MAX and (page := await pages.next()) is not None:
            segments += page.segments
        bucket, version, now = found.bucket, found.version, int(self.tickets.now())

        def build_reference(one: Segment) -> Reference:
            stored = one.stored_byte_range()
            blocks = stored.offset // BLOCK_BYTES, block_count(stored.offset + stored.length)
            grant = ChunkGrant(now + CHUNK_TICKET_S, bucket.space, one.chunk_id, one.chunk_bytes, one.scheme, *blocks)
            ticket = self.tickets.issue(request.edge, grant)
            return Reference(one.chunk_id, one.offset, one.length, one.frames or one.chunk_bytes, ticket)

        name = found.alias or bucket.name
        download = DownloadGrant(
            now + DOWNLOAD_TICKET_S, name, bucket.bucket_id, found.key, version.revision, version.null, *span
        )
        chunks = tuple(map(build_reference, segments[:REFERENCES_MAX]))
        return References(span.stop - span.start, start, chunks, self.tickets.issue(request.edge, download))

    async def get_references(self, request: Request, message: bytes) -> Response:
        """Handle an edge's call `references`.

        The request is not authorized again: as at the origin, a download stays authorized until it finishes.
        """
        call = decode(message, GetReferences)
        grant = self.tickets.check(request.edge, call.ticket, DownloadGrant)
        if not 0 <= call.start < grant.stop - grant.start:
            raise Refused("InvalidArgument", f"the offset {call.start} is outside the response body")
        which = VersionSelector(None if grant.null else grant.revision)
        query = GetObject(grant.bucket, grant.key, False, which, grant.start + call.start)
        try:
            found = await self._meta.read(query, deadline=request.deadline, trace_id=request.request_id)
        except Refused as error:
            raise object_gone_error() from error
        is_same = (found.bucket.bucket_id, found.version.revision) == (grant.bucket_id, grant.revision)
        if not is_same or found.version.encryption is not None:
            raise object_gone_error()
        references = await self.build_chunk_references(request, found, Span(grant.start, grant.stop), call.start)
        return Response(200, body=encode(references))

    async def get_blocks(self, request: Request, message: bytes) -> Response:
        """Handle an edge's call `blocks`: return the chunk's hash list, followed by the requested blocks."""
        call = decode(message, GetBlocks)
        grant = self.tickets.check(request.edge, call.ticket, ChunkGrant)
        if not grant.first <= call.first < call.stop <= grant.stop:
            raise Refused("InvalidArgument", f"the edge's ticket does not cover the blocks {call.first} to {call.stop}")
        start, stop = call.first * BLOCK_BYTES, min(call.stop * BLOCK_BYTES, grant.chunk_bytes)
        entire_chunk = Segment(grant.chunk_id, 0, grant.chunk_bytes, grant.scheme, grant.chunk_bytes)
        found, hashes = await self._reader.find_chunk(grant.space, entire_chunk, request.request_id)

        @asynccontextmanager
        async def stream() -> AsyncIterator[AsyncIterator[Buffer]]:
            async with (
                self._reader.open(found, start, stop, trace_id=request.request_id) as blocks,
                aclosing(_prepend_to_stream(hashes, blocks)) as pieces,
            ):
                yield pieces

        return Response(200, stream=stream, length=len(hashes) + stop - start)


async def _prepend_to_stream(first: bytes, rest: AsyncIterator[Buffer]) -> AsyncGenerator[Buffer]:
    yield first
    async for piece in rest:
        yield piece
