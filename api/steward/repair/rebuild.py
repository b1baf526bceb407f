"""Reassembles a chunk of which no disk has an intact replica, and stores it again.

A corrupt replica stays in quarantine, and its valid blocks can be read. If the replicas are corrupt in different
blocks, together they hold the entire chunk. Reads by clients combine replicas in the same way
(`api.core.data.replica_reader`).
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Self

import trio

from chunkd.protocol.chunk_format import compute_id_and_hashes
from chunkd.protocol.client import ChunkClient, NodeStatus
from cluster.errors import Corrupt, TrilithError
from cluster.limits import Timings
from cluster.log import get_logger
from cluster.placement import rank_disks
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.chunks import Ack, AddHolders, StoredChunk
from metaraft.protocol.queries.chunks import GetSpace, ListedChunk
from metaraft.protocol.zones import Zones

_log = get_logger("repair")


@dataclass(frozen=True, slots=True)
class QuarantinedReplicas:
    """The quarantined (corrupt) replicas of each disk. A daemon lists at most 1,000; `complete` is true if no list was
    truncated."""

    replicas: dict[bytes, set[bytes]]
    complete: bool

    @classmethod
    def of(cls, statuses: Mapping[bytes, NodeStatus]) -> Self:
        replicas = {disk_id: {replica.chunk_id for replica in status.bad} for disk_id, status in statuses.items()}
        return cls(replicas, all(status.bad_count <= len(status.bad) for status in statuses.values()))

    def may_include_chunk(self, chunk: ListedChunk) -> bool:
        """Return whether some disk may have a quarantined replica or fragment of the chunk."""
        return not self.complete or any(file.chunk_id in ids for ids in self.replicas.values() for file in chunk.files)


async def find_quarantined_replicas(
    disks: Iterable[ChunkClient], timings: Timings, on_silent: Callable[[bytes], object]
) -> QuarantinedReplicas:
    """Query the daemons for their quarantined replicas. `on_silent` is called with the disk id of each daemon that does
    not respond."""
    found: dict[bytes, NodeStatus] = {}

    async def query(disk: ChunkClient) -> None:
        try:
            found[disk.disk_id] = await disk.status(deadline=trio.current_time() + timings.metadata_deadline_s)
        except TrilithError:
            on_silent(disk.disk_id)

    async with trio.open_nursery() as nursery:
        for disk in disks:
            nursery.start_soon(query, disk)
    return QuarantinedReplicas.of(found)


async def read_chunk(
    chunk: ListedChunk, disks: Sequence[ChunkClient], timings: Timings, on_silent: Callable[[bytes], object]
) -> bytearray | None:
    """Read a chunk, taking each block from a disk where that block is valid.

    Returns None if no responding disk has a valid copy of some block. `on_silent` is called with the id of each disk
    that does not respond.
    """
    data = bytearray()
    sources = list(disks)
    while len(data) < chunk.size:
        before = len(data)
        for disk in tuple(sources):
            try:
                await _append_valid_blocks(data, chunk, disk, timings)
            except Corrupt:
                pass  # the disk may still have a valid copy of a later block of the chunk
            except TrilithError as error:
                sources.remove(disk)
                if error.code != "NoSuchChunk":
                    on_silent(disk.disk_id)
            if len(data) == chunk.size:
                break
        if len(data) == before:
            return None
    return data


async def _append_valid_blocks(data: bytearray, chunk: ListedChunk, disk: ChunkClient, timings: Timings) -> None:
    """Append the chunk's next blocks from one disk to `data`, up to the first corrupt block. Raises the errors of
    `ChunkClient.get`."""
    deadline = trio.current_time() + timings.request_deadline_s
    async with disk.get(chunk.chunk_id, len(data), chunk.size - len(data), deadline=deadline) as pieces:
        async for piece in pieces:
            data += piece


async def rebuild_chunk(
    meta: Metadata, chunk: ListedChunk, disks: Sequence[ChunkClient], timings: Timings
) -> bytes | None:
    """Reassemble a chunk from its valid blocks on different disks, and store it again. Return the disk that now has an
    intact replica, or None.

    Raises the errors of the metadata client.
    """
    data = await read_chunk(chunk, disks, timings, lambda _disk_id: None)
    if data is None:
        return None
    chunk_id, hashes = compute_id_and_hashes(data)
    assert chunk_id == chunk.chunk_id, "a chunk assembled from verified blocks must have the expected id"
    calls = MetaCalls(meta, timings)
    space = (await calls.read(GetSpace())).space
    by_id = {disk.disk_id: disk for disk in disks}
    active = [disk for disk in space.disks if disk.state == "active" and disk.disk_id in by_id]
    members = Zones.from_disks(space.disks).pool_disk_ids(chunk.scheme.pool)
    # Prefer the disks of the chunk's own pool, but fall back to other pools.
    for target in sorted(rank_disks(chunk_id, active), key=lambda disk: disk.disk_id not in members):
        disk = by_id[target.disk_id]
        deadline = trio.current_time() + timings.request_deadline_s
        try:
            await disk.put(chunk_id, hashes, data, seen=space.revision, deadline=deadline)
        except TrilithError as error:
            _log.warning(
                "chunk_not_rebuilt", chunk=chunk_id.hex(), node=disk.name, code=error.code, reason=error.message
            )
            continue
        stored = StoredChunk(chunk_id, chunk.size, (Ack(disk.disk_id, space.revision),))
        await calls.commit(AddHolders(chunk.scheme, (stored,)))
        _log.info("chunk_rebuilt", chunk=chunk_id.hex(), node=disk.name)
        return disk.disk_id
    return None
