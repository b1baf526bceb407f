"""Decodes and checks what the requests to a chunk daemon have in common."""

import msgspec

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
