"""Timing models of spinning disks, network links and processors, with the product's own budget for each disk and
bandwidth limit for each host.

`chaos.sim.speeds` describes the model.
"""

import math
from collections.abc import Sequence
from functools import cached_property
from itertools import batched

import trio

from chunkd.background import READS_PER_TURN
from chunkd.budget import DiskBudget
from chunkd.protocol.host_ceiling import LINK_SHARE, HostBandwidthLimiter
from chunkd.store.pack_format import PACKED_BYTES_MAX

SEEK_S = 1 / 150
DISK_BYTES_PER_S = 200e6
LINK_BYTES_PER_S = 10e9 / 8
MESSAGE_S = 0.0002
RAFT_S = 0.005

TLS_S_PER_BYTE = 1.4e-9
HASH_S_PER_BYTE = 0.55e-9
"""The CPU time to hash one byte. This value and `TLS_S_PER_BYTE` are measured."""


def chunk_read_time_s(size: int) -> float:
    """Return the time to read a chunk. A record in a pack takes one seek; a separate file takes a second seek for its
    inode."""
    return SEEK_S * (1 if size <= PACKED_BYTES_MAX else 2) + size / DISK_BYTES_PER_S


def chunk_write_time_s(sizes: Sequence[int]) -> float:
    """Return the time to write and sync chunks of these sizes.

    A sync takes two seeks, for the data and the file system's journal. All pack records share one sync, and each
    separate file needs two.
    """
    files = sum(size > PACKED_BYTES_MAX for size in sizes)
    return 2 * SEEK_S * (2 * files + (files < len(sizes))) + sum(sizes) / DISK_BYTES_PER_S


def chunk_delete_time_s(size: int) -> float:
    """Return the time to delete a chunk. A separate file takes two seeks. For a pack record, compaction reads and
    writes as many bytes as the record has."""
    return 2 * SEEK_S if size > PACKED_BYTES_MAX else 2 * size / DISK_BYTES_PER_S


class Device:
    """A simulated disk, link or CPU core that does one piece of work at a time, in order of arrival."""

    def __init__(self) -> None:
        self.busy_s = 0.0
        self.wait_s_max = 0.0
        self._free_at = 0.0

    def enqueue_work(self, seconds: float) -> float:
        """Queue work that takes `seconds`, and return the time at which it will finish."""
        now = trio.current_time()
        self.busy_s += seconds
        self.wait_s_max = max(self.wait_s_max, self._free_at - now)
        self._free_at = max(self._free_at, now) + seconds
        return self._free_at

    async def occupy_for_seconds(self, seconds: float) -> None:
        await trio.sleep_until(self.enqueue_work(seconds))


class MemberCpuCores:
    """The simulated CPU cores of the three metadata members."""

    def __init__(self) -> None:
        self.cores = [Device() for _ in range(3)]
        self.leader = self.cores[0]

    def apply(self, seconds: float) -> float:
        """Queue a command on all members, and return the time at which the leader and one follower have processed
        it."""
        leader, *followers = (core.enqueue_work(seconds) for core in self.cores)
        return max(leader, min(followers)) + RAFT_S


class Host:
    """A simulated host: its network link, and the CPU core that runs its steward."""

    def __init__(self, link_bytes_per_s: float = LINK_BYTES_PER_S) -> None:
        self.inbound, self.outbound, self.steward = Device(), Device(), Device()
        self.ceiling = HostBandwidthLimiter(LINK_SHARE * link_bytes_per_s, clock=trio.current_time)
        self._link_bytes_per_s = link_bytes_per_s

    async def send(self, size: int, to: Host) -> None:
        if to is not self:
            seconds = size / self._link_bytes_per_s
            await trio.sleep_until(
                max(self.outbound.enqueue_work(seconds), to.inbound.enqueue_work(seconds)) + MESSAGE_S
            )


class Drive:
    """A simulated spinning disk with its chunk daemon. Its background transfers follow the steps of
    `chunkd.background`, and raise the same errors."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self.disk, self._core = Device(), Device()
        self.background_s = 0.0

    @cached_property
    def budget(self) -> DiskBudget:
        """The disk's budget for background work. It is created on first use, because it needs the clock of a running
        event loop."""
        return DiskBudget()

    async def serve_client(self, seconds: float) -> None:
        with self.budget.client_waiting():
            await self.disk.occupy_for_seconds(seconds)

    async def get(self, sizes: Sequence[int], reader: Host, deadline: float) -> None:
        async with self.budget.admit_transfer("out", deadline) as until:
            for some in batched(sizes, READS_PER_TURN, strict=False):
                await self.run_background_calls([chunk_read_time_s(size) for size in some], until)
            if reader is not self.host:
                await self.host.ceiling.wait("out", sum(sizes), until)
                await self._core.occupy_for_seconds(TLS_S_PER_BYTE * sum(sizes))
            await self.host.send(sum(sizes), reader)

    async def put(self, size: int, writer: Host, deadline: float) -> None:
        async with self.budget.admit_transfer("in", deadline) as until:
            if writer is not self.host:
                await self.host.ceiling.wait("in", size, until)
            await writer.send(size, self.host)
            await self._hash_and_write([size], until)

    async def copy(self, sizes: Sequence[int], source: Drive, deadline: float) -> None:
        async with self.budget.admit_transfer("in", deadline) as until:
            await source.get(sizes, self.host, until)
            if source.host is not self.host:
                await self.host.ceiling.wait("in", sum(sizes), until)
            await self._hash_and_write(sizes, until)

    async def _hash_and_write(self, sizes: Sequence[int], until: float) -> None:
        await self._core.occupy_for_seconds((TLS_S_PER_BYTE + HASH_S_PER_BYTE) * sum(sizes))
        await self.run_background_calls([chunk_write_time_s(sizes) + HASH_S_PER_BYTE * sum(sizes)], until)

    async def run_background_calls(self, calls_s: Sequence[float], until: float = math.inf) -> None:
        """Wait until the disk's budget for background work allows it, and then run disk operations that take the times
        in `calls_s`."""
        async with self.budget.reserve_time_slice(until):
            for seconds in calls_s:
                await self.disk.occupy_for_seconds(seconds)
                self.background_s += seconds
