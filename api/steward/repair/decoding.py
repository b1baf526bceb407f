"""Reads an erasure-coded chunk from its fragments, and recreates fragments from it.

The data fragments are read first, and parity only for the blocks that they lack. A corrupt fragment still supplies its
valid blocks, so a chunk can be read as long as each block is valid in k fragments. One stripe takes at most three times
the size of its chunk in memory.
"""

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress

import trio

from api.core.data.coding.fragments import Fragment, StripeLayout, encode_fragment
from api.core.data.coding.reed_solomon import compute_fragments
from api.steward.repair.located import LocatedChunk
from chunkd.protocol.chunk_format import block_count, compute_id_and_hashes
from chunkd.protocol.client import ChunkClient
from cluster.errors import Corrupt, TrilithError
from cluster.limits import BLOCK_BYTES, Timings
from cluster.log import get_logger
from metaraft.protocol.model import ErasureCoded
from metaraft.protocol.queries.chunks import ListedChunk

type OnCorrupt = Callable[[tuple[ChunkClient, bytes]], object]
"""A callback that receives the disk and the id of a fragment, once for each corrupt block of that fragment."""

_log = get_logger("repair")


async def decode_fragments(
    stripe: LocatedChunk,
    disks: Mapping[bytes, ChunkClient],
    timings: Timings,
    silent: set[bytes],
    indexes: Collection[int],
) -> dict[int, Fragment]:
    """Recreate the fragments with these indexes from the rest of their stripe, and return those that match the ids in
    the stripe's row. A corrupt source fragment is quarantined."""
    corrupt: list[tuple[ChunkClient, bytes]] = []
    content = await read_stripe(stripe, disks, timings, silent, background=True, on_corrupt=corrupt.append)
    for disk, fragment_id in dict.fromkeys(corrupt):
        with suppress(TrilithError):
            await disk.report_corrupt_replica(fragment_id, deadline=trio.current_time() + timings.request_deadline_s)
    if content is None:
        return {}
    fragments = encode_fragments(stripe.chunk, content, indexes)
    if len(fragments) < len(indexes):
        _log.error("fragments_disagree", chunk=stripe.chunk.chunk_id.hex())
    return fragments


def encode_fragments(stripe: ListedChunk, content: bytearray, indexes: Collection[int]) -> dict[int, Fragment]:
    """Encode the fragments with these indexes from a chunk's content, and return by index those that match the ids in
    the stripe's row. Each fragment's trailer contains the chunk's id, so wrong content yields no fragment."""
    scheme, hashes = _stripe_shape(stripe).scheme, compute_id_and_hashes(content)[1]
    encoded = {index: encode_fragment(scheme, memoryview(content), hashes, index) for index in sorted(indexes)}
    return {index: one for index, one in encoded.items() if one.fragment_id == stripe.fragments[index].chunk_id}


async def read_stripe(
    stripe: LocatedChunk,
    disks: Mapping[bytes, ChunkClient],
    timings: Timings,
    silent: set[bytes],
    *,
    everywhere: bool = False,
    background: bool = False,
    on_corrupt: OnCorrupt = lambda _file: None,
) -> bytearray | None:
    """Read and decode an erasure-coded chunk. Return None if some block is valid in too few fragments. Decoded blocks
    are not verified.

    The disks in `silent` are skipped, and disks that do not respond are added to it. With `everywhere`, fragments are
    also requested from disks that their rows do not list. A `background` read counts against the budgets of the disks.
    """
    shape = _stripe_shape(stripe.chunk)
    k, content = shape.scheme.k, bytearray(shape.length)
    payloads = shape.split_into_data_payloads(memoryview(content))
    # For each block, the fragments in which its bytes are known. A data fragment that ends early is known to be padded
    # with zeros.
    known = [
        {index for index in range(k) if len(payloads[index]) <= block * BLOCK_BYTES}
        for block in range(block_count(len(payloads[0])))
    ]

    async def read_fragment(index: int) -> None:
        one = stripe.files[index]
        for disk_id in dict.fromkeys((*sorted(one.confirmed), *one.file.holders, *(disks if everywhere else ()))):
            wanted = [block for block, some in enumerate(known) if len(some) < k and index not in some]
            if not wanted or disk_id in silent or disk_id not in disks:
                continue
            if index not in payloads:
                payloads[index] = memoryview(bytearray(shape.payload_bytes(index)))
            file = disks[disk_id], one.file.chunk_id
            for block in await _read_valid_blocks(
                *file, payloads[index], wanted, timings, silent, on_corrupt, background=background
            ):
                known[block].add(index)

    unread = sorted(range(len(stripe.files)), key=lambda index: not stripe.files[index].confirmed)
    while unread and (needed := k - min(map(len, known))) > 0:
        async with trio.open_nursery() as nursery:
            for index in unread[:needed]:
                nursery.start_soon(read_fragment, index)
        del unread[:needed]
    if any(len(some) < k for some in known):
        return None
    for block, some in enumerate(known):
        views = {index: payload[block * BLOCK_BYTES :][:BLOCK_BYTES] for index, payload in payloads.items()}
        if lacking := {index: views[index] for index in range(k) if index not in some}:
            compute_fragments(k, shape.scheme.m, {index: views[index] for index in sorted(some)[:k]}, lacking)
    return content


async def _read_valid_blocks(
    disk: ChunkClient,
    fragment_id: bytes,
    payload: memoryview,
    blocks: list[int],
    timings: Timings,
    silent: set[bytes],
    on_corrupt: OnCorrupt,
    *,
    background: bool,
) -> list[int]:
    """Read a fragment from the first to the last of `blocks` into `payload`, and return the indexes of the valid
    blocks."""
    valid: list[int] = []
    start, stop = blocks[0] * BLOCK_BYTES, min(len(payload), (blocks[-1] + 1) * BLOCK_BYTES)
    deadline = trio.current_time() + timings.request_deadline_s
    while start < stop:
        try:
            async with disk.get(fragment_id, start, stop - start, deadline=deadline, background=background) as pieces:
                async for piece in pieces:
                    payload[start : start + len(piece)] = piece
                    valid += range(start // BLOCK_BYTES, block_count(start + len(piece)))
                    start += len(piece)
        except Corrupt:
            on_corrupt((disk, fragment_id))
            start += BLOCK_BYTES
        except TrilithError as error:
            if error.code not in ("NoSuchChunk", "Overloaded"):
                silent.add(disk.disk_id)
            break
    return valid


def _stripe_shape(stripe: ListedChunk) -> StripeLayout:
    assert isinstance(stripe.scheme, ErasureCoded), "only erasure-coded chunks have fragments"
    return StripeLayout(stripe.scheme, stripe.size)
