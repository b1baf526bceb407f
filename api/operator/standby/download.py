"""Downloads a snapshot of the primary's database. A broken connection continues at the same offset."""

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import msgspec
import trio

from api.operator.standby.link import PrimaryLink
from api.operator.standby.protocol import CopyDatabase
from cluster.disk import sync_directory
from cluster.errors import Corrupt, OutcomeUnknown, TrilithError, Unavailable
from cluster.tasks import in_thread
from metaraft.protocol.messages import Method, SnapshotPiece, SnapshotRequest, encode
from metaraft.rows.lmdb import DATA_FILE
from metaraft.snapshot.log_retention import NO_PROGRESS_TIMEOUT_S
from metaraft.snapshot.serve import PIECE_BYTES_MAX
from metaraft.snapshot.snapshot_file import (
    HashingFileWriter,
    SnapshotInfo,
    require_free_space,
    verify_snapshot_in_thread,
)
from metaraft.storage.page_tracker import save_checksums_of_copy_in_thread

_RETRY_S = 0.5


async def download_database(link: PrimaryLink, folder: Path, index_min: int, on_left: Callable[[int], None]) -> None:
    """Create `folder` with a verified database that has the entry `index_min`. `on_left` gets the remaining bytes.

    Raises the errors of the link, Unavailable if the copy is damaged (CopyFailed) or too large (NoRoom), and OSError.
    """
    offer = await _call(link, Method.SNAPSHOT_OFFER, SnapshotRequest(index_min - 1))
    snapshot = msgspec.msgpack.decode(offer, type=SnapshotInfo)
    await in_thread(require_free_space, folder.parent, snapshot.size)
    await in_thread(folder.mkdir, 0o700)
    descriptor = await in_thread(os.open, folder / DATA_FILE, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        sink = HashingFileWriter(descriptor, stays_cached=True)
        while (left := snapshot.size - sink.size) > 0:
            on_left(left)
            await link.throttle(length := min(left, PIECE_BYTES_MAX, link.bytes_per_s or left))
            piece = await _call(link, Method.SNAPSHOT_READ, SnapshotPiece(snapshot.blake3, sink.size, length))
            await in_thread(sink.write, piece)
        await in_thread(sink.sync)
    finally:
        os.close(descriptor)
    with suppress(TrilithError):
        await link.call(CopyDatabase(Method.SNAPSHOT_DONE, encode(SnapshotPiece(snapshot.blake3))), bytes)
    if sink.blake3 != snapshot.blake3:
        raise Unavailable("CopyFailed", "the primary's metadata has arrived with wrong bytes")
    try:
        await save_checksums_of_copy_in_thread(folder / DATA_FILE)
        await verify_snapshot_in_thread(folder / DATA_FILE, snapshot, int)
    except Corrupt as error:
        raise Unavailable("CopyFailed", error.message) from error
    await in_thread(sync_directory, folder)


async def _call(link: PrimaryLink, method: Method, body: msgspec.Struct) -> bytes:
    """Repeat a call while the leader is creating the snapshot, or may still have it."""
    deadline = trio.current_time() + NO_PROGRESS_TIMEOUT_S
    while True:
        try:
            return await link.call(CopyDatabase(method, encode(body)), bytes)
        except (Unavailable, OutcomeUnknown) as error:
            if error.code == "CopyUnderWay":
                deadline = trio.current_time() + NO_PROGRESS_TIMEOUT_S
            if error.code in ("NoSuchCopy", "CopyFailed") or trio.current_time() > deadline:
                raise
        await trio.sleep(_RETRY_S)
