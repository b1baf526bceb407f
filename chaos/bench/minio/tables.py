"""Defines and runs the benchmark comparisons of `trilith chaos measure minio`. Each comparison is printed as one table.

All object stores in a comparison keep running throughout, and receive load one after the other in each round.
"""

import os
import tempfile
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from chaos.bench.cpu_profile import Profiler
from chaos.bench.minio.other_stores import running_trilith_seaweedfs_garage
from chaos.bench.minio.stores import (
    BUCKET,
    Store,
    running_stores_on_folders,
    running_stores_on_one_machine,
    running_stores_on_three_hosts,
)
from chaos.bench.minio.workloads import (
    OTHER_OPERATIONS,
    RANDOM_READS,
    TRANSFERS,
    WORKLOADS,
    WorkloadSpeed,
    measure_workload_round,
)
from cluster.limits import MIB


@dataclass(frozen=True)
class StoreComparison:
    """The definition of one benchmark comparison: how to start the object stores, and which workloads to measure for
    how long.

    `stores` starts and yields Trilith, followed by the object stores named in `others`. If `is_pinned`, all processes
    of the stores run on one core and the client on another, as if the client had its own machine.
    """

    title: str
    stores: Callable[[Path], AbstractContextManager[Sequence[Store]]]
    workloads: Sequence[str]
    others: Sequence[str] = ("MinIO",)
    rounds: int = 3
    seconds: float = 3
    is_pinned: bool = False


_DEFAULT_BUCKET_WORKLOADS = [name for name, workload in TRANSFERS.items() if workload.bucket == BUCKET]
_WORKLOADS_FOR_ALL_STORES = [
    name for name in _DEFAULT_BUCKET_WORKLOADS if name not in ("put-trailer", "get-crowd", "connect", "get-huge")
]
TABLES = {
    "server": StoreComparison(
        "`server` on one folder with HTTP",
        partial(running_stores_on_folders, 1),
        _DEFAULT_BUCKET_WORKLOADS,
        is_pinned=True,
    ),
    "operations": StoreComparison(
        "Other operations of `server` on one folder with HTTP",
        partial(running_stores_on_folders, 1),
        [*OTHER_OPERATIONS],
        is_pinned=True,
    ),
    "keys": StoreComparison(
        "Few and many keys of `server` on one folder with HTTP",
        partial(running_stores_on_folders, 1),
        ["get-small", "head", *RANDOM_READS],
        is_pinned=True,
    ),
    "drives": StoreComparison(
        "`server` on four folders with 2+2 erasure coding and HTTP",
        partial(running_stores_on_folders, 4),
        _DEFAULT_BUCKET_WORKLOADS,
        is_pinned=True,
    ),
    "hosts": StoreComparison("Three hosts with HTTPS", running_stores_on_three_hosts, [*TRANSFERS]),
    "machine": StoreComparison("One machine with HTTP", running_stores_on_one_machine, _DEFAULT_BUCKET_WORKLOADS),
    "others": StoreComparison(
        "One folder with HTTP, compared with SeaweedFS and Garage",
        running_trilith_seaweedfs_garage,
        _WORKLOADS_FOR_ALL_STORES,
        ("SeaweedFS", "Garage"),
        is_pinned=True,
    ),
}


@dataclass
class WorkloadResult:
    """The result of one workload on all stores. If Trilith was profiled, `causes` has the fraction of its CPU time in
    each category, such as Python, kernel or TLS."""

    workload: str
    clients: int
    trilith: WorkloadSpeed
    others: list[WorkloadSpeed]
    causes: dict[str, float] = field(default_factory=dict)


def run(
    folder: Path,
    table: StoreComparison,
    client: Path,
    profiler: Profiler | None,
    on_row: Callable[[WorkloadResult], None],
) -> None:
    """Start the object stores of a benchmark comparison below `folder`, measure each workload, and call `on_row` with
    each workload's result.

    Raises Refused if the setup is not possible, Unavailable if a store or an operation fails, and OSError if a server
    exits.
    """
    cores = sorted(os.sched_getaffinity(0))
    with tempfile.TemporaryDirectory(dir=folder) as data, ExitStack() as stop:
        with _starting_processes_on(cores[:1] if table.is_pinned else cores):
            stores = stop.enter_context(table.stores(Path(data).resolve()))
        stop.enter_context(_starting_processes_on(cores[-1:] if table.is_pinned else cores))
        trilith = stores[0]
        for name in table.workloads:
            during_timing = partial(_with_files_cached, data) if name in RANDOM_READS else nullcontext
            rounds = [
                [measure_workload_round(client, store, name, table.seconds, during_timing()) for store in stores]
                for _ in range(table.rounds)
            ]
            ours, *others = map(WorkloadSpeed.median_of, zip(*rounds, strict=True))
            row = WorkloadResult(WORKLOADS[name].title, WORKLOADS[name].clients, ours, others)
            # Profiles a separate round whose speed is not reported, because sampling slows the servers.
            if profiler is not None:
                pids = [pid for servers in trilith.roles().values() for pid in servers.pids]
                measure_workload_round(client, trilith, name, table.seconds, profiler.recording(pids))
                row.causes = profiler.cpu_fractions_by_category()
            on_row(row)


@contextmanager
def _with_files_cached(folder: str) -> Iterator[None]:
    """First read all files of the stores into the page cache.

    It takes minutes to fill a store, and a virtual machine may meanwhile evict the files of the other one.
    """
    for file in filter(Path.is_file, Path(folder).rglob("*")):
        with suppress(FileNotFoundError), file.open("rb") as opened:  # the stores delete files meanwhile
            while opened.read(MIB):
                pass
    yield


@contextmanager
def _starting_processes_on(cores: Collection[int]) -> Iterator[None]:
    """Restrict this thread to these cores. The processes that it starts meanwhile keep the restriction."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, cores)
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)
