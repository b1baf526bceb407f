"""Verifies the replicas of a disk alongside client work: for the scrub, after reads, and on request.

Rules:
* All three kinds of verification run in time slices (turns) of the disk's budget (`chunkd.budget`).
* After startup, the headers of chunk files are compared with the files' sizes, which finds truncated files.
* A corrupt replica goes to quarantine, where the steward finds it and has it replaced.
* Within `REVERIFY_AFTER_S`, reads cause at most one routine verification of each replica, and at most
  `limits.verified_after_read_max` in total. A restart forgets which replicas were verified.
* Any other read may cause a spot check (`api.core.data.read_notices`). Spot checks have a small budget of their own,
  and evict nothing from the page cache.

A verification reads past the page cache. A cache below the file system, such as that of a RAID controller or of ZFS,
may still serve the read.
"""

import math
import random
import time
from collections import Counter, OrderedDict, deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice, product
from pathlib import Path

import trio

from chunkd.protocol.messages import Verdict, VerifierStatus
from chunkd.store.scrub import STEP_WAIT_S_MAX, TURN_S, Scrub
from chunkd.store.seen_revisions import ChunkName
from chunkd.store.store import Store
from chunkd.threads import StoreThreads
from cluster.config import Config
from cluster.errors import Unavailable
from cluster.limits import MIB
from cluster.log import get_logger
from cluster.memory import memory_budget

PAUSE_FACTOR = 9.0
"""After each time slice spent verifying recently read replicas, pause for this multiple of the slice's duration. The
rate limit for background disk work is not enough, because it does not notice clients that read from the page cache."""

REVERIFY_AFTER_S = 86_400.0
"""After a read has caused a replica to be verified, more reads do not cause another routine verification for this
long (one day)."""

BATCH = 1000
"""Maximum number of recently read replicas that are verified in one time slice."""

SPOT_CHECK_BYTES_PER_S = 2 * MIB
SPOT_CHECK_BURST_BYTES = 128 * MIB
"""The budget of spot checks: the sustained rate, and how much of the unused budget is saved up. The budget covers the
reads of a person at a terminal, and is a small fraction of what a busy disk serves."""

SPOT_CHECK_BYTES_MIN = MIB
"""The amount of the budget that the spot check of a smaller replica uses, because each check may cost a seek."""

SPOT_CHECKS_WAITING_MAX = 128
"""Maximum number of replicas that wait for a spot check. The most recently read replicas are kept."""

SPOT_CHECKS_PER_REPLICA_MAX = 10
"""Maximum number of spot checks of one replica within `REVERIFY_AFTER_S`. Without it, a monitor that polls a cached
object would keep the drives of the other replicas awake."""

SPOT_CHECKED_REPLICAS_MAX = 1024
"""Maximum number of replicas whose spot checks are counted. Beyond that, the counts start over."""

TRUNCATION_CHECK_S = 10.0
"""Total disk time spent searching for truncated files after startup. The scrub covers the files that this search does
not reach."""

_log = get_logger("chunkd")


class Verifier:
    """Runs all routine verification of one disk. `scrub` is None until `run` has read the saved scrub position."""

    def __init__(self, store: Store, directory: Path, config: Config, threads: StoreThreads) -> None:
        self.scrub: Scrub | None = None
        self._store = store
        self._directory = directory
        self._scrub_s = config.timings.chunk_scrub_s
        self._after_read_max = memory_budget.verified_after_read_max(config.limits)
        self._threads = threads
        self._counts = VerifierStatus()
        self._queue: deque[ChunkName] = deque()
        # Replicas that are queued or being verified after a read, unless they were deleted meanwhile.
        self._waiting: set[ChunkName] = set()
        # When each replica was verified after a read, oldest first.
        self._verified_at: OrderedDict[ChunkName, float] = OrderedDict()
        self._queued = trio.Event()
        # Replicas that wait for a spot check, the most recently read last.
        self._spot_checks: OrderedDict[ChunkName, None] = OrderedDict()
        self._spot_check_queued = trio.Event()
        self._spot_check_counts = Counter[ChunkName]()
        self._counts_expire_at = -math.inf
        self._in_spot_check: set[ChunkName] = set()  # the replica being checked, unless it was deleted meanwhile

    async def run(self) -> None:
        """Scrub, and verify the replicas that were read, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._scrub_forever)
            nursery.start_soon(self._find_truncated_files)
            nursery.start_soon(self._verify_after_reads_forever)
            nursery.start_soon(self._spot_check_forever)

    def status(self) -> VerifierStatus:
        """Return the verification statistics since the daemon started."""
        self._counts.waiting = len(self._waiting) + len(self._spot_checks)
        if self.scrub is not None:
            self._counts.scrub_per_s = self.scrub.pace.measured_rate_per_s
            self._counts.scrub_late_s = max(0, int(self.scrub.pace.seconds_behind_schedule))
        return self._counts

    async def verify(self, names: Sequence[ChunkName]) -> list[Verdict]:
        """Verify replicas in the order of `names` for one time slice, but at least one replica. Return `good`, `bad` or
        `missing` for each replica that was verified. Raises Unavailable."""
        return (await self._threads.run_background(self._verify_for_one_time_slice, names))[0]

    def queue_recently_read_chunks(self, names: Iterable[ChunkName]) -> None:
        """Queue for routine verification the chunks that clients have read, from any disk, unless they were verified
        recently."""
        old = trio.current_time() - REVERIFY_AFTER_S
        while next(iter(self._verified_at.values()), old + 1) <= old:
            self._verified_at.popitem(last=False)
        for name in names:
            if name in self._waiting or name in self._verified_at:
                continue
            if len(self._queue) + len(self._verified_at) >= self._after_read_max:
                self._counts.skipped += 1
                continue
            self._queue.append(name)
            self._waiting.add(name)
            self._queued.set()

    def queue_spot_checks(self, names: Iterable[ChunkName]) -> None:
        """Queue chunks that clients have read for a spot check, unless they are waiting for a routine verification."""
        if trio.current_time() > self._counts_expire_at or len(self._spot_check_counts) > SPOT_CHECKED_REPLICAS_MAX:
            self._spot_check_counts.clear()
            self._counts_expire_at = trio.current_time() + REVERIFY_AFTER_S
        for name in names if self._after_read_max else ():
            if name not in self._waiting and self._spot_check_counts[name] < SPOT_CHECKS_PER_REPLICA_MAX:
                self._spot_checks[name] = None
                self._spot_checks.move_to_end(name)
                self._spot_check_queued.set()
                if len(self._spot_checks) > SPOT_CHECKS_WAITING_MAX:
                    self._spot_checks.popitem(last=False)

    def record_deleted_replicas(self, names: Iterable[ChunkName]) -> None:
        """Record that these replicas are being deleted, so that they are not reported as missing."""
        for name in names:
            self._waiting.discard(name)
            self._in_spot_check.discard(name)
            self._spot_checks.pop(name, None)

    async def _scrub_forever(self) -> None:
        self.scrub = scrub = await self._threads.read(Scrub, self._store, self._verify, self._directory, self._scrub_s)
        wait_s = min(STEP_WAIT_S_MAX, self._scrub_s / 4)
        while True:
            await trio.sleep(wait_s)
            # `wait_s` is 0 while the scrub is catching up with its schedule, and the scrub is not postponed during that
            # time.
            if wait_s and self._threads.budget.is_drive_asleep and scrub.postpone():
                wait_s = min(STEP_WAIT_S_MAX, self._scrub_s / 100)
                continue
            try:
                wait_s = await self._threads.run_background(scrub.step, self._threads.budget.has_background_transfers)
            except Unavailable as error:
                _log.warning("scrub_interrupted", reason=error.message)
                wait_s = STEP_WAIT_S_MAX

    async def _find_truncated_files(self) -> None:
        while self._store.is_loading:  # noqa: ASYNC110 - loading runs in a thread, which has no event to wait on
            await trio.sleep(1)
        names, left_s = (
            self._chunk_files(),
            TRUNCATION_CHECK_S if self._store.count > self._store.packs.table.count else 0,
        )
        try:
            while left_s > 0 and (took_s := await self._threads.run_background(self._check_file_sizes, names)):
                left_s -= took_s
                await trio.sleep(PAUSE_FACTOR * took_s)
        except Unavailable as error:
            _log.warning("verification_interrupted", reason=error.message)

    async def _verify_after_reads_forever(self) -> None:
        while True:
            await self._queued.wait()
            self._queued = trio.Event()
            while self._queue:
                try:
                    await trio.sleep(PAUSE_FACTOR * await self._verify_queued_replicas())
                except Unavailable as error:
                    _log.warning("verification_interrupted", reason=error.message)
                    await trio.sleep(STEP_WAIT_S_MAX)

    async def _verify_queued_replicas(self) -> float:
        """Verify queued replicas for one time slice, and return its duration. Raises Unavailable."""
        names = [*islice(self._queue, BATCH)]
        verdicts, took_s = await self._threads.run_background(self._verify_for_one_time_slice, names)
        for verdict in verdicts:
            name = self._queue.popleft()
            self._counts.after_read += 1
            if verdict != "missing":
                self._verified_at[name] = trio.current_time()
            elif name in self._waiting:
                self._store.record_missing_chunk(name)
            self._waiting.discard(name)
        return took_s

    async def _spot_check_forever(self) -> None:
        """Check the most recently read replica whenever the budget of spot checks allows it."""
        paid_until = -math.inf  # the time at which the budget has covered all checks so far
        while True:
            await self._spot_check_queued.wait()
            self._spot_check_queued = trio.Event()
            while self._spot_checks:
                name, _ = self._spot_checks.popitem()
                self._in_spot_check = {name}
                self._spot_check_counts[name] += 1
                try:
                    verdict, size, took_s = await self._threads.run_background(self._spot_check, name)
                except Unavailable as error:
                    _log.warning("verification_interrupted", reason=error.message)
                    await trio.sleep(STEP_WAIT_S_MAX)
                    continue
                self._counts.after_read += 1
                if verdict == "missing" and name in self._in_spot_check:
                    self._store.record_missing_chunk(name)
                now = trio.current_time()
                paid_until = max(paid_until, now - SPOT_CHECK_BURST_BYTES / SPOT_CHECK_BYTES_PER_S)
                paid_until += max(size, SPOT_CHECK_BYTES_MIN) / SPOT_CHECK_BYTES_PER_S
                await trio.sleep_until(max(paid_until, now + PAUSE_FACTOR * took_s))

    # ---- methods that run in the background thread

    def _spot_check(self, name: ChunkName) -> tuple[Verdict, int, float]:
        """Verify one replica, in the page cache if it is there. Return the result, the replica's size and the elapsed
        time."""
        began = time.monotonic()
        verdict = self._verify(name, use_cache=True)
        [file] = self._store.replica_files([name])
        return verdict, file.bytes if file else 0, time.monotonic() - began

    def _chunk_files(self) -> Iterator[ChunkName]:
        """Yield the names of all chunk files, visiting the folders in random order so that each start covers different
        files."""
        for space, first in product(self._store.spaces(), random.sample(range(256), 256)):
            after = bytes([first])
            while ids := self._store.list_file_page(space, after, BATCH, first):
                yield from ((space, chunk_id) for chunk_id in ids)
                after = ids[-1]

    def _check_file_sizes(self, names: Iterator[ChunkName]) -> float | None:
        """Check files for truncation or header damage for one time slice. Return its duration, or None after the last
        file."""
        began = time.monotonic()
        for name in names:
            if self._store.has_bad_header_or_size(name):
                self._verify(name)
            if (took_s := time.monotonic() - began) >= TURN_S:
                return took_s
        return None

    def _verify_for_one_time_slice(self, names: Sequence[ChunkName]) -> tuple[list[Verdict], float]:
        """Verify replicas until one time slice has passed, and return the result for each and the elapsed time."""
        began = time.monotonic()
        verdicts: list[Verdict] = []
        for name in names:
            verdicts.append(self._verify(name))
            if time.monotonic() >= began + TURN_S:
                break
        return verdicts, time.monotonic() - began

    def _verify(self, name: ChunkName, *, use_cache: bool = False) -> Verdict:
        """Verify one replica, update the statistics, and return `good`, `bad` or `missing`. Raises Unavailable
        (Loading, Overloaded)."""
        errors = self._store.health.errors
        try:
            verdict = self._store.verify_and_quarantine(name, use_cache=use_cache)
        except Unavailable as error:
            if error.code in ("Loading", "Overloaded"):
                raise
            verdict = "bad"  # the replica is corrupt, but could not be moved to quarantine
        self._counts.verified += verdict != "missing"
        # An unchanged error count means that the replica was already quarantined.
        if verdict == "bad" and self._store.health.errors > errors:
            self._counts.corrupt += 1
            _log.warning("corruption_found", chunk=name[1].hex(), space=name[0])
        return verdict
