"""Keeps the chunks of a standby's replica on the standby's own disks.

* A chunk has the files of its scheme at the primary. Too few disks get fewer replicas, or several fragments each.
* The rows list the primary's disks, so each lookup asks all daemons.
* A chunk is fetched only if the disks do not have it in any form. Its id is verified before it is stored.
* `seen` rises with the replica's log index. It protects a file from a deletion that arrives late, as in a cluster.
"""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from itertools import batched, compress

import trio
from msgspec.structs import replace

from api.core.data.locations import find_replicas
from api.operator.admin.action import Admin
from api.operator.admin.chunk_files import ChunkContent, encode_chunk_files, read_chunk_from_any_disk, store_chunk_files
from api.operator.standby.link import PrimaryLink
from api.operator.standby.protocol import FETCHED_BYTES_MAX, FETCHED_CHUNKS_MAX, FetchChunks, FetchedChunk
from api.operator.standby.replica import PAGE_CHUNKS
from chunkd.protocol.chunk_format import compute_id_and_hashes
from chunkd.protocol.client import ChunkClient
from cluster.errors import TrilithError, Unavailable
from cluster.tasks import in_thread, open_first_error_nursery
from metaraft.protocol.classes import writable_disks
from metaraft.protocol.model import ErasureCoded, Replicated
from metaraft.protocol.queries.chunks import ListedChunk

CONCURRENT_FETCHES = 4
CONCURRENT_PUTS = 32

type OtherForms = Callable[[list[bytes]], Awaitable[list[ListedChunk]]]
"""Returns how earlier metadata lists the chunks with these ids."""


class StandbyContent:
    """Stores and deletes chunks. `on_stored` gets the size of each chunk that `ensure` has found or stored."""

    def __init__(
        self, admin: Admin, link: PrimaryLink, other_forms: OtherForms, on_stored: Callable[[int], None]
    ) -> None:
        self._admin = admin
        self._link = link
        self._other_forms = other_forms
        self._on_stored = on_stored
        self._puts = trio.CapacityLimiter(CONCURRENT_PUTS)
        self.seen = 0

    async def ensure(self, chunks: Sequence[ListedChunk], *, renews: bool = False) -> dict[bytes, str]:
        """Store the chunks that lack a file. Return the fault of each chunk that the primary cannot supply, by its id.

        Raises the errors of the link, and Unavailable (TooFewDisks) if no disk accepts a file.
        """
        up = {node.disk_id for node in self._admin.nodes.responding_daemons()}
        disks = sum(one.disk_id in up for one in writable_disks((await self._admin.nodes.space.read()).disks, 0))
        located = await locate_on_own_disks(self._admin, chunks, self.seen if renews else None)
        lacking = [
            chunk
            for chunk, here in zip(chunks, located, strict=True)
            if any(len(file.holders) < min(chunk.copies, disks or 1) for file in here.files)
        ]
        self._on_stored(sum(one.size for one in chunks) - sum(one.size for one in lacking))
        faults: dict[bytes, str] = {}
        batches = _split_into_batches(lacking)

        async def work() -> None:
            for batch in batches:
                await self._copy_batch(batch, faults)

        async with open_first_error_nursery() as nursery:
            for _ in range(CONCURRENT_FETCHES):
                nursery.start_soon(work)
        return faults

    async def _copy_batch(self, chunks: list[ListedChunk], faults: dict[bytes, str]) -> None:
        contents = await self._read_from_own_disks(chunks)
        if remote := tuple(one for one in chunks if one.chunk_id not in contents):
            await self._link.throttle(sum(one.size for one in remote))
            for chunk, one in zip(remote, await self._link.call(FetchChunks(remote), list[FetchedChunk]), strict=True):
                if one.fault:
                    faults[chunk.chunk_id] = one.fault
                else:
                    contents[chunk.chunk_id] = one.data
        space = replace(await self._admin.nodes.space.read(), revision=self.seen)

        async def store(chunk: ListedChunk, data: bytes) -> None:
            async with self._puts:
                chunk_id, hashes = await in_thread(compute_id_and_hashes, data)
                if chunk_id != chunk.chunk_id:
                    raise Unavailable("BadAnswer", f"the chunk {chunk.chunk_id.hex()} has arrived with wrong bytes")
                files = encode_chunk_files(chunk.scheme, ChunkContent(chunk_id=chunk_id, hashes=hashes, data=data))
                await store_chunk_files(self._admin, space, chunk.scheme, (chunk_id, files))
                self._on_stored(chunk.size)

        async with open_first_error_nursery() as nursery:
            for chunk in (one for one in chunks if one.chunk_id in contents):
                nursery.start_soon(store, chunk, contents[chunk.chunk_id])

    async def _read_from_own_disks(self, chunks: list[ListedChunk]) -> dict[bytes, bytes]:
        forms = [ListedChunk(Replicated(1), one.chunk_id, one.size, ()) for one in chunks]
        forms += [one for one in (*chunks, *await self._other_forms([one.chunk_id for one in chunks])) if one.fragments]
        found: dict[bytes, bytes] = {}
        for one in filter(is_readable, await locate_on_own_disks(self._admin, forms)):
            if one.chunk_id not in found and (data := await read_chunk_from_any_disk(self._admin, [one])):
                found[one.chunk_id] = bytes(data)
        return found

    async def list_files(self, cursor: bytes) -> tuple[list[bytes], bytes | None]:
        """Return the ids of the next files on the responding disks, and the cursor of the following page, if any."""
        nodes = self._admin.nodes.responding_daemons()
        pages = [await one.list(cursor, PAGE_CHUNKS, deadline=disk_deadline(self._admin)) for one in nodes]
        following = min((ids[-1] for ids, more in pages if more), default=None)
        return sorted({one for ids, _ in pages for one in ids if following is None or one <= following}), following

    async def delete(self, ids: Sequence[bytes], nodes: Sequence[ChunkClient] | None = None) -> int:
        """Delete files, by default from all disks. Return how many are gone from all of those. The next audit deletes
        the others."""
        kept = set[bytes]()
        for node in self._admin.nodes.responding_daemons() if nodes is None else nodes:
            left = {*ids}
            with suppress(TrilithError):
                for some in batched(ids, PAGE_CHUNKS, strict=False):
                    left -= {*compress(some, await node.delete(some, self.seen, deadline=disk_deadline(self._admin)))}
            kept |= left
        return len(ids) - len(kept)


async def locate_on_own_disks(
    admin: Admin, chunks: Sequence[ListedChunk], seen: int | None = None
) -> list[ListedChunk]:
    """Return the chunks with the responding disks that have their files. With `seen`, the files are also renewed."""
    holders: dict[bytes, list[bytes]] = {file.chunk_id: [] for chunk in chunks for file in chunk.files}
    nodes = admin.nodes.responding_daemons()
    for ids in batched([*holders], PAGE_CHUNKS, strict=False):
        found = await find_replicas(dict.fromkeys(nodes, ids), disk_deadline(admin))
        for node in nodes:
            there = sorted(found.get(node.disk_id, ()))
            with suppress(TrilithError):
                if there and seen is not None:
                    renewed = await node.renew(there, seen, deadline=disk_deadline(admin))
                    there = [one for one, is_renewed in zip(there, renewed, strict=True) if is_renewed]
                for one in there:
                    holders[one].append(node.disk_id)

    def located(one: ListedChunk) -> ListedChunk:
        return replace(one, holders=tuple(holders.get(one.chunk_id, ())), fragments=tuple(map(located, one.fragments)))

    return [*map(located, chunks)]


def is_readable(located: ListedChunk) -> bool:
    needed = located.scheme.k if isinstance(located.scheme, ErasureCoded) else 1
    return sum(map(bool, located.file_holders)) >= needed


def disk_deadline(admin: Admin) -> float:
    return trio.current_time() + admin.config.timings.request_deadline_s


def _split_into_batches(chunks: Sequence[ListedChunk]) -> Iterator[list[ListedChunk]]:
    batch, size = list[ListedChunk](), 0
    for chunk in chunks:
        if batch and (len(batch) == FETCHED_CHUNKS_MAX or size + chunk.size > FETCHED_BYTES_MAX):
            yield batch
            batch, size = [], 0
        batch.append(chunk)
        size += chunk.size
    if batch:
        yield batch
