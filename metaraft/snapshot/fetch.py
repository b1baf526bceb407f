"""Fetches a snapshot for a lagging member, verifies all of it, and ends the process to install it.

* The member fetches a snapshot when a `LeaderNote` reports that the entries it needs were cut from the log. It retries
  until it has a snapshot or does not need one. A transfer resumes if its source still has the same snapshot, but
  restarts after a full disk.
* The member tries the current followers in turn, and the leader last. It stays with a source, also after an election,
  as long as that one creates or sends the snapshot.
* The member gives a snapshot up once the leader has cut the entries that follow it.
* The member refuses a snapshot unless the snapshot goes beyond the member's log, has the expected BLAKE3, cluster and
  entry, and has only valid rows. The member reports a refusal to the source, which then creates a new snapshot.
* A fetch changes nothing in the member's journal or database before the marker is written
  (`metaraft.snapshot.install`).
"""

import contextlib
import errno
import itertools
import os
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import NoReturn

import msgspec
import trio

from cluster.disk import FULL, Disk, free_bytes
from cluster.errors import UNDECODABLE, Corrupt, Refused, TrilithError, Unavailable
from cluster.limits import MIB
from cluster.log import get_logger
from cluster.process import reuse_buffers
from cluster.tasks import open_tasks
from metaraft.journal.journal import Journal
from metaraft.protocol.messages import UNHASHED, CatchUp, Method, SnapshotPiece, SnapshotRequest, encode
from metaraft.snapshot.install import RestartToInstall, mark, next_file, require_beyond
from metaraft.snapshot.snapshot_file import (
    ROOM_FACTOR,
    FileSink,
    SnapshotInfo,
    damaged,
    require_room,
    run_beside,
    verify_snapshot,
)
from metaraft.storage.applier import DiskFailed, failing_disk

PIECE_BYTES = MIB
"""Bytes per request: few enough for a slow link to respond within `PIECE_S` (chosen)."""

WRITE_BYTES = 4 * MIB
"""Bytes that one call in a thread writes and hashes."""

CALL_S, PIECE_S = 10.0, 40.0
"""Timeouts of a call to the source, and of one that reads a piece."""

RETRY_S = 1.0

FAILURES_MAX = 3
"""Attempts in a row without progress, after which a member turns to the next source."""

ALIVE_S = 10.0
"""While the member verifies a snapshot, it sends a request at this interval. A source of an earlier release keeps
its log by that."""

_FULL = (*FULL, errno.EFBIG)

_log = get_logger("metaraft")
_decode_snapshot = msgspec.msgpack.Decoder(SnapshotInfo).decode

type Call = Callable[[int, Method, bytes, float], Awaitable[bytes]]
"""Calls the member of a slot: (slot, method, body, deadline)."""


def require_log_after(snapshot: SnapshotInfo, index_min: int) -> None:
    """Raises Refused (LogReleased) for a snapshot before `index_min`: its member would need another one at once."""
    if snapshot.index < index_min:
        raise Refused(
            "LogReleased",
            "the leader had no room to keep its log during the copy; free space on its drive, or raise "
            "limits.log_bytes_max or limits.snapshot_bytes_per_s if they are set",
        )


class _Partial:
    def __init__(self, file: Path, snapshot: SnapshotInfo) -> None:
        self.snapshot = snapshot
        self.descriptor = os.open(file, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        self.sink = FileSink(self.descriptor, stays_cached=True)  # it is verified next, and then is the database

    def write(self, pieces: Sequence[bytes]) -> None:
        for piece in pieces:
            self.sink.write(piece)


class SnapshotFetcher:
    """Fetches snapshots for one member. `set_needed` is called for each note of the leader."""

    def __init__(
        self, member: Path, journal: Journal, *, cluster_id: str, call: Call, disk: Disk | None = None
    ) -> None:
        self._member = member
        self._file = next_file(member)
        self._journal = journal
        self._cluster_id = cluster_id
        self._call = call
        self._disk = disk or Disk()
        self._sources: Sequence[int] = ()
        self._source = 0
        self._index_min = 0
        self._failure = ""
        self._attempts_left = 0  # with the member that was asked last
        self._needed = trio.Event()
        self._partial: _Partial | None = None
        self._refused = ""  # BLAKE3 of a refused snapshot, until it was reported to a source
        self._room_bytes = 0  # what the last offered snapshot has needed in vain

    def awaited_bytes(self) -> int:
        """The free bytes that a snapshot needs, as long as the drive lacks them; otherwise 0. Blocking."""
        if self._room_bytes and free_bytes(self._member) >= self._room_bytes:
            self._room_bytes = 0
        return self._room_bytes

    def progress(self, entries: int) -> CatchUp | None:
        """The state of the snapshot, if the member needs one. The member lacks `entries`."""
        if not self._needed.is_set():
            return None
        done, total = (self._partial.sink.size, self._partial.snapshot.size) if self._partial else (0, 0)
        return CatchUp("check" if 0 < total == done else "copy", entries, self._source, done, total, self._failure)

    def set_needed(self, leader: int, *, needed: bool, followers: Sequence[int] = (), index_min: int = 0) -> None:
        """The leader reports whether this member needs a snapshot, which `followers` are current, and that it has the
        log after a snapshot of entry `index_min`."""
        self._sources, self._index_min = (*followers, leader), index_min
        if needed:
            self._needed.set()
        elif self._needed.is_set():
            self._needed, self._failure = trio.Event(), ""

    async def run(self) -> NoReturn:
        """Fetch when needed. Raises RestartToInstall when a snapshot is complete; DiskFailed."""
        turns = itertools.count()
        try:
            while True:
                await self._needed.wait()
                if self._attempts_left <= 0:
                    self._source = self._sources[next(turns) % len(self._sources)]
                self._attempts_left -= 1
                try:
                    await self._fetch(self._source)
                except TrilithError as error:
                    wait_s = max(RETRY_S, error.retry_after_s or 0.0)
                    if error.code == "CopyUnderWay":
                        self._attempts_left = FAILURES_MAX
                    else:
                        self._failure = error.message
                        _log.warning("snapshot_fetch_failed", code=error.code, reason=error.message)
                    if isinstance(error, Corrupt | Refused):
                        self._attempts_left = 0
                        await self._drop()
                    await trio.sleep(wait_s)
        finally:
            if self._partial is not None:
                os.close(self._partial.descriptor)

    async def _fetch(self, source: int) -> None:
        """One attempt, which resumes an earlier one. Raises TrilithError: retry later."""
        snapshot = await self._offered(source)
        partial_file = await self._begin(source, snapshot)
        try:
            await self._receive(source, partial_file)
            verified = await self._verify(source, partial_file)
        except (Corrupt, Refused) as error:
            self._refused = "" if error.code == "LogReleased" else snapshot.blake3
            raise
        with contextlib.suppress(TrilithError):  # without this message the source frees the snapshot by a timeout
            await self._ask(source, Method.SNAPSHOT_DONE, encode(SnapshotPiece(snapshot.blake3)))
        if not self._needed.is_set():
            await self._drop()
            raise Unavailable("CopyNotNeeded", "the leader has the log that this member needs")
        require_log_after(snapshot, self._index_min)
        with failing_disk():
            mark(self._member, verified, self._journal, self._disk)
        raise RestartToInstall(f"a snapshot at entry {snapshot.index} was fetched and is installed at the next start")

    async def _offered(self, source: int) -> SnapshotInfo:
        wanted = SnapshotRequest(max(self._journal.last_index, self._index_min - 1), self._refused, hash_first=False)
        try:
            body = await self._ask(source, Method.SNAPSHOT_OFFER, encode(wanted))
        except Unavailable as error:
            if error.code == "CopyUnderWay":
                self._refused = ""
            raise
        self._refused = ""
        try:
            return _decode_snapshot(body)
        except UNDECODABLE as error:
            raise Refused("BadCopy", f"the offer of slot {source} cannot be decoded: {error}") from error

    async def _begin(self, source: int, snapshot: SnapshotInfo) -> _Partial:
        if snapshot.cluster_id != self._cluster_id:
            raise Refused("WrongStore", f"the snapshot is of cluster {snapshot.cluster_id}, not {self._cluster_id}")
        require_beyond(snapshot, self._journal)
        if self._partial is not None and self._partial.snapshot == snapshot:
            return self._partial
        await self._drop()
        with _full_disk():
            try:
                require_room(self._file.parent, snapshot.size)
            except Unavailable:
                self._room_bytes = int(ROOM_FACTOR * snapshot.size)
                raise
            self._partial = partial_file = await trio.to_thread.run_sync(_Partial, self._file, snapshot)
        _log.info("snapshot_fetch_started", index=snapshot.index, size=snapshot.size, slot=source)
        return partial_file

    async def _receive(self, source: int, partial_file: _Partial) -> None:
        """Fetch the remaining bytes. Each batch of pieces is written while the next one arrives."""
        reuse_buffers()
        snapshot, sink = partial_file.snapshot, partial_file.sink
        batch = await self._next_batch(source, snapshot, sink.size)
        failure: TrilithError | None = None

        async def prefetch(offset: int) -> None:
            nonlocal batch, failure
            try:
                batch = await self._next_batch(source, snapshot, offset)
            except TrilithError as error:
                batch, failure = [], error

        while batch:
            async with open_tasks() as nursery:
                nursery.start_soon(prefetch, sink.size + sum(map(len, batch)))
                await self._to_disk(partial(partial_file.write, batch))
            self._attempts_left = FAILURES_MAX
        if failure is not None:
            raise failure

    async def _next_batch(self, source: int, snapshot: SnapshotInfo, start: int) -> list[bytes]:
        require_log_after(snapshot, self._index_min)
        return [
            await self._read(source, SnapshotPiece(snapshot.blake3, offset, min(PIECE_BYTES, snapshot.size - offset)))
            for offset in range(start, min(start + WRITE_BYTES, snapshot.size), PIECE_BYTES)
        ]

    async def _read(self, source: int, wanted: SnapshotPiece) -> bytes:
        piece = await self._call(source, Method.SNAPSHOT_READ, encode(wanted), trio.current_time() + PIECE_S)
        if len(piece) != wanted.length:
            raise damaged(self._file, f"slot {source} sent {len(piece)} bytes, not {wanted.length}")
        return piece

    async def _verify(self, source: int, partial_file: _Partial) -> SnapshotInfo:
        """Sync and verify the complete file. Returns its description with the BLAKE3."""
        offer, found = partial_file.snapshot, partial_file.sink.blake3
        if (expected := offer.blake3).startswith(UNHASHED):
            expected = (await self._read(source, SnapshotPiece(expected, offer.size, len(found)))).decode("latin-1")
        await self._to_disk(partial_file.sink.sync)
        if found != expected:
            raise damaged(self._file, f"its BLAKE3 is {found}, not {expected}")
        verify = partial(verify_snapshot, self._file, offer)
        try:
            await run_beside(
                partial(self._stay_alive, source, partial_file.snapshot),
                partial(trio.to_thread.run_sync, verify, abandon_on_cancel=True),
            )
        except OSError as error:
            raise DiskFailed(f"{self._file} cannot be read: {error}") from error
        return msgspec.structs.replace(offer, blake3=found)

    async def _to_disk(self, work: Callable[[], None]) -> None:
        """Write or sync. If the disk is full, drop what was fetched so far. A failed write leaves unknown content, and
        a failed sync may succeed the next time without having written anything."""
        try:
            with _full_disk():
                await trio.to_thread.run_sync(work)
        except Unavailable:
            await self._drop()
            raise

    async def _stay_alive(self, source: int, snapshot: SnapshotInfo) -> None:
        while True:
            with contextlib.suppress(TrilithError):
                await self._ask(source, Method.SNAPSHOT_READ, encode(SnapshotPiece(snapshot.blake3)))
            await trio.sleep(ALIVE_S)

    async def _ask(self, source: int, method: Method, body: bytes) -> bytes:
        return await self._call(source, method, body, trio.current_time() + CALL_S)

    async def _drop(self) -> None:
        """Remove what was fetched. (In a thread: freeing gigabytes takes a disk seconds.)"""
        partial_file, self._partial = self._partial, None

        def free() -> None:
            self._file.unlink(missing_ok=True)
            if partial_file is not None:
                os.close(partial_file.descriptor)

        with failing_disk(), trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(free)


@contextlib.contextmanager
def _full_disk() -> Iterator[None]:
    """Raise Unavailable (NoRoom) instead of DiskFailed for a full disk, so that the fetcher waits for free space."""
    with failing_disk():
        try:
            yield
        except OSError as error:
            if error.errno not in _FULL:
                raise
            raise Unavailable("NoRoom", str(error)) from error
