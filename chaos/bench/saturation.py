"""Measures the CPU time per metadata command on three members that always have many commands in flight.

With few commands in a log entry, the cost of the entry hides the cost of a command. The commands are therefore sent
directly to the members, over TLS. Each release runs two clusters. The members of the second cluster treat their
database as cold although all its pages are cached, which shows the overhead of the cold code path itself
(`metaraft.rows.cold_pages`).

All clusters receive the same commands, so their databases are equally large. The clusters are measured one at a time in
a shuffled order, because the speed of a machine drifts. Each figure is the median of its rounds.
"""

import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack
from pathlib import Path
from random import Random
from statistics import median

import msgspec
import trio

from chaos.bench.large_database import leader_slot
from chaos.bench.leader import thread_cpu_times_ns
from chaos.bench.throughput import connected_to_members
from chaos.harness.processes import ClusterProcesses
from cluster.feature_level import LEVEL, LEVEL_MIN
from cluster.limits import KIB, Timings
from cluster.local.create import ClusterOptions, initialize_cluster
from cluster.ports import free_loopback_ports
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.buckets import CreateBucket, SetVersioning
from metaraft.protocol.commands.chunks import Ack, StoredChunk
from metaraft.protocol.commands.disks import RegisterDisk
from metaraft.protocol.commands.lifecycle import SetLifecycle
from metaraft.protocol.commands.objects import DeleteObject, PutObject
from metaraft.protocol.model import Checksum, ChunkRef, Disk, Part, Parts, Replicated

IN_FLIGHT = 256
WORKLOADS = ("put", "overwrite", "delete", "versioned-put")
"""The names of the workloads. `versioned-put` adds a second version to each key in a bucket with versioning and
lifecycle rules."""

_OBJECT_BYTES = 64 * KIB
_OWNER = "0" * 64
_BUCKET_IDS = {"plain": 1, "versioned": 2}
_SCHEME = Replicated(3)
_DISKS = [Disk(bytes([number]) * 16, f"disk-{number}", f"zone-{number}", 1) for number in (1, 2, 3)]
_WAIT_S = 120.0
# Long timeouts avoid elections on a busy machine.
_LONG_TIMEOUTS = Timings(election_timeout_min_s=3, election_timeout_max_s=6, leader_fallback_s=6)

_FORCE_CODE_PATH_SCRIPT = """
import runpy, sys
from metaraft.rows.cold_pages import PageFaultTracker
PageFaultTracker.has_recent_faults = sys.argv[1] == "cold"
del sys.argv[: sys.argv.index("-m") + 1]
runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
"""
"""A Python script that runs a member with its database code path fixed to warm (for pages that are in the page cache)
or cold (for pages that must be read from disk).

Its arguments are `warm` or `cold`, followed by the member's command line. The warm path must be forced too, because a
single slow page fault on a busy machine would switch a member to the cold path.
"""


class CommandCpuTimes(msgspec.Struct, frozen=True):
    """The CPU time per command in each round, summed over all threads, for the leader and for one follower."""

    workload: str
    is_release: bool
    is_cold: bool
    leader_us: list[float] = []
    follower_us: list[float] = []

    def leader_cpu_ratio(self, other: CommandCpuTimes) -> float:
        """Return the ratio of this leader's CPU time to the leader's CPU time in `other`, as the median over all
        rounds."""
        return median(own / others for own, others in zip(self.leader_us, other.leader_us, strict=True))


def run(folder: Path, release: Path | None, workloads: Sequence[str], rounds: int, count: int) -> list[CommandCpuTimes]:
    """Run the benchmark on the current code and on the source tree `release`, with `count` commands per round.

    Raises RuntimeError if a member does not start or the leader changes. The errors of `MetaClient.commit` propagate.
    """
    with ExitStack() as stop:
        sites = [
            _MembersOnlyCluster(folder, source, is_cold)
            for source in {None: 0, release: 0}
            for is_cold in (False, True)
        ]
        for site in sites:
            stop.callback(site.roles.stop_all)
            site.start()
        return trio.run(_measure_all_rounds, sites, workloads, rounds, count)


def make_put_commands(bucket: str, keys: Iterable[str], random: Random) -> list[AnyCommand]:
    """Return a PutObject command for each key. Each command writes an object with one new chunk, as an API process
    would."""

    def put(key: str) -> PutObject:
        chunk_id, md5 = random.randbytes(32), random.randbytes(16)
        part = Part(_OBJECT_BYTES, md5, (ChunkRef(chunk_id, 0, _OBJECT_BYTES, _OBJECT_BYTES),), _SCHEME)
        return PutObject(
            bucket=bucket,
            bucket_id=_BUCKET_IDS[bucket],
            key=key,
            size=_OBJECT_BYTES,
            etag=md5.hex(),
            content_type="application/octet-stream",
            body=Parts((part,)),
            chunks=(StoredChunk(chunk_id, _OBJECT_BYTES, tuple(Ack(disk.disk_id, 0) for disk in _DISKS)),),
            checksums={"MD5": Checksum(md5), "CRC64NVME": Checksum(random.randbytes(8))},
            owner=_OWNER,
        )

    return [*map(put, keys)]


def cluster_setup_commands() -> Iterator[AnyCommand]:
    """Yield the commands that register the disks and create the buckets."""
    yield from map(RegisterDisk, _DISKS)
    yield from (CreateBucket(name, _OWNER, _SCHEME) for name in _BUCKET_IDS)
    yield SetVersioning("versioned", "enabled")
    yield SetLifecycle("versioned", b"no steward reads these rules")


def _make_round_commands(workload: str, count: int, random: Random) -> tuple[list[AnyCommand], list[AnyCommand]]:
    """Return two lists for one round of a workload: the commands that prepare the round, and the commands to
    measure."""
    keys = [random.randbytes(31).hex() for _ in range(count)]
    bucket = "versioned" if workload == "versioned-put" else "plain"
    before = [] if workload == "put" else make_put_commands(bucket, keys, random)
    return before, [DeleteObject(bucket, key) for key in keys] if workload == "delete" else make_put_commands(
        bucket, keys, random
    )


class _MembersOnlyCluster:
    """A benchmark cluster in which only the three metadata members run."""

    client: MetaClient

    def __init__(self, folder: Path, source: Path | None, is_cold: bool) -> None:
        self.is_release, self.is_cold = source is not None, is_cold
        path = "cold" if is_cold else "warm"
        folder /= f"{'release' if source else 'own'}-{path}"
        port, admin_port = free_loopback_ports(2)
        shape = ClusterOptions(chunkds=1, transport="tcp", port=port, admin_port=admin_port)
        initialize_cluster(folder, shape, timings=_LONG_TIMEOUTS, founding_level=LEVEL_MIN if source else LEVEL)
        self.roles = ClusterProcesses(folder)
        self._wrap = ["env", f"PYTHONPATH={source}"] if source else []
        self._wrap += [sys.executable, "-P", "-c", _FORCE_CODE_PATH_SCRIPT, path]

    def start(self) -> None:
        for member in self.roles.config.member:
            self.roles.start(member.name, wait=False, wrap=self._wrap)
        for member in self.roles.config.member:
            self.roles.wait_ready(member.name)

    async def commit(self, commands: Iterable[AnyCommand], in_flight: int = IN_FLIGHT) -> None:
        """Commit the commands with `in_flight` concurrent requests, and wait until all members have applied them."""
        waiting = iter(commands)

        async def send() -> None:
            for command in waiting:
                await self.client.commit(command, deadline=trio.current_time() + _WAIT_S)

        async with trio.open_nursery() as nursery:
            for _ in range(in_flight):
                nursery.start_soon(send)
        with trio.fail_after(_WAIT_S):
            while True:
                found = await self.client.status()
                if min(status.applied for status in found) >= max(status.commit for status in found):
                    return
                await trio.sleep(0.1)

    async def measure_round(self, commands: Sequence[AnyCommand], cost: CommandCpuTimes) -> None:
        """Commit the commands as one round, and append the leader's and the followers' CPU time per command to
        `cost`."""
        leader = await leader_slot(self.client)
        pids = {member.slot: self.roles.processes[member.name].pid for member in self.roles.config.member}
        before = {slot: thread_cpu_times_ns(pid) for slot, pid in pids.items()}
        await self.commit(commands)
        used_us = {
            slot: (thread_cpu_times_ns(pid) - before[slot]).total() / 1000 / len(commands) for slot, pid in pids.items()
        }
        if self.client.leader != leader:
            raise RuntimeError("another member has become the leader during the measurement")
        cost.leader_us.append(used_us.pop(leader))
        cost.follower_us.append(median(used_us.values()))


async def _measure_all_rounds(
    sites: list[_MembersOnlyCluster], workloads: Sequence[str], rounds: int, count: int
) -> list[CommandCpuTimes]:
    random = Random(1)
    costs = {(name, site): CommandCpuTimes(name, site.is_release, site.is_cold) for name in workloads for site in sites}
    async with AsyncExitStack() as stop:
        warming = _make_round_commands("put", count, random)[1]
        for site in sites:
            site.client = await stop.enter_async_context(connected_to_members(site.roles.config))
            await site.commit(cluster_setup_commands(), in_flight=1)
            await site.commit(warming)
        for name in [name for name in workloads for _ in range(rounds)]:
            before, commands = _make_round_commands(name, count, random)
            for site in sites:
                await site.commit(before)
            for site in random.sample(sites, len(sites)):
                await site.measure_round(commands, costs[name, site])
    return [*costs.values()]
