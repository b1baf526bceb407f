"""Puts and gets of whole chunks, and the files that they leave."""

from pathlib import Path

from chunkd.protocol.chunk_format import PIECE_BYTES, compute_id_and_hashes
from chunkd.protocol.client import ChunkClient
from tests.chunkd.daemon import soon


async def put(client: ChunkClient, data: bytes, *, seen: int = 1) -> bytes:
    chunk_id, hashes = compute_id_and_hashes(data)
    await client.put(chunk_id, hashes, data, seen=seen, deadline=soon())
    return chunk_id


async def get(client: ChunkClient, chunk_id: bytes, offset: int, length: int) -> bytes:
    found = bytearray()
    await get_into(found, client, chunk_id, offset, length)
    return bytes(found)


async def get_into(found: bytearray, client: ChunkClient, chunk_id: bytes, offset: int, length: int) -> None:
    async with client.get(chunk_id, offset, length, deadline=soon()) as pieces:
        async for piece in pieces:
            assert 0 < len(piece) <= PIECE_BYTES
            found += piece


def file_of(root: Path, chunk_id: bytes, node: str = "n1") -> Path:
    return root / node / "space-1" / f"{chunk_id[0]:02x}" / chunk_id.hex()
