"""CPU time and memory of the processes of a cluster, read from /proc."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Self

import trio

from chaos.harness.local_cluster import LocalCluster
from chaos.harness.processes import Roles, private_bytes

SAMPLE_S = 0.05
"""Interval of the samples of memory: the kernel keeps no peak that leaves out mapped files."""


@dataclass
class Peak:
    """The highest sample so far."""

    private_bytes: int = 0


@dataclass(frozen=True)
class Servers:
    """Members, chunk daemons, API processes and stewards. Methods raise OSError if one of them has ended."""

    pids: tuple[int, ...]

    @classmethod
    def of(cls, cluster: LocalCluster | Roles) -> Self:
        """The processes of a running cluster."""
        if isinstance(cluster, Roles):
            return cls(tuple(process.pid for process in cluster.processes.values()))
        return cls(tuple(pid for node in cluster.config.nodes if (pid := cluster.pid(node.name)) is not None))

    @classmethod
    def with_children(cls, pids: list[int | None]) -> Self:
        """These processes, and the extra API processes that they have started."""
        found = [*filter(None, pids)]
        for folder in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):  # the process has ended
                parent = int((folder / "stat").read_bytes().rpartition(b")")[2].split()[1])
                if parent in pids and b"--extra" in (folder / "cmdline").read_bytes():
                    found.append(int(folder.name))
        return cls(tuple(found))

    def cpu_s(self) -> float:
        """The CPU time of all and of their ended children so far (proc_pid_stat(5): utime to cstime)."""
        stats = (Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split() for pid in self.pids)
        return sum(int(ticks) for fields in stats for ticks in fields[11:15]) / os.sysconf("SC_CLK_TCK")

    @asynccontextmanager
    async def memory_peak(self) -> AsyncIterator[Peak]:
        """Sample the sum of their private memory during the context."""
        peak = Peak()

        async def sample() -> None:
            while True:
                peak.private_bytes = max(peak.private_bytes, sum(map(private_bytes, self.pids)))
                await trio.sleep(SAMPLE_S)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(sample)
            yield peak
            nursery.cancel_scope.cancel()
