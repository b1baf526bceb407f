"""Sends snapshots of a member's database to members that need entries which the leader has compacted out of its log.

* Any member can send snapshots, whatever its role, because its database contains only committed entries.
* A snapshot is sent in batches while it is being made (`metaraft.snapshot.copier`), without a file on the sender. Each
  requester gets its own snapshot. The newest batches stay in memory, so that a transfer can resume after a lost
  connection.
* A standby gets the bytes of a file, so its snapshot is first written to the sender's drive. Its handler authenticates
  it, and passes a `slot` that no member has.
* A snapshot is discarded when its requester has received it, refuses it, or sends no request for
  `NO_PROGRESS_TIMEOUT_S`. A standby may resume for `FILE_KEPT_S`, unless the drive runs low on space.
"""

import os
import secrets
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import trio

from cluster.disk import total_and_free_bytes
from cluster.errors import Refused, Unavailable
from cluster.limits import MIB
from cluster.log import get_logger
from cluster.process import raise_malloc_mmap_threshold, release_freed_memory
from cluster.rpc.server import Request
from cluster.tasks import in_thread
from metaraft.protocol.messages import BATCHED_OFFER_PREFIX, decode_snapshot_piece, decode_snapshot_request, encode
from metaraft.snapshot.copier import DatabaseCopier, DatabaseCopy
from metaraft.snapshot.log_retention import NO_PROGRESS_TIMEOUT_S
from metaraft.snapshot.snapshot_file import SnapshotInfo, require_free_space
from metaraft.storage.applier import translate_disk_errors
from metaraft.storage.inspect import read_database_identity

COPY_FILE = "copy.mdb"
"""The name of the temporary snapshot file for a standby. The file is unlinked once it is complete, and sent from
its open descriptor."""

RETRY_S = 10.0
"""How long to wait before another attempt after a snapshot could not be created."""

FILE_KEPT_S = 86_400.0
"""How long the snapshot of a standby is kept after its last request."""

PIECE_BYTES_MAX = MIB
"""The most bytes of a snapshot that one request can read. This is also the size of a batch of rows."""

PIECES_AHEAD, PIECES_BEHIND = 4, 10
"""How many batches of a snapshot are kept in memory after and before the last requested batch. The receiving member may
request a batch again if it has not written it yet."""

_BAD_REQUEST = "BadCopyRequest"
_log = get_logger("metaraft")


class _SnapshotTransfer:
    """The transfer of one snapshot to one member: as batches of rows if `in_batches`, otherwise from the open
    `file`."""

    def __init__(self, *, in_batches: bool) -> None:
        self.in_batches = in_batches
        self.offer: SnapshotInfo | None = None
        self.file: int | None = None
        self.failure: Unavailable | None = None
        self.scope = trio.CancelScope()
        self.is_read = False
        self.requested_at = trio.current_time()
        self._pieces: dict[int, bytes] = {}  # keyed by the piece's number
        self._made = self._requested = 0  # number of pieces produced, and number of the piece requested last
        self._changed = trio.Event()

    def record_request(self) -> None:
        self.requested_at = trio.current_time()
        self.scope.relative_deadline = NO_PROGRESS_TIMEOUT_S if self.file is None or not self.offer else FILE_KEPT_S

    def notify_waiters(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    def fail(self, error: Unavailable) -> None:
        self.failure = error
        self._pieces.clear()
        self.notify_waiters()

    def abort(self) -> None:
        self.fail(_no_such_snapshot_error())
        self.scope.cancel()

    async def wait_until(self, is_reached: Callable[[], object]) -> None:
        """Wait until `is_reached` returns a true value. Raises the transfer's error if the transfer fails."""
        while self.failure is None and not is_reached():
            await self._changed.wait()
        if self.failure is not None:
            raise self.failure

    async def add_piece(self, piece: bytes) -> None:
        """Add the next piece, and wait while the transfer is more than `PIECES_AHEAD` pieces ahead of the requester."""
        self._pieces[self._made] = piece
        self._pieces.pop(self._made - PIECES_AHEAD - PIECES_BEHIND, None)
        self._made += 1
        self.notify_waiters()
        await self.wait_until(lambda: self._made <= self._requested + PIECES_AHEAD)

    async def read_piece(self, number: int) -> bytes:
        """Wait for the batch with this number, and return it.

        Raises Unavailable if the transfer has failed. Requesting a batch that was already discarded aborts the
        transfer.
        """
        self._requested, self.is_read = number, True
        self.notify_waiters()
        await self.wait_until(lambda: self._made > number)
        if number not in self._pieces:
            self.abort()
            raise _no_such_snapshot_error()
        return self._pieces[number]


class SnapshotServer:
    """Serves snapshots of this member's database to other members."""

    def __init__(self, copier: DatabaseCopier, member: Path, *, slot_of: Callable[[Request], int]) -> None:
        self._copier = copier
        self._store = copier.store
        self._member = member
        self._slot_of = slot_of
        self._transfers: dict[int, _SnapshotTransfer] = {}  # keyed by the requester's slot
        self._writing = trio.Lock()  # held while `COPY_FILE` is in use

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Create the requested snapshots until cancelled. Must be started before the first request.

        Raises DiskFailed if the member's drive fails.
        """
        async with trio.open_nursery() as self._nursery:
            task_status.started()
            async with self._writing:
                with translate_disk_errors():
                    await in_thread(self._remove_file)
            await trio.sleep_forever()

    # ---- requests from other members

    async def handle_snapshot_offer(self, request: Request, slot: int = 0) -> bytes:
        """Handle SNAPSHOT_OFFER: describe the requester's current snapshot, starting a new one if necessary."""
        await trio.lowlevel.checkpoint()
        slot, wanted = slot or self._slot_of(request), request.decode_body(decode_snapshot_request, _BAD_REQUEST)
        transfer = self._transfers.get(slot)
        if transfer is not None and (offer := transfer.offer) is not None:
            if is_refused := offer.blake3 == wanted.refused:
                _log.warning("snapshot_corrupt", slot=slot, blake3=offer.blake3)
            is_outdated = not transfer.in_batches and offer.index <= wanted.last_index
            if is_refused or is_outdated or transfer.in_batches != wanted.takes_batches:
                transfer.abort()
        if transfer is None or transfer.scope.cancel_called:
            if self._store.applied <= wanted.last_index:
                message = (
                    "this member cannot provide a snapshot, because it has applied nothing beyond entry "
                    f"{wanted.last_index}"
                )
                raise Unavailable("CopyNotNeeded", message, retry_after_s=1.0)
            transfer = self._transfers[slot] = _SnapshotTransfer(in_batches=wanted.takes_batches)
            self._nursery.start_soon(self._run_transfer, transfer)
        transfer.record_request()
        await transfer.wait_until(lambda: transfer.offer or not transfer.in_batches)
        if transfer.offer is None:
            raise Unavailable("CopyUnderWay", "the snapshot is still being created", retry_after_s=1.0)
        return encode(transfer.offer)

    async def handle_snapshot_read(self, request: Request, slot: int = 0) -> bytes:
        """Handle SNAPSHOT_READ: return a batch of rows as soon as it is ready, or a piece of the snapshot file."""
        await trio.lowlevel.checkpoint()
        slot, piece = slot or self._slot_of(request), request.decode_body(decode_snapshot_piece, _BAD_REQUEST)
        transfer = self._transfers.get(slot)
        if transfer is None or transfer.offer is None or transfer.offer.blake3 != piece.blake3:
            raise _no_such_snapshot_error()
        size = transfer.offer.size
        if not 0 <= piece.offset <= size or not 0 <= piece.length <= PIECE_BYTES_MAX:
            raise Refused(
                _BAD_REQUEST, f"cannot read {piece.length} bytes at offset {piece.offset} of a snapshot of {size} bytes"
            )
        transfer.record_request()
        if not piece.length:
            return b""
        if transfer.in_batches:
            return await transfer.read_piece(piece.offset)
        if transfer.file is None:
            raise transfer.failure or _no_such_snapshot_error()
        # The file descriptor is duplicated, because the transfer may close its own descriptor during the read.
        began, file = trio.current_time(), os.dup(transfer.file)
        try:
            content = await in_thread(os.pread, file, piece.length, piece.offset)
        except OSError as error:
            raise Unavailable("CopyFailed", f"the snapshot cannot be read: {error}") from error
        finally:
            os.close(file)
        await self._copier.throttle(began, len(content))
        return content

    async def handle_snapshot_done(self, request: Request, slot: int = 0) -> bytes:
        """Handle SNAPSHOT_DONE: discard the snapshot, because the requester has received it."""
        await trio.lowlevel.checkpoint()
        slot, piece = slot or self._slot_of(request), request.decode_body(decode_snapshot_piece, _BAD_REQUEST)
        if (transfer := self._transfers.get(slot)) and transfer.offer and transfer.offer.blake3 == piece.blake3:
            transfer.abort()
        _log.info("snapshot_fetched", slot=slot)
        return b""

    # ---- creating snapshots

    async def _run_transfer(self, transfer: _SnapshotTransfer) -> None:
        raise_malloc_mmap_threshold()
        with transfer.scope, translate_disk_errors():
            try:
                await (self._send_batches if transfer.in_batches else self._send_file)(transfer)
            # These errors do not come from the member's own database, which is read through a memory map. So they only
            # fail the transfer.
            except (Unavailable, OSError) as error:
                await trio.lowlevel.checkpoint()  # exits here if the transfer was cancelled, which is not a failure
                _log.warning("snapshot_failed", reason=str(error))
                transfer.fail(Unavailable("CopyFailed", f"a snapshot could not be created: {error}"))
                await trio.sleep(RETRY_S)
        transfer.abort()
        release_freed_memory()

    async def _send_batches(self, transfer: _SnapshotTransfer) -> None:
        store, name = self._store, BATCHED_OFFER_PREFIX + secrets.token_hex(16)
        with store.reader() as rows:
            stored = read_database_identity(rows, store.directory)
        transfer.offer = SnapshotInfo(stored.cluster_id, stored.index, stored.term, "", store.tree_bytes, name)
        transfer.notify_waiters()
        # The member that requested the snapshot may have to wait for free space before it reads the first piece.
        await transfer.wait_until(lambda: transfer.is_read)
        with self._begin_and_log_database_copy() as copy:
            await copy.send_batches(PIECE_BYTES_MAX, transfer.add_piece)
        await trio.sleep_forever()

    async def _send_file(self, transfer: _SnapshotTransfer) -> None:
        def create_file() -> None:
            require_free_space(self._member, self._store.tree_bytes)
            transfer.file = os.open(file, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)

        file = self._member / COPY_FILE
        try:
            async with self._writing:
                try:
                    await in_thread(create_file)
                    with self._begin_and_log_database_copy() as copy:
                        offer = await copy.write_to_file(file)
                finally:
                    with trio.CancelScope(shield=True):
                        await in_thread(self._remove_file)
            transfer.offer = offer
            transfer.record_request()
            await self._wait_until_space_is_needed(transfer)
        finally:
            descriptor, transfer.file = transfer.file, None
            if descriptor is not None:
                # Closes the snapshot file in a thread, because freeing gigabytes of disk space takes seconds.
                with trio.CancelScope(shield=True):
                    await in_thread(os.close, descriptor)

    async def _wait_until_space_is_needed(self, transfer: _SnapshotTransfer) -> None:
        """Wait until the drive is nearly full, and the transfer has been interrupted."""
        while True:
            await trio.sleep(NO_PROGRESS_TIMEOUT_S)
            is_idle = trio.current_time() >= transfer.requested_at + NO_PROGRESS_TIMEOUT_S
            if is_idle and self._copier.limits.is_disk_nearly_full(
                *await in_thread(total_and_free_bytes, self._member)
            ):
                return

    @contextmanager
    def _begin_and_log_database_copy(self) -> Iterator[DatabaseCopy]:
        began = trio.current_time()
        with self._copier.begin_copy("another member") as copy:
            yield copy
        _log.info("snapshot_created", took_s=round(trio.current_time() - began, 2), index=copy.index)

    def _remove_file(self) -> None:
        (self._member / COPY_FILE).unlink(missing_ok=True)


def _no_such_snapshot_error() -> Unavailable:
    return Unavailable("NoSuchCopy", "this snapshot no longer exists")
