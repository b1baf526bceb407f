"""Defines and measures the tables of `trilith chaos minio`.

All stores of a table keep running throughout, and receive load one after the other in each round.
"""

import tempfile
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from chaos.bench.cpu_profile import Profiler
from chaos.bench.minio.other_stores import beside_others
from chaos.bench.minio.stores import BUCKET, Store, on_folders, on_one_machine, on_three_hosts
from chaos.bench.minio.workloads import WORKLOADS, Speed, measure


@dataclass(frozen=True)
class Table:
    """The definition of one benchmark table: how to start the stores, and which workloads to measure for how long.

    `stores` starts and yields Trilith, followed by the stores named in `others`.
    """

    title: str
    stores: Callable[[Path], AbstractContextManager[Sequence[Store]]]
    workloads: Sequence[str]
    others: Sequence[str] = ("MinIO",)
    rounds: int = 3
    seconds: float = 3


_REPLICATED = [name for name, workload in WORKLOADS.items() if workload.bucket == BUCKET]
_COMMON = [name for name in _REPLICATED if name not in ("put-trailer", "get-crowd", "connect", "get-huge")]
TABLES = {
    "server": Table("`server` on one folder with HTTP", partial(on_folders, 1), _REPLICATED),
    "drives": Table("`server` on four folders with 2+2 erasure coding and HTTP", partial(on_folders, 4), _REPLICATED),
    "hosts": Table("Three hosts with HTTPS", on_three_hosts, [*WORKLOADS]),
    "machine": Table("One machine with HTTP", on_one_machine, _REPLICATED),
    "others": Table(
        "One folder with HTTP, compared with SeaweedFS and Garage", beside_others, _COMMON, ("SeaweedFS", "Garage")
    ),
}


@dataclass
class Row:
    """The result of one workload on all stores. If Trilith was profiled, `causes` has the share of its CPU time for
    each cause."""

    workload: str
    clients: int
    trilith: Speed
    others: list[Speed]
    causes: dict[str, float] = field(default_factory=dict)


def run(folder: Path, table: Table, client: Path, profiler: Profiler | None, done: Callable[[Row], None]) -> None:
    """Start the table's stores below `folder`, measure each workload, and call `done` with each row.

    Raises Refused if the setup is not possible, Unavailable if a store or an operation fails, and OSError if a server
    exits.
    """
    with tempfile.TemporaryDirectory(dir=folder) as data, table.stores(Path(data).resolve()) as stores:
        trilith = stores[0]
        for name in table.workloads:
            rounds = [[measure(client, store, name, table.seconds) for store in stores] for _ in range(table.rounds)]
            ours, *others = map(Speed.median_of, zip(*rounds, strict=True))
            row = Row(WORKLOADS[name].title, WORKLOADS[name].clients, ours, others)
            if profiler is not None:  # profiles an additional round, because sampling slows the servers
                pids = [pid for servers in trilith.roles().values() for pid in servers.pids]
                measure(client, trilith, name, table.seconds, profiler.recording(pids))
                row.causes = profiler.shares()
            done(row)
