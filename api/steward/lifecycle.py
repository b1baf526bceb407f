"""Expires objects, versions and uploads by the lifecycle rules of their buckets, and moves versions to other storage
classes.

Rules take effect at midnight, so each bucket is scanned once a day, and also when its rules are set. Each step of a
scan stores its cursor with its last `ApplyExpiries` command, so another steward continues there and no restart repeats
a scan.

The holder of the lease runs the first step of each scan. That step divides the rest into key ranges. Each range belongs
to a slice, and the steward with that slice scans it.

Buckets and ranges are served round-robin, one step each. Buckets with new rules have their own queue, so that they wait
neither for a huge bucket nor for the thousands of buckets whose daily scans begin at midnight.

The first step of a scan divides the remaining keys into up to 16 ranges, each of which belongs to a slice. Their bounds
come from the branch pages of the database, so the ranges have similar sizes for any distribution of keys.
A steward lists its ranges from the database of a member on its own host, if there is one. Keys that pass the filter
(`metaraft.query.lifecycle_filter`) are read again with all checks, and the members validate each expiry.
"""

import math
from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import partial

import msgspec
import trio

from api.core.operations.lifecycle.scan import scan_next_step, split_scan_into_key_ranges
from api.core.operations.lifecycle.stored import RulesCache, list_due_lifecycle_scans
from api.runtime.workers.throttle import throttled
from api.runtime.workers.worker import Worker, record_error
from cluster.errors import Corrupt, Refused
from cluster.limits import KIB, Timings
from cluster.log import get_logger
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.lifecycle import ApplyExpiries, Expiry, ScanStep, slice_of_scan_range
from metaraft.protocol.model import Bucket
from metaraft.protocol.queries.lifecycle import LifecycleScan, LifecycleScansFound
from metaraft.protocol.slices import Share

POLL_S = 5.0
"""How often the steward checks for lifecycle scans that are due."""

SHARE_POLL_S_MAX = 30.0
"""Longest interval between a steward's checks for key ranges to scan. A steward with less than a quarter of the work
checks less often than `POLL_S`."""

EXPIRIES_PER_COMMAND = 100
"""Maximum number of expirations in one command. Other writes wait while it is applied: 3.5 ms (measured)."""

SLEEP_PER_COMMAND = 0.4
"""The pause after a lifecycle command, as a multiple of its duration.

It is shorter than for other workers, because most of a command's time is the wait for the Raft log, which costs clients
nothing. A steward with only part of the work pauses longer, so that all stewards together have few commands waiting.
"""

_COMMAND_BYTES = 512 * KIB
"""Size limit of one `ApplyExpiries` command. With long keys and many tags, a command reaches it before it has
`EXPIRIES_PER_COMMAND` expirations."""

_log = get_logger("steward")


@dataclass(slots=True)
class _LifecycleScanPosition:
    """The position of a running lifecycle scan: of an entire bucket, or of its key range `number`."""

    bucket: Bucket
    began_ms: int
    cursor: bytes
    number: int | None = None


class Expiration:
    """The lifecycle workers of one steward. Every steward must run a `share_worker`."""

    def __init__(self, meta: Metadata, timings: Timings) -> None:
        self._meta = MetaCalls(meta, timings)
        self._cache = RulesCache(timings.lifecycle_day_s)
        self._poll_s = min(POLL_S, timings.lifecycle_day_s / 2)
        self._unreadable: set[int] = set()

    def worker(self, epoch: int) -> Worker:
        """Return the lease holder's worker, which runs the scans that are not divided into key ranges."""
        return Worker("lifecycle", partial(self._step, epoch, self._poll_s), POLL_S)

    def share_worker(self, share: Share) -> Worker:
        """Return the worker that runs lifecycle scans on the key ranges that are assigned to this steward (`share`)."""
        poll_s = min(SHARE_POLL_S_MAX, self._poll_s * max(1, 0.25 / share.fraction))
        return Worker("lifecycle_ranges", partial(self._step, share, poll_s), POLL_S)

    async def _step(self, held: int | Share, poll_s: float) -> float:
        until = trio.current_time() + poll_s
        await self.run_due_scans(held, until)
        return until - trio.current_time()

    async def run_due_scans(self, held: int | Share, until: float = math.inf) -> None:
        """Advance the lifecycle scans that are due, until they are complete or divided into key ranges for the
        stewards, or the time `until` is reached.

        `held` is the epoch of the steward's lease, or its assigned share of the background work. Raises the errors of
        the metadata client.
        """
        found = await list_due_lifecycle_scans(self._meta, self._cache.day_ms)
        first, daily = deque[_LifecycleScanPosition](), deque[_LifecycleScanPosition]()
        # Run first the lifecycle scans that have examined the fewest rows, so that no scan starves if the step runs out
        # of time.
        for bucket, scan in sorted(found.due, key=lambda one: 0 if one[1].cursor is None else one[1].rows):
            queue = first if scan.first and scan.cursor is not None else daily
            if isinstance(held, Share):
                queue.extend(_ranges_in_share(held, bucket, scan))
            elif not scan.ranges:
                queue.append(
                    _LifecycleScanPosition(
                        bucket, scan.began_ms if scan.cursor else found.passed_ms, scan.cursor or b""
                    )
                )
        share = held if isinstance(held, Share) else Share(held)
        while first or daily:
            for queue in filter(None, (first, daily)):
                next_scan = queue.popleft()
                if await self._try_scan_step(next_scan, found, share):
                    queue.append(next_scan)
            if trio.current_time() >= until:
                return

    async def _try_scan_step(self, scan: _LifecycleScanPosition, found: LifecycleScansFound, share: Share) -> bool:
        """Run one step of a scan, and return whether the scan continues. Errors that affect only this bucket are not
        raised, so that they do not stop the other scans."""
        try:
            return await self._run_scan_step(scan, found, share)
        except Refused as error:
            if error.code not in ("RulesChanged", "NoSuchBucket"):
                raise
        except Corrupt as error:
            if error.code != "UnreadableSetting":
                raise
            record_error(error, f"bucket {scan.bucket.name}")
            if scan.bucket.lifecycle not in self._unreadable:
                self._unreadable.add(scan.bucket.lifecycle)
                _log.error("lifecycle_rules_unreadable", bucket=scan.bucket.name)
        return False

    async def _run_scan_step(self, scan: _LifecycleScanPosition, found: LifecycleScansFound, share: Share) -> bool:
        name, lifecycle = scan.bucket.name, scan.bucket.lifecycle
        async with throttled():
            rules = await self._cache.get(self._meta.read, name, lifecycle)
            if rules is None:
                return False
            step = await scan_next_step(self._meta.read, name, rules, scan.cursor, found.passed_ms, found.clock)
        ranges: tuple[bytes, ...] = ()
        if step.cursor is not None and scan.number is None:
            ranges = await split_scan_into_key_ranges(self._meta.read, name, rules, step.cursor)
        done = ScanStep(scan.began_ms, step.rows, step.cursor, step.locked, ranges)
        batches = list(_split_expiries_into_batches(due.expiry for due in step.due))
        for batch in batches:
            progress = done if batch is batches[-1] else None
            async with throttled(SLEEP_PER_COMMAND / share.fraction):
                await self._meta.commit(
                    ApplyExpiries(name, lifecycle, tuple(batch), progress, share.epoch, scan.number)
                )
        if step.cursor is None:
            if scan.number is None:
                _log.info("lifecycle_scan_done", bucket=name)
            else:
                _log.info("lifecycle_range_done", bucket=name, range=scan.number)
            return False
        scan.cursor = step.cursor
        return not ranges


def _ranges_in_share(share: Share, bucket: Bucket, scan: LifecycleScan) -> Iterator[_LifecycleScanPosition]:
    for number, cursor in enumerate(scan.ranges):
        if cursor is not None and share.has_slice(slice_of_scan_range(bucket.bucket_id, number, len(scan.ranges))):
            yield _LifecycleScanPosition(bucket, scan.began_ms, cursor, number)


def _split_expiries_into_batches(expiries: Iterable[Expiry]) -> Iterator[list[Expiry]]:
    """Split lifecycle expirations into one batch per metadata command. Yields at least one batch, even if nothing
    expires, because the last command stores the scan's cursor."""
    batch: list[Expiry] = []
    size = 0
    for expiry in expiries:
        if len(batch) == EXPIRIES_PER_COMMAND or size > _COMMAND_BYTES:
            yield batch
            batch, size = [], 0
        batch.append(expiry)
        size += len(msgspec.msgpack.encode(expiry))
    yield batch
