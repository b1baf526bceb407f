"""A member's side of a backup: creates a snapshot of its database and sends it (method BACKUP).

    request: BackupRequest | empty response | [progress | data] ...

The stream begins with records of eight bytes, at most one a second. Each record has the number of bytes written so far,
so that neither side mistakes a slow snapshot for a stalled one. Then follow `COPIED`, the length of a `SnapshotInfo`,
the `SnapshotInfo`, and the snapshot.

* A member creates only one backup at a time. The snapshot contains the entries that are applied at that moment. A
  member that has not applied `at_least` refuses the request.
* The file is in the member's own folder, or in a temporary folder if that drive is full or read-only. It is unlinked
  before its first byte is sent, so it disappears when the transfer ends for any reason.
* If the client disconnects, the member stops creating the snapshot.
* Writing and sending are each throttled to `limits.backup_bytes_per_s`.
"""

import os
import struct
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from pathlib import Path

import msgspec
import trio
from blake3 import blake3

from cluster.config import Config
from cluster.errors import TrilithError, Unavailable
from cluster.limits import MIB
from cluster.log import get_logger
from cluster.rpc.server import Request, TransferStream
from metaraft.protocol.authorization import PeerAuthorizer
from metaraft.protocol.messages import decode_backup_request
from metaraft.snapshot.snapshot_file import SnapshotInfo, create_in_thread, require_room, roomy_folder, run_beside
from metaraft.storage.database import Store
from metaraft.storage.inspect import Stored
from metaraft.storage.preview import Preview

BACKUP_FILE = "backup.mdb"
"""Temporary file of a backup. If a killed process leaves the file behind, the next start removes it."""

PROGRESS_S = 1.0
RECORD = struct.Struct(">Q")
COPIED = (1 << 64) - 1

_PIECE_BYTES = MIB
_log = get_logger("backup")
_encode = msgspec.msgpack.Encoder().encode


class Backups:
    """The snapshots that one member creates for operators."""

    def __init__(
        self, store: Store | Preview, folder: Path, name: str, config: Config, callers: PeerAuthorizer
    ) -> None:
        self._callers = callers
        self._store = store
        self._folders = folder, Path(config.base)
        self._file = folder / BACKUP_FILE
        self._name = name
        self._bytes_per_s = config.limits.backup_bytes_per_s
        self._sending = False
        if isinstance(store, Store):
            self._file.unlink(missing_ok=True)

    async def send(self, request: Request, stream: TransferStream) -> None:
        """Create a snapshot and send it. Raises Refused (NotAnOperator, BadQuery), Unavailable (NotThereYet,
        CopyUnderWay, NoRoom, CopyFailed: an error of the disk, such as no space), Corrupt (StoreRot)."""
        self._callers.refuse_but_operators(request)
        _log.info("copy_asked", by=request.peer.name)  # before any of it is sent
        ask = request.decoded(decode_backup_request, "BadQuery")
        if self._store.applied < ask.at_least:
            message = f"{self._name} has applied entry {self._store.applied}, not yet {ask.at_least}"
            raise Unavailable("NotThereYet", message)
        if self._sending:
            message = f"{self._name} is creating another snapshot; one at a time"
            raise Unavailable("CopyUnderWay", message, retry_after_s=1.0)
        self._sending = True
        try:
            with self._folder() as folder:
                self._file = Path(folder, BACKUP_FILE)
                snapshot = await self._copy_and_send(stream)
        # Only the snapshot's own file causes this error: the database is read through a memory map.
        except OSError as error:
            _log.warning("snapshot_failed", reason=str(error))
            message = f"{self._name} could not create a snapshot in {self._file.parent}: {error}"
            raise Unavailable("CopyFailed", message) from error
        finally:
            self._sending = False
        _log.info("copy_sent", to=request.peer.name, index=snapshot.index, bytes=snapshot.size)

    def _folder(self) -> AbstractContextManager[str | Path]:
        store = self._store
        folder = roomy_folder(*self._folders, store.facts().used_bytes if isinstance(store, Store) else store.size)
        if folder == self._folders[0]:
            return nullcontext(folder)
        import tempfile  # a member at rest does not need it

        return tempfile.TemporaryDirectory(prefix="trilith-snapshot-", dir=folder)

    async def _copy_and_send(self, stream: TransferStream) -> SnapshotInfo:
        try:
            await stream.send_response(b"")
            snapshot = await self._copy(stream)
            descriptor = os.open(self._file, os.O_RDONLY | os.O_CLOEXEC)
            try:
                self._file.unlink()
                await _send(stream, snapshot, descriptor, self._bytes_per_s)
            finally:
                await _release(partial(os.close, descriptor))
        finally:
            await _release(partial(self._file.unlink, missing_ok=True))
        return snapshot

    async def _copy(self, stream: TransferStream) -> SnapshotInfo:
        """Create the snapshot and report progress. Raises Unavailable (CopyStopped) if the client disconnects."""

        async def report() -> None:
            try:
                while True:
                    await trio.sleep(PROGRESS_S)
                    await stream.send_raw(RECORD.pack(_size(self._file)))
            except TrilithError as error:
                _log.info("client_disconnected", code=error.code, reason=error.message)

        if isinstance(self._store, Preview):
            require_room(self._file.parent, self._store.size)
            create = partial(_create_from_preview, self._store.copier(), self._file)
            return await run_beside(report, partial(trio.to_thread.run_sync, create))
        return await create_in_thread(self._store, self._file, bytes_per_s=self._bytes_per_s, meanwhile=report)


def _create_from_preview(copy: Callable[[Path], Stored], file: Path) -> SnapshotInfo:
    stored, hasher = copy(file), blake3()
    with file.open("rb") as opened:
        while piece := opened.read(_PIECE_BYTES):
            hasher.update(piece)
        size = opened.tell()
    return SnapshotInfo(stored.cluster_id, stored.index, stored.term, stored.set_hash.hex(), size, hasher.hexdigest())


async def _send(stream: TransferStream, snapshot: SnapshotInfo, descriptor: int, bytes_per_s: int) -> None:
    encoded = _encode(snapshot)
    await stream.send_raw(RECORD.pack(COPIED) + RECORD.pack(len(encoded)) + encoded)
    left, offset, began = snapshot.size, 0, trio.current_time()
    while left:
        piece = await trio.to_thread.run_sync(os.pread, descriptor, min(left, _PIECE_BYTES), offset)
        assert piece, "the file is as long as it was when it was written"
        await stream.send_raw(piece)
        offset, left = offset + len(piece), left - len(piece)
        await trio.sleep_until(began + offset / max(1, bytes_per_s))


async def _release(release: Callable[[], None]) -> None:
    """Close or remove a file in a thread, also when cancelled: freeing gigabytes takes a disk seconds."""
    with trio.CancelScope(shield=True):
        await trio.to_thread.run_sync(release)


def _size(file: Path) -> int:
    try:
        return file.stat().st_size
    except FileNotFoundError:
        return 0
