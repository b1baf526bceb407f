"""Fetches a snapshot for a lagging member, verifies all of it, and ends the process to install it.

* The member fetches a snapshot when a `LeaderNote` reports that the entries it needs were cut from the log. It retries
  until it has a snapshot or does not need one. A transfer resumes if its source still has the same snapshot, but
  restarts after a full disk.
* The member tries the current followers in turn, and the leader last. It stays with a source, also after an election,
  as long as that one creates or sends the snapshot.
* The member gives a snapshot up once the leader has cut the entries that follow it.
* A snapshot arrives as batches of rows (`metaraft.snapshot.batches`). A source of an earlier release sends the bytes of
  a file instead, which must have the expected BLAKE3.
* The member refuses a snapshot unless the snapshot goes beyond the member's log, has the expected cluster and entry,
  and has only valid rows with the source's set hash. The member reports a refusal to the source, which then creates a
  new snapshot.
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
from msgspec.structs import replace

from cluster.disk import FULL, Disk, free_bytes
from cluster.errors import UNDECODABLE, Corrupt, Refused, TrilithError, Unavailable
from cluster.limits import MIB
from cluster.log import get_logger
from cluster.process import reuse_buffers
from cluster.tasks import open_tasks
from metaraft.journal.journal import Journal
from metaraft.protocol.messages import IN_BATCHES, UNHASHED, CatchUp, Method, SnapshotPiece, SnapshotRequest, encode
from metaraft.snapshot.batches import Batch, write_batches
from metaraft.snapshot.install import RestartToInstall, mark, next_file, require_beyond
from metaraft.snapshot.snapshot_file import (
    ROOM_FACTOR,
    FileSink,
    SnapshotInfo,
    damaged,
    require_room,
    run_beside,
    verify_in_thread,
)
from metaraft.storage.applier import DiskFailed, failing_disk

PIECE_BYTES = MIB
"""Bytes per request: few enough for a slow link to respond within `PIECE_S`."""

WRITE_BYTES = 4 * MIB
"""Bytes that one call in a thread writes."""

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
_decode_batch = msgspec.msgpack.Decoder(Batch).decode

type Call = Callable[[int, Method, bytes, float], Awaitable[bytes]]
"""Calls the member of a slot: (slot, method, body, deadline)."""

type _Group = tuple[Callable[[], None], int | None]
"""Some pieces that have arrived: a function that writes them, and the `offset` of the next piece if there is one."""


def require_log_after(snapshot: SnapshotInfo, index_min: int) -> None:
    """Raises Refused (LogReleased) for a snapshot before `index_min`: its member would need another one at once."""
    if snapshot.index < index_min:
        raise Refused(
            "LogReleased",
            "the leader had no room to keep its log during the copy; free space on its drive, or raise "
            "limits.log_bytes_max or limits.snapshot_bytes_per_s if they are set",
        )


class _Partial:
    """The file of an `offer`. It has `bytes_done` of the offer's size, and then this many `bytes_verified`."""

    def __init__(self, file: Path, offer: SnapshotInfo) -> None:
        self.offer = offer
        self.in_batches = offer.blake3.startswith(IN_BATCHES)
        self.descriptor = os.open(file, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        self.sink = FileSink(self.descriptor, stays_cached=True)  # it is verified next, and then is the database
        self.position = 0
        """The `offset` of the next piece."""
        self.complete: SnapshotInfo | None = None
        """What the file is to be, once it has all pieces."""
        self.bytes_done = self.bytes_verified = 0
        self._file = file

    def write(self, pieces: Sequence[bytes]) -> None:
        for piece in pieces:
            self.sink.write(piece)
        self.position = self.bytes_done = self.sink.size
        if self.position == self.offer.size:
            self.complete = self.offer

    def add(self, batches: Sequence[Batch]) -> None:
        size, last = write_batches(self._file, batches), batches[-1]
        self.position += len(batches)
        self.bytes_done = int(last.share * self.offer.size)
        if last.is_last:
            index, term, set_hash = last.stored.index, last.stored.term, last.stored.set_hash.hex()
            self.complete = replace(self.offer, index=index, term=term, set_hash=set_hash, size=size)

    def note_verified(self, count: int) -> None:
        self.bytes_verified += count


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
        if (file := self._partial) is not None and file.complete is not None:
            size = file.complete.size
            return CatchUp("check", entries, self._source, min(file.bytes_verified, size), size, self._failure)
        done, total = (file.bytes_done, file.offer.size) if file else (0, 0)
        return CatchUp("copy", entries, self._source, done, total, self._failure)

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
        require_log_after(verified, self._index_min)
        with failing_disk():
            mark(self._member, verified, self._journal, self._disk)
        raise RestartToInstall(f"a snapshot at entry {verified.index} was fetched and is installed at the next start")

    async def _offered(self, source: int) -> SnapshotInfo:
        last_index = max(self._journal.last_index, self._index_min - 1)
        wanted = SnapshotRequest(last_index, self._refused, hash_first=False, takes_batches=True)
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
        if self._partial is not None and self._partial.offer == snapshot:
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
        """Fetch the remaining pieces. Each group of pieces is written while the next one arrives."""
        reuse_buffers()
        next_group = self._next_batches if partial_file.in_batches else self._next_bytes
        group = None if partial_file.complete else await next_group(source, partial_file, partial_file.position)
        failure: TrilithError | None = None

        async def prefetch(position: int) -> None:
            nonlocal group, failure
            try:
                group = await next_group(source, partial_file, position)
            except TrilithError as error:
                failure = error

        while group is not None:
            (write, position), group = group, None
            async with open_tasks() as nursery:
                if position is not None:
                    nursery.start_soon(prefetch, position)
                await self._to_disk(write)
            self._attempts_left = FAILURES_MAX
        if failure is not None:
            raise failure

    async def _next_batches(self, source: int, partial_file: _Partial, start: int) -> _Group:
        batches: list[Batch] = []
        while len(batches) < WRITE_BYTES // PIECE_BYTES and not (batches and batches[-1].is_last):
            wanted = SnapshotPiece(partial_file.offer.blake3, start + len(batches), 1)
            piece = await self._call(source, Method.SNAPSHOT_READ, encode(wanted), trio.current_time() + PIECE_S)
            try:
                batches.append(_decode_batch(piece))
            except UNDECODABLE as error:
                raise damaged(self._file, f"a batch of slot {source} cannot be decoded: {error}") from error
        return partial(partial_file.add, batches), None if batches[-1].is_last else start + len(batches)

    async def _next_bytes(self, source: int, partial_file: _Partial, start: int) -> _Group:
        snapshot = partial_file.offer
        require_log_after(snapshot, self._index_min)
        end = min(start + WRITE_BYTES, snapshot.size)
        pieces = [
            await self._read(source, SnapshotPiece(snapshot.blake3, offset, min(PIECE_BYTES, end - offset)))
            for offset in range(start, end, PIECE_BYTES)
        ]
        return partial(partial_file.write, pieces), end if end < snapshot.size else None

    async def _read(self, source: int, wanted: SnapshotPiece) -> bytes:
        piece = await self._call(source, Method.SNAPSHOT_READ, encode(wanted), trio.current_time() + PIECE_S)
        if len(piece) != wanted.length:
            raise damaged(self._file, f"slot {source} sent {len(piece)} bytes, not {wanted.length}")
        return piece

    async def _verify(self, source: int, partial_file: _Partial) -> SnapshotInfo:
        """Sync and verify the complete file, and return its description."""
        snapshot, partial_file.bytes_verified = partial_file.complete, 0
        assert snapshot is not None, "all pieces have arrived"
        if not partial_file.in_batches:
            found = partial_file.sink.blake3
            if (expected := snapshot.blake3).startswith(UNHASHED):
                last_piece = SnapshotPiece(expected, snapshot.size, len(found))
                expected = (await self._read(source, last_piece)).decode("latin-1")
            await self._to_disk(partial_file.sink.sync)
            if found != expected:
                raise damaged(self._file, f"its BLAKE3 is {found}, not {expected}")
            snapshot = replace(snapshot, blake3=found)
        try:
            await run_beside(
                partial(self._stay_alive, source, partial_file.offer),
                partial(verify_in_thread, self._file, snapshot, partial_file.note_verified),
            )
        except OSError as error:
            raise DiskFailed(f"{self._file} cannot be read: {error}") from error
        return snapshot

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
