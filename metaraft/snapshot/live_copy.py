"""Passes a copy of the open database on, piece by piece while LMDB makes it, without a file.

While the copy runs, LMDB reuses no page, and the database grows with each write. So the copy can be cancelled while its
consumer hangs, and it ends before the member's drive or map fills.
"""

import socket
from collections.abc import Awaitable, Callable

import trio
from blake3 import blake3

from cluster.errors import Corrupt
from cluster.tasks import in_thread, open_tasks
from metaraft.storage.frozen_database import FrozenDatabase


async def copy_in_pieces(
    frozen: FrozenDatabase, piece_bytes: int, take: Callable[[int, bytes], Awaitable[None]]
) -> str:
    """Call `take` with the offset and the bytes of each piece, and return the BLAKE3 of all. Only the last piece is
    shorter than `piece_bytes`. Raises Unavailable (NoRoom), Corrupt, OSError; as `take`."""
    ours, theirs = socket.socketpair()
    theirs.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, piece_bytes)
    failures: list[OSError | Corrupt] = []
    hasher, offset = blake3(), 0

    def send() -> None:
        with theirs:
            try:
                frozen.copy_into(theirs.fileno())
            except (OSError, Corrupt) as error:
                failures.append(error)

    def receive() -> bytes:
        frozen.require_room()
        piece = b""
        while len(piece) < piece_bytes and (more := ours.recv(piece_bytes - len(piece), socket.MSG_WAITALL)):
            piece += more  # a signal ends the wait early
        hasher.update(piece)
        return piece

    async def run_sender() -> None:
        with trio.CancelScope(shield=True):  # `receive` waits for it
            await in_thread(send)

    async with open_tasks() as nursery:
        nursery.start_soon(run_sender)
        with ours:  # closing it ends `send`
            while (piece := await in_thread(receive)) and not failures:
                await take(offset, piece)
                offset += len(piece)
    if failures:
        raise failures[0]
    if offset != frozen.size:
        raise OSError(f"the copy of the database has {offset} bytes, but its pages were counted as {frozen.size}")
    return hasher.hexdigest()
