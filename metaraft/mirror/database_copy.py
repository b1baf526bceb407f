"""Copies a member's database to a data drive, as the base of a mirror.

While the copy runs, LMDB reuses no page, and the database grows with each write. So the copy must be able to end while
its drive hangs, which `metaraft.snapshot.snapshot_file` need not. It also ends before the member's own drive fills.
"""

import socket
from pathlib import Path

import trio
from blake3 import blake3

from cluster.disk import Disk
from cluster.errors import Corrupt, Unavailable
from cluster.limits import Limits
from cluster.tasks import open_tasks
from metaraft.mirror.drive import Drive, write_at
from metaraft.snapshot.snapshot_file import SYNC_BYTES, SnapshotInfo
from metaraft.storage.database import Store
from metaraft.storage.inspect import Stored


async def copy_database(store: Store, member_folder: Path, drive: Drive, file: Path, limits: Limits) -> SnapshotInfo:
    """Write a snapshot to a new file, at a limited rate. Raises Unavailable (NoRoom), Corrupt; as `Drive.call`."""
    ours, theirs = socket.socketpair()
    outcome: list[Stored | OSError | Corrupt] = []
    hasher, size = blake3(), 0
    began, grown_bytes = trio.current_time(), store.used_bytes + limits.preallocate_bytes

    def send() -> None:
        with theirs:
            try:
                outcome.append(store.copy_into(theirs.fileno()))
            except (OSError, Corrupt) as error:
                outcome.append(error)

    def receive() -> bytes:
        if store.used_bytes > grown_bytes and limits.is_nearly_full(*Disk().space(member_folder)):
            raise Unavailable("NoRoom", f"{member_folder} has too little space for the writes during a copy")
        piece = ours.recv(SYNC_BYTES, socket.MSG_WAITALL)
        hasher.update(piece)
        return piece

    async def run_sender() -> None:
        with trio.CancelScope(shield=True):  # `receive` waits for it
            await trio.to_thread.run_sync(send)

    async with open_tasks() as nursery:
        nursery.start_soon(run_sender)
        with ours:  # closing it ends `send`
            while piece := await trio.to_thread.run_sync(receive):
                await drive.call(write_at, file, size, piece)
                size += len(piece)
                await trio.sleep_until(began + size / max(1, limits.snapshot_bytes_per_s))
    (stored,) = outcome
    if isinstance(stored, Exception):
        raise stored
    return SnapshotInfo(stored.cluster_id, stored.index, stored.term, stored.set_hash.hex(), size, hasher.hexdigest())
