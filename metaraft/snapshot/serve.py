"""Serves snapshots from the leader. The leader creates a snapshot when a member needs entries that the log has cut.

* Only one snapshot exists at a time. It is created and sent at a limited rate, which all members that fetch it share.
* The same snapshot is served again as long as the log has the entries after it, unless a member finds the snapshot
  corrupt. Without that exception, a file that became corrupt on disk would be offered forever. (The next snapshot has
  the same BLAKE3 if nothing was written in between.)
* The log is kept from the snapshot's index on, because members continue at that index. That begins when the creation
  starts (`metaraft.snapshot.log_retention`).
* Only a leader begins a snapshot. It completes and serves the snapshot even if it loses its leadership, so that an
  election does not undo minutes of work. A snapshot contains only committed entries, whoever sends it.
* The file is removed when no member fetches it any more, and at the start of the process.
"""

import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NoReturn

import trio

from cluster.errors import Refused, Unavailable
from cluster.limits import Limits
from cluster.log import get_logger
from cluster.rpc.server import Request
from metaraft.protocol.messages import SnapshotPiece, decode_snapshot_piece, decode_snapshot_request, encode
from metaraft.snapshot.log_retention import KEEP_S, LogRetention
from metaraft.snapshot.snapshot_file import SnapshotInfo, create_in_thread
from metaraft.storage.applier import failing_disk
from metaraft.storage.database import Store

COPY_FILE = "copy.mdb"

_BAD_REQUEST = "BadCopyRequest"

RETRY_S = 10.0
"""Backoff after a snapshot could not be created (chosen)."""

PIECE_BYTES_MAX = 1024 * 1024
"""Longest piece that one request can read."""

_log = get_logger("metaraft")


class SnapshotServer:
    """The snapshots of one member's database, one after the other. `copying` is held while one is created. `leads` and
    `first_index` (of the log) are called when needed."""

    def __init__(
        self,
        store: Store,
        member: Path,
        limits: Limits,
        *,
        copying: trio.Lock,
        slot_of: Callable[[Request], int],
        leads: Callable[[], bool],
        first_index: Callable[[], int],
        retention: LogRetention,
        keep_s: float = KEEP_S,
    ) -> None:
        self._store = store
        self._file = member / COPY_FILE
        self._limits = limits
        self._copying = copying
        self._slot_of = slot_of
        self._leads = leads
        self._first_index = first_index
        self._keep_s = keep_s
        self._snapshot: SnapshotInfo | None = None
        self._retention = retention
        self._requested_at: dict[int, float] = {}  # slot that is still fetching -> time of its last request
        self._failure: tuple[float, str] | None = None
        self._send_at = 0.0  # when the next piece may be sent
        self._wanted = False
        self._from = 0  # the requested snapshot will contain at least this entry
        self._changed = trio.Event()

    async def run(self) -> NoReturn:
        """Create requested snapshots, and remove unused ones. Raises DiskFailed."""
        await self._remove()
        while True:
            with trio.move_on_after(self._keep_s / 2 if self._snapshot is not None else float("inf")):
                await self._changed.wait()
            self._changed = trio.Event()
            if self._wanted:
                with failing_disk():
                    async with self._copying:
                        await self._create()
                self._wanted = False
            elif self._snapshot is None or not self._in_use():
                await self._remove()

    def _in_use(self) -> bool:
        oldest = trio.current_time() - self._keep_s
        return any(at > oldest for at in self._requested_at.values())

    # ---- requests of members

    async def offer(self, request: Request) -> bytes:
        """SNAPSHOT_OFFER: the current snapshot, or start creating one."""
        await trio.lowlevel.checkpoint()
        slot, wanted = self._slot_of(request), request.decoded(decode_snapshot_request, _BAD_REQUEST)
        snapshot, now = self._snapshot, trio.current_time()
        if snapshot is not None and snapshot.blake3 == wanted.refused:
            _log.warning("snapshot_corrupt", slot=slot, blake3=snapshot.blake3)
            self._snapshot = snapshot = None
            self._changed.set()
        if snapshot is not None and snapshot.index > wanted.last_index and snapshot.index >= self._first_index():
            self._use(slot, snapshot)
            return encode(snapshot)
        if not self._leads() and not self._wanted:
            raise Unavailable("NotLeader", "this member does not lead; only the leader creates snapshots")
        if self._failure is not None and now < self._failure[0] + RETRY_S:
            raise Unavailable("CopyFailed", self._failure[1], retry_after_s=RETRY_S)
        if self._store.applied <= wanted.last_index:
            message = f"nothing beyond entry {wanted.last_index} is applied here"
            raise Unavailable("CopyNotNeeded", message, retry_after_s=1.0)
        if not self._wanted:
            self._wanted, self._from = True, self._store.applied
            self._changed.set()  # not during a creation: `run` would check for users as soon as it ends
        self._retention.use(slot, self._from, now)
        self._requested_at[slot] = now
        raise Unavailable("CopyUnderWay", "the snapshot is being created", retry_after_s=1.0)

    async def read(self, request: Request) -> bytes:
        """SNAPSHOT_READ. Responses are delayed to keep their total rate within `limits.snapshot_bytes_per_s`."""
        slot, piece = self._slot_of(request), request.decoded(decode_snapshot_piece, _BAD_REQUEST)
        snapshot = self._snapshot
        if snapshot is None or snapshot.blake3 != piece.blake3:
            raise Unavailable("NoSuchCopy", "this snapshot no longer exists")
        if not 0 <= piece.offset <= snapshot.size or not 0 <= piece.length <= PIECE_BYTES_MAX:
            raise Refused(_BAD_REQUEST, f"{piece.length} bytes at {piece.offset} of {snapshot.size} cannot be read")
        self._use(slot, snapshot)
        leaves = max(trio.current_time(), self._send_at)
        self._send_at = leaves + piece.length / max(1, self._limits.snapshot_bytes_per_s)
        await trio.sleep_until(leaves)
        if not piece.length:
            return b""
        try:
            return await trio.to_thread.run_sync(_read, self._file, piece)
        except OSError as error:
            raise Unavailable("NoSuchCopy", f"this snapshot can no longer be read: {error}") from error

    async def done(self, request: Request) -> bytes:
        """SNAPSHOT_DONE: the member has the file, and still needs the log after it."""
        await trio.lowlevel.checkpoint()
        slot = self._slot_of(request)
        piece = request.decoded(decode_snapshot_piece, _BAD_REQUEST)
        if self._snapshot is not None and self._snapshot.blake3 == piece.blake3:
            self._use(slot, self._snapshot)
            del self._requested_at[slot]
            self._changed.set()
        _log.info("snapshot_fetched", slot=slot)
        return b""

    def _use(self, slot: int, snapshot: SnapshotInfo) -> None:
        now = trio.current_time()
        self._requested_at[slot] = now
        self._retention.use(slot, snapshot.index, now)

    # ---- the file

    async def _create(self) -> None:
        await self._remove()
        self._failure = None
        began = trio.current_time()
        try:
            snapshot = await create_in_thread(
                self._store, self._file, bytes_per_s=self._limits.snapshot_bytes_per_s, meanwhile=trio.sleep_forever
            )
        # Only the snapshot's own file causes these errors: the database is read through a memory map.
        except (Unavailable, OSError) as error:
            self._failure = trio.current_time(), f"a snapshot could not be created: {error}"
            _log.warning("snapshot_failed", reason=str(error))
            return
        self._snapshot = snapshot
        took_s = round(trio.current_time() - began, 2)
        info = {"index": snapshot.index, "term": snapshot.term, "size": snapshot.size, "blake3": snapshot.blake3}
        _log.info("snapshot_created", took_s=took_s, **info)

    async def _remove(self) -> None:
        self._snapshot = None
        with failing_disk():
            await trio.to_thread.run_sync(partial(self._file.unlink, missing_ok=True))


def _read(file: Path, piece: SnapshotPiece) -> bytes:
    with file.open("rb", buffering=0) as source:
        return os.pread(source.fileno(), piece.length, piece.offset)
