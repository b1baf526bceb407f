"""Metrics of this host: the resources of its processes, found by their pid files.

Source: proc(5). These functions block, so call them in a thread.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path

from api.operator.metrics.process import ProcessMetrics
from cluster.config import Config
from cluster.process import read_pid

_TICKS_PER_S = os.sysconf("SC_CLK_TCK")
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_OPEN_FILES = "Max open files"


@dataclass(frozen=True, slots=True)
class ProcessResources:
    """The CPU time, memory and file descriptors that a process uses."""

    name: str
    cpu_s: float
    resident_bytes: int
    open_files: int
    open_files_max: int
    started_s: float


def read_process_resources(config: Config, own_name: str, own: ProcessMetrics | None) -> Iterator[ProcessResources]:
    """Yield the resource usage of each node on this host. The extra processes in `own` are added to this node.

    A process that `trilith up` did not start has no pid file and is left out, unless it is this process.
    """
    run = config.path(config.run)
    for node in config.nodes:
        pid = read_pid(run / f"{node.name}.pid") or (os.getpid() if node.name == own_name else None)
        if pid is not None:
            try:
                facts = _read_proc_entry(node.name, Path("/proc", str(pid)))
            except OSError, ValueError:
                continue  # the process has just exited
            if node.name != own_name:
                yield facts
            elif own is not None:
                yield _add_extra_processes(facts, own)


def _add_extra_processes(facts: ProcessResources, own: ProcessMetrics) -> ProcessResources:
    resident_bytes = facts.resident_bytes
    for pid in own.extra_pids:
        with suppress(OSError, ValueError):
            resident_bytes += _read_proc_entry(facts.name, Path("/proc", str(pid))).resident_bytes
    return replace(facts, cpu_s=facts.cpu_s + own.extra_cpu_s, resident_bytes=resident_bytes)


@cache
def _boot_time_s() -> int:
    """Return the boot time of the machine. Cached, because the kernel sums all interrupts for each read of
    /proc/stat."""
    return int(Path("/proc/stat").read_bytes().partition(b"\nbtime ")[2].split()[0])


def _read_proc_entry(name: str, folder: Path) -> ProcessResources:
    fields = (folder / "stat").read_bytes().rpartition(b")")[2].split()
    limits = (folder / "limits").read_text().splitlines()
    limit = next(line.removeprefix(_OPEN_FILES).split()[0] for line in limits if line.startswith(_OPEN_FILES))
    return ProcessResources(
        name=name,
        cpu_s=(int(fields[11]) + int(fields[12])) / _TICKS_PER_S,
        resident_bytes=int(fields[21]) * _PAGE_BYTES,
        open_files=len(os.listdir(folder / "fd")),
        open_files_max=int(limit),
        started_s=_boot_time_s() + int(fields[19]) / _TICKS_PER_S,
    )
