"""Decodes and checks what the requests to a chunk daemon have in common."""

import msgspec

from chunkd.protocol.chunk_format import cover
from chunkd.protocol.messages import GetRequest
from chunkd.store.layout import SPACE_MAX
from chunkd.store.seen_revisions import Name
from chunkd.store.store import Store
from cluster.config import ChunkdConfig
from cluster.errors import Refused
from cluster.rpc.server import Request


def decode[T](request: Request, kind: type[T]) -> T:
    """Decode a request's body. Raises Refused (BadRequest)."""
    return request.decoded(lambda body: msgspec.msgpack.decode(body, type=kind))


def space_of(request: Request) -> int:
    """Raises Refused (BadSpace)."""
    if request.space > SPACE_MAX:
        raise Refused("BadSpace", f"space {request.space} is not one of 0 to {SPACE_MAX}")
    return request.space


def chunk_name(request: Request, chunk_id: bytes) -> Name:
    return space_of(request), chunk_id


def chunk_names(request: Request, ids: tuple[bytes, ...]) -> list[Name]:
    space = space_of(request)
    return [(space, chunk_id) for chunk_id in ids]


def check_disk(node: ChunkdConfig, store: Store, expected: bytes | None) -> None:
    """Raises Refused (WrongDisk) if the caller expects another disk."""
    if expected is not None and expected != store.disk_id:
        raise Refused("WrongDisk", f"{node.name} has disk {store.disk_id.hex()}, not {expected.hex()}")


def covered_range(body: GetRequest, chunk_length: int) -> tuple[int, int]:
    """The requested range, extended to whole blocks. Raises Refused (BadRange)."""
    length = chunk_length - body.offset if body.length is None else body.length
    if length < 1 or body.offset + length > chunk_length:
        raise Refused("BadRange", f"{length} bytes from {body.offset} are not within a chunk of {chunk_length} bytes")
    return cover(body.offset, length, chunk_length)
