"""Sends snapshots of a member's database to members that need entries which the leader has cut from its log.

* Any member sends snapshots, whatever its role: its database contains only committed entries.
* A snapshot is sent while it is made, and has no file here. Each requester gets its own. The newest pieces stay in
  memory, so that a transfer resumes after a lost connection.
* The BLAKE3 follows the last byte. A member of an earlier release needs it in the offer, so its snapshot is made twice
  from one transaction: first to hash it, then to send it.
* Snapshots run at full speed unless commits are slow (`metaraft.server.slowdown`). All together keep
  `limits.snapshot_bytes_per_s`, if that is set.
* A snapshot ends when its requester has it, refuses it, or is silent for `KEEP_S`.
"""

import secrets
from collections.abc import Callable
from functools import partial
from pathlib import Path

import trio

from cluster.errors import Refused, Unavailable
from cluster.limits import MIB, Limits
from cluster.log import get_logger
from cluster.process import release_memory, reuse_buffers
from cluster.rpc.server import Request
from metaraft.protocol.messages import UNHASHED, decode_snapshot_piece, decode_snapshot_request, encode
from metaraft.snapshot.live_copy import copy_in_pieces
from metaraft.snapshot.log_retention import KEEP_S
from metaraft.snapshot.snapshot_file import SnapshotInfo
from metaraft.storage.applier import failing_disk
from metaraft.storage.database import Store

COPY_FILE = "copy.mdb"
"""A snapshot that a process of an earlier release may have left."""

RETRY_S = 10.0
"""Backoff after a snapshot could not be created (chosen)."""

PIECE_BYTES_MAX = MIB
"""Longest piece that one request can read."""

PIECES_AHEAD, PIECES_BEHIND = 4, 10
"""Pieces in memory after and before the last requested one. A requester repeats those that it has not written yet."""

_BAD_REQUEST = "BadCopyRequest"
_log = get_logger("metaraft")


class _Transfer:
    """One snapshot on its way to one member. `hashes_first`: the offer must have the BLAKE3."""

    def __init__(self, *, hashes_first: bool) -> None:
        self.hashes_first = hashes_first
        self.offer: SnapshotInfo | None = None
        self.blake3 = ""
        self.failure: Unavailable | None = None
        self.scope = trio.CancelScope()
        self.piece_s = 0.0
        """How long a piece takes at full speed."""
        self.piece_at = trio.current_time()
        self._pieces: dict[int, bytes] = {}  # by number
        self._made = self._requested = 0  # numbers of pieces
        self._changed = trio.Event()

    def notify(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    def fail(self, error: Unavailable) -> None:
        self.failure = error
        self._pieces.clear()
        self.notify()

    def end(self) -> None:
        self.fail(_no_such_snapshot())
        self.scope.cancel()

    async def wait(self, is_reached: Callable[[], object]) -> None:
        """Raises the failure of the transfer."""
        while self.failure is None and not is_reached():
            await self._changed.wait()
        if self.failure is not None:
            raise self.failure

    async def add(self, piece: bytes) -> None:
        """Add the next piece, and wait until the requester is near it."""
        self._pieces[self._made] = piece
        self._pieces.pop(self._made - PIECES_AHEAD - PIECES_BEHIND, None)
        self._made += 1
        self.notify()
        await self.wait(lambda: self._made <= self._requested + PIECES_AHEAD)

    async def read(self, start: int, stop: int) -> bytes:
        """Wait for a range. Raises Unavailable; a range that is gone ends the transfer."""
        first, last = start // PIECE_BYTES_MAX, (stop - 1) // PIECE_BYTES_MAX
        self._requested = last
        self.notify()
        await self.wait(lambda: self._made > last)
        if first not in self._pieces:
            self.end()
            raise _no_such_snapshot()
        base = first * PIECE_BYTES_MAX
        return b"".join([self._pieces[number] for number in range(first, last + 1)])[start - base : stop - base]


class SnapshotServer:
    """The snapshots that one member sends. They take `slowdown()` times as long as they could."""

    def __init__(
        self,
        store: Store,
        member: Path,
        limits: Limits,
        *,
        slot_of: Callable[[Request], int],
        slowdown: Callable[[], int],
    ) -> None:
        self._store = store
        self._member = member
        self._bytes_per_s = limits.snapshot_bytes_per_s
        self._slot_of = slot_of
        self._slowdown = slowdown
        self._transfers: dict[int, _Transfer] = {}  # by slot
        self._allowed_at = 0.0  # when the rate allows the next piece

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Create requested snapshots until cancelled. Must be started before the first request. Raises DiskFailed."""
        async with trio.open_nursery() as self._nursery:
            task_status.started()
            with failing_disk():
                await trio.to_thread.run_sync(partial((self._member / COPY_FILE).unlink, missing_ok=True))
            await trio.sleep_forever()

    # ---- requests of members

    async def offer(self, request: Request) -> bytes:
        """SNAPSHOT_OFFER: the requester's current snapshot, or a new one."""
        await trio.lowlevel.checkpoint()
        slot, wanted = self._slot_of(request), request.decoded(decode_snapshot_request, _BAD_REQUEST)
        transfer = self._transfers.get(slot)
        if transfer is not None and (offer := transfer.offer) is not None:
            if is_refused := offer.blake3 == wanted.refused:
                _log.warning("snapshot_corrupt", slot=slot, blake3=transfer.blake3)
            if is_refused or offer.index <= wanted.last_index or transfer.hashes_first != wanted.hash_first:
                transfer.end()
        if transfer is None or transfer.scope.cancel_called:
            if self._store.applied <= wanted.last_index:
                message = f"nothing beyond entry {wanted.last_index} is applied here"
                raise Unavailable("CopyNotNeeded", message, retry_after_s=1.0)
            transfer = self._transfers[slot] = _Transfer(hashes_first=wanted.hash_first)
            self._nursery.start_soon(self._run_transfer, transfer)
        transfer.scope.relative_deadline = KEEP_S
        await transfer.wait(lambda: transfer.offer or transfer.hashes_first)
        if transfer.offer is None:
            raise Unavailable("CopyUnderWay", "the snapshot is being created", retry_after_s=1.0)
        return encode(transfer.offer)

    async def read(self, request: Request) -> bytes:
        """SNAPSHOT_READ: a piece, as soon as it is made. The piece at the end of the snapshot is its BLAKE3."""
        await trio.lowlevel.checkpoint()
        slot, piece = self._slot_of(request), request.decoded(decode_snapshot_piece, _BAD_REQUEST)
        transfer = self._transfers.get(slot)
        if transfer is None or transfer.offer is None or transfer.offer.blake3 != piece.blake3:
            raise _no_such_snapshot()
        size = transfer.offer.size
        if not 0 <= piece.offset <= size or not 0 <= piece.length <= PIECE_BYTES_MAX:
            raise Refused(_BAD_REQUEST, f"{piece.length} bytes at {piece.offset} of {size} cannot be read")
        transfer.scope.relative_deadline = KEEP_S
        if not piece.length:
            return b""
        if piece.offset < size:
            return await transfer.read(piece.offset, min(size, piece.offset + piece.length))
        await transfer.wait(lambda: transfer.blake3)
        return transfer.blake3.encode()

    async def done(self, request: Request) -> bytes:
        """SNAPSHOT_DONE: the requester has the snapshot."""
        await trio.lowlevel.checkpoint()
        slot, piece = self._slot_of(request), request.decoded(decode_snapshot_piece, _BAD_REQUEST)
        if (transfer := self._transfers.get(slot)) and transfer.offer and transfer.offer.blake3 == piece.blake3:
            transfer.end()
        _log.info("snapshot_fetched", slot=slot)
        return b""

    # ---- creating

    async def _run_transfer(self, transfer: _Transfer) -> None:
        reuse_buffers()
        with transfer.scope, failing_disk():
            try:
                await self._create(transfer)
                await trio.sleep_forever()
            # These are no errors of the member's disk: the database is read through a memory map.
            except (Unavailable, OSError) as error:
                await trio.lowlevel.checkpoint()  # a transfer that was ended has not failed
                _log.warning("snapshot_failed", reason=str(error))
                transfer.fail(Unavailable("CopyFailed", f"a snapshot could not be created: {error}"))
                await trio.sleep(RETRY_S)
        transfer.end()
        release_memory()

    async def _create(self, transfer: _Transfer) -> None:
        async def take(_offset: int, piece: bytes) -> None:
            await self._pace(transfer, len(piece))
            if transfer.offer is not None:
                await transfer.add(piece)

        began = trio.current_time()
        with self._store.frozen() as frozen:
            copy = partial(copy_in_pieces, frozen, PIECE_BYTES_MAX, take)
            name = await copy() if transfer.hashes_first else UNHASHED + secrets.token_hex(16)
            transfer.offer = offer = SnapshotInfo.of(frozen, name)
            transfer.notify()
            transfer.blake3 = await copy()
            transfer.notify()
        info = {"index": offer.index, "term": offer.term, "size": offer.size, "blake3": transfer.blake3}
        _log.info("snapshot_created", took_s=round(trio.current_time() - began, 2), **info)

    async def _pace(self, transfer: _Transfer, size: int) -> None:
        now, factor = trio.current_time(), self._slowdown()
        if self._bytes_per_s is not None:
            self._allowed_at = max(now, max(self._allowed_at, transfer.piece_at) + size / max(1, self._bytes_per_s))
            await trio.sleep_until(self._allowed_at)
        if factor == 1 or not transfer.piece_s:
            took_s = min(now - transfer.piece_at, 1.0)  # a longer time is an interruption
            transfer.piece_s += (took_s - transfer.piece_s) / (32 if transfer.piece_s else 1)
        if factor > 1:
            await trio.sleep_until(transfer.piece_at + factor * transfer.piece_s)
        transfer.piece_at = trio.current_time()


def _no_such_snapshot() -> Unavailable:
    return Unavailable("NoSuchCopy", "this snapshot no longer exists")
