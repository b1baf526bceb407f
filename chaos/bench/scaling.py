"""Measures how throughput, CPU time and memory change with the number of keys, chunk daemons and API processes, and
with the object size.

All requests use the S3 API. The processes are restarted for each step.
"""

import math
import random
import secrets
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.parse import quote

import msgspec
import trio

from chaos.bench.bulk_load import OBJECT_BYTES, BulkLoad, key_for_number
from chaos.bench.servers import ServerProcesses
from chaos.bench.throughput import (
    SMALL_BYTES,
    MakeClient,
    Measurement,
    StreamedContent,
    TargetBucket,
    fetch_and_discard_object,
    make_get_clients,
    make_put_clients,
    measure_slow_operations,
    measure_throughput,
    send_expecting_success,
    send_json,
    unique_content,
    upload_in_parts,
)
from chaos.harness.http_client import Connection
from chaos.harness.processes import ClusterProcesses
from cluster.limits import GIB, LIST_LIMIT_MAX, MIB, Limits
from cluster.local.create import ClusterOptions
from cluster.text import human_bytes
from trilith._client.paths import bucket_path

PART_BYTES_MAX = GIB

TIMEOUT_S = 7200.0
"""The timeout of one request. It is long enough to read 50 GiB at 8 MB/s."""


class ScalingResult(msgspec.Struct, kw_only=True):
    """The result of one workload with objects of `size` bytes, at one value (`step`) of the varied quantity, such as
    the number of keys.

    `private_mib` is the peak private memory of all server processes together. A skipped step has no `figure`, and
    `note` gives the reason.
    """

    step: int
    size: int
    figure: Measurement | None = None
    private_mib: float = 0
    note: str = ""


@dataclass(frozen=True)
class ScalingBenchmark:
    """Runs the scaling benchmarks in `folder`, each workload for `seconds`, and passes each result to `done`.

    The methods raise RuntimeError if a request fails.
    """

    folder: Path
    seconds: float
    done: Callable[[ScalingResult], None]

    async def measure_key_counts(self, steps: Sequence[int]) -> None:
        """Measure a bucket with each number of keys in `steps`. The reads run first, because PUTs add keys.

        After each start, a member scrubs its rows with 5 % of a core. With many keys, this scrub is part of the
        measured CPU time.
        """
        with self._new_cluster(ClusterOptions()) as roles:
            load = await BulkLoad.begin(roles)
            for keys in sorted(set(steps)):
                began, before = trio.current_time(), load.keys
                await trio.to_thread.run_sync(load.grow_to_key_count, keys)
                rate = (keys - before) / (trio.current_time() - began)
                note = f"loaded {rate:,.0f} keys/s; {load.file_bytes / keys:,.0f} bytes per key"
                await trio.to_thread.run_sync(load.install_on_members)
                async with _running_cluster_with_bucket(roles) as target:
                    for name, size, request in _KEY_WORKLOADS:
                        await self._measure_workload(
                            roles, keys, name, 16, size, _make_random_key_clients(target, keys, request), note
                        )
                        note = ""

    async def measure_daemon_counts(self, steps: Sequence[int], size: int) -> None:
        """Measure PUT and GET of large objects with each number of chunk daemons in `steps`."""
        for count in steps:
            await self._measure_put_and_get(count, ClusterOptions(chunkds=count), 8, size)

    async def measure_api_counts(self, steps: Sequence[int]) -> None:
        """Measure PUT and GET of small objects with each number of API processes in `steps`. The processes share one
        port."""
        for count in steps:
            await self._measure_put_and_get(count, ClusterOptions(apis=count), 64, SMALL_BYTES)

    async def measure_object_sizes(self, steps: Sequence[int], multipart_above: int) -> None:
        """Measure one client that writes and then reads objects of each size in `steps`. It writes at least one object
        per size."""
        for size in steps:
            total, _, free = shutil.disk_usage(self.folder)
            copies = next((copies for copies in (3, 1) if fits_on_disk(copies * size, total, free)), None)
            if copies is None:
                note = f"skipped: even one copy would leave the disk nearly full; {human_bytes(free)} are free"
                self.done(ScalingResult(step=size, size=size, note=note))
                continue
            with self._new_cluster(ClusterOptions()) as roles:
                async with _running_cluster_with_bucket(roles) as target:
                    await self._measure_one_object_size(roles, target, size, copies, multipart_above)

    @contextmanager
    def _new_cluster(self, shape: ClusterOptions) -> Iterator[ClusterProcesses]:
        """Yield a new cluster that is not started yet, and delete its folder when the context exits."""
        with TemporaryDirectory(dir=self.folder, prefix="") as name:
            yield ClusterProcesses(Path(name), shape)

    async def _measure_put_and_get(self, step: int, shape: ClusterOptions, clients: int, size: int) -> None:
        stored: list[str] = []
        with self._new_cluster(shape) as roles:
            async with _running_cluster_with_bucket(roles) as target:
                for method, make in (
                    ("PUT", make_put_clients(target, "new", size, stored)),
                    ("GET", make_get_clients(target, stored, size)),
                ):
                    await self._measure_workload(roles, step, f"{method} {human_bytes(size)}", clients, size, make)

    async def _measure_workload(
        self, roles: ClusterProcesses, step: int, name: str, clients: int, size: int, make: MakeClient, note: str = ""
    ) -> None:
        servers = ServerProcesses.from_cluster(roles)
        await self._measure_and_report(
            servers, step, size, note, measure_throughput(name, clients, size, self.seconds, make, servers)
        )

    async def _measure_and_report(
        self, servers: ServerProcesses, step: int, size: int, note: str, measure: Awaitable[Measurement]
    ) -> None:
        async with servers.track_memory_peak() as peak:
            figure = await measure
        self.done(
            ScalingResult(
                step=step, size=size, figure=figure, private_mib=round(peak.private_bytes / MIB, 1), note=note
            )
        )

    async def _measure_one_object_size(
        self, roles: ClusterProcesses, target: TargetBucket, size: int, copies: int, multipart_above: int
    ) -> None:
        await send_json(roles.access(), "PUT", bucket_path("sizes"), {"copies": copies})
        target.bucket = "sizes"
        connection, servers = target.new_connection(), ServerProcesses.from_cluster(roles)
        await send_expecting_success(connection, "PUT", target.path("warm-up"), StreamedContent(min(size, MIB)))
        await fetch_and_discard_object(connection, "GET", target.path("warm-up"), min(size, MIB))
        stored: list[str] = []

        async def write() -> None:
            stored.append(target.path(target.new_key("new")))
            if size > multipart_above:
                await upload_in_parts(connection, stored[-1], size, min(multipart_above, PART_BYTES_MAX))
            else:
                await send_expecting_success(connection, "PUT", stored[-1], StreamedContent(size))

        async def read() -> None:
            await fetch_and_discard_object(connection, "GET", random.choice(stored), size)

        def has_free_space() -> bool:
            total, _, free = shutil.disk_usage(self.folder)
            return fits_on_disk(copies * size, total, free)

        note = "" if copies == 3 else "one copy: three copies do not fit on the disk"
        name = "multipart" if size > multipart_above else "PUT"
        await self._measure_and_report(
            servers,
            size,
            size,
            note,
            measure_slow_operations(name, size, self.seconds, [write], servers, has_free_space),
        )
        await self._measure_and_report(
            servers, size, size, note, measure_slow_operations("GET", size, self.seconds, [read], servers)
        )


def fits_on_disk(size: int, total_bytes: int, free_bytes: int) -> bool:
    """Return whether `size` more bytes of replicas fit on a disk without making it nearly full.

    Adds 1 % for checksums and metadata.
    """
    return not Limits().is_disk_nearly_full(total_bytes, free_bytes - math.ceil(size * 1.01))


@asynccontextmanager
async def _running_cluster_with_bucket(roles: ClusterProcesses) -> AsyncIterator[TargetBucket]:
    async with roles.running():
        with closing(TargetBucket(roles.access(), s3=True, timeout_s=TIMEOUT_S)) as target:
            yield target


# ---- requests at a random position among the loaded keys

type _Request = Callable[[TargetBucket, Connection, int], Awaitable[None]]
"""A function that sends one request. Its arguments are the target bucket, a connection and the number of loaded
keys."""


def _make_random_key_clients(target: TargetBucket, keys: int, request: _Request) -> MakeClient:
    return lambda _client: partial(request, target, target.new_connection(), keys)


async def _read_random_key(method: str, target: TargetBucket, connection: Connection, keys: int) -> None:
    await fetch_and_discard_object(
        connection, method, target.path(key_for_number(random.randrange(keys))), OBJECT_BYTES
    )


async def _list_random_page(target: TargetBucket, connection: Connection, keys: int) -> None:
    expected = min(keys, LIST_LIMIT_MAX)
    first = random.randint(0, keys - expected)
    after = quote(key_for_number(first - 1), safe="") if first else ""
    page = await send_expecting_success(connection, "GET", f"/{target.bucket}?list-type=2&start-after={after}")
    if f"<KeyCount>{expected}</KeyCount>".encode() not in page.body:
        raise RuntimeError(
            f"the listing page that starts after {after!r} does not contain the expected {expected} keys"
        )


async def _put_between_loaded_keys(target: TargetBucket, connection: Connection, keys: int) -> None:
    key = f"{key_for_number(random.randrange(keys))}-{secrets.token_hex(8)}"
    await send_expecting_success(connection, "PUT", target.path(key), unique_content(SMALL_BYTES))


_KEY_WORKLOADS: tuple[tuple[str, int, _Request], ...] = (
    (f"GET {OBJECT_BYTES} B", OBJECT_BYTES, partial(_read_random_key, "GET")),
    ("HEAD", 0, partial(_read_random_key, "HEAD")),
    (f"list {LIST_LIMIT_MAX:,} keys", 0, _list_random_page),
    ("PUT 4 KiB", SMALL_BYTES, _put_between_loaded_keys),
)
