"""Spinning disks, links and processors, with the product's budget for each disk and its ceiling for each host.

`docs/internals/simulation.md` states the model.
"""

import math
from collections.abc import Sequence
from functools import cached_property
from itertools import batched

import trio

from chunkd.background import READS_PER_TURN
from chunkd.budget import Budget
from chunkd.protocol.host_ceiling import LINK_SHARE, HostCeiling
from chunkd.store.pack_format import PACKED_BYTES_MAX

SEEK_S = 1 / 150
DISK_BYTES_PER_S = 200e6
LINK_BYTES_PER_S = 10e9 / 8
MESSAGE_S = 0.0002
RAFT_S = 0.005

TLS_S_PER_BYTE = 1.4e-9
HASH_S_PER_BYTE = 0.55e-9
"""Both measured."""


def read_s(size: int) -> float:
    """A record takes one seek. A file takes another one for its inode."""
    return SEEK_S * (1 if size <= PACKED_BYTES_MAX else 2) + size / DISK_BYTES_PER_S


def write_s(sizes: Sequence[int]) -> float:
    """A sync takes two seeks, for the data and the journal. All records share one sync, and each file needs two."""
    files = sum(size > PACKED_BYTES_MAX for size in sizes)
    return 2 * SEEK_S * (2 * files + (files < len(sizes))) + sum(sizes) / DISK_BYTES_PER_S


def delete_s(size: int) -> float:
    """A file takes two seeks. For a record, compaction reads and writes as many other bytes."""
    return 2 * SEEK_S if size > PACKED_BYTES_MAX else 2 * size / DISK_BYTES_PER_S


class Device:
    """Does one thing at a time, in the order of arrival."""

    def __init__(self) -> None:
        self.busy_s = 0.0
        self.wait_s_max = 0.0
        self._free_at = 0.0

    def book(self, seconds: float) -> float:
        """Queue some work, and return the time at which it ends."""
        now = trio.current_time()
        self.busy_s += seconds
        self.wait_s_max = max(self.wait_s_max, self._free_at - now)
        self._free_at = max(self._free_at, now) + seconds
        return self._free_at

    async def use(self, seconds: float) -> None:
        await trio.sleep_until(self.book(seconds))


class Members:
    """The cores of the three members."""

    def __init__(self) -> None:
        self.cores = [Device() for _ in range(3)]
        self.leader = self.cores[0]

    def apply(self, seconds: float) -> float:
        """Queue a command at all members, and return the time at which the leader and one follower have it."""
        leader, *followers = (core.book(seconds) for core in self.cores)
        return max(leader, min(followers)) + RAFT_S


class Host:
    """The link of a host, and the core that runs its steward."""

    def __init__(self, link_bytes_per_s: float = LINK_BYTES_PER_S) -> None:
        self.inbound, self.outbound, self.steward = Device(), Device(), Device()
        self.ceiling = HostCeiling(LINK_SHARE * link_bytes_per_s, clock=trio.current_time)
        self._link_bytes_per_s = link_bytes_per_s

    async def send(self, size: int, to: "Host") -> None:
        if to is not self:
            seconds = size / self._link_bytes_per_s
            await trio.sleep_until(max(self.outbound.book(seconds), to.inbound.book(seconds)) + MESSAGE_S)


class Drive:
    """A disk with its daemon. The background transfers take the steps of `chunkd.background`, and raise its errors."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self.disk, self._core = Device(), Device()
        self.background_s = 0.0

    @cached_property
    def budget(self) -> Budget:
        """It needs the clock of the event loop, which does not run yet when a drive is made."""
        return Budget()

    async def serve_client(self, seconds: float) -> None:
        with self.budget.client():
            await self.disk.use(seconds)

    async def get(self, sizes: Sequence[int], reader: Host, deadline: float) -> None:
        async with self.budget.transfer("out", deadline) as until:
            for some in batched(sizes, READS_PER_TURN, strict=False):
                await self.turn([read_s(size) for size in some], until)
            if reader is not self.host:
                await self.host.ceiling.wait("out", sum(sizes), until)
                await self._core.use(TLS_S_PER_BYTE * sum(sizes))
            await self.host.send(sum(sizes), reader)

    async def put(self, size: int, writer: Host, deadline: float) -> None:
        async with self.budget.transfer("in", deadline) as until:
            if writer is not self.host:
                await self.host.ceiling.wait("in", size, until)
            await writer.send(size, self.host)
            await self._store([size], until)

    async def copy(self, sizes: Sequence[int], source: "Drive", deadline: float) -> None:
        async with self.budget.transfer("in", deadline) as until:
            await source.get(sizes, self.host, until)
            if source.host is not self.host:
                await self.host.ceiling.wait("in", sum(sizes), until)
            await self._store(sizes, until)

    async def _store(self, sizes: Sequence[int], until: float) -> None:
        await self._core.use((TLS_S_PER_BYTE + HASH_S_PER_BYTE) * sum(sizes))
        await self.turn([write_s(sizes) + HASH_S_PER_BYTE * sum(sizes)], until)

    async def turn(self, calls_s: Sequence[float], until: float = math.inf) -> None:
        """Call the disk several times in one turn of the budget."""
        async with self.budget.turn(until):
            for seconds in calls_s:
                await self.disk.use(seconds)
                self.background_s += seconds
