"""Reads and stores entire chunks without changing the metadata, for full backups and standbys."""

from itertools import cycle, product
from typing import NamedTuple

import trio

from api.core.data.coding.fragments import Fragment, StripeLayout, encode
from api.core.data.coding.placement import plan_fragment_puts
from api.operator.admin.action import Admin
from api.steward.repair.decoding import read_stripe
from api.steward.repair.located import LocatedChunk
from api.steward.repair.rebuild import read_chunk
from chunkd.protocol.chunk_format import compute_id_and_hashes
from chunkd.protocol.client import ChunkClient
from cluster.errors import TrilithError, Unavailable
from metaraft.protocol.commands.chunks import Ack, StoredChunk
from metaraft.protocol.model import ErasureCoded, Scheme, SpaceInfo
from metaraft.protocol.queries.chunks import ListedChunk
from metaraft.protocol.zones import Zones


class ChunkContent(NamedTuple):
    """A verified chunk with its hash list."""

    chunk_id: bytes
    hashes: bytes
    data: bytes


async def read_chunk_from_any_disk(admin: Admin, schemes: list[ListedChunk]) -> bytearray | None:
    """Read a chunk from the disks that the saved metadata lists for it, or else from any disk. Returns None on failure.

    A repair may have moved the chunk since the metadata was saved.
    """
    nodes, timings = admin.nodes, admin.config.timings
    disks, silent = {node.disk_id: node for node in nodes.responding_daemons()}, set[bytes]()
    for everywhere, chunk in product((False, True), schemes):
        if chunk.fragments:
            data = await read_stripe(LocatedChunk.of(chunk, {}), disks, timings, silent, everywhere=everywhere)
            if data and (await trio.to_thread.run_sync(compute_id_and_hashes, data))[0] == chunk.chunk_id:
                return data
        else:
            sources = nodes.candidate_daemons_for_read(
                (disks.keys() if everywhere else disks.keys() & chunk.holders) - silent
            )
            if data := await read_chunk(chunk, sources, timings, silent.add):
                return data
    return None


def encode_chunk_files(scheme: Scheme, content: ChunkContent) -> list[Fragment]:
    """Return the files to store for a chunk: its fragments if `scheme` is an erasure coding, or else the chunk
    itself."""
    data = memoryview(content.data)
    if not isinstance(scheme, ErasureCoded):
        return [Fragment(content.chunk_id, content.hashes, data, b"")]
    return encode(
        scheme, data, content.hashes, memoryview(bytearray(scheme.m * StripeLayout(scheme, len(data)).slice_bytes))
    )


async def store_chunk_files(
    admin: Admin, space: SpaceInfo, scheme: Scheme, chunk: tuple[bytes, list[Fragment]]
) -> list[StoredChunk]:
    """Store the replicas or fragments of a chunk. If a disk fails, the next disk is tried.

    Raises Unavailable (TooFewDisks) if no disk accepts one of the files.
    """
    chunk_id, files = chunk
    usable = {node.disk_id: node for node in admin.nodes.candidate_daemons_for_write(chunk_id, space, scheme.pool)}
    holders: list[list[bytes]] = [[] for _ in files]
    reason, is_full = "no disk is up", False

    async def put(index: int, node: ChunkClient) -> None:
        nonlocal reason, is_full
        name, hashes, blocks, tail = files[index]
        deadline = trio.current_time() + admin.config.timings.request_deadline_s
        try:
            await node.put(name, hashes, blocks, tail=tail, seen=space.revision, deadline=deadline, cached=False)
        except TrilithError as error:
            admin.nodes.back_off_from_daemon(node)
            usable.pop(node.disk_id, None)
            reason = f"{node.name}: {error.code}: {error.message}"
            is_full |= error.code == "DiskFull"
        else:
            holders[index].append(node.disk_id)

    while puts := _pending_chunk_file_writes(admin.nodes.write_targets(space).zones, scheme, holders, [*usable]):
        async with trio.open_nursery() as nursery:
            for index, disk_id in puts:
                nursery.start_soon(put, index, usable[disk_id])
    if not all(holders):
        raise Unavailable(
            "TooFewDisks",
            f"no disk can store a restored chunk ({reason}); add a disk or a host, and run the command again",
            detail={"reason": reason, "is_full": "true" * is_full},
        )
    acks = (tuple(Ack(disk_id, space.revision) for disk_id in disks) for disks in holders)
    return [StoredChunk(file.fragment_id, file.size, some) for file, some in zip(files, acks, strict=True)]


def _pending_chunk_file_writes(
    zones: Zones, scheme: Scheme, holders: list[list[bytes]], usable: list[bytes]
) -> list[tuple[int, bytes]]:
    """Return the writes that are still needed for a chunk, as pairs of file index and disk id."""
    if not isinstance(scheme, ErasureCoded):
        return [(0, disk_id) for disk_id in usable if disk_id not in holders[0]][: scheme.disks - len(holders[0])]
    unplaced = [index for index, disks in enumerate(holders) if not disks]
    return plan_fragment_puts(zones, scheme, holders, usable) or [*zip(unplaced, cycle(usable))]
