"""Creates missing replicas and fragments, and adds existing ones to the metadata where their rows lack them.

A replica is copied from daemon to daemon; `api.steward.repair.replica_plan` chooses the disk. A found or new replica
counts only once the daemon has acknowledged it at the current revision. That acknowledgement is committed like a
writer's late acknowledgement.

The source is chosen by the chunk's id, so all nodes share the work. After an error the next source is tried, unless the
target caused the error.

A fragment that some disk has is copied like a replica. A fragment that no disk has is decoded in this process
(`api.steward.repair.decoding`).

The daemons keep this work within the budgets of their disks, so this module never pauses. It only limits the calls that
wait at each disk, and the memory for decoding.
"""

import math
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import batched
from typing import Literal

import trio

from api.core.data.chunk_rows import IDS_PER_QUERY_MAX, ChunkKey
from api.core.data.coding.fragments import Fragment
from api.core.data.space import disks_in_use
from api.runtime.workers.throttle import BandwidthLimiter
from api.runtime.workers.worker import record_step_progress
from api.steward.repair.decoding import decode_fragments
from api.steward.repair.located import LocatedChunk, LocatedFile
from api.steward.repair.rebuild import rebuild_chunk
from api.steward.repair.replica_plan import ChunkPlan, DiskSet
from api.steward.repair.stripe_plan import plan_chunk_repair
from chunkd.protocol.client import ChunkClient
from chunkd.protocol.messages import BATCH_BYTES_MAX, BATCH_CHUNKS_MAX
from cluster.errors import Corrupt, TrilithError
from cluster.limits import CHUNK_BYTES, KIB, MIB, Timings
from cluster.log import get_logger
from cluster.memory import memory_budget
from cluster.tasks import open_first_error_nursery
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.chunks import Ack, AddHolders, StoredChunk
from metaraft.protocol.queries.chunks import GetSpace, ListedChunk

CALLS_PER_DISK = 4
"""Maximum number of concurrent repair calls that read from one disk. The same limit applies separately to calls that
write to it."""

BATCHED_BYTES_MAX = 256 * KIB
"""Chunks up to this size are copied in batches, which take one call and one sync."""

DECODED_MIN, DECODED_MAX = 4, 32
"""Bounds on the number of stripes that are decoded concurrently, which is one per two disks. In addition, twice as many
stripes of up to `SMALL_STRIPE_BYTES` are decoded."""

SMALL_STRIPE_BYTES = 2 * MIB

COMMIT_INTERVAL_S = 1.0
"""How often repair commits its new files to the metadata, and takes a newer revision for later calls. A disk's
acknowledgement of a file becomes invalid once the garbage collection horizon has passed its revision, which takes three
minutes while a disk is nearly full (`timings.horizon_full_s`)."""

OVERLOADED_RETRIES = 2
"""How many times a copy is retried after an overloaded daemon has refused it."""

_TRANSIENT_ERROR_CODES = ("NotConnected", "Overloaded", "ShuttingDown")
"""The error codes with which a copy between two chunk daemons fails immediately, and which the source daemon may have
caused."""

_TARGET_ERROR_CODES = ("DiskFull", "DiskFailed", "DiskReadOnly", "WrongDisk")
"""The error codes of a copy that only the target daemon raises."""

type CopyFailure = Literal["source failed", "target failed", "either failed"]
"""Which daemon caused a copy to fail. `either failed` is a stall or a lost connection, which does not show which daemon
caused it."""

type NewHolders = dict[ChunkKey, set[bytes]]
"""The disks that have newly received each replicated chunk and each fragment."""


@dataclass(frozen=True, slots=True)
class CopyTask:
    """A task to create `count` new replicas of a chunk, copied from any of `sources` to the first of `targets` that
    accept them."""

    chunk: ListedChunk
    sources: frozenset[bytes]
    targets: tuple[bytes, ...]
    count: int

    def ordered_sources(self) -> list[bytes]:
        """Return the source disks of the copy in the order in which to try them. Each source comes first for an equal
        share of the chunks, which spreads the reads."""
        sources = sorted(self.sources)
        first = int.from_bytes(self.chunk.chunk_id) % max(1, len(sources))
        return sources[first:] + sources[:first]


@dataclass(frozen=True, slots=True)
class DecodeTask:
    """A task to recreate fragments by decoding the rest of their stripe. `targets` maps each fragment's index to the
    disks that should store it."""

    stripe: LocatedChunk
    targets: Mapping[int, Sequence[bytes]]


@dataclass(slots=True)
class _RepairFailures:
    """The failures during one repair run, remembered so that the repair of its other chunks avoids the same disks.

    Copies skip the failed `targets` and the failed (source, target) `pairs`. Decoding skips the `sources` that did not
    respond.
    """

    targets: set[bytes] = field(default_factory=set)
    sources: set[bytes] = field(default_factory=set)
    pairs: set[tuple[bytes, bytes]] = field(default_factory=set)

    def next_source(self, sources: Iterable[bytes], target: bytes) -> bytes | None:
        """Return the best source disk to try for a copy to this target disk, or None. A source that was involved in a
        failure is tried last."""
        if target in self.targets:
            return None
        suspect = {source for source, _ in self.pairs}
        left = [source for source in sources if (source, target) not in self.pairs]
        return min(left, key=suspect.__contains__, default=None)

    def record_failure(self, outcome: CopyFailure, task: CopyTask, source: bytes, target: bytes) -> None:
        """Record a failed copy between two disks. The target disk also counts as failed if a chunk has several source
        disks and the copies from all of them have failed."""
        if outcome == "either failed":
            self.pairs.add((source, target))
        with_all = len(task.sources) > 1 and all((each, target) in self.pairs for each in task.sources)
        if outcome == "target failed" or with_all:
            self.targets.add(target)


type OnMade = Callable[[Sequence[int]], Awaitable[object]]
"""A callback that receives the sizes of new files after their commit. It is called at least once every
`COMMIT_INTERVAL_S`."""


@dataclass(slots=True)
class _PendingReplicaCopy:
    """One replica to create, with the `sources` that are left to try for its `target`. The copies of one task share the
    iterator of remaining `targets`."""

    task: CopyTask
    targets: Iterator[bytes]
    target: bytes = b""
    sources: list[bytes] = field(default_factory=list)
    retries: int = OVERLOADED_RETRIES

    def next_source_and_target(self, failures: _RepairFailures) -> tuple[bytes, bytes] | None:
        """Return the (source, target) to try next, or None if none is left."""
        while (source := failures.next_source(self.sources, self.target)) is None:
            self.target, self.sources = next(self.targets, b""), self.task.ordered_sources()
            if not self.target:
                return None
        return source, self.target


@dataclass(slots=True)
class _RepairRun:
    """The state of one call of `Repair.create_files`. `seen` is the metadata revision to send with the next calls to
    chunk daemons, and `acks` has their acknowledgements of new files that are not committed to the metadata yet."""

    disks: Mapping[bytes, ChunkClient]
    seen: int
    failures: _RepairFailures = field(default_factory=_RepairFailures)
    acks: list[tuple[ListedChunk, Ack]] = field(default_factory=list)
    ended: trio.Event = field(default_factory=trio.Event)


_log = get_logger("repair")


class Repair:
    """Creates replicas and fragments on the daemons that respond. `pace` limits the rate to `bytes_per_s`, unless that
    is None. A decoded stripe counts with the size of its chunk."""

    def __init__(self, meta: Metadata, timings: Timings, bytes_per_s: float | None = None) -> None:
        self._meta = MetaCalls(meta, timings)
        self._bytes_per_s = bytes_per_s
        self.pace = BandwidthLimiter()
        self._timings = timings
        self._disks_version = 0
        self._reading = defaultdict[bytes, trio.Semaphore](lambda: trio.Semaphore(CALLS_PER_DISK))
        self._writing = defaultdict[bytes, trio.Semaphore](lambda: trio.Semaphore(CALLS_PER_DISK))
        # Small fragments may have more calls, because the puts that wait at a disk share their syncs.
        self._writing_small = defaultdict[bytes, trio.Semaphore](lambda: trio.Semaphore(2 * CALLS_PER_DISK))
        self._small_stripes = trio.CapacityLimiter(DECODED_MIN)
        self._large_stripes = trio.CapacityLimiter(DECODED_MIN)

    async def register_unlisted_files(
        self, unknown: Sequence[tuple[LocatedFile, set[bytes]]], disks: Iterable[ChunkClient]
    ) -> int:
        """Register replicas and fragments that were found on disks which their metadata rows do not list, and return
        how many were added.

        Each file is first renewed on its disk, which protects it from garbage collection like a new write. The disk is
        then added to the row and to the `LocatedFile`.
        """
        if not any(there for _, there in unknown):
            return 0
        space = (await self._meta.read(GetSpace())).space
        registered = {disk.disk_id for disk in disks_in_use(space)}
        added: NewHolders = {}
        for disk in [disk for disk in disks if disk.disk_id in registered]:
            mine = [one.file for one, there in unknown if disk.disk_id in there]
            if not mine:
                continue
            try:
                renewed = await disk.renew(
                    [file.chunk_id for file in mine], space.revision, deadline=self._meta.deadline()
                )
            except TrilithError as error:
                _log.warning("renew_failed", node=disk.name, code=error.code, reason=error.message)
                continue
            for file, good in zip(mine, renewed, strict=True):
                if good:
                    added.setdefault(file.row_id, set()).add(disk.disk_id)
        renewed_files = (
            (one.file, disk_id) for one, _ in unknown for disk_id in sorted(added.get(one.file.row_id, ()))
        )
        await self._commit_new_replica_locations(
            [(file, Ack(disk_id, space.revision)) for file, disk_id in renewed_files]
        )
        for one, _ in unknown:
            one.add_disks(added.get(one.file.row_id, ()), made=False)
        return sum(map(len, added.values()))

    async def restore(
        self,
        under_replicated: Sequence[LocatedChunk],
        disks: Iterable[ChunkClient],
        absent: frozenset[bytes] = frozenset(),
        nearly_full: frozenset[bytes] = frozenset(),
    ) -> int:
        """Plan and create the replicas and fragments that these chunks lack, and return their number. Files on `absent`
        disks do not count."""
        if not under_replicated:
            return 0
        by_id = {disk.disk_id: disk for disk in disks}
        space = (await self._meta.read(GetSpace())).space
        used = replace(DiskSet.of(space.disks, 0, math.inf), absent=absent)
        plans = [(one, plan_chunk_repair(one, used, by_id.keys(), nearly_full)) for one in under_replicated]
        return await self.execute_plans([(one, plan) for one, plan in plans if plan.lacking], by_id)

    async def execute_plans(
        self,
        plans: Sequence[tuple[LocatedChunk, ChunkPlan]],
        disks: Mapping[bytes, ChunkClient],
        on_made: OnMade | None = None,
    ) -> int:
        """Create the replicas and fragments that the plans require, record them in each `LocatedChunk`, and return
        their number."""
        tasks: list[CopyTask | DecodeTask] = []
        for one, plan in plans:
            decoded = {}
            for index, (found, wanted) in enumerate(zip(one.files, plan.files, strict=True)):
                if wanted.missing and (sources := frozenset(found.confirmed & disks.keys())):
                    tasks.append(CopyTask(found.file, sources, wanted.targets, wanted.missing))
                elif wanted.missing and wanted.lacking and one.chunk.fragments:
                    decoded[index] = wanted.targets
            if decoded and one.confirmed_redundancy().state != "lost":
                tasks.append(DecodeTask(one, decoded))
        return _record_new_files(await self.create_files(tasks, disks, on_made), (one for one, _ in plans))

    async def salvage_lost_chunk(
        self, lost: LocatedChunk, disks: Sequence[ChunkClient], on_made: OnMade | None = None
    ) -> int:
        """Recover an otherwise lost chunk from the valid blocks of its corrupt files. Record the new files in `lost`,
        and return their number."""
        if not lost.chunk.fragments:
            disk_id = await rebuild_chunk(self._meta.client, lost.chunk, disks, self._timings)
            return _record_new_files({} if disk_id is None else {lost.chunk.row_id: {disk_id}}, [lost])
        by_id = {disk.disk_id: disk for disk in disks}
        targets = {
            index: [disk_id for disk_id in one.file.holders if disk_id in by_id]
            for index, one in enumerate(lost.files)
            if not one.there
        }
        return _record_new_files(await self.create_files([DecodeTask(lost, targets)], by_id, on_made), [lost])

    async def create_files(
        self, tasks: Sequence[CopyTask | DecodeTask], disks: Mapping[bytes, ChunkClient], on_made: OnMade | None = None
    ) -> NewHolders:
        """Run copy and decode tasks, and commit the new files to the metadata as they are created.

        Raises the errors of the metadata client and of `on_made`.
        """
        made: NewHolders = {}
        if not tasks:
            return made
        useful = min(max(DECODED_MIN, len(disks) // 2), DECODED_MAX)
        self._large_stripes.total_tokens = memory_budget.count_fitting_in_budget(
            3 * (CHUNK_BYTES + 2 * SMALL_STRIPE_BYTES), useful
        )
        self._small_stripes.total_tokens = 2 * self._large_stripes.total_tokens
        run = _RepairRun(disks, await self._read_current_revision())
        async with open_first_error_nursery() as nursery:
            nursery.start_soon(self._run_tasks, tasks, run)
            while run.acks or not run.ended.is_set():
                with trio.move_on_after(COMMIT_INTERVAL_S):
                    await run.ended.wait()
                acks, run.acks = run.acks, []
                await self._commit_new_replica_locations(acks)
                if acks:  # an early garbage collection makes the metadata ignore the acknowledgements before it
                    horizon = (await self._meta.read(GetSpace())).space.horizon
                    acks = [(file, ack) for file, ack in acks if ack.seen >= horizon]
                for file, ack in acks:
                    made.setdefault(file.row_id, set()).add(ack.disk_id)
                if on_made is not None:
                    await on_made([file.size for file, _ in acks])
                if not run.ended.is_set():
                    await self._refresh_revision(run)
        return made

    async def _refresh_revision(self, run: _RepairRun) -> None:
        run.seen = await self._read_current_revision()

    async def _read_current_revision(self) -> int:
        found = await self._meta.read(GetSpace(self._disks_version))
        self._disks_version = found.disks_version
        return found.space.revision

    async def _run_tasks(self, tasks: Sequence[CopyTask | DecodeTask], run: _RepairRun) -> None:
        copies: list[_PendingReplicaCopy] = []
        async with open_first_error_nursery() as nursery:
            for task in tasks:
                if isinstance(task, DecodeTask):
                    nursery.start_soon(self._decode_and_store_fragments, task, run)
                else:
                    targets = iter(task.targets)
                    copies += (_PendingReplicaCopy(task, targets) for _ in range(task.count))
            self._start_copies(copies, run, nursery)
        run.ended.set()

    def _start_copies(self, copies: Iterable[_PendingReplicaCopy], run: _RepairRun, nursery: trio.Nursery) -> None:
        routes = defaultdict[tuple[bytes, bytes], list[_PendingReplicaCopy]](list)
        for copy in copies:
            if route := copy.next_source_and_target(run.failures):
                routes[route].append(copy)
        for route, some in routes.items():
            for batch in _split_into_batches(some):
                nursery.start_soon(self._copy_when_disks_free, batch, route, run, nursery)

    async def _copy_when_disks_free(
        self, batch: Sequence[_PendingReplicaCopy], route: tuple[bytes, bytes], run: _RepairRun, nursery: trio.Nursery
    ) -> None:
        """Copy a batch as soon as both disks allow another call, and retry the failed copies with other sources or
        targets."""
        source, target = route
        async with self._writing[target], self._reading[source]:
            # An earlier batch between the same source and target disks may have failed while this batch waited.
            if run.failures.next_source([source], target):
                batch = await self._copy_batch(batch, run.disks[source], run.disks[target], run)
        self._start_copies(batch, run, nursery)

    async def _copy_batch(
        self, batch: Sequence[_PendingReplicaCopy], source: ChunkClient, target: ChunkClient, run: _RepairRun
    ) -> list[_PendingReplicaCopy]:
        """Copy chunks between two daemons, and return the copies that failed. A corrupt source replica is
        quarantined."""
        for copy in batch:
            await self._wait_for_rate_limit(copy.task.chunk.size)
        ack, failed, logged = Ack(target.disk_id, run.seen), [], set()
        chunk_ids = [copy.task.chunk.chunk_id for copy in batch]
        errors = await target.copy_many(chunk_ids, source, ack.seen, deadline=self._daemon_call_deadline())
        run.acks += [(copy.task.chunk, ack) for copy, error in zip(batch, errors, strict=True) if error is None]
        deadline = self._daemon_call_deadline()
        for copy, chunk_id, error in zip(batch, chunk_ids, errors, strict=True):
            if error is None:
                continue
            if _is_source_replica_error(error) or error.code not in logged:
                names = {"chunk": chunk_id.hex(), "source": source.name, "node": target.name}
                _log.warning("replica_not_made", code=error.code, reason=error.message, **names)
                logged.add(error.code)
            if _is_source_replica_error(error):
                with suppress(TrilithError):
                    await source.report_corrupt_replica(chunk_id, deadline=deadline)
            run.failures.record_failure(
                _classify_copy_failure(error, target), copy.task, source.disk_id, target.disk_id
            )
            copy.sources.remove(source.disk_id)
            if error.code == "Overloaded" and copy.retries:
                copy.retries -= 1
                copy.sources.append(source.disk_id)
            failed.append(copy)
        return failed

    async def _decode_and_store_fragments(self, task: DecodeTask, run: _RepairRun) -> None:
        """Recreate the fragments of a task by decoding their stripe, and store them on their target disks."""
        stripe, failures = task.stripe.chunk, run.failures
        async with self._small_stripes if stripe.size <= SMALL_STRIPE_BYTES else self._large_stripes:
            if all(failures.targets.issuperset(targets) for targets in task.targets.values()):
                return
            await self._wait_for_rate_limit(stripe.size)
            fragments = await decode_fragments(task.stripe, run.disks, self._timings, failures.sources, task.targets)
            for index, fragment in fragments.items():
                for target in [disk_id for disk_id in task.targets[index] if disk_id not in failures.targets]:
                    async with (self._writing_small if stripe.size <= SMALL_STRIPE_BYTES else self._writing)[target]:
                        await self._put_fragment(stripe.fragments[index], fragment, run.disks[target], run)

    async def _put_fragment(self, file: ListedChunk, fragment: Fragment, node: ChunkClient, run: _RepairRun) -> None:
        data, seen, deadline = b"".join((fragment.blocks, fragment.tail)), run.seen, self._daemon_call_deadline()
        try:
            await node.put(
                file.chunk_id, fragment.hashes, data, seen=seen, deadline=deadline, cached=False, background=True
            )
        except TrilithError as error:
            names = {"chunk": file.chunk_id.hex(), "node": node.name}
            _log.warning("fragment_not_made", code=error.code, reason=error.message, **names)
            if error.code != "Overloaded":
                run.failures.targets.add(node.disk_id)
        else:
            run.acks.append((file, Ack(node.disk_id, seen)))

    async def verify(self, chunk: ListedChunk, disks: Iterable[ChunkClient]) -> bool:
        """Verify the chunk's replica on the first of `disks` that responds, and return whether it is intact. A corrupt
        replica is quarantined."""
        for disk in disks:
            async with self._reading[disk.disk_id]:
                await self._wait_for_rate_limit(chunk.size)
                with suppress(TrilithError):
                    return (
                        await disk.report_corrupt_replica(
                            chunk.chunk_id, deadline=self._daemon_call_deadline(), background=True
                        )
                        == "good"
                    )
        return False

    async def _wait_for_rate_limit(self, size: int) -> None:
        """Wait until `repair_bytes_per_s` allows `size` bytes. A decoded stripe counts with the size of its chunk."""
        record_step_progress()
        if self._bytes_per_s is not None:
            await self.pace.wait(size, self._bytes_per_s)

    def _daemon_call_deadline(self) -> float:
        return trio.current_time() + self._timings.request_deadline_s

    async def _commit_new_replica_locations(self, acks: Iterable[tuple[ListedChunk, Ack]]) -> None:
        by_file = defaultdict[ListedChunk, list[Ack]](list)
        for file, ack in acks:
            by_file[file].append(ack)
        for scheme in dict.fromkeys(file.scheme for file in by_file):
            files = (file for file in by_file if file.scheme == scheme)
            stored = [StoredChunk(file.chunk_id, file.size, tuple(by_file[file])) for file in files]
            for batch in batched(stored, IDS_PER_QUERY_MAX, strict=False):
                await self._meta.commit(AddHolders(scheme, batch))


def _split_into_batches(copies: Iterable[_PendingReplicaCopy]) -> Iterator[list[_PendingReplicaCopy]]:
    """Split the copies that have the same source and target into batches of one call each."""
    batch, batch_bytes = list[_PendingReplicaCopy](), 0
    for copy in copies:
        if (size := copy.task.chunk.size) > BATCHED_BYTES_MAX:
            yield [copy]
            continue
        if len(batch) == BATCH_CHUNKS_MAX or batch_bytes + size > BATCH_BYTES_MAX:
            yield batch
            batch, batch_bytes = [], 0
        batch.append(copy)
        batch_bytes += size
    if batch:
        yield batch


def _is_source_replica_error(error: TrilithError) -> bool:
    """Return whether the error of a copy means that the source's replica is corrupt or missing."""
    return isinstance(error, Corrupt) or error.code == "NoSuchChunk"


def _classify_copy_failure(error: TrilithError, target: ChunkClient) -> CopyFailure:
    if _is_source_replica_error(error):
        return "source failed"
    if error.code in _TARGET_ERROR_CODES or not target.connected:
        return "target failed"
    return "source failed" if error.code in _TRANSIENT_ERROR_CODES else "either failed"


def _record_new_files(made: NewHolders, located: Iterable[LocatedChunk]) -> int:
    """Record new files in the located chunks that they belong to, and return their number."""
    for one in located:
        for found in one.files:
            found.add_disks(made.get(found.file.row_id, ()), made=True)
    return sum(map(len, made.values()))
