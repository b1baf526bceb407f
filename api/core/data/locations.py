"""Looks up where the chunks of one read are stored: the disks with the replicas, or the fragments of a stripe.

Locations are looked up in batches, and are refreshed when they are older than `timings.renew_s`. The steward may change
the scheme of a part during a read. The chunk keeps its id in that case, and the read switches to the new files once the
old files are garbage.

A disk may have a file that the chunk's metadata row does not list, for example if the writer exited before it reported
the last replica. So after all listed disks have failed, a read also queries the other disks.
"""

from collections.abc import Awaitable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Protocol

import trio
from msgspec.structs import replace

from api.core.data.replica_reader import ReadContext
from api.core.data.segments import Segment, SegmentPage, object_gone_error
from chunkd.protocol.client import ChunkClient
from cluster.errors import TrilithError
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.model import DEFAULT_SPACE, ErasureCoded, Scheme
from metaraft.protocol.queries.chunks import GetHolders
from metaraft.protocol.queries.stripes import GetStripes, ListedStripe

_HOLDERS_MAX = 1000
"""The maximum number of chunks whose disks are looked up in one metadata query."""

_STRIPES_MAX = 32
"""The maximum number of stripes in one metadata query. They cover 256 MiB of content, and use about 50 KB of memory."""

type Location = tuple[bytes, ...] | ListedStripe


class QueryRunner(Protocol):
    """A function that runs a metadata query."""

    def __call__[T](self, query: Query[T], /) -> Awaitable[T]:
        """Run a metadata query and return its result. Raises the errors of the metadata client."""


class ChunkLocator:
    """Looks up and caches the locations of the chunks for one read. `stripes` are the stripes that were returned with
    the object version.

    The methods raise Unavailable (ObjectGone) if a chunk has become garbage, and pass on the errors of the metadata
    client.
    """

    def __init__(self, run_query: QueryRunner, stripes: Iterable[ListedStripe], renew_s: float) -> None:
        self._run_query = run_query
        self._renew_s = renew_s
        self._stripes = {(stripe.scheme, stripe.chunk_id): stripe for stripe in stripes}
        self._stripes_at = trio.current_time()

    async def locate(self, page: SegmentPage, number: int) -> Location:
        """Return the disks or the stripe that store segment `number` of a page."""
        segment, now = page.segments[number], trio.current_time()
        scheme, chunk_id = segment.scheme, segment.chunk_id
        found: Location | None
        if isinstance(scheme, ErasureCoded):
            if (scheme, chunk_id) not in self._stripes or now > self._stripes_at + self._renew_s:
                listed = await self._run_query(GetStripes(_upcoming_chunk_ids(page, number, _STRIPES_MAX), scheme))
                self._stripes, self._stripes_at = {(scheme, one.chunk_id): one for one in listed.stripes}, now
            found = self._stripes.get((scheme, chunk_id))
        else:
            if chunk_id not in page.holders or now > page.read_at + self._renew_s:
                chunk_ids = _upcoming_chunk_ids(page, number, _HOLDERS_MAX)
                holders = await self._query_replica_disks(scheme, chunk_ids)
                page.holders.update({one: holders.get(one, ()) for one in chunk_ids})
                page.read_at = now
            found = page.holders.get(chunk_id)
        return found or await self.locate_chunk_in_any_scheme(segment)

    def cached_stripes_from_segment(self, page: SegmentPage, number: int) -> Iterator[tuple[Segment, ListedStripe]]:
        """Yield the chunk segments of a page, as ranges of stored bytes, each with its stripe. Starts at segment
        `number`, and stops at the first segment without a cached stripe."""
        for segment in map(Segment.stored_byte_range, page.segments[number : number + _STRIPES_MAX]):
            if not isinstance(segment.scheme, ErasureCoded):
                return
            if (stripe := self._stripes.get((segment.scheme, segment.chunk_id))) is None:
                return
            yield segment, stripe

    async def locate_chunk_in_any_scheme(self, segment: Segment) -> Location:
        """Look up the current location of a segment's chunk, under any storage scheme."""
        chunk_ids = (segment.chunk_id,)
        holders = await self._query_replica_disks(segment.scheme, chunk_ids)
        if holders:
            return holders[segment.chunk_id]
        if stripes := (await self._run_query(GetStripes(chunk_ids))).stripes:
            return max(stripes, key=lambda stripe: stripe.count)
        raise object_gone_error()

    async def find_all_disks_with_replica(self, context: ReadContext, segment: Segment) -> tuple[bytes, ...]:
        """Return all disks that have a replica of a chunk: the disks that the metadata currently lists, followed by any
        disks that have a replica although the metadata does not list them."""
        holders = await self._query_replica_disks(segment.scheme, (segment.chunk_id,))
        if not holders:
            raise object_gone_error()
        return (await _add_unlisted_disks(context, [*holders.items()]))[0]

    async def refresh_stripe_locations(self, context: ReadContext, stripe: ListedStripe) -> ListedStripe:
        """Look up a stripe again. Each fragment gets the disks that the metadata currently lists, followed by any
        unlisted disks that have it."""
        for found in (await self._run_query(GetStripes((stripe.chunk_id,), stripe.scheme))).stripes:
            fragments = found.fragments
            disks = await _add_unlisted_disks(context, [(one.fragment_id, one.holders) for one in fragments])
            return replace(
                found, fragments=tuple(replace(one, holders=some) for one, some in zip(fragments, disks, strict=True))
            )
        raise object_gone_error()

    async def _query_replica_disks(
        self, scheme: Scheme, chunk_ids: tuple[bytes, ...]
    ) -> dict[bytes, tuple[bytes, ...]]:
        found = await self._run_query(GetHolders(scheme, chunk_ids, converted=True))
        return {chunk_id: chunk.holders for chunk_id, chunk in found.chunks.items() if not chunk.garbage}


async def find_replicas(
    wanted: Mapping[ChunkClient, Sequence[bytes]], deadline: float, space: int = DEFAULT_SPACE
) -> dict[bytes, set[bytes]]:
    """Query each daemon for the wanted chunks, and return the chunks that it has, by disk id. Daemons that do not
    respond are omitted."""
    found: dict[bytes, set[bytes]] = {}

    async def query(node: ChunkClient, ids: Sequence[bytes]) -> None:
        with suppress(TrilithError):
            there = await node.has_chunks(ids, deadline=deadline, space=space)
            found[node.disk_id] = {chunk_id for chunk_id, has in zip(ids, there, strict=True) if has}

    async with trio.open_nursery() as nursery:
        for node, ids in wanted.items():
            if ids:
                nursery.start_soon(query, node, ids)
    return found


async def _add_unlisted_disks(
    context: ReadContext, files: list[tuple[bytes, tuple[bytes, ...]]]
) -> list[tuple[bytes, ...]]:
    """Given the id of each chunk or fragment file and the disks that the metadata lists for it, return these disks
    followed by any other disks that have the file.

    If no disk is listed for a file, as just after a promotion, the disks that did not respond are added last. They may
    have it, so a read that finds no other copy fails as unavailable, not as corrupt.
    """
    wanted = {
        node: [one for one, holders in files if node.disk_id not in holders]
        for node in context.nodes.responding_daemons()
    }
    found = await find_replicas(wanted, trio.current_time() + context.timings.slow_replica_s, context.space)
    silent = tuple(disk_id for disk_id in context.nodes.disks_in_use() if disk_id not in found)
    return [
        (*holders, *(disk_id for disk_id, ids in found.items() if one in ids and disk_id not in holders))
        + (() if holders else silent)
        for one, holders in files
    ]


def _upcoming_chunk_ids(page: SegmentPage, number: int, limit: int) -> tuple[bytes, ...]:
    """Return the distinct chunk ids of up to `limit` segments of a page, starting at segment `number`. Only segments
    with the same storage scheme as that first segment are included."""
    following = page.segments[number : number + limit]
    return tuple(dict.fromkeys(one.chunk_id for one in following if one.scheme == following[0].scheme))
