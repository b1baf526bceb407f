"""Reads the CPU time and the memory of a cluster's processes from /proc."""

import os
from collections import defaultdict
from collections.abc import AsyncIterator, Collection, Iterable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Self

import trio

from chaos.harness.local_cluster import LocalCluster
from chaos.harness.processes import ClusterProcesses, private_memory_bytes

SAMPLE_INTERVAL_S = 0.05
"""The interval between memory samples. Sampling is necessary because the kernel records no peak that excludes mapped
files."""


@dataclass
class MemoryPeak:
    """The highest memory usage sampled so far."""

    private_bytes: int = 0


@dataclass(frozen=True)
class ServerProcesses:
    """A set of server processes, such as members, chunk daemons, API processes and stewards.

    The methods raise OSError if one of the processes has exited.
    """

    pids: tuple[int, ...]
    extra_pids: frozenset[int] = frozenset()
    """The helpers among `pids`, such as extra API processes. They may exit, and their parent then has their CPU
    time."""

    @classmethod
    def from_cluster(cls, cluster: LocalCluster | ClusterProcesses) -> Self:
        """Return the server processes of a running cluster."""
        if isinstance(cluster, ClusterProcesses):
            return cls(tuple(process.pid for process in cluster.processes.values()))
        return cls(tuple(pid for node in cluster.config.nodes if (pid := cluster.pid(node.name)) is not None))

    @classmethod
    def with_children(cls, pids: Iterable[int | None], excluded: Collection[int | None] = ()) -> Self:
        """Return the processes `pids` and all their descendants, except those that descend through `excluded`."""
        children = defaultdict[int, list[int]](list)
        for folder in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):  # the process may have exited
                children[int((folder / "stat").read_bytes().rpartition(b")")[2].split()[1])].append(int(folder.name))
        found = [*(own := [*filter(None, pids)])]
        for pid in found:
            found += [child for child in children[pid] if child not in excluded and child not in own]
        return cls(tuple(found), frozenset(found).difference(own))

    def cpu_s(self) -> float:
        """Return the total CPU time of the processes and their exited children (utime to cstime in
        proc_pid_stat(5))."""
        ticks = 0
        for pid in self.pids:
            with suppress(*(FileNotFoundError, ProcessLookupError) if pid in self.extra_pids else ()):
                ticks += sum(map(int, Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[11:15]))
        return ticks / os.sysconf("SC_CLK_TCK")

    @asynccontextmanager
    async def track_memory_peak(self) -> AsyncIterator[MemoryPeak]:
        """Track the peak of the processes' total private memory while the context is active."""
        peak = MemoryPeak()

        async def sample() -> None:
            while True:
                peak.private_bytes = max(peak.private_bytes, sum(map(private_memory_bytes, self.pids)))
                await trio.sleep(SAMPLE_INTERVAL_S)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(sample)
            yield peak
            nursery.cancel_scope.cancel()
