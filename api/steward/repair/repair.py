"""Makes missing replicas and fragments, and adds existing ones to the metadata where their rows lack them.

A replica is copied from daemon to daemon; `api.steward.repair.replica_plan` chooses the disk. A found or new replica
counts only once the daemon has acknowledged it under the present revision. That acknowledgement is committed like a
writer's late acknowledgement.

The chunk's id chooses the source, so all nodes share the work. After an error the next source is tried, unless the
error is the target's own.

A fragment that a disk has is copied like a replica. One that no disk has is decoded in this process
(`api.steward.repair.decoding`), under the same limits as a copy of the whole chunk.
"""

import math
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import batched
from typing import Literal

import trio

from api.data.chunk_rows import QUERIED_MAX, Place
from api.data.space import disks_in_use
from api.steward.repair.decoding import decode_fragments
from api.steward.repair.located import Located, LocatedFile
from api.steward.repair.rebuild import rebuild
from api.steward.repair.replica_plan import ChunkPlan, DiskSet
from api.steward.repair.stripe_plan import plan_chunk
from api.workers.throttle import Pace
from chunkd.protocol.client import ChunkClient
from cluster.errors import Corrupt, TrilithError
from cluster.limits import MIB, Timings
from cluster.log import get_logger
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.chunks import Ack, AddHolders, StoredChunk
from metaraft.protocol.queries.chunks import GetSpace, ListedChunk

LARGE_AT_ONCE = 4
"""Large chunks that are copied at the same time (chosen). The limit leaves capacity for clients."""

SMALL_AT_ONCE = 16
"""The same limit for chunks of up to `SMALL_BYTES` (chosen).

Small copies mostly wait, and a disk syncs several of them together.
"""

SMALL_BYTES = MIB

REST_PER_COPY = 1.0
"""Pause after a copy, in multiples of its duration (chosen): copies slow down when clients load the disks."""

CHUNKS_PER_REVISION = 50
"""Chunks copied under one revision (chosen): 400 MiB take some seconds. An acknowledgement is void once the horizon has
passed its revision, which takes three minutes while a disk is nearly full (`timings.horizon_full_s`)."""

_TRANSIENT = ("NotConnected", "Overloaded", "ShuttingDown")
"""Errors that end a copy at once, and that the source may have caused."""

_OF_TARGET = ("DiskFull", "DiskFailed", "DiskReadOnly", "WrongDisk")
"""Errors of a copy that only its target raises."""

type Outcome = Literal["made", "source failed", "target failed", "either failed"]
"""`either failed` is a stall or a lost connection. Such an error does not show which daemon caused it."""

type Made = dict[Place, set[bytes]]
"""The new holders of each replicated chunk and of each fragment."""


@dataclass(frozen=True, slots=True)
class CopyTask:
    """Replicas to make: `count` new ones on the first of `targets` that take one, from any of `sources`."""

    chunk: ListedChunk
    sources: frozenset[bytes]
    targets: tuple[bytes, ...]
    count: int

    def ordered_sources(self) -> list[bytes]:
        """The sources in the order to try: each is the first for an equal share of the chunks."""
        sources = sorted(self.sources)
        first = int.from_bytes(self.chunk.chunk_id) % max(1, len(sources))
        return sources[first:] + sources[:first]


@dataclass(frozen=True, slots=True)
class DecodeTask:
    """Fragments to make from the others of their stripe. `targets` has the disks for each of them, by index."""

    stripe: Located
    targets: Mapping[int, Sequence[bytes]]


@dataclass(slots=True)
class _Failures:
    """Failed `targets`, and failed `pairs` of source and target. The other chunks of the same call skip them, and
    decode without the `sources` that did not respond."""

    targets: set[bytes] = field(default_factory=set)
    sources: set[bytes] = field(default_factory=set)
    pairs: set[tuple[bytes, bytes]] = field(default_factory=set)

    def next_source(self, sources: Iterable[bytes], target: bytes) -> bytes | None:
        """The first source that is worth a try; one that was part of a failure comes last."""
        if target in self.targets:
            return None
        suspect = {source for source, _ in self.pairs}
        left = [source for source in sources if (source, target) not in self.pairs]
        return min(left, key=suspect.__contains__, default=None)

    def note(self, outcome: Outcome, task: CopyTask, source: bytes, target: bytes) -> None:
        """Record the outcome of a copy. A target also counts as failed if copies from all of several sources failed."""
        if outcome == "either failed":
            self.pairs.add((source, target))
        with_all = len(task.sources) > 1 and all((each, target) in self.pairs for each in task.sources)
        if outcome == "target failed" or with_all:
            self.targets.add(target)


type OnMade = Callable[[Sequence[int]], Awaitable[object]]
"""Called with the sizes of new replicas."""

_log = get_logger("repair")


class Repair:
    """Works on the daemons that respond."""

    def __init__(
        self, meta: Metadata, timings: Timings, bytes_per_s: float = math.inf, on_made: OnMade | None = None
    ) -> None:
        self._meta = MetaCalls(meta, timings)
        self._on_made = on_made
        self._bytes_per_s = bytes_per_s
        self._pace = Pace()
        self._timings = timings
        self._small = trio.CapacityLimiter(SMALL_AT_ONCE)
        self._large = trio.CapacityLimiter(LARGE_AT_ONCE)

    async def report(self, unknown: Sequence[tuple[LocatedFile, set[bytes]]], disks: Iterable[ChunkClient]) -> int:
        """Renew the files on disks that their rows do not name, and add these disks to the rows and to the
        `LocatedFile`. Returns how many were added."""
        if not any(there for _, there in unknown):
            return 0
        space = (await self._meta.read(GetSpace())).space
        registered = {disk.disk_id for disk in disks_in_use(space)}
        added: Made = {}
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
                    added.setdefault(file.place, set()).add(disk.disk_id)
        await self._add(added, {one.file.place: one.file for one, _ in unknown}, space.revision)
        for one, _ in unknown:
            one.add(added.get(one.file.place, ()), made=False)
        return sum(map(len, added.values()))

    async def restore(self, short: Sequence[Located], disks: Iterable[ChunkClient]) -> int:
        """Make the files that chunks lack, as `carry_out` does. No disk counts as absent or as full."""
        if not short:
            return 0
        by_id = {disk.disk_id: disk for disk in disks}
        space = (await self._meta.read(GetSpace())).space
        used = DiskSet.of(space.disks, 0, math.inf)
        plans = [(one, plan_chunk(one, used, by_id.keys())) for one in short]
        return await self.carry_out([(one, plan) for one, plan in plans if plan.lacking], by_id)

    async def carry_out(self, plans: Sequence[tuple[Located, ChunkPlan]], disks: Mapping[bytes, ChunkClient]) -> int:
        """Make the files that the plans ask for, and record them in each `Located`. Returns their number."""
        tasks: list[CopyTask | DecodeTask] = []
        for one, plan in plans:
            decoded = {}
            for index, (found, wanted) in enumerate(zip(one.files, plan.files, strict=True)):
                if wanted.missing and (sources := frozenset(found.confirmed & disks.keys())):
                    tasks.append(CopyTask(found.file, sources, wanted.targets, wanted.missing))
                elif wanted.missing and wanted.lacking and one.chunk.fragments:
                    decoded[index] = wanted.targets
            if decoded and one.confirmed().state != "lost":
                tasks.append(DecodeTask(one, decoded))
        return _record(await self.make(tasks, disks), (one for one, _ in plans))

    async def salvage(self, lost: Located, disks: Sequence[ChunkClient]) -> int:
        """Store a chunk again that is lost unless the valid blocks of its corrupt files count, and record the new files
        in `lost`. Returns their number."""
        if not lost.chunk.fragments:
            disk_id = await rebuild(self._meta.client, lost.chunk, disks, self._timings)
            return _record({} if disk_id is None else {lost.chunk.place: {disk_id}}, [lost])
        by_id = {disk.disk_id: disk for disk in disks}
        targets = {
            index: [disk_id for disk_id in one.file.holders if disk_id in by_id]
            for index, one in enumerate(lost.files)
            if not one.there
        }
        return _record(await self.make([DecodeTask(lost, targets)], by_id), [lost])

    async def make(self, tasks: Iterable[CopyTask | DecodeTask], disks: Mapping[bytes, ChunkClient]) -> Made:
        """Make files, and add them to the metadata, a batch at a time."""
        made: Made = {}
        failures = _Failures()
        for batch in batched(tasks, CHUNKS_PER_REVISION, strict=False):
            space = (await self._meta.read(GetSpace())).space
            chunks = (task.chunk if isinstance(task, CopyTask) else task.stripe.chunk for task in batch)
            files = {file.place: file for chunk in chunks for file in chunk.files}
            new = await self._make(batch, disks, space.revision, failures)
            await self._add(new, files, space.revision)
            made |= new
            if self._on_made is not None:
                await self._on_made([files[place].size for place, disk_ids in new.items() for _ in disk_ids])
        return made

    async def _make(
        self, tasks: Sequence[CopyTask | DecodeTask], disks: Mapping[bytes, ChunkClient], seen: int, failures: _Failures
    ) -> Made:
        """Make files under the revision `seen`, on disks that have not failed."""
        made: Made = {}

        async def make_one(task: CopyTask, targets: Iterator[bytes]) -> None:
            """Make one replica, on the first target that accepts it. The calls for one chunk share the iterator."""
            for target in targets:
                sources = task.ordered_sources()
                while sources:
                    async with self._slot(task.chunk.size):
                        if (source := failures.next_source(sources, target)) is None:
                            break
                        sources.remove(source)
                        await self._pace.wait(task.chunk.size, self._bytes_per_s)
                        began = trio.current_time()
                        outcome = await self._copy(task.chunk.chunk_id, disks[source], disks[target], seen)
                        failures.note(outcome, task, source, target)
                        if outcome != "either failed":  # the time of a stall is no measure of load
                            await trio.sleep(REST_PER_COPY * (trio.current_time() - began))
                    if outcome == "made":
                        made.setdefault(task.chunk.place, set()).add(target)
                        return

        async with trio.open_nursery() as nursery:
            for task in tasks:
                if isinstance(task, DecodeTask):
                    nursery.start_soon(self._decode, task, disks, seen, failures, made)
                    continue
                targets = iter(task.targets)
                for _ in range(task.count):
                    nursery.start_soon(make_one, task, targets)
        return made

    async def _decode(
        self, task: DecodeTask, disks: Mapping[bytes, ChunkClient], seen: int, failures: _Failures, made: Made
    ) -> None:
        """Decode fragments, store them, and add them to `made`."""
        stripe = task.stripe.chunk
        async with self._slot(stripe.size):
            if all(failures.targets.issuperset(targets) for targets in task.targets.values()):
                return
            await self._pace.wait(stripe.size, self._bytes_per_s)
            began = trio.current_time()
            fragments = await decode_fragments(task.stripe, disks, self._timings, failures.sources, task.targets)
            for index, fragment in fragments.items():
                file, data = stripe.fragments[index], b"".join((fragment.blocks, fragment.tail))
                for target in [disk_id for disk_id in task.targets[index] if disk_id not in failures.targets]:
                    deadline, node = trio.current_time() + self._timings.request_deadline_s, disks[target]
                    try:
                        await node.put(file.chunk_id, fragment.hashes, data, seen=seen, deadline=deadline, cached=False)
                    except TrilithError as error:
                        names = {"chunk": file.chunk_id.hex(), "node": node.name}
                        _log.warning("fragment_not_made", code=error.code, reason=error.message, **names)
                        failures.targets.add(target)
                    else:
                        made.setdefault(file.place, set()).add(target)
            took_s = trio.current_time() - began
            await trio.sleep(REST_PER_COPY * took_s if took_s < self._timings.request_deadline_s else 0)

    async def verify(self, chunk: ListedChunk, disks: Iterable[ChunkClient]) -> bool:
        """Whether the first of the replicas that can be verified is good. A corrupt one goes to quarantine."""
        for disk in disks:
            async with self._slot(chunk.size):
                await self._pace.wait(chunk.size, self._bytes_per_s)
                with suppress(TrilithError):
                    deadline = trio.current_time() + self._timings.request_deadline_s
                    return await disk.report(chunk.chunk_id, deadline=deadline) == "good"
        return False

    def _slot(self, size: int) -> trio.CapacityLimiter:
        """The limiter for copies of chunks of this size."""
        return self._small if size <= SMALL_BYTES else self._large

    async def _copy(self, chunk_id: bytes, source: ChunkClient, target: ChunkClient, seen: int) -> Outcome:
        """Copy a chunk between two daemons. A corrupt source goes to quarantine."""
        deadline = trio.current_time() + self._timings.request_deadline_s
        try:
            await target.copy_from(chunk_id, source, seen, deadline=deadline)
        except TrilithError as error:
            names = {"chunk": chunk_id.hex(), "source": source.name, "node": target.name}
            _log.warning("replica_not_made", code=error.code, reason=error.message, **names)
            if isinstance(error, Corrupt) or error.code == "NoSuchChunk":
                with suppress(TrilithError):
                    await source.report(chunk_id, deadline=deadline)
                return "source failed"
            if error.code in _OF_TARGET or not target.connected:
                return "target failed"
            return "source failed" if error.code in _TRANSIENT else "either failed"
        return "made"

    async def _add(self, found: Mapping[Place, set[bytes]], chunks: Mapping[Place, ListedChunk], seen: int) -> None:
        for scheme in {scheme for scheme, _ in found}:
            stored = tuple(
                StoredChunk(where[1], chunks[where].size, tuple(Ack(disk, seen) for disk in disks))
                for where, disks in found.items()
                if where[0] == scheme
            )
            for batch in batched(stored, QUERIED_MAX, strict=False):
                await self._meta.commit(AddHolders(scheme, batch))


def _record(made: Made, located: Iterable[Located]) -> int:
    """Note new files in the chunks that they belong to, and return their number."""
    for one in located:
        for found in one.files:
            found.add(made.get(found.file.place, ()), made=True)
    return sum(map(len, made.values()))
