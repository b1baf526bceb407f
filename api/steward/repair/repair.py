"""Makes missing replicas, and adds existing replicas to the metadata where their rows lack them.

A replica is copied from daemon to daemon; `api.steward.repair.replica_plan` chooses the disk. A found or new replica
counts only once the daemon has acknowledged it under the present revision. That acknowledgement is committed like a
writer's late acknowledgement.

The chunk's id chooses the source, so all nodes share the work. After an error the next source is tried, unless the
error is the target's own.
"""

import math
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import batched
from typing import Literal

import trio

from api.data.space import disks_in_use
from api.steward.repair.replica_plan import DiskSet, plan_replicas
from chunkd.protocol.client import ChunkClient
from cluster.errors import Corrupt, TrilithError
from cluster.limits import MIB, Timings
from cluster.log import get_logger
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.chunks import Ack, AddHolders, StoredChunk
from metaraft.protocol.model import Scheme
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

type Place = tuple[Scheme, bytes]
"""A chunk under its scheme."""


@dataclass(frozen=True, slots=True)
class CopyJob:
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


@dataclass(slots=True)
class _Failures:
    """Failed `targets`, and failed `pairs` of source and target. The other chunks of the same call skip them."""

    targets: set[bytes] = field(default_factory=set)
    pairs: set[tuple[bytes, bytes]] = field(default_factory=set)

    def next_source(self, sources: Iterable[bytes], target: bytes) -> bytes | None:
        """The first source that is worth a try; one that was part of a failure comes last."""
        if target in self.targets:
            return None
        suspect = {source for source, _ in self.pairs}
        left = [source for source in sources if (source, target) not in self.pairs]
        return min(left, key=suspect.__contains__, default=None)

    def note(self, outcome: Outcome, job: CopyJob, source: bytes, target: bytes) -> None:
        """Record the outcome of a copy. A target also counts as failed if copies from all of several sources failed."""
        if outcome == "either failed":
            self.pairs.add((source, target))
        with_all = len(job.sources) > 1 and all((each, target) in self.pairs for each in job.sources)
        if outcome == "target failed" or with_all:
            self.targets.add(target)


type OnMade = Callable[[Sequence[int]], Awaitable[object]]
"""Called with the sizes of new replicas."""

_log = get_logger("repair")


class Repair:
    """Works on the daemons that respond. `report`, `copy` and `make` return the new holders of each chunk."""

    def __init__(
        self, meta: Metadata, timings: Timings, bytes_per_s: float = math.inf, on_made: OnMade | None = None
    ) -> None:
        self._meta = meta
        self._on_made = on_made
        self._bytes_per_s = bytes_per_s
        self._start_at = 0.0
        self._timings = timings
        self._small = trio.CapacityLimiter(SMALL_AT_ONCE)
        self._large = trio.CapacityLimiter(LARGE_AT_ONCE)

    async def report(
        self, unknown: Mapping[Place, tuple[ListedChunk, set[bytes]]], disks: Iterable[ChunkClient]
    ) -> dict[Place, set[bytes]]:
        """Renew the replicas that the metadata does not know, and add them to their rows."""
        if not any(there for _, there in unknown.values()):
            return {}
        space = (await self._meta.read(GetSpace(), deadline=self._deadline())).space
        registered = {disk.disk_id for disk in disks_in_use(space)}
        added: dict[Place, set[bytes]] = {}
        for disk in [disk for disk in disks if disk.disk_id in registered]:
            mine = [where for where, (_, there) in unknown.items() if disk.disk_id in there]
            if not mine:
                continue
            try:
                ids = [chunk_id for _, chunk_id in mine]
                renewed = await disk.renew(ids, space.revision, deadline=self._deadline())
            except TrilithError as error:
                _log.warning("renew_failed", node=disk.name, code=error.code, reason=error.message)
                continue
            for where, good in zip(mine, renewed, strict=True):
                if good:
                    added.setdefault(where, set()).add(disk.disk_id)
        await self._add(added, {where: chunk for where, (chunk, _) in unknown.items()}, space.revision)
        return added

    async def copy(
        self, lacking: Mapping[Place, tuple[ListedChunk, set[bytes]]], disks: Iterable[ChunkClient]
    ) -> dict[Place, set[bytes]]:
        """Make the missing replicas of chunks. Each chunk has a replica on at least one of `disks`."""
        if not lacking:
            return {}
        by_id = {disk.disk_id: disk for disk in disks}
        space = (await self._meta.read(GetSpace(), deadline=self._deadline())).space
        used = DiskSet.of(space.disks, 0, math.inf)  # no disk counts as absent; only `there` matters
        jobs = []
        for chunk, there in lacking.values():
            plan = plan_replicas(chunk, there, used, by_id.keys())
            if plan.lacking:
                jobs.append(CopyJob(chunk, frozenset(there & by_id.keys()), plan.targets, plan.missing))
        return await self.make(jobs, by_id)

    async def make(self, jobs: Iterable[CopyJob], disks: Mapping[bytes, ChunkClient]) -> dict[Place, set[bytes]]:
        """Make replicas, and add them to the metadata, a batch at a time."""
        made: dict[Place, set[bytes]] = {}
        failures = _Failures()
        for batch in batched(jobs, CHUNKS_PER_REVISION, strict=False):
            space = (await self._meta.read(GetSpace(), deadline=self._deadline())).space
            new = await self._make(batch, disks, space.revision, failures)
            made |= new
            if self._on_made is not None:
                await self._on_made([job.chunk.size for job in batch for _ in new.get(job.chunk.place, ())])
        return made

    async def _make(
        self, jobs: Sequence[CopyJob], disks: Mapping[bytes, ChunkClient], seen: int, failures: _Failures
    ) -> dict[Place, set[bytes]]:
        """Make replicas under the revision `seen`, on disks that have not failed."""
        made: dict[Place, set[bytes]] = {}

        async def make_one(job: CopyJob, targets: Iterator[bytes]) -> None:
            """Make one replica, on the first target that accepts it. The tasks of one chunk share the iterator."""
            for target in targets:
                sources = job.ordered_sources()
                while sources:
                    async with self._slot(job.chunk.size):
                        if (source := failures.next_source(sources, target)) is None:
                            break
                        sources.remove(source)
                        await self._pace(job.chunk.size)
                        began = trio.current_time()
                        outcome = await self._copy(job.chunk.chunk_id, disks[source], disks[target], seen)
                        failures.note(outcome, job, source, target)
                        if outcome != "either failed":  # the time of a stall is no measure of load
                            await trio.sleep(REST_PER_COPY * (trio.current_time() - began))
                    if outcome == "made":
                        made.setdefault(job.chunk.place, set()).add(target)
                        return

        async with trio.open_nursery() as nursery:
            for job in jobs:
                targets = iter(job.targets)
                for _ in range(job.count):
                    nursery.start_soon(make_one, job, targets)
        await self._add(made, {job.chunk.place: job.chunk for job in jobs}, seen)
        return made

    async def verify(self, chunk: ListedChunk, disks: Iterable[ChunkClient]) -> bool:
        """Whether the first of the replicas that can be verified is good. A corrupt one goes to quarantine."""
        for disk in disks:
            async with self._slot(chunk.size):
                await self._pace(chunk.size)
                with suppress(TrilithError):
                    deadline = trio.current_time() + self._timings.request_deadline_s
                    return await disk.report(chunk.chunk_id, deadline=deadline) == "good"
        return False

    def _slot(self, size: int) -> trio.CapacityLimiter:
        """The limiter for copies of chunks of this size."""
        return self._small if size <= SMALL_BYTES else self._large

    async def _pace(self, size: int) -> None:
        """Wait until a copy of so many bytes may start."""
        start_at = max(trio.current_time(), self._start_at)
        self._start_at = start_at + size / max(1, self._bytes_per_s)
        await trio.sleep_until(start_at)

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
            await self._meta.commit(AddHolders(scheme, stored), deadline=self._deadline())

    def _deadline(self) -> float:
        return trio.current_time() + self._timings.metadata_deadline_s
