"""Expires objects, versions and uploads by the lifecycle rules of their buckets, and moves versions to other classes.

Rules end things at midnight, so each bucket is scanned once a day, and also when its rules are set. Each step of a scan
stores its cursor with its last `Expire` command, so another steward continues there and no restart repeats a scan.

Buckets take turns, a step each. Buckets with new rules have a queue of their own, so that they wait neither for a huge
bucket nor for the thousands whose daily scans begin at midnight.
"""

import math
from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import partial

import msgspec
import trio

from api.operations.lifecycle.scan import next_step
from api.operations.lifecycle.stored import RulesCache, due_scans
from api.workers.throttle import throttled
from api.workers.worker import Worker, note_error
from cluster.errors import Corrupt, Refused
from cluster.limits import KIB, Timings
from cluster.log import get_logger
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.lifecycle import Expire, Expiry, ScanStep
from metaraft.protocol.model import Bucket

POLL_S = 5.0
"""How often the steward looks for scans that are due (chosen)."""

EXPIRIES = 100
"""Expiries in one command. Other writes wait while it is applied: 3.5 ms (measured)."""

SLEEP_PER_COMMAND = 0.4
"""Less than for other workers, because most of a command's time is the wait for the log, which costs clients
nothing."""

_COMMAND_BYTES = 512 * KIB
"""A command with long keys and many tags has fewer expiries."""

_log = get_logger("steward")


@dataclass(slots=True)
class _Scan:
    """A scan in progress."""

    bucket: Bucket
    began_ms: int
    cursor: bytes


class Expiration:
    """The lifecycle worker of one steward."""

    def __init__(self, meta: Metadata, timings: Timings) -> None:
        self._meta = MetaCalls(meta, timings)
        self._cache = RulesCache(timings.lifecycle_day_s)
        self._poll_s = min(POLL_S, timings.lifecycle_day_s / 2)
        self._unreadable: set[int] = set()

    def worker(self, epoch: int) -> Worker:
        return Worker("lifecycle", partial(self._step, epoch), POLL_S)

    async def _step(self, epoch: int) -> float:
        until = trio.current_time() + self._poll_s
        await self.work(epoch, until)
        return until - trio.current_time()

    async def work(self, epoch: int, until: float = math.inf) -> None:
        """Advance the scans that are due now, until they are complete or the time `until` has come. Raises the errors
        of the metadata client."""
        found = await due_scans(self._meta, self._cache.day_ms)
        first, daily = deque[_Scan](), deque[_Scan]()
        # The scans that have examined the fewest rows come first, so none starves if the time ends before its turn.
        for bucket, scan in sorted(found.due, key=lambda one: 0 if one[1].cursor is None else one[1].rows):
            queue = first if scan.first and scan.cursor is not None else daily
            queue.append(_Scan(bucket, scan.began_ms if scan.cursor else found.passed_ms, scan.cursor or b""))
        while first or daily:
            for queue in filter(None, (first, daily)):
                next_scan = queue.popleft()
                if await self._turn(next_scan, found.passed_ms, epoch):
                    queue.append(next_scan)
            if trio.current_time() >= until:
                return

    async def _turn(self, scan: _Scan, passed_ms: int, epoch: int) -> bool:
        """Take one step. Returns whether the scan goes on. A fault of one bucket must not stop the others."""
        try:
            return await self._advance(scan, passed_ms, epoch)
        except Refused as error:
            if error.code not in ("RulesChanged", "NoSuchBucket"):
                raise
        except Corrupt as error:
            if error.code != "UnreadableSetting":
                raise
            note_error(error, f"bucket {scan.bucket.name}")
            if scan.bucket.lifecycle not in self._unreadable:
                self._unreadable.add(scan.bucket.lifecycle)
                _log.error("lifecycle_rules_unreadable", bucket=scan.bucket.name)
        return False

    async def _advance(self, scan: _Scan, passed_ms: int, epoch: int) -> bool:
        name, lifecycle = scan.bucket.name, scan.bucket.lifecycle
        async with throttled():
            rules = await self._cache.get(self._meta.read, name, lifecycle)
            if rules is None:
                return False
            step = await next_step(self._meta.read, name, rules, scan.cursor, passed_ms)
        batches = list(_batches(due.expiry for due in step.due))
        for batch in batches:
            progress = ScanStep(scan.began_ms, step.rows, step.cursor, step.locked) if batch is batches[-1] else None
            async with throttled(SLEEP_PER_COMMAND):
                command = Expire(name, lifecycle, tuple(batch), progress, epoch)
                await self._meta.commit(command)
        if step.cursor is None:
            _log.info("lifecycle_scan_done", bucket=name)
            return False
        scan.cursor = step.cursor
        return True


def _batches(expiries: Iterable[Expiry]) -> Iterator[list[Expiry]]:
    """The expiries of each command. There is at least one command, because it stores the cursor."""
    batch: list[Expiry] = []
    size = 0
    for expiry in expiries:
        if len(batch) == EXPIRIES or size > _COMMAND_BYTES:
            yield batch
            batch, size = [], 0
        batch.append(expiry)
        size += len(msgspec.msgpack.encode(expiry))
    yield batch
