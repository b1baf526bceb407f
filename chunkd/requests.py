"""Decodes and validates the fields that the requests to a chunk daemon have in common."""

import msgspec

from chunkd.protocol.chunk_format import covering_block_range
from chunkd.protocol.messages import GetRequest
from chunkd.store.layout import SPACE_MAX
from chunkd.store.seen_revisions import ChunkName
from chunkd.store.store import Store
from cluster.config import ChunkdConfig
from cluster.errors import Refused
from cluster.rpc.server import Request


def decode_request[T](request: Request, kind: type[T]) -> T:
    """Decode a request's body as `kind`. Raises Refused (BadRequest) if the body is malformed."""
    return request.decode_body(lambda body: msgspec.msgpack.decode(body, type=kind))


def space_of(request: Request) -> int:
    """Return the space (chunk namespace) of a request. Raises Refused (BadSpace) if its number is too large."""
    if request.space > SPACE_MAX:
        raise Refused("BadSpace", f"space number {request.space} is out of range; it must be 0 to {SPACE_MAX}")
    return request.space


def chunk_name(request: Request, chunk_id: bytes) -> ChunkName:
    return space_of(request), chunk_id


def chunk_names(request: Request, ids: tuple[bytes, ...]) -> list[ChunkName]:
    space = space_of(request)
    return [(space, chunk_id) for chunk_id in ids]


def check_disk_id(node: ChunkdConfig, store: Store, expected: bytes) -> None:
    """Check that the daemon has the disk that the caller expects. Raises Refused (WrongDisk) otherwise."""
    if expected != store.disk_id:
        raise Refused(
            "WrongDisk", f"{node.name} has disk {store.disk_id.hex()}, but the request is for disk {expected.hex()}"
        )


def block_aligned_range(body: GetRequest, chunk_length: int) -> tuple[int, int]:
    """Return the (start, stop) of the requested range, extended to block boundaries.

    Raises Refused (BadRange) if the range is empty or extends beyond the chunk.
    """
    length = chunk_length - body.offset if body.length is None else body.length
    if length < 1 or body.offset + length > chunk_length:
        raise Refused(
            "BadRange",
            f"the range of {length} bytes at offset {body.offset} is not within a chunk of {chunk_length} bytes",
        )
    return covering_block_range(body.offset, length, chunk_length)
