"""Fetches a snapshot for a lagging member, verifies all of it, and exits the process so that the next start installs
it.

* The member fetches a snapshot when a `LeaderUpdate` reports that the entries it needs have been compacted out of the
  log. It retries until it has a snapshot or does not need one. A transfer resumes if its source still has the same
  snapshot, but starts over after a full disk.
* The member tries the up-to-date followers in turn, and the leader last. It stays with a source, even after an
  election, as long as that source is creating or sending the snapshot.
* The member abandons a snapshot once the leader has compacted the entries that follow it.
* A snapshot arrives as batches of rows (`metaraft.snapshot.batches`).
* The member refuses a snapshot unless the snapshot goes beyond the member's log, has the expected cluster and entry,
  and has only valid rows that match the source's set hash. The member reports a refusal to the source, which then
  creates a new snapshot.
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

from cluster.disk import DISK_FULL_ERRNOS, Disk, free_bytes
from cluster.errors import UNDECODABLE, Corrupt, Refused, TrilithError, Unavailable
from cluster.log import get_logger
from cluster.process import raise_malloc_mmap_threshold
from cluster.tasks import open_unwrapping_nursery
from metaraft.journal.journal import Journal
from metaraft.protocol.messages import (
    CatchUp,
    Method,
    SnapshotPiece,
    SnapshotRequest,
    encode,
)
from metaraft.snapshot.batches import RowBatch, write_row_batches_to_file
from metaraft.snapshot.install import (
    RestartToInstall,
    fetched_snapshot_path,
    require_snapshot_beyond_log,
    write_install_marker,
)
from metaraft.snapshot.snapshot_file import (
    SNAPSHOT_SPACE_FACTOR,
    SnapshotInfo,
    invalid_snapshot_error,
    require_free_space,
    verify_snapshot_in_thread,
)
from metaraft.storage.applier import DiskFailed, translate_disk_errors
from metaraft.storage.page_tracker import save_checksums_of_copy_in_thread

BATCHES_PER_WRITE = 4
"""How many batches of rows are written in one call to a thread."""

CALL_TIMEOUT_S, PIECE_TIMEOUT_S = 10.0, 40.0
"""The timeouts for an ordinary call to the snapshot's source, and for a call that downloads a piece of the snapshot."""

RETRY_S = 1.0

FAILURES_MAX = 3
"""The number of consecutive attempts without progress after which a member tries the next snapshot source."""


_FULL = (*DISK_FULL_ERRNOS, errno.EFBIG)

_log = get_logger("metaraft")
_decode_snapshot = msgspec.msgpack.Decoder(SnapshotInfo).decode
_decode_batch = msgspec.msgpack.Decoder(RowBatch).decode

type CallMember = Callable[[int, Method, bytes, float], Awaitable[bytes]]
"""A function that makes an RPC call to another member. Its arguments are (slot, method, body, deadline)."""


def require_log_after_snapshot(snapshot: SnapshotInfo, index_min: int) -> None:
    """Check that the leader still has the log that follows a snapshot, which requires an index of at least `index_min`.

    Raises Refused (LogReleased) otherwise, because the member would immediately need another snapshot.
    """
    if snapshot.index < index_min:
        raise Refused(
            "LogReleased",
            "the leader had too little space to keep its log while the snapshot was copied; free space on its drive, "
            "or raise limits.log_bytes_max or limits.snapshot_bytes_per_s if they are set",
        )


class _PartialSnapshot:
    """A snapshot file that is being downloaded. `bytes_done` and `bytes_verified` track its progress."""

    def __init__(self, file: Path, offer: SnapshotInfo) -> None:
        self.offer = offer
        os.close(os.open(file, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600))
        self.position = 0
        """The number of the next batch to request."""
        self.complete: SnapshotInfo | None = None
        """The description that the finished file must match, or None while pieces are still missing."""
        self.bytes_done = self.bytes_verified = 0
        self._file = file

    def write_row_batches(self, batches: Sequence[RowBatch]) -> None:
        size, last = write_row_batches_to_file(self._file, batches), batches[-1]
        self.position += len(batches)
        self.bytes_done = int(last.share * self.offer.size)
        if last.is_last:
            index, term, set_hash = last.stored.index, last.stored.term, last.stored.set_hash.hex()
            self.complete = replace(self.offer, index=index, term=term, set_hash=set_hash, size=size)

    def add_verified_bytes(self, count: int) -> None:
        self.bytes_verified += count


class SnapshotFetcher:
    """Fetches a snapshot from another member when this member needs one. Call `set_snapshot_needed` for each
    `LeaderUpdate`."""

    def __init__(
        self, member: Path, journal: Journal, *, cluster_id: str, call: CallMember, disk: Disk | None = None
    ) -> None:
        self._member = member
        self._file = fetched_snapshot_path(member)
        self._journal = journal
        self._cluster_id = cluster_id
        self._call = call
        self._disk = disk or Disk()
        self._sources: Sequence[int] = ()
        self._source = 0
        self._index_min = 0
        self._failure = ""
        self._attempts_left = 0  # remaining attempts to fetch a snapshot from the current source member
        self._needed = trio.Event()
        self._partial: _PartialSnapshot | None = None
        self._refused = ""  # the name of a refused snapshot, kept until the refusal is reported to a source
        self._needed_free_bytes = 0  # free space that the last offered snapshot needed but the drive lacked

    def check_needed_free_bytes(self) -> int:
        """Return the free space that a snapshot needs if the drive still lacks it, otherwise 0. Blocks."""
        if self._needed_free_bytes and free_bytes(self._member) >= self._needed_free_bytes:
            self._needed_free_bytes = 0
        return self._needed_free_bytes

    def progress(self, entries: int) -> CatchUp | None:
        """Return the progress of the snapshot transfer, or None if the member needs no snapshot.

        `entries` is the number of log entries that the member lacks.
        """
        if not self._needed.is_set():
            return None
        if (file := self._partial) is not None and file.complete is not None:
            size = file.complete.size
            return CatchUp("check", entries, self._source, min(file.bytes_verified, size), size, self._failure)
        done, total = (file.bytes_done, file.offer.size) if file else (0, 0)
        return CatchUp("copy", entries, self._source, done, total, self._failure)

    def set_snapshot_needed(
        self, leader: int, *, needed: bool, followers: Sequence[int] = (), index_min: int = 0
    ) -> None:
        """Record whether this member needs a snapshot, as reported by the leader.

        `followers` are the up-to-date followers that can send one. `index_min` is the lowest snapshot index after which
        the leader still has the log.
        """
        self._sources, self._index_min = (*followers, leader), index_min
        if needed:
            self._needed.set()
        elif self._needed.is_set():
            self._needed, self._failure = trio.Event(), ""

    async def run(self) -> NoReturn:
        """Fetch a snapshot whenever one is needed, and retry after failures.

        Raises RestartToInstall when a snapshot is complete, and DiskFailed if the drive fails.
        """
        turns = itertools.count()
        while True:
            await self._needed.wait()
            if self._attempts_left <= 0:
                self._source = self._sources[next(turns) % len(self._sources)]
            self._attempts_left -= 1
            try:
                await self._fetch_snapshot_from_member(self._source)
            except TrilithError as error:
                wait_s = max(RETRY_S, error.retry_after_s or 0.0)
                if error.code == "CopyUnderWay":
                    self._attempts_left = FAILURES_MAX
                else:
                    self._failure = error.message
                    _log.warning("snapshot_fetch_failed", code=error.code, reason=error.message)
                if isinstance(error, Corrupt | Refused):
                    self._attempts_left = 0
                    await self._discard_partial_file()
                await trio.sleep(wait_s)

    async def _fetch_snapshot_from_member(self, source: int) -> None:
        """Make one attempt to fetch a snapshot from `source`, resuming an earlier attempt if possible.

        Raises a TrilithError if the attempt fails and should be retried later.
        """
        snapshot = await self._request_snapshot_description(source)
        partial_file = await self._open_partial_file(source, snapshot)
        try:
            await self._download_snapshot(source, partial_file)
            verified = await self._verify_download(partial_file)
        except (Corrupt, Refused) as error:
            self._refused = "" if error.code == "LogReleased" else snapshot.blake3
            raise
        # If this message is lost, the source frees the snapshot after a timeout.
        with contextlib.suppress(TrilithError):
            await self._call_source(source, Method.SNAPSHOT_DONE, encode(SnapshotPiece(snapshot.blake3)))
        if not self._needed.is_set():
            await self._discard_partial_file()
            raise Unavailable(
                "CopyNotNeeded",
                "a snapshot is no longer needed, because the leader has the log entries that this member lacks",
            )
        require_log_after_snapshot(verified, self._index_min)
        with translate_disk_errors():
            write_install_marker(self._member, verified, self._journal, self._disk)
        raise RestartToInstall(
            f"a snapshot at log entry {verified.index} was fetched; the member restarts to install it"
        )

    async def _request_snapshot_description(self, source: int) -> SnapshotInfo:
        last_index = max(self._journal.last_index, self._index_min - 1)
        wanted = SnapshotRequest(last_index, self._refused, takes_batches=True)
        try:
            body = await self._call_source(source, Method.SNAPSHOT_OFFER, encode(wanted))
        except Unavailable as error:
            if error.code == "CopyUnderWay":
                self._refused = ""
            raise
        self._refused = ""
        try:
            return _decode_snapshot(body)
        except UNDECODABLE as error:
            raise Refused("BadCopy", f"the snapshot offer from member {source} cannot be decoded: {error}") from error

    async def _open_partial_file(self, source: int, snapshot: SnapshotInfo) -> _PartialSnapshot:
        if snapshot.cluster_id != self._cluster_id:
            raise Refused(
                "WrongStore",
                f"the snapshot belongs to cluster {snapshot.cluster_id}, not to cluster {self._cluster_id}",
            )
        require_snapshot_beyond_log(snapshot, self._journal)
        if self._partial is not None and self._partial.offer == snapshot:
            return self._partial
        await self._discard_partial_file()
        with _translate_full_disk_error():
            try:
                require_free_space(self._file.parent, snapshot.size)
            except Unavailable:
                self._needed_free_bytes = int(SNAPSHOT_SPACE_FACTOR * snapshot.size)
                raise
            self._partial = partial_file = await trio.to_thread.run_sync(_PartialSnapshot, self._file, snapshot)
        _log.info("snapshot_fetch_started", index=snapshot.index, size=snapshot.size, slot=source)
        return partial_file

    async def _download_snapshot(self, source: int, partial_file: _PartialSnapshot) -> None:
        """Download the remaining batches of the snapshot. Each group of batches is written while the next group
        arrives."""
        raise_malloc_mmap_threshold()
        offer = partial_file.offer
        group = [] if partial_file.complete else await self._fetch_batches(source, offer, partial_file.position)
        failure: TrilithError | None = None

        async def prefetch(position: int) -> None:
            nonlocal group, failure
            try:
                group = await self._fetch_batches(source, offer, position)
            except TrilithError as error:
                failure = error

        while group:
            batches, group = group, []
            async with open_unwrapping_nursery() as nursery:
                if not batches[-1].is_last:
                    nursery.start_soon(prefetch, partial_file.position + len(batches))
                await self._write_batches(partial_file, batches)
            self._attempts_left = FAILURES_MAX
        if failure is not None:
            raise failure

    async def _fetch_batches(self, source: int, offer: SnapshotInfo, start: int) -> list[RowBatch]:
        batches: list[RowBatch] = []
        while len(batches) < BATCHES_PER_WRITE and not (batches and batches[-1].is_last):
            wanted = SnapshotPiece(offer.blake3, start + len(batches), 1)
            piece = await self._call(
                source, Method.SNAPSHOT_READ, encode(wanted), trio.current_time() + PIECE_TIMEOUT_S
            )
            try:
                batches.append(_decode_batch(piece))
            except UNDECODABLE as error:
                raise invalid_snapshot_error(
                    self._file, f"a batch of rows from member {source} cannot be decoded: {error}"
                ) from error
        return batches

    async def _write_batches(self, partial_file: _PartialSnapshot, batches: Sequence[RowBatch]) -> None:
        """Write batches to the snapshot file in a thread, and delete the partial file if the disk is full.

        The file cannot be kept: a failed write leaves unknown content, and a failed sync may succeed the next time
        without having written anything.
        """
        try:
            with _translate_full_disk_error():
                await trio.to_thread.run_sync(partial_file.write_row_batches, batches)
        except Unavailable:
            await self._discard_partial_file()
            raise

    async def _verify_download(self, partial_file: _PartialSnapshot) -> SnapshotInfo:
        """Verify the downloaded snapshot file, and return its description."""
        snapshot, partial_file.bytes_verified = partial_file.complete, 0
        assert snapshot is not None, "the snapshot must be complete before it is verified"
        try:
            await save_checksums_of_copy_in_thread(self._file)
            await verify_snapshot_in_thread(self._file, snapshot, partial_file.add_verified_bytes)
        except OSError as error:
            raise DiskFailed(f"{self._file} cannot be read: {error}") from error
        return snapshot

    async def _call_source(self, source: int, method: Method, body: bytes) -> bytes:
        return await self._call(source, method, body, trio.current_time() + CALL_TIMEOUT_S)

    async def _discard_partial_file(self) -> None:
        """Delete the partially fetched snapshot. This uses a thread, because freeing gigabytes takes a disk seconds."""
        self._partial = None
        with translate_disk_errors(), trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(partial(self._file.unlink, missing_ok=True))


@contextlib.contextmanager
def _translate_full_disk_error() -> Iterator[None]:
    """Raise Unavailable (NoRoom) instead of DiskFailed for a full disk, so that the fetcher waits for free space."""
    with translate_disk_errors():
        try:
            yield
        except OSError as error:
            if error.errno not in _FULL:
                raise
            raise Unavailable("NoRoom", str(error)) from error
