"""The tables of the comparison. Both stores run all the time, and take turns in each round."""

import tempfile
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from pathlib import Path

from chaos.bench.cpu_profile import Profiler
from chaos.bench.minio.stores import BUCKET, Store, on_one_folder, on_one_machine, on_three_hosts
from chaos.bench.minio.workloads import WORKLOADS, Speed, measure


@dataclass(frozen=True)
class Table:
    """How the stores run, and which workloads are measured for how long."""

    title: str
    stores: Callable[[Path], AbstractContextManager[tuple[Store, Store]]]
    workloads: Sequence[str]
    rounds: int = 3
    seconds: float = 3


_REPLICATED = [name for name, workload in WORKLOADS.items() if workload.bucket == BUCKET]
TABLES = {
    "server": Table("`server` on one folder with HTTP", on_one_folder, _REPLICATED),
    "hosts": Table("Three hosts with HTTPS", on_three_hosts, [*WORKLOADS]),
    "machine": Table("One machine with HTTP", on_one_machine, _REPLICATED),
}


@dataclass
class Row:
    """The result of a workload. `causes` has the shares of Trilith's CPU time, if it was profiled."""

    workload: str
    clients: int
    trilith: Speed
    minio: Speed
    causes: dict[str, float] = field(default_factory=dict)


def run(folder: Path, table: Table, client: Path, profiler: Profiler | None, done: Callable[[Row], None]) -> None:
    """Start both stores below `folder`, and call `done` with each row. Raises Refused, Unavailable, OSError."""
    with tempfile.TemporaryDirectory(dir=folder) as data, table.stores(Path(data).resolve()) as (trilith, minio):
        for name in table.workloads:
            ours, theirs = [], []
            for _ in range(table.rounds):
                ours.append(measure(client, trilith, name, table.seconds))
                theirs.append(measure(client, minio, name, table.seconds))
            row = Row(WORKLOADS[name].title, WORKLOADS[name].clients, Speed.median_of(ours), Speed.median_of(theirs))
            if profiler is not None:  # in a further round, because sampling slows the servers
                pids = [pid for servers in trilith.roles().values() for pid in servers.pids]
                measure(client, trilith, name, table.seconds, profiler.recording(pids))
                row.causes = profiler.shares()
            done(row)
