"""Measures the latency of small S3 requests during background work: garbage collection, a Raft snapshot, or the repair
of a disk.

Each scenario uses a new cluster, and prepares its work while the steward is paused, so that no work is done early. The
clients then start and alternate PUT and GET, so a stall of either method blocks all clients. Only the period from the
start to the end of the work is evaluated.
"""

import gc
import signal
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import msgspec
import trio

from api.operator.admin.action import connect_to_cluster
from chaos.bench.bulk_load import BulkLoad
from chaos.bench.large_database import SnapshotReader, leader_slot
from chaos.bench.machine_limits import measure_slowest_sync_s
from chaos.bench.replicas import POLL_S, count_replicas, replace_disk, store_objects, wait_for_replicas
from chaos.bench.throughput import (
    SMALL_BYTES,
    Measurement,
    TargetBucket,
    for_each_concurrently,
    make_get_clients,
    make_put_clients,
    send_expecting_success,
)
from chaos.harness.processes import ClusterProcesses
from cluster.limits import CHUNK_BYTES, MIB
from cluster.local.create import STEWARD_NAME, ClusterOptions
from metaraft.protocol.queries.chunks import GetSpace

CLIENTS = 16

HORIZON_S = 1.0
"""The value of `timings.horizon_s` in the garbage collection scenario. The collector waits about this long before it
deletes chunks."""

WORK_S_MAX = 900.0
"""The timeout for the background work of a scenario."""


@dataclass(frozen=True)
class ScenarioSizes:
    """The amount of work in each scenario.

    `seconds` is the duration of the idle scenario. In every scenario, the clients warm up for a quarter of that time.
    """

    seconds: float
    garbage_objects: int
    database_bytes: int
    repair_bytes: int


class TimedRequest(NamedTuple):
    """A successful request, with its start and end time on trio's clock."""

    method: str
    began: float
    ended: float


class CompletedBackgroundWork(NamedTuple):
    """A completed run of background work: its start and end time on trio's clock, and the amount of work done."""

    began: float
    ended: float
    amount: int
    unit: str


class StallResult(msgspec.Struct, kw_only=True):
    """The request latencies during one kind of background work.

    `gap_ms` is the longest time in which no request completed. `disk_ms` is the slowest sync of a separate test file on
    the same drive during the work.
    """

    figure: Measurement
    put_p99_ms: float
    get_p99_ms: float
    slowest_ms: float
    gap_ms: float
    disk_ms: float
    work_s: float
    amount: int
    unit: str


type DoWork = Callable[[], Awaitable[CompletedBackgroundWork]]
type Scenario = Callable[[ClusterProcesses, ScenarioSizes], AbstractAsyncContextManager[DoWork]]
"""A context manager factory that starts the cluster, prepares background work, and yields a function that performs the
work. No work happens before that function is called."""


async def run(
    folder: Path, names: Sequence[str], sizes: ScenarioSizes, on_result: Callable[[StallResult], None]
) -> None:
    """Run the named `SCENARIOS` in `folder`, and call `on_result` with each result. Raises RuntimeError if a request or
    the background work fails."""
    for name in names:
        with TemporaryDirectory(dir=folder, prefix="") as own:
            roles = ClusterProcesses(Path(own), ClusterOptions())
            async with SCENARIOS[name](roles, sizes) as do_work:
                with closing(TargetBucket(roles.access(), s3=True)) as target:
                    on_result(
                        summarize_latencies(
                            name, *await _run_work_under_load(target, do_work, roles.folder, sizes.seconds / 4)
                        )
                    )


def summarize_latencies(
    name: str, requests: Sequence[TimedRequest], work: CompletedBackgroundWork, disk_s: float
) -> StallResult:
    """Compute the latency statistics of all requests that overlap the background work.

    Raises RuntimeError if the clients did not run from the start of the work to its end.
    """
    during = [one for one in requests if one.ended > work.began and one.began < work.ended]
    if not during or min(one.began for one in requests) > work.began or max(one.ended for one in requests) < work.ended:
        raise RuntimeError(f"{name}: the measured requests do not cover the entire duration of the background work")
    took_s = work.ended - work.began
    ends = sorted(one.ended for one in during if one.ended <= work.ended)

    def figure_of(*methods: str) -> Measurement:
        latencies = [one.ended - one.began for one in during if one.method in methods]
        return Measurement.from_latencies(name, CLIENTS, SMALL_BYTES, latencies or [0.0], took_s)

    return StallResult(
        figure=figure_of("PUT", "GET"),
        put_p99_ms=figure_of("PUT").p99_ms,
        get_p99_ms=figure_of("GET").p99_ms,
        slowest_ms=round(max(one.ended - one.began for one in during) * 1e3, 2),
        gap_ms=round(max(later - earlier for earlier, later in pairwise([work.began, *ends, work.ended])) * 1e3, 2),
        disk_ms=round(disk_s * 1e3, 2),
        work_s=round(took_s, 2),
        amount=work.amount,
        unit=work.unit,
    )


async def _run_work_under_load(
    target: TargetBucket, do_work: DoWork, folder: Path, warm_up_s: float
) -> tuple[list[TimedRequest], CompletedBackgroundWork, float]:
    """Run the background work under client load.

    Returns the requests, the completed work, and the slowest sync of a test file in `folder` during the work.
    """
    requests: list[TimedRequest] = []
    stored: list[str] = []
    work: CompletedBackgroundWork | None = None

    async def client(number: int) -> None:
        put, get = (
            make_put_clients(target, "small", SMALL_BYTES, stored)(number),
            make_get_clients(target, stored, SMALL_BYTES)(number),
        )
        # The client is not cancelled when the background work ends, because its last request may be the slowest.
        while work is None:
            for method, operation in (("PUT", put), ("GET", get)):
                began = trio.current_time()
                await operation()
                requests.append(TimedRequest(method, began, trio.current_time()))

    async with trio.open_nursery() as nursery:
        for number in range(CLIENTS):
            nursery.start_soon(client, number)
        gc.freeze()  # a full Python GC run would pause the clients for 50 to 80 ms (measured)
        await trio.sleep(warm_up_s)
        with ThreadPoolExecutor(1) as pool, trio.move_on_after(WORK_S_MAX):
            disk_s = pool.submit(measure_slowest_sync_s, folder, stop := threading.Event())
            try:
                work = await do_work()
            finally:
                stop.set()
                gc.unfreeze()
        if work is None:
            raise RuntimeError(f"the background work did not finish within {WORK_S_MAX:.0f} s")
    assert work is not None
    return requests, work, disk_s.result()


# ---- scenarios


@asynccontextmanager
async def _idle_scenario(roles: ClusterProcesses, sizes: ScenarioSizes) -> AsyncIterator[DoWork]:
    async def wait() -> CompletedBackgroundWork:
        began = trio.current_time()
        await trio.sleep(sizes.seconds)
        return CompletedBackgroundWork(began, trio.current_time(), 0, "")

    async with roles.running():
        yield wait


@asynccontextmanager
async def _garbage_collection_scenario(roles: ClusterProcesses, sizes: ScenarioSizes) -> AsyncIterator[DoWork]:
    """Prepare the garbage collection scenario.

    The measured work starts when the steward removes the references of deleted objects, and ends when no daemon stores
    a chunk.
    """
    timings = msgspec.structs.replace(roles.config.timings, horizon_s=HORIZON_S)
    roles.configure(msgspec.structs.replace(roles.config, timings=timings))
    async with roles.running(), connect_to_cluster(roles.config) as (_, nodes):
        roles.kill(STEWARD_NAME, signal.SIGSTOP)
        with closing(TargetBucket(roles.access(), s3=True)) as target:
            paths = await store_objects(target, nodes, [2 * roles.config.limits.inline_bytes] * sizes.garbage_objects)
            await for_each_concurrently(
                target, paths, lambda connection, path: send_expecting_success(connection, "DELETE", path)
            )

        async def collect() -> CompletedBackgroundWork:
            replicas = await count_replicas(nodes)
            _check_work_not_started(replicas, len(paths) * roles.config.copies)
            began = trio.current_time()
            roles.kill(STEWARD_NAME, signal.SIGCONT)
            await wait_for_replicas(nodes, 0)
            return CompletedBackgroundWork(began, trio.current_time(), replicas, "replicas deleted")

        yield collect


@asynccontextmanager
async def _snapshot_scenario(roles: ClusterProcesses, sizes: ScenarioSizes) -> AsyncIterator[DoWork]:
    """Prepare the snapshot scenario, in which the leader creates one Raft snapshot and sends it, as it would to a
    lagging member."""
    load = await BulkLoad.begin(roles)
    while (missing := sizes.database_bytes - load.file_bytes) > 0:
        # A key needs less than 500 bytes in the database.
        await trio.to_thread.run_sync(load.grow_to_key_count, load.keys + max(1000, missing // 500))
    await trio.to_thread.run_sync(load.install_on_members)
    async with roles.running(), connect_to_cluster(roles.config) as (meta, _), trio.open_nursery() as nursery:
        reader = SnapshotReader(roles.config, await leader_slot(meta))
        await nursery.start(reader.channel.run)
        await reader.channel.wait_connected()

        async def create_and_send() -> CompletedBackgroundWork:
            began = trio.current_time()
            await reader.read()
            return CompletedBackgroundWork(
                began, trio.current_time(), round(reader.received_bytes / MIB), "MiB created and sent"
            )

        yield create_and_send
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def _repair_scenario(roles: ClusterProcesses, sizes: ScenarioSizes) -> AsyncIterator[DoWork]:
    """Prepare the repair scenario.

    The measured work starts with the first copy to a replaced disk, and ends when that disk has all chunks. The
    steward's waiting time before the first copy is excluded.
    """
    chunks = -(-sizes.repair_bytes // CHUNK_BYTES)
    async with roles.running():
        roles.kill(STEWARD_NAME, signal.SIGSTOP)
        async with connect_to_cluster(roles.config) as (_, nodes):
            with closing(TargetBucket(roles.access(), s3=True)) as target:
                await store_objects(target, nodes, [CHUNK_BYTES] * chunks)
        await replace_disk(roles)
        async with connect_to_cluster(roles.config) as (meta, nodes):
            complete = chunks * roles.config.copies

            async def has_repair_begun() -> bool:
                progress = (await meta.read(GetSpace(), deadline=trio.current_time() + 30)).space.repair
                is_restoring = progress is not None and progress.step == "restoring"
                return is_restoring or await count_replicas(nodes) > complete - chunks

            async def restore() -> CompletedBackgroundWork:
                _check_work_not_started(await count_replicas(nodes), complete - chunks)
                began = trio.current_time()
                roles.kill(STEWARD_NAME, signal.SIGCONT)
                while not await has_repair_begun():
                    began = trio.current_time()
                    await trio.sleep(POLL_S)
                await wait_for_replicas(nodes, complete)
                return CompletedBackgroundWork(began, trio.current_time(), chunks * CHUNK_BYTES // MIB, "MiB copied")

            yield restore


SCENARIOS: dict[str, Scenario] = {
    "idle": _idle_scenario,
    "garbage": _garbage_collection_scenario,
    "snapshot": _snapshot_scenario,
    "repair": _repair_scenario,
}


def _check_work_not_started(replicas: int, expected: int) -> None:
    if replicas != expected:
        raise RuntimeError(
            f"the background work started before the measurement: there are {replicas} replicas instead of {expected}"
        )
