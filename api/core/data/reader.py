"""Reads a range of an object, in order and verified, from whichever replicas or fragments are intact.

Replicas and data fragments in this host's page cache are read without their daemon. A small range of any other replica
is read with a single call to the best disk. Both kinds of read need a `Download` only after a failure
(`api.core.data.direct_download`).

While the last piece of a chunk is being sent, the next chunk is prefetched if the buffer pool has memory for its first
piece. A missing or corrupt replica is reported to its daemon, which reads the replica itself to confirm the fault. A
long or paused read checks every `timings.renew_s` that its chunks are still referenced, and is aborted only if they are
not.

See `api.core.data.segments` and `api.core.data.locations` for the metadata queries, `api.core.data.download` for slow
clients, and `api.core.data.read_notices` for the replicas that a read does not use.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import cycle
from typing import Any

import trio

from api.core.data.buffers import PIECE_BYTES, SMALL_BYTES, Buffer, BufferPool
from api.core.data.coding.fragments import StripeLayout
from api.core.data.direct_download import DirectDownload
from api.core.data.download import Download, Fetch
from api.core.data.frame_sink import DecompressingSink
from api.core.data.frames import FrameReader
from api.core.data.inspection import ChunkInspector
from api.core.data.locations import ChunkLocator, Location
from api.core.data.nodes import Nodes
from api.core.data.pipe import pipe_from_bytes
from api.core.data.read_notices import VerifyAfterReadNotifier
from api.core.data.readability import ReadabilityChecker
from api.core.data.replica_reader import (
    Fault,
    ReadContext,
    ReplicaReader,
    Sink,
    classify_read_error,
    read_chunk_block_hashes,
)
from api.core.data.segments import Segment, SegmentPage, SegmentPages
from api.core.data.stripe_reader import StripeReader
from api.core.data.stripe_sources import StripeFragmentReader
from api.core.data.stripes_ahead import PauseDetectingSink, StripePrefetcher
from api.core.encryption.cipher import ObjectKey, part_numbers_and_sizes
from api.core.encryption.decryption import ReadDecryptor, inline_body_plaintext
from chunkd.protocol.client import ChunkClient
from chunkd.protocol.messages import CALL_BYTES_MAX
from cluster.config import Config
from cluster.errors import TrilithError, Unavailable
from cluster.limits import BLOCK_BYTES
from cluster.log import get_logger
from cluster.memory import memory_budget
from cluster.placement import ONE_CACHE_BYTES_MIN
from metaraft.protocol.client import Metadata
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.model import AssembledBody, Bucket, ChunkRef, ErasureCoded, Inline, Part, Parts, Version
from metaraft.protocol.queries.objects import ObjectFound
from metaraft.protocol.queries.stripes import ListedStripe

_log = get_logger("reader")

_REPORTS_MAX = 32
"""The maximum number of concurrent reports of bad replicas to their daemons. Additional faults are only logged."""

type RelookupVersion = Callable[[int], Awaitable[tuple[ObjectFound, ObjectKey | None]]]
"""A function that looks up the version being read again, with its current chunks from an offset on.

It raises Unavailable (ObjectGone) if the version was deleted.
"""


class Reader:
    """Reads object data for one API process. `run` must be running, and `read_notifier.run` should be running too."""

    def __init__(self, nodes: Nodes, meta: Metadata, buffers: BufferPool, config: Config) -> None:
        self.read_notifier = VerifyAfterReadNotifier(nodes, config.timings)
        self.readability = ReadabilityChecker(nodes, meta, config.limits.inline_bytes)
        self.inspector = ChunkInspector(nodes, meta, config.timings)
        self.downloads: dict[SegmentPages, SegmentPages] = {}
        """The current pages of each running download, by its first pages. A rewrite of the version replaces them."""
        self._nodes = nodes
        self._meta = meta
        self._buffers = buffers
        self._timings = config.timings
        # No buffer pool accounts for the result of `read_nowait`, so it must be small next to the memory limit.
        self._unbudgeted_bytes_max = memory_budget.bytes_for_budget_share(1 / 2048, SMALL_BYTES)
        self._scratch = memoryview(bytearray((self._unbudgeted_bytes_max // BLOCK_BYTES + 2) * BLOCK_BYTES))
        self._nursery: trio.Nursery | None = None
        self._reports: set[tuple[bytes, bytes]] = set()  # the (chunk id, disk id) of each fault report in flight

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the background tasks that fetch chunks and report bad replicas, until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            try:
                task_status.started()
                await trio.sleep_forever()
            finally:
                self._nursery = None

    @asynccontextmanager
    async def open(
        self,
        found: ObjectFound,
        start: int,
        stop: int,
        *,
        trace_id: str,
        key: ObjectKey | None = None,
        again: RelookupVersion | None = None,
    ) -> AsyncIterator[AsyncIterator[memoryview]]:
        """Yield an iterator over the bytes [start, stop) of an object version. Each piece is valid until the next piece
        is requested.

        For an object with chunks, the first piece is fetched and verified before the context is entered. So an object
        that cannot be read at all fails here, with Corrupt (NoGoodCopy) or Unavailable (NoCopyReached, SlowDown). The
        iterator may raise the same errors later; the bytes returned so far are then correct, and no more follow. The
        iterator of an object with chunks can take back the bytes that a client does not read.

        An encrypted version needs its `key`, and fails with Corrupt (BadSeal) if its metadata was modified. If `again`
        is given, the read survives a rewrite of the version. A compressed version may fail with Corrupt (BadFrame).
        """
        body = found.version.body
        if not isinstance(body, Parts | AssembledBody):
            yield pipe_from_bytes(
                inline_body_plaintext(found.version, body, key)[start:stop] if isinstance(body, Inline) else b""
            )
            return
        if self._nursery is None:
            raise Unavailable("ShuttingDown", "this process is shutting down", retry_after_s=1.0)

        pages = self._create_segment_pages(found, key, start, stop, trace_id)
        download_from = partial(self._create_download, self._nursery, found, pages, stop, trace_id, again)
        self.downloads[pages] = pages
        try:
            direct = await self._read_without_background_task(pages, found, trace_id, download_from)
            download = direct or download_from(start)
            try:
                if isinstance(download, Download):
                    await download.begin()
                yield download
            finally:
                download.close()
        finally:
            del self.downloads[pages]

    def read_nowait(self, found: ObjectFound, start: int, stop: int, key: ObjectKey | None) -> bytes | None:
        """Return the verified bytes [start, stop) of an object, if they are few, and the object is one chunk that this
        host has in its page cache. Otherwise return None; `open` then reads the bytes.

        Raises Corrupt (BadSeal) like `open`.
        """
        body = found.version.body
        if stop - start > self._unbudgeted_bytes_max or not isinstance(body, Parts) or len(body.parts) != 1:
            return None
        part = body.parts[0]
        if len(part.chunks) != 1 or (ref := part.chunks[0]).frames is not None or stop > ref.length:
            return None
        chunk_id, space = ref.chunk_id, found.bucket.space
        holders = found.holders.get(chunk_id, ())
        if ref.chunk_bytes <= CALL_BYTES_MAX:  # the known location of a packed chunk selects the disk
            files = self._nodes.directly_readable_files(holders)
        else:
            node = self._best_daemon_of_chunk(chunk_id, ref.chunk_bytes, holders)
            files = None if node is None else node.cached_files
        if files is None or not files.may_have(chunk_id, ref.chunk_bytes):
            return None
        decryption = ReadDecryptor(found.version, key)
        if key is not None or part.seal:
            decryption.load_part_key(0, *part_numbers_and_sizes(body)[0], part.chunks, part.seal)
        length, is_encrypted = stop - start, key is not None
        piece = files.read(space, chunk_id, ref.offset + start, length, self._scratch, is_encrypted=is_encrypted)
        if piece is None:
            return None
        self.read_notifier.add(found.version, space, chunk_id, holders)
        return bytes(decryption.decrypt_piece(start, piece))

    async def find_chunk(self, space: int, chunk: Segment, trace_id: str) -> tuple[ObjectFound, bytes]:
        """Look up a chunk. Return a synthetic object for `open` that consists of this chunk, and the chunk's verified
        block hashes.

        Raises the same errors as `open`, and Unavailable (ObjectGone) if the chunk is garbage.
        """
        locations = ChunkLocator(partial(self._query_metadata, trace_id), (), self._timings.renew_s)
        context = self._create_read_context(space, trace_id)
        location = await locations.locate_chunk_in_any_scheme(chunk)
        if isinstance(location, ListedStripe):
            hashes = await StripeFragmentReader(
                location, context, partial(locations.refresh_stripe_locations, context)
            ).read_block_hashes()
            return _chunk_as_object(space, chunk._replace(scheme=location.scheme), stripes=(location,)), hashes
        hashes = await read_chunk_block_hashes(chunk.chunk_id, location, context)
        return _chunk_as_object(space, chunk, holders={chunk.chunk_id: location}), hashes

    async def _read_without_background_task(
        self, pages: SegmentPages, found: ObjectFound, trace_id: str, download_from: Callable[..., Download]
    ) -> DirectDownload | Download | None:
        """Try to start a read without a background task.

        Returns the direct download, or a regular download that takes over after a failure. Returns None if the read
        needs a background task.
        """
        page, space = pages.take_page_if_it_covers_range(), found.bucket.space
        if page is None or not page.segments:
            return None
        if isinstance(page.segments[0].scheme, ErasureCoded):
            return await self._read_fragments_directly(pages, page, found, trace_id, download_from)
        if (node := self._best_replica_daemon(page, page.segments[0])) is None:
            return None
        chunk_id, offset, length, _, chunk_bytes, _ = page.segments[0]
        start, stop = page.start, page.stop
        may_be_cached = node.cached_files is not None and node.cached_files.may_have(chunk_id, chunk_bytes)
        is_small = length == stop - start <= SMALL_BYTES
        if not (may_be_cached or is_small):
            return None
        loan = self._buffers.maybe_acquire_nowait(PIECE_BYTES) if may_be_cached and chunk_bytes > SMALL_BYTES else None
        loan = loan or await self._buffers.acquire(SMALL_BYTES)
        try:
            if may_be_cached and (piece := next(more := self._read_cached_replicas(pages, page, space, loan), None)):
                return DirectDownload(piece, more, start, stop, loan.retain(), download_from)
            if not is_small:
                return None
            began = trio.current_time()
            with self._nodes.track_read(node) as latency:
                deadline = began + self._timings.slow_replica_s
                piece = await node.get_small(chunk_id, offset, length, deadline, trace_id, space)
            if piece is not None:
                latency.add(trio.current_time() - began)
                self.read_notifier.add(pages.version, space, chunk_id, page.holders[chunk_id])
                piece = pages.decryption.decrypt_piece(start, piece)
                return DirectDownload(piece, iter(()), start, stop, loan.retain(), download_from)
        except TrilithError as error:
            fault = classify_read_error(error)
            self._create_read_context(space, trace_id).record_fault(chunk_id, node, fault, error.message)
            return download_from(start, {node.disk_id: fault})
        finally:
            loan.release()
        return None

    async def _read_fragments_directly(
        self,
        pages: SegmentPages,
        page: SegmentPage,
        found: ObjectFound,
        trace_id: str,
        download_from: Callable[..., Download],
    ) -> DirectDownload | None:
        """Try to start reading an erasure-coded object from this host's page cache. Return None if that is not
        possible.

        This host must have all data fragments of the first stripe, because otherwise a `Download` is better at
        prefetching the others. Encrypted objects are excluded, because their fragments must be checked against their
        chunk ids (`StripeFragmentReader.check_fragment_id`).

        Only the stripes in the object's metadata and in one more query are read this way. A `Download` reads the rest.
        """
        locations = ChunkLocator(partial(self._query_metadata, trace_id), found.stripes, self._timings.renew_s)
        stripes = [stripe for _, stripe in locations.cached_stripes_from_segment(page, 0)]
        if (
            pages.is_encrypted
            or not stripes
            or not all(map(self._nodes.directly_readable_files, stripes[0].holders[: stripes[0].scheme.k]))
        ):
            return None
        if len(stripes) < len(page.segments):
            with suppress(TrilithError):  # a regular download will encounter and handle the same error
                await locations.locate(page, len(stripes))
                stripes += [stripe for _, stripe in locations.cached_stripes_from_segment(page, len(stripes))]
        if (loan := self._buffers.maybe_acquire_nowait(PIECE_BYTES)) is None:
            return None
        try:
            more = self._read_cached_fragments(page, stripes, found.bucket.space, loan, pages.version)
            piece = next(more, None)
            return DirectDownload(piece, more, page.start, page.stop, loan.retain(), download_from) if piece else None
        finally:
            loan.release()

    def _read_cached_fragments(
        self, page: SegmentPage, stripes: list[ListedStripe], space: int, buffer: Buffer, version: Version
    ) -> Iterator[memoryview]:
        """Yield the content of a page of chunk segments from the data fragments in this host's page cache. `stripes`
        are the stripes of the first segments.

        Stops when a piece is not cached, or the chunks' locations must be looked up again.
        """
        for segment, stripe in zip(page.segments, stripes, strict=False):
            if segment.frames is not None or trio.current_time() > page.read_at + self._timings.renew_s:
                return
            for fragment in stripe.fragments:
                self.read_notifier.add(version, space, fragment.fragment_id, fragment.holders)
            shape, offset, end = (
                StripeLayout(stripe.scheme, stripe.size),
                segment.offset,
                segment.offset + segment.length,
            )
            while offset < end:
                index, at = divmod(offset, shape.slice_bytes)
                fragment, length = stripe.fragments[index], min(end - offset, shape.payload_bytes(index) - at)
                if (files := self._nodes.directly_readable_files(fragment.holders)) is None or not (
                    piece := files.read(space, fragment.fragment_id, at, length, buffer.view, is_encrypted=False)
                ):
                    return
                offset += len(piece)
                yield piece

    def _best_replica_daemon(self, page: SegmentPage, segment: Segment) -> ChunkClient | None:
        """Return the best daemon from which to read a segment's replica.

        Returns None if the segment has no known replica, is erasure-coded, or is compressed.
        """
        if segment.frames is not None or isinstance(segment.scheme, ErasureCoded):
            return None
        return self._best_daemon_of_chunk(segment.chunk_id, segment.chunk_bytes, page.holders.get(segment.chunk_id, ()))

    def _best_daemon_of_chunk(
        self, chunk_id: bytes, chunk_bytes: int, holders: tuple[bytes, ...]
    ) -> ChunkClient | None:
        preferred = None
        if len(holders) > 1 and chunk_bytes >= ONE_CACHE_BYTES_MIN:
            preferred = self._nodes.disk_caching_chunk(chunk_id, chunk_bytes, holders)
        order = self._nodes.candidate_daemons_for_read(holders, preferred)
        return order[0] if order else None

    def _read_cached_replicas(
        self, pages: SegmentPages, page: SegmentPage, space: int, buffer: Buffer
    ) -> Iterator[memoryview]:
        """Yield the content of a page of chunk segments from the replicas in this host's page cache.

        Stops when a piece is not cached, or the chunks' locations must be looked up again.
        """
        at, is_encrypted = page.start, pages.is_encrypted
        for segment in page.segments:
            node = self._best_replica_daemon(page, segment)
            files = None if node is None else node.cached_files
            if files is None or trio.current_time() > page.read_at + self._timings.renew_s:
                return
            chunk_id, offset, end = segment.chunk_id, segment.offset, segment.offset + segment.length
            self.read_notifier.add(pages.version, space, chunk_id, page.holders[chunk_id])
            while offset < end:
                piece = files.read(space, chunk_id, offset, end - offset, buffer.view, is_encrypted=is_encrypted)
                if piece is None:
                    return
                piece = pages.decryption.decrypt_piece(at, piece)
                at, offset = at + len(piece), offset + len(piece)
                yield piece

    def _create_download(
        self,
        nursery: trio.Nursery,
        found: ObjectFound,
        pages: SegmentPages,
        stop: int,
        trace_id: str,
        find_again: RelookupVersion | None,
        start: int,
        known_faults: dict[bytes, Fault] | None = None,
    ) -> Download:
        async def reopen(offset: int) -> tuple[SegmentPages, Fetch]:
            assert find_again is not None
            now, key = await find_again(offset)
            rest = self._create_segment_pages(now, key, offset, stop, trace_id)
            if pages in self.downloads:
                self.downloads[pages] = rest
            return rest, self._create_chunk_fetcher(now, rest, trace_id)

        fetch = self._create_chunk_fetcher(found, pages, trace_id, known_faults)
        return Download(nursery, self._buffers, pages, fetch, start, stop, None if find_again is None else reopen)

    def _create_read_context(
        self, space: int, trace_id: str, known_faults: dict[bytes, Fault] | None = None, *, is_encrypted: bool = True
    ) -> ReadContext:
        on_fault = partial(self._on_replica_fault, space, trace_id)
        return ReadContext(self._nodes, self._timings, space, trace_id, on_fault, known_faults or {}, is_encrypted)

    def _create_segment_pages(
        self, found: ObjectFound, key: ObjectKey | None, start: int, stop: int, trace_id: str
    ) -> SegmentPages:
        return SegmentPages(found, start, stop, partial(self._query_metadata, trace_id), trio.current_time, key)

    def _create_chunk_fetcher(
        self, found: ObjectFound, pages: SegmentPages, trace_id: str, known_faults: dict[bytes, Fault] | None = None
    ) -> Fetch:
        locations = ChunkLocator(partial(self._query_metadata, trace_id), found.stripes, self._timings.renew_s)
        context = self._create_read_context(found.bucket.space, trace_id, known_faults, is_encrypted=pages.is_encrypted)
        return partial(self._fetch_chunks_into_sink, pages, locations, context)

    async def _fetch_chunks_into_sink(
        self, pages: SegmentPages, locations: ChunkLocator, context: ReadContext, sink: Sink, buffers: list[Buffer]
    ) -> None:
        """Pass the bytes of all chunk segments in the pages to the sink, using one buffer, or alternating between two.

        Raises Corrupt or Unavailable if a chunk cannot be read.
        """
        turns = cycle(buffers)
        again = partial(locations.refresh_stripe_locations, context)
        sources_of = partial(StripeFragmentReader, context=context, look_up=again, distrust_row=pages.is_encrypted)
        if self._nursery is None:
            raise Unavailable("ShuttingDown", "this process is shutting down", retry_after_s=1.0)
        ahead = StripePrefetcher(self._nursery, self._buffers, sources_of)
        sink = PauseDetectingSink(sink, ahead.pause)

        async def next_buffer() -> memoryview:
            if len(buffers) == 1:
                await sink.ready()
            # If the read alternates between two buffers, the older buffer is already free, because the sink has
            # finished with its pieces and requested pieces of the newer buffer.
            return next(turns).view

        async def create_reader(location: Location, segment: Segment) -> ReplicaReader | StripeReader:
            if not isinstance(location, ListedStripe):
                self.read_notifier.add(pages.version, context.space, segment.chunk_id, location)
                look_up = partial(locations.find_all_disks_with_replica, context, segment)
                return ReplicaReader(segment, location, await next_buffer(), context, look_up)
            for fragment in location.fragments:
                self.read_notifier.add(pages.version, context.space, fragment.fragment_id, fragment.holders)
            prefetch = ahead.get_prefetch_for_segment(segment)
            return StripeReader(
                segment,
                sources_of(location) if prefetch is None else prefetch.sources,
                next_buffer,
                context,
                pool=self._buffers,
                ahead=ahead,
                is_streaming=buffers[0].size >= PIECE_BYTES,
            )

        async def read(location: Location, segment: Segment, sink: Sink) -> None:
            reader = await create_reader(location, segment)
            try:
                await reader.read(sink)
            except Unavailable as error:
                if error.code != "ObjectGone":
                    raise
                rest = segment._replace(offset=reader.offset, length=segment.offset + segment.length - reader.offset)
                await sink.ready()
                await (await create_reader(await locations.locate_chunk_in_any_scheme(rest), rest)).read(sink)

        async def read_content(location: Location, segment: Segment, at: int) -> None:
            """Read the segment that begins at byte `at` of the object, and decompress it if necessary."""
            if segment.frames is None:
                await read(location, segment, sink)
                return
            frames = FrameReader(segment.frames, segment.offset, segment.offset + segment.length)
            decrypt = pages.decryption.compressed_chunk_decryptor(at - segment.offset, frames.offset)
            frame_sink = DecompressingSink(frames, sink, buffers[0].size, decrypt)
            await read(location, segment.stored_byte_range(), frame_sink)
            await frame_sink.finish()

        try:
            while (page := await pages.next()) is not None:
                at = page.start
                for number, segment in enumerate(page.segments):
                    location = await locations.locate(page, number)
                    if buffers[0].size >= PIECE_BYTES:
                        ahead.prefetch_upcoming_stripes(locations.cached_stripes_from_segment(page, number))
                    await read_content(location, segment, at)
                    at += segment.length
        finally:
            ahead.close_all_prefetches()

    async def _query_metadata[T](self, trace_id: str, query: Query[T]) -> T:
        deadline = trio.current_time() + self._timings.metadata_deadline_s
        return await self._meta.read(query, deadline=deadline, trace_id=trace_id)

    def _on_replica_fault(
        self, space: int, trace_id: str, chunk_id: bytes, node: ChunkClient, fault: Fault, reason: str
    ) -> None:
        """Log that a read has skipped a replica. If the replica is corrupt or missing, also report it to its daemon."""
        is_bad = fault in ("bad", "missing")
        is_new = (chunk_id, node.disk_id) not in self._reports
        _log.warning(
            "bad_copy" if is_bad else "replica_skipped",
            chunk=chunk_id.hex(),
            disk=node.disk_id.hex(),
            node=node.name,
            fault=fault,
            reason=reason,
            trace_id=trace_id,
        )
        if is_bad and is_new and self._nursery is not None and len(self._reports) < _REPORTS_MAX:
            self._reports.add((chunk_id, node.disk_id))
            self._nursery.start_soon(self._report_bad_replica, space, trace_id, chunk_id, node)

    async def _report_bad_replica(self, space: int, trace_id: str, chunk_id: bytes, node: ChunkClient) -> None:
        deadline = trio.current_time() + self._timings.request_deadline_s
        try:
            verdict = await node.report_corrupt_replica(chunk_id, deadline=deadline, trace_id=trace_id, space=space)
        except TrilithError as error:
            _log.info("report_failed", node=node.name, code=error.code, reason=error.message)
        else:
            _log.warning(
                "report_checked", chunk=chunk_id.hex(), disk=node.disk_id.hex(), node=node.name, verdict=verdict
            )
        finally:
            self._reports.remove((chunk_id, node.disk_id))


def _chunk_as_object(space: int, chunk: Segment, **location: Any) -> ObjectFound:
    size = chunk.chunk_bytes
    body = Parts((Part(size, b"", (ChunkRef(chunk.chunk_id, 0, size, size),), chunk.scheme),))
    return ObjectFound(Bucket("", 0, space, 0, "", chunk.scheme), Version(0, 0, size, "", "", body), **location)
