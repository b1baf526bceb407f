"""A member's side of a backup: it creates a snapshot of its database and sends it (RPC method BACKUP).

    request: BackupRequest | empty response | [progress | data] ...

The stream begins with progress records of eight bytes, at most one per second. Each record has the number of bytes
written so far, so that neither side mistakes a slow snapshot for a stalled one. Then follow `COPY_FINISHED_MARKER`, the
length of a `SnapshotInfo`, the `SnapshotInfo`, and the snapshot.

* A member creates only one backup at a time. The snapshot contains the entries that are applied when the copy finishes.
  A member that has not applied the entry `at_least` refuses the request.
* The file is in the member's own folder, or in a temporary folder if that drive is full or read-only. It is unlinked
  before its first byte is sent, so it disappears when the transfer ends for any reason.
* If the client disconnects, the member stops creating the snapshot.
* Both writing and sending are throttled if they slow down commits (`metaraft.snapshot.copier`).
"""

import os
import struct
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from pathlib import Path
lazy import tempfile

import msgspec
import trio
from blake3 import blake3

from cluster.config import Config
from cluster.errors import Unavailable
from cluster.limits import MIB
from cluster.log import get_logger
from cluster.rpc.server import Request, TransferStream
from cluster.tasks import in_thread, leaf_exceptions
from metaraft.protocol.authorization import PeerAuthorizer
from metaraft.protocol.messages import decode_backup_request
from metaraft.snapshot.copier import DatabaseCopier
from metaraft.snapshot.snapshot_file import (
    SNAPSHOT_SPACE_FACTOR,
    SnapshotInfo,
    choose_temporary_folder,
    require_free_space,
    run_with_background_task,
)
from metaraft.storage.inspect import DatabaseIdentity
from metaraft.storage.preview import InMemoryPreview

BACKUP_FILE = "backup.mdb"
"""The name of a backup's temporary file. If a killed process leaves the file behind, the next start removes it."""

PROGRESS_S = 1.0
PROGRESS_RECORD = struct.Struct(">Q")
COPY_FINISHED_MARKER = (1 << 64) - 1

_PIECE_BYTES = MIB
_log = get_logger("backup")
_encode = msgspec.msgpack.Encoder().encode


class BackupServer:
    """Serves operators' backup requests on one member, by creating a snapshot of its database and streaming it."""

    def __init__(
        self, source: DatabaseCopier | InMemoryPreview, folder: Path, name: str, config: Config, callers: PeerAuthorizer
    ) -> None:
        self._callers = callers
        self._source = source
        self._store = source.store if isinstance(source, DatabaseCopier) else source
        self._folders = folder, Path(config.base)
        self._file = folder / BACKUP_FILE
        self._name = name
        self._sending = False
        if isinstance(source, DatabaseCopier):
            self._file.unlink(missing_ok=True)

    async def handle_backup_request(self, request: Request, stream: TransferStream) -> None:
        """Handle a BACKUP request: create a snapshot and send it.

        Raises Refused if the caller is not an operator (NotAnOperator) or the request is malformed (BadQuery). Raises
        Unavailable if the member lags (NotThereYet), is creating another backup (CopyUnderWay), lacks free space
        (NoRoom) or hits a disk error (CopyFailed). Also raises the errors of `DatabaseCopy.write_to_file`.
        """
        self._callers.require_operator(request)
        _log.info("copy_asked", by=request.peer.name)  # logged before any data is sent
        ask = request.decode_body(decode_backup_request, "BadQuery")
        if self._store.applied < ask.at_least:
            message = (
                f"{self._name} has applied only up to log entry {self._store.applied}, "
                f"but the backup needs entry {ask.at_least}"
            )
            raise Unavailable("NotThereYet", message)
        if self._sending:
            message = f"{self._name} is creating another snapshot, and can create only one at a time"
            raise Unavailable("CopyUnderWay", message, retry_after_s=1.0)
        self._sending = True
        try:
            with self._choose_work_folder() as folder:
                self._file = Path(folder, BACKUP_FILE)
                snapshot = await self._copy_database_and_send(stream)
        # An OSError can only come from the snapshot's file, because the database is read through a memory map.
        except OSError as error:
            _log.warning("snapshot_failed", reason=str(error))
            message = f"{self._name} could not create a snapshot in {self._file.parent}: {error}"
            raise Unavailable("CopyFailed", message) from error
        finally:
            self._sending = False
        _log.info("copy_sent", to=request.peer.name, index=snapshot.index, bytes=snapshot.size)

    def _choose_work_folder(self) -> AbstractContextManager[str | Path]:
        folder = choose_temporary_folder(*self._folders, self._snapshot_size_estimate())
        if folder == self._folders[0]:
            return nullcontext(folder)
        return tempfile.TemporaryDirectory(prefix="trilith-snapshot-", dir=folder)

    def _snapshot_size_estimate(self) -> int:
        """Return the size to pass to `require_free_space`. An in-memory preview needs space for two copies, without a
        margin."""
        source = self._source
        return (
            int(2 * source.size / SNAPSHOT_SPACE_FACTOR)
            if isinstance(source, InMemoryPreview)
            else source.store.tree_bytes
        )

    async def _copy_database_and_send(self, stream: TransferStream) -> SnapshotInfo:
        source, file = self._source, self._file
        try:
            await stream.send_response(b"")
            await in_thread(require_free_space, file.parent, self._snapshot_size_estimate())
            if isinstance(source, InMemoryPreview):
                snapshot = await self._create_snapshot_with_progress(
                    stream, partial(in_thread, _create_snapshot_from_preview, source.make_copy_function(), file)
                )
                await self._send_snapshot_file(stream, snapshot)
                return snapshot
            with source.begin_copy("a backup") as copy:
                await in_thread(file.touch, 0o600)
                snapshot = await self._create_snapshot_with_progress(stream, partial(copy.write_to_file, file))
                await self._send_snapshot_file(stream, snapshot, copy.begin_progress_step("send", snapshot.size))
            return snapshot
        finally:
            await _release_file_in_thread(partial(file.unlink, missing_ok=True))

    async def _create_snapshot_with_progress(
        self, stream: TransferStream, create: Callable[[], Awaitable[SnapshotInfo]]
    ) -> SnapshotInfo:
        """Create the snapshot while sending progress records. Raises the stream's error if the client disconnects."""

        async def send_progress() -> None:
            while True:
                await trio.sleep(PROGRESS_S)
                await stream.send_raw(PROGRESS_RECORD.pack(_file_size_or_zero(self._file)))

        try:
            return await run_with_background_task(send_progress, create)
        except ExceptionGroup as errors:  # only the task that sends progress reports raises an ExceptionGroup
            raise next(leaf_exceptions(errors)) from None

    async def _send_snapshot_file(
        self,
        stream: TransferStream,
        snapshot: SnapshotInfo,
        on_bytes: Callable[[int], object] = int,
    ) -> None:
        descriptor, encoded = os.open(self._file, os.O_RDONLY | os.O_CLOEXEC), _encode(snapshot)
        try:
            self._file.unlink()
            await stream.send_raw(
                PROGRESS_RECORD.pack(COPY_FINISHED_MARKER) + PROGRESS_RECORD.pack(len(encoded)) + encoded
            )
            offset = 0
            while offset < snapshot.size:
                began = trio.current_time()
                piece = await in_thread(os.pread, descriptor, min(snapshot.size - offset, _PIECE_BYTES), offset)
                assert piece, "the snapshot file is shorter than when it was written"
                await stream.send_raw(piece)
                offset += len(piece)
                on_bytes(len(piece))
                if isinstance(self._source, DatabaseCopier):
                    await self._source.throttle(began, len(piece))
        finally:
            await _release_file_in_thread(partial(os.close, descriptor))


def _create_snapshot_from_preview(copy: Callable[[Path], DatabaseIdentity], file: Path) -> SnapshotInfo:
    stored, hasher = copy(file), blake3()
    with file.open("rb") as opened:
        while piece := opened.read(_PIECE_BYTES):
            hasher.update(piece)
        size = opened.tell()
    return SnapshotInfo(stored.cluster_id, stored.index, stored.term, stored.set_hash.hex(), size, hasher.hexdigest())


async def _release_file_in_thread(release: Callable[[], None]) -> None:
    """Run `release`, which closes or deletes a file, in a thread, even if the task is cancelled.

    A thread is needed because freeing gigabytes takes a disk seconds.
    """
    with trio.CancelScope(shield=True):
        await trio.to_thread.run_sync(release)


def _file_size_or_zero(file: Path) -> int:
    try:
        return file.stat().st_size
    except FileNotFoundError:
        return 0
