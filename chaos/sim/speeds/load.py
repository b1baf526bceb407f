"""Simulated client requests that arrive at random times, whether or not the cluster keeps up. No read is served from a
cache."""

from collections import defaultdict
from collections.abc import Sequence
from random import Random

import trio

from chaos.sim.speeds.contents import DISK_FILES, ChunkClass, pick_disks_across_hosts
from chaos.sim.speeds.hardware import (
    Drive,
    Host,
    MemberCpuCores,
    chunk_delete_time_s,
    chunk_read_time_s,
    chunk_write_time_s,
)
from metaraft.protocol.model import ErasureCoded

WRITES_PER_S = 0.04 * DISK_FILES / 86_400
"""The number of files that each disk writes and deletes per second, if 20 million of 500 million objects are replaced
each day."""

GETS_PER_PUT = 2

OVERWRITE_S = 0.00065
"""A member's CPU time for one put and for collecting the garbage that it causes (measured)."""


class Load:
    """Generates random GET and PUT requests on the drives in `hosts`, and records their latencies."""

    def __init__(
        self, hosts: Sequence[Sequence[Drive]], mix: Sequence[ChunkClass], members: MemberCpuCores, random: Random
    ) -> None:
        self._hosts = hosts
        self._mix = mix
        self._members = members
        self._random = random
        self._latencies = defaultdict[str, list[float]](list)

    async def run(self) -> None:
        """Send requests until cancelled."""
        random, disks = self._random, sum(map(len, self._hosts))
        puts_per_s = [disks * WRITES_PER_S * sort.share / sort.scheme.disks for sort in self._mix]
        async with trio.open_nursery() as nursery:
            while True:
                await trio.sleep(random.expovariate((1 + GETS_PER_PUT) * sum(puts_per_s)))
                (sort,) = random.choices(self._mix, puts_per_s)
                drives, api = (
                    pick_disks_across_hosts(random, self._hosts, sort.scheme.disks),
                    random.choice(self._hosts)[0].host,
                )
                nursery.start_soon(self._get if random.randint(0, GETS_PER_PUT) else self._put, sort, drives, api)

    def read_and_reset_p99_ms(self) -> dict[str, float]:
        """Return the 99th percentile latency of each kind of request since the last call, and reset the
        measurements."""
        latencies, self._latencies = self._latencies, defaultdict(list)
        return {kind: 1000 * sorted(some)[len(some) * 99 // 100] for kind, some in sorted(latencies.items())}

    async def _get(self, sort: ChunkClass, drives: Sequence[Drive], api: Host) -> None:
        async def read(drive: Drive) -> None:
            await drive.serve_client(chunk_read_time_s(sort.file_bytes))
            await drive.host.send(sort.file_bytes, api)

        began = trio.current_time()
        async with trio.open_nursery() as nursery:
            for drive in drives[: sort.scheme.k if isinstance(sort.scheme, ErasureCoded) else 1]:
                nursery.start_soon(read, drive)
        self._latencies["GET"].append(trio.current_time() - began)

    async def _put(self, sort: ChunkClass, drives: Sequence[Drive], api: Host) -> None:
        """Simulate a PUT, which waits for all its disks but one, and then for its commit. Other disks then delete the
        chunk that it replaces."""
        began, took_s = trio.current_time(), list[float]()

        async def write(drive: Drive) -> None:
            await api.send(sort.file_bytes, drive.host)
            await drive.serve_client(chunk_write_time_s([sort.file_bytes]))
            took_s.append(trio.current_time() - began)

        async with trio.open_nursery() as nursery:
            for drive in drives:
                nursery.start_soon(write, drive)
        self._latencies["PUT"].append(took_s[-2] + self._members.apply(OVERWRITE_S) - trio.current_time())
        for drive in pick_disks_across_hosts(self._random, self._hosts, len(drives)):
            drive.disk.enqueue_work(chunk_delete_time_s(sort.file_bytes))
