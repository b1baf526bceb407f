"""Copies a member's database to a data drive, as the base of a mirror."""

from functools import partial
from pathlib import Path

import trio

from cluster.limits import Limits
from metaraft.mirror.drive import Drive, write_at
from metaraft.snapshot.live_copy import copy_in_pieces
from metaraft.snapshot.snapshot_file import SYNC_BYTES, SnapshotInfo
from metaraft.storage.frozen_database import FrozenDatabase


async def copy_database(frozen: FrozenDatabase, drive: Drive, file: Path, limits: Limits) -> SnapshotInfo:
    """Write a snapshot into a file, at a limited rate. Raises Unavailable (NoRoom), Corrupt; as `Drive.call`."""
    began = trio.current_time()

    async def write(offset: int, piece: bytes) -> None:
        await drive.call(partial(write_at, appends=False), file, offset, piece)
        await trio.sleep_until(began + (offset + len(piece)) / limits.backup_bytes_per_s)

    return SnapshotInfo.of(frozen, await copy_in_pieces(frozen, SYNC_BYTES, write))
