"""Simulates the repair of lost disks by three stewards, and checks its order, its division of work and its reports.

Each seed runs the same scenario, with replication for an even seed and with erasure coding for an odd seed. A file here
is a replica or a fragment.

1. A disk is replaced, and the stewards recreate its files.
2. Another disk is lost. During that repair, a steward is killed, and then a third disk is lost.
3. A file vanishes from a disk whose daemon, for a while, does not report which files it has.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import batched
from typing import Any
from unittest.mock import patch

import trio
from msgspec.structs import replace

from api.core.data.writer import StoredBody
from api.steward.process import run_maintenance_workers
from api.steward.repair import scanner
from chaos.sim.chunks.client import SimulatedClient
from chaos.sim.chunks.clock import VirtualClock
from chaos.sim.chunks.contents import CHUNK_BYTES, POOL, stripes_of
from chaos.sim.chunks.daemon import Daemon, Disk
from chaos.sim.chunks.damage import DamageInjector
from chaos.sim.chunks.invariants import InvariantChecker
from chaos.sim.chunks.metadata import MetadataClient, SimulatedMetadata
from chaos.sim.chunks.uploads import Uploader
from chaos.sim.chunks.world import LIMITS, TIMINGS, Process, World
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.many_disks import ManyDisksCluster
from chaos.sim.simulate import Outcome
from chaos.sim.simulate_chunks import build_outcome, run_seed
from cluster.errors import Unavailable
from metaraft.protocol import model
from metaraft.protocol.command_and_query import Command
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.chunks import AddHolders
from metaraft.protocol.commands.disks import RemoveDisk, ReplaceDisk
from metaraft.protocol.commands.objects import PutObject
from metaraft.protocol.commands.steward import ReportRepair, ReportSlices
from metaraft.protocol.model import ErasureCoded, RepairProgress, Replicated, SpaceInfo
from metaraft.protocol.queries.chunks import ChunksFound, GetSpace, ListChunks, ListedChunk, SpaceFound
from metaraft.protocol.redundancy import chunk_redundancy
from metaraft.protocol.slices import slice_of_chunk

DISKS = 18
STEWARDS = 3
FILES = 2400
"""The total number of replicas or fragments on all disks."""

CHUNKS_PER_S = 2
"""The cluster's limit on the repair rate. It is so low that a repair lasts several times as long as the garbage
collection delay `horizon_s`."""

OUT_OF_ORDER_MAX = 8
"""The number of non-urgent replicas or fragments that a steward may repair before one of its urgent ones, which belong
to chunks that lack at least two.

The stewards share the rate limit evenly, so the repair order holds only within each steward.
"""

TIMEOUT_S = 600.0


def simulate(seed: int, *, transcript: Transcript | None = None) -> Outcome:
    """Run one seed of the disk repair simulation. A violation is returned in the outcome, not raised."""
    world = World(
        seed, transcript or Transcript(), VirtualClock(), stripes_of(ErasureCoded(4, 2)) if seed % 2 else None
    )
    with patch.object(model, "CODED_BYTES_MIN", 0), patch.multiple(scanner, PAGE_MAX=60, SAMPLED_MAX=0):
        run_seed(world, lambda nursery: _RepairScenario(world).play(nursery))
    return build_outcome(world, DISKS, "disks")


class _CommitObservingClient(MetadataClient):
    """A metadata client that passes each command to `watch` after the command is committed."""

    def __init__(
        self, world: World, process: Process, state: SimulatedMetadata, watch: Callable[[Command[Any]], None]
    ) -> None:
        super().__init__(world, process, state)
        self._watch = watch

    async def commit[R](self, command: Command[R], **options: Any) -> R:
        result = await super().commit(command, **options)
        self._watch(command)
        return result


class _RepairScenario:
    def __init__(self, world: World) -> None:
        self._world = world
        self._site = ManyDisksCluster(world, DISKS)
        limits = replace(LIMITS, repair_bytes_per_s=CHUNKS_PER_S * CHUNK_BYTES)
        world.config = replace(world.config, timings=TIMINGS, limits=limits)
        self._operator = MetadataClient(world, Process(world, "operator"), self._site.state)
        self._stewards = [Process(world, f"steward{number}") for number in range(STEWARDS)]
        self._repaired_by_steward = Counter[str]()  # files that each steward has repaired since the last disk loss
        self._missing_files: set[bytes] = set()  # files that the current repair has yet to recreate
        self._urgent: set[bytes] = set()  # missing replicas or fragments of the chunks that lack at least two
        # The missing replicas or fragments of the chunks that lacked at least two of them at the time of the disk loss.
        self._first_urgent: set[bytes] = set()
        # For each steward, how many less urgent replicas or fragments it repaired while chunks that lack two or more of
        # them were waiting.
        self._ahead = Counter[str]()
        # Pairs of (replica scan number, slice of the key space), one for each slice that a scan has finished.
        self._ended: set[tuple[int, int | None]] = set()
        self._progress = RepairProgress(b"", "counting", 0, 0)

    async def play(self, nursery: trio.Nursery) -> None:
        await self._fill_disks()
        for process in self._stewards:
            nursery.start_soon(process.run, self._run_steward)
        await trio.sleep(20)  # lets the stewards divide the work
        # The first three daemons are in different zones.
        first, second, third, fourth = [*self._site.daemons.values()][:4]
        await self._replace_disk(first)
        await self._lose_two_disks(second, third)
        await self._lose_file(fourth)

    async def _replace_disk(self, daemon: Daemon) -> None:
        old = next(disk for disk in self._space().disks if disk.disk_id == daemon.disk.disk_id)
        files, daemon.disk = {*daemon.disk.replicas}, Disk(self._world.random.randbytes(16))
        daemon.start()
        await self._commit(ReplaceDisk(old.disk_id, replace(old, disk_id=daemon.disk.disk_id), ()))
        self._missing_files, began = {*files}, trio.current_time()
        await self._wait_until(lambda: bool(self._repaired_by_steward))
        under_replicated = self._space().under_replicated
        self._require(
            "copy first",
            "the stewards scanned all chunks before they made the first copy",
            holds=under_replicated is not None and under_replicated.chunks is None,
        )
        await self._wait_until(lambda: not self._missing_files)
        took_s, shares = (
            trio.current_time() - began,
            [self._repaired_by_steward[one.name] / len(files) for one in self._stewards],
        )
        self._require(
            "ceiling",
            f"the repair exceeded its rate limit: {len(files)} files took only {took_s:.0f} s",
            holds=len(files) <= CHUNKS_PER_S * took_s + 3,
        )
        # Each steward has a third of the key space, but its number of chunks varies by chance.
        spread = 4 * (2 / 9 / len(files)) ** 0.5
        self._require(
            "division",
            f"the stewards did not share the repair evenly; their shares are {shares}",
            holds=all(abs(one - 1 / 3) < spread for one in shares),
        )
        self._require(
            "all disks",
            "too many files were repaired onto the replacement disk, instead of being spread over all disks",
            holds=len(daemon.disk.replicas) < len(files) / 4,
        )
        await self._wait_until(lambda: self._progress.step == "done")
        self._require(
            "placement",
            "the replacement disk lacks some of its files after the repair has finished",
            holds=len(daemon.disk.replicas) == len(files),
        )

    async def _lose_two_disks(self, first: Daemon, second: Daemon) -> None:
        await self._remove_disk(first)
        self._missing_files = self._missing_file_ids(1)
        files = len(self._missing_files)
        await self._wait_until(lambda: len(self._missing_files) < 0.9 * files)
        scan = self._progress.scan
        self._world.random.choice(self._stewards).kill()
        await trio.sleep(20)
        self._missing_files.clear()
        await self._remove_disk(second)
        self._urgent = self._first_urgent = self._missing_file_ids(2)
        files = len(self._urgent) + OUT_OF_ORDER_MAX * STEWARDS
        await self._wait_until(lambda: self._repaired_by_steward.total() >= files and not self._urgent)
        now = self._progress.scan
        self._require(
            "progress",
            "the search for lost files restarted from the beginning",
            holds=bool(scan and now and scan.number == now.number),
        )
        await self._wait_until(lambda: self._progress.step == "done")

    async def _lose_file(self, daemon: Daemon) -> None:
        """Make a file vanish from a disk whose daemon does not respond, and wait for its repair.

        If a replica scan overlooks the loss, the check of the "done" report in `_check_command` detects that.
        """
        with patch.object(daemon, "have", side_effect=Unavailable("DeadlineExceeded", "the disk is busy")):
            held = (file for chunk in self._all_chunks() for file in chunk.files if daemon.disk.disk_id in file.holders)
            del daemon.disk.replicas[next(held).chunk_id]
            await self._wait_until(lambda: self._progress.unanswered == (daemon.name,))
        await self._wait_until(lambda: self._progress.step == "done")

    def _check_command(self, steward: str, command: Command[Any]) -> None:
        match command:
            case AddHolders(chunks=chunks):
                seen = min(ack.seen for one in chunks for ack in one.acks)
                self._require(
                    "horizon",
                    "a repair copy was committed after the garbage collection horizon had passed it",
                    holds=seen >= self._space().horizon,
                )
                self._repaired_by_steward[steward] += sum(len(one.acks) for one in chunks)
                self._missing_files.difference_update(one.chunk_id for one in chunks)
                if self._urgent:
                    self._check_repair_order(steward, {one.chunk_id for one in chunks})
            case ReportSlices(slices=slices):
                scan = self._progress.scan
                for part in slices if scan is not None and scan.chunks == "short" else ():
                    self._check_scan_cursor(part.scan, part.number, has_ended=part.cursor is None)
            case ReportRepair(progress=progress):
                self._progress = progress
                if progress.step == "done":
                    self._require(
                        "status",
                        "the repair is reported as done, but a chunk still lacks files",
                        holds=not self._missing_file_ids(1),
                    )

    def _check_repair_order(self, steward: str, made: set[bytes]) -> None:
        is_in_order = made.isdisjoint(self._urgent) or self._ahead[steward] <= OUT_OF_ORDER_MAX
        self._require(
            "order", "less urgent chunks were repaired before the chunks that lack two files", holds=is_in_order
        )
        self._ahead[steward] += len(made - self._first_urgent)
        self._urgent = self._missing_file_ids(2)

    def _check_scan_cursor(self, scan: int, number: int | None, *, has_ended: bool) -> None:
        if not has_ended:
            self._require(
                "progress",
                f"the scan of slice {number} restarted after it had finished",
                holds=(scan, number) not in self._ended,
            )
        elif self._progress.scan is not None and scan == self._progress.scan.number:
            self._ended.add((scan, number))
            is_done = all(slice_of_chunk(name) != number for name in self._missing_files)
            self._require(
                "cursor", f"slice {number} was reported as finished before all its files were repaired", holds=is_done
            )

    def _missing_file_ids(self, files_min: int) -> set[bytes]:
        """Return the ids of the missing replicas or fragments of all chunks that lack at least `files_min` files."""
        stored = {daemon.disk.disk_id: daemon.disk.replicas for daemon in self._site.daemons.values()}
        found = set[bytes]()
        for chunk in self._all_chunks():
            there = {
                file.chunk_id: [one for one in file.holders if file.chunk_id in stored[one]] for file in chunk.files
            }
            if chunk_redundancy(chunk.scheme, [*there.values()]).lacking >= files_min:
                found.update(name for name, disks in there.items() if len(disks) < chunk.copies)
        return found

    def _all_chunks(self) -> Iterator[ListedChunk]:
        cursor: bytes | None = b""
        while cursor is not None:
            page = self._site.state.answer_query(ListChunks(cursor))
            assert isinstance(page, ChunksFound)
            yield from page.chunks
            cursor = page.cursor

    def _space(self) -> SpaceInfo:
        found = self._site.state.answer_query(GetSpace())
        assert isinstance(found, SpaceFound)
        return found.space

    async def _fill_disks(self) -> None:
        world = self._world
        scheme = Replicated(3) if world.stripes is None else world.stripes.scheme
        async with self._site.start_process("api") as (meta, nodes, nursery):
            uploader = Uploader(world, nodes, meta, DamageInjector(InvariantChecker(world), {}))
            await nursery.start(uploader.run)
            bucket = (await self._commit(CreateBucket("b", "owner", scheme))).bucket

            def build(ids: Sequence[bytes], stored: StoredBody) -> PutObject:
                size = CHUNK_BYTES * len(ids)
                return PutObject("b", bucket.bucket_id, ids[0].hex(), size, "", "", stored.body, chunks=stored.chunks())

            for ids in batched(POOL[: FILES // scheme.disks], 50, strict=False):
                await uploader.upload(ids, scheme, partial(build, ids))
            await trio.sleep(1)  # waits for the chunk daemons' acknowledgements that arrive after a write has returned

    async def _run_steward(self, process: Process) -> None:
        meta = _CommitObservingClient(
            self._world, process, self._site.state, partial(self._check_command, process.name)
        )
        nodes = SimulatedClient.connect_to_all_daemons(self._world, process, self._site.daemons, meta)
        async with trio.open_nursery() as nursery:
            await nursery.start(nodes.run)
            await run_maintenance_workers(self._world.config, process.name, meta, nodes)

    async def _remove_disk(self, daemon: Daemon) -> None:
        daemon.stop()
        await self._commit(RemoveDisk(daemon.disk.disk_id))
        self._repaired_by_steward.clear()

    async def _commit[R](self, command: Command[R]) -> R:
        return await self._operator.commit(command, deadline=trio.current_time() + TIMEOUT_S)

    async def _wait_until(self, holds: Callable[[], bool]) -> None:
        deadline = trio.current_time() + TIMEOUT_S
        while not holds():
            self._require(
                "convergence",
                f"timed out waiting for the repair, which is in step {self._progress.step}",
                holds=trio.current_time() < deadline,
            )
            await trio.sleep(0.5)

    def _require(self, invariant: str, message: str, *, holds: bool) -> None:
        if not holds:
            self._world.fail(invariant, message)
