"""Downloads a snapshot of the primary's database.

An interrupted download continues after its last synced byte, also after a restart, while the leader has the snapshot.
"""

import os
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import msgspec
import trio
from blake3 import blake3
from msgspec.structs import replace

from api.operator.standby.link import PrimaryLink
from api.operator.standby.protocol import CopyDatabase, Polled
from cluster.disk import sync_directory, sync_file, write_file
from cluster.errors import UNDECODABLE, Corrupt, OutcomeUnknown, TrilithError, Unavailable
from cluster.tasks import in_thread
from metaraft.protocol.messages import Method, SnapshotPiece, SnapshotRequest, encode
from metaraft.rows.lmdb import DATA_FILE
from metaraft.snapshot.serve import PIECE_BYTES_MAX
from metaraft.snapshot.snapshot_file import SYNC_BYTES, SnapshotInfo, require_free_space, verify_snapshot_in_thread
from metaraft.storage.page_tracker import save_checksums_of_copy_in_thread

_STATE_FILE = "download"
_RETRY_S = 0.5
_SYNC_INTERVAL_S = 10.0


class _Download(msgspec.Struct, frozen=True):
    """A download whose first `synced` bytes are durable. `hold` is the log index and the revision at its beginning."""

    snapshot: SnapshotInfo
    hold: tuple[int, int]
    synced: int = 0


async def download_database(
    link: PrimaryLink, folder: Path, polled: Polled, on_progress: Callable[[tuple[int, int], int], None]
) -> None:
    """Fill `folder` with a verified database. A new download has at least the entries that `polled` names.

    `on_progress` gets the log index and the revision from which the primary must keep entries and chunks, and the
    remaining bytes. Raises the errors of the link, Unavailable if the copy is damaged (CopyFailed), too large (NoRoom)
    or gone (NoSuchCopy), and OSError.
    """
    if (download := await in_thread(_read_state, folder)) is None:
        on_progress(hold := (polled.head, polled.revision), 0)
        download = _Download(await _request_snapshot(link, polled.head), hold)
        await in_thread(_create_folder, folder, download)
    try:
        await _receive(link, folder, download, on_progress)
        with suppress(TrilithError):
            await link.call(CopyDatabase(Method.SNAPSHOT_DONE, encode(SnapshotPiece(download.snapshot.blake3))), bytes)
        await _verify(folder / DATA_FILE, download.snapshot)
    except Unavailable as error:
        if error.code in ("NoSuchCopy", "CopyFailed"):
            await in_thread(shutil.rmtree, folder)
        raise
    await in_thread((folder / _STATE_FILE).unlink)
    await in_thread(sync_directory, folder)


async def _request_snapshot(link: PrimaryLink, index_min: int) -> SnapshotInfo:
    while True:
        try:
            offer = await link.call(CopyDatabase(Method.SNAPSHOT_OFFER, encode(SnapshotRequest(index_min - 1))), bytes)
            return msgspec.msgpack.decode(offer, type=SnapshotInfo)
        except (Unavailable, OutcomeUnknown) as error:
            if error.code not in ("CopyUnderWay", "CopyNotNeeded"):
                raise
        await trio.sleep(_RETRY_S)


async def _receive(
    link: PrimaryLink, folder: Path, download: _Download, on_progress: Callable[[tuple[int, int], int], None]
) -> None:
    snapshot, offset, synced_at = download.snapshot, download.synced, trio.current_time()
    on_progress(download.hold, snapshot.size - offset)
    await in_thread(require_free_space, folder, snapshot.size - offset)
    descriptor = await in_thread(os.open, folder / DATA_FILE, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        while (left := snapshot.size - offset) > 0:
            await link.throttle(length := min(left, PIECE_BYTES_MAX, link.bytes_per_s or left))
            wanted = encode(SnapshotPiece(snapshot.blake3, offset, length))
            piece = await link.call(CopyDatabase(Method.SNAPSHOT_READ, wanted), bytes)
            offset += await in_thread(os.pwrite, descriptor, piece, offset)
            on_progress(download.hold, snapshot.size - offset)
            is_due = offset >= download.synced + SYNC_BYTES or trio.current_time() >= synced_at + _SYNC_INTERVAL_S
            if is_due or offset >= snapshot.size:
                await in_thread(sync_file, descriptor)
                download, synced_at = replace(download, synced=offset), trio.current_time()
                await in_thread(write_file, folder / _STATE_FILE, encode(download))
    finally:
        os.close(descriptor)


async def _verify(file: Path, snapshot: SnapshotInfo) -> None:
    def hash_file() -> str:
        hasher = blake3()
        with file.open("rb") as opened:
            while piece := opened.read(PIECE_BYTES_MAX):
                trio.from_thread.check_cancelled()
                hasher.update(piece)
        return hasher.hexdigest()

    if await trio.to_thread.run_sync(hash_file) != snapshot.blake3:
        raise Unavailable("CopyFailed", "the primary's metadata has arrived with wrong bytes")
    try:
        await save_checksums_of_copy_in_thread(file)
        await verify_snapshot_in_thread(file, snapshot, int)
    except Corrupt as error:
        raise Unavailable("CopyFailed", error.message) from error


def _read_state(folder: Path) -> _Download | None:
    with suppress(FileNotFoundError, *UNDECODABLE):
        return msgspec.msgpack.decode((folder / _STATE_FILE).read_bytes(), type=_Download)
    return None


def _create_folder(folder: Path, download: _Download) -> None:
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(0o700)
    write_file(folder / _STATE_FILE, encode(download))
    sync_directory(folder.parent)
