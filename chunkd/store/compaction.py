"""Frees the space of deleted records: copies the other records of a pack to the open pack, and removes the pack.

Rules:
* A record is verified before it is copied, and its copy is durable before the table refers to it.
* A record is discarded only if the pack's log marks it as deleted. A pack with a corrupt record or an unreadable sector
  is kept, and only the pages of its marked records are freed, by punching holes. Punching holes also frees space for
  the copies on a completely full disk.
* A pack stays unchanged for `kept_s` after its records were copied, because a program that is copying the disk may have
  read the open pack earlier. A second pass then copies the records that are in the trash, and removes the pack.
* A nearly full disk keeps neither such packs nor the trash.
* An error stays in the status until the pack's next compaction attempt, which may be far off. So a disk with enough
  free space reports neither the errors from when it was nearly full, nor those of packs that are being kept anyway.

Compaction may use the space that `limits.disk_reserve_bytes` keeps from puts. Only whole pages can be freed, so bytes
of deleted chunks remain in the first and last page of a corrupt record until it is repaired or deleted.
"""

import math
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from itertools import islice

from chunkd.protocol.messages import PackUsage
from chunkd.store.pack_format import PackLogEntry, Record, verified_record_content
from chunkd.store.pack_reader import PackContents, PackFile
from chunkd.store.pack_table import Pack
from chunkd.store.pack_writer import ChunkToPack
from chunkd.store.packs import Packs
from chunkd.store.trash import HOUR_S, is_expired
from cluster.errors import Unavailable
from cluster.limits import MIB
from cluster.log import get_logger

EXPIRED_SHARE = 0.5
EXPIRED_SHARE_NEARLY_FULL = 0.1
"""On a nearly full disk, a pack is compacted once this fraction of it belongs to deleted chunks that have expired from
the trash. Otherwise `EXPIRED_SHARE` applies."""

EXPIRED_BYTES_FULL = MIB
"""On a disk that has no space for another chunk, a pack is also compacted to free this many bytes."""

OVERDUE_S = 28 * 86_400.0
"""A pack is compacted at the latest this long after one of its deleted records has expired from the trash. The manual
promises 30 days."""

SMALL_BYTES = 2 * MIB
SMALL_PACKS_MAX = 8
"""Small packs (below `SMALL_BYTES`) are merged once there are more than this many. They accumulate because each start
of the daemon begins a new pack."""

STEP_BYTES = 2 * MIB
STEP_RECORDS = 2000
"""Maximum number of records that one compaction step copies. Puts and deletions wait during a step."""

RETRY_S = 60.0
"""The initial delay before a failed compaction of a pack is retried. The delay doubles up to one day."""

_log = get_logger("chunkd")


@dataclass
class _CompactionJob:
    pack: Pack
    size: int
    contents: PackContents
    records: deque[Record]  # the records that have not been processed yet
    deleted: dict[Record, PackLogEntry]
    log_bytes: int  # how much of the pack's log has been read into `deleted`
    must_stay: bool
    is_first_pass: bool


class Compaction:
    """Compacts the packs of one disk. All methods are thread-safe. `is_full` returns whether the disk has no space for
    another chunk."""

    def __init__(self, packs: Packs, kept_s: float, is_full: Callable[[], bool]) -> None:
        self._is_full = is_full
        self._kept_s = kept_s
        self._packs = packs
        self._folder = packs.folder
        self._table = packs.table
        self._job: _CompactionJob | None = None
        self._retries: dict[int, tuple[float, float, str]] = {}  # pack number -> (failure time, retry delay, error)
        self._failed_when_nearly_full: set[int] = set()
        # Packs whose live records have been copied, and that are kept for a while before their removal.
        self._emptied: set[int] = set()
        self._compacted_count = 0
        self._usage = PackUsage()
        self._usage_until = self._idle_until = 0.0

    def usage(self, *, is_nearly_full: bool = False) -> PackUsage:
        """Return the pack statistics for the daemon's status."""
        if time.monotonic() >= self._usage_until:
            self._usage, self._usage_until = self._compute_usage(is_nearly_full=is_nearly_full), self._next_scan_time()
        return self._usage

    def _next_scan_time(self) -> float:
        """Return the time until which the result of a scan of all packs may be reused.

        Many processes poll the status, so the result is cached for a time that grows with the number of packs.
        """
        return time.monotonic() + len(self._table.packs) // 100 / 10

    def _compute_usage(self, *, is_nearly_full: bool) -> PackUsage:
        with self._table.guard:
            packs = self._table.packs
            errors = (
                error
                for number, (_, _, error) in self._retries.copy().items()
                if number in packs
                and (
                    is_nearly_full
                    or not (
                        number in self._failed_when_nearly_full or self._is_emptied_and_awaiting_removal(packs[number])
                    )
                )
            )
            return PackUsage(
                packs=len(packs),
                chunks=self._table.count,
                bytes=sum(pack.size for pack in packs.values()),
                trash_bytes=sum(sum(pack.trash.values()) for pack in packs.values()),
                expired_bytes=sum(pack.expired_bytes for pack in packs.values()),
                compactions=self._compacted_count,
                error=next(filter(None, errors), ""),
            )

    def is_due(self, *, is_nearly_full: bool) -> bool:
        """Return whether there is compaction work for `step` to do."""
        if not self._packs.is_loaded or self._folder.health.state != "ok" or time.monotonic() < self._idle_until:
            return False
        if self._job is None and self._choose_pack_to_compact(is_nearly_full=is_nearly_full) is None:
            self._idle_until = self._next_scan_time()
            return False
        return True

    def step(self, *, is_low: bool) -> bool:
        """Run one step of compaction, and return False if there was nothing to do.

        A failure is logged and reported by `usage`. Blocks; call it in a thread.
        """
        with self._folder.change_lock:
            while self._failed_when_nearly_full and not is_low:
                self._retries.pop(self._failed_when_nearly_full.pop(), None)
            if not self.is_due(is_nearly_full=is_low):
                return False
            job, following = self._job, None
            pack = job.pack if job else self._choose_pack_to_compact(is_nearly_full=is_low)
            if pack is not None and self._table.packs.get(pack.id.number) is pack:
                try:
                    following = self._continue_job(job or self._begin_job(pack), is_nearly_full=is_low)
                except (OSError, Unavailable) as error:
                    _log.error("compaction_failed", pack=str(pack.id), reason=str(error))
                    self._schedule_retry(pack, f"pack {pack.id}: {error}")
                    if is_low:
                        self._failed_when_nearly_full.add(pack.id.number)
            self._job = following
            return True

    def _choose_pack_to_compact(self, *, is_nearly_full: bool) -> Pack | None:
        table, now = self._table, self._table.wall()
        share = EXPIRED_SHARE_NEARLY_FULL if is_nearly_full else EXPIRED_SHARE
        enough_bytes = EXPIRED_BYTES_FULL if is_nearly_full and self._is_full() else math.inf

        def reclaimable_bytes(pack: Pack) -> int:
            return pack.expired_bytes + (sum(pack.trash.values()) if is_nearly_full else 0)

        def is_overdue(pack: Pack) -> bool:
            return pack.expired_hour is not None and abs(now - pack.expired_hour * HOUR_S) >= table.trash_s + OVERDUE_S

        # Ignore a failure time in the future, which occurs after the clock was set back.
        waiting = {number for number, (at, wait_s, _) in self._retries.copy().items() if at <= now < at + wait_s}
        with table.guard:
            table.expire_trash()
            packs = [pack for number, pack in table.packs.items() if number not in waiting]
            packs = [pack for pack in packs if is_nearly_full or not self._is_emptied_and_awaiting_removal(pack)]
            if emptied := [pack for pack in packs if pack.id.number in self._emptied]:
                return min(emptied, key=lambda pack: pack.id)
            if due := [
                pack
                for pack in packs
                if reclaimable_bytes(pack) >= max(1, min(enough_bytes, share * pack.record_bytes)) or is_overdue(pack)
            ]:
                return max(due, key=lambda pack: (not is_nearly_full and is_overdue(pack), reclaimable_bytes(pack)))
            if failed := [pack for pack in packs if self._retries.get(pack.id.number, ("",))[-1]]:
                # Retry the pack whose compaction failed even if it is not due for compaction, because only a new
                # attempt clears the reported error.
                return failed[0]
            small = [pack for pack in packs if pack.size < SMALL_BYTES and pack is not self._packs.writer.open_pack]
            return (
                min(small, key=lambda pack: pack.size) if len(small) > SMALL_PACKS_MAX and not is_nearly_full else None
            )

    def _begin_job(self, pack: Pack) -> _CompactionJob:
        self._packs.writer.close(pack)
        contents, deleted = self._packs.loader.load_pack(pack)
        records = deque(contents.records)
        is_first = pack.id.number not in self._emptied and (
            self._must_keep_emptied_pack(pack) or not deleted.keys() >= {*records}
        )
        return _CompactionJob(
            pack, pack.size, contents, records, deleted, pack.log_bytes, contents.has_unreadable, is_first
        )

    def _is_emptied_and_awaiting_removal(self, pack: Pack) -> bool:
        """Return whether the pack's live records have been copied, and it is waiting for the second compaction pass,
        which copies its deleted but still restorable records (the trash) and removes the pack."""
        return pack.id.number in self._emptied and self._must_keep_emptied_pack(pack)

    def _must_keep_emptied_pack(self, pack: Pack) -> bool:
        is_needed = self._kept_s > 0 and any(target != pack.id for target in pack.moved_to)
        return is_needed and not is_expired(pack.moved_hour, self._kept_s, self._table.wall())

    def _continue_job(self, job: _CompactionJob, *, is_nearly_full: bool) -> _CompactionJob | None:
        """Copy the next records of the pack being compacted. Return the job if it is not finished, and otherwise
        None."""
        if job.pack.size != job.size:  # another program has changed the pack
            return None
        try:
            self._copy_next_records(job, is_low=is_nearly_full)
        except Unavailable as error:
            if error.code != "DiskFull":
                raise
            self._punch_holes_for_deleted_records(job)
            self._copy_next_records(job, is_low=True)
        if job.records:
            return job
        number = job.pack.id.number
        self._compacted_count += number not in self._emptied and not job.must_stay
        if not is_nearly_full and (job.is_first_pass or self._must_keep_emptied_pack(job.pack)):
            self._emptied.add(number)
            if not job.must_stay:
                self._retries.pop(number, None)
        elif job.must_stay:
            self._punch_holes_for_deleted_records(job)
            # When the compaction of a pack is retried, repair has already had time to replace the corrupt record.
            is_repeated = number in self._retries
            self._schedule_retry(job.pack, f"pack {job.pack.id} has a damaged record" if is_repeated else "")
        else:
            self._folder.remove(job.pack)
            self._retries.pop(number, None)
            self._emptied.discard(number)
        return None

    def _copy_next_records(self, job: _CompactionJob, *, is_low: bool) -> None:
        self._read_new_deletion_marks(job)
        folder, pack = self._folder, job.pack
        bytes_left = min(STEP_BYTES, folder.disk.available_bytes(folder.layout.root) // 2)
        chunks: list[ChunkToPack] = []
        handled = 0
        with PackFile(folder.disk, folder.layout.pack_path(pack.id)) as file:
            for record in islice(job.records, STEP_RECORDS):
                mark = job.deleted.get(record)
                if mark is None or (not is_low and not job.is_first_pass and self._is_trash_to_keep(mark)):
                    if (bytes_left := bytes_left - record.size) < 0 and handled:
                        break
                    if content := verified_record_content(record, file.read(record.offset, record.size)):
                        chunks.append(ChunkToPack(record.name, *content, mark.hour if mark else None))
                    elif mark is None:
                        self._packs.quarantine(record)
                        job.must_stay = True
                handled += 1
        if chunks:
            self._packs.writer.append(chunks)
        for _ in range(handled):
            job.records.popleft()
        folder.flush_deletion_logs()

    def _is_trash_to_keep(self, mark: PackLogEntry) -> bool:
        return self._table.is_unexpired_trash_entry(mark) and self._table.find(mark.record.name) is None

    def _read_new_deletion_marks(self, job: _CompactionJob) -> None:
        marks = self._folder.read_pack_log_marks(job.pack, min(job.log_bytes, job.pack.log_bytes))
        job.deleted |= {mark.record: mark for mark in marks if mark.is_deletion}
        job.log_bytes = job.pack.log_bytes

    def _punch_holes_for_deleted_records(self, job: _CompactionJob) -> None:
        self._read_new_deletion_marks(job)
        records = job.contents.records
        if job.contents.has_unreadable:  # a gap between records may be an unreadable record rather than padding
            ends = [record.end for record in records]
        else:
            ends = [record.offset for record in records[1:]] + [job.size]
        ranges = ((record.offset, end) for record, end in zip(records, ends, strict=False) if record in job.deleted)
        self._folder.punch_holes(job.pack, ranges)

    def _schedule_retry(self, pack: Pack, error: str) -> None:
        before = self._retries.get(pack.id.number)
        wait_s = min(2 * before[1], 24 * HOUR_S) if before else RETRY_S
        self._retries[pack.id.number] = self._table.wall(), wait_s, error
