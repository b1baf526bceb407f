"""Measures the leader's CPU time per request, and how the size of an object affects the cost of a range read.

The leader matters because it serves all hosts with one core. The hosts are network namespaces, and the clients run on a
follower's host. The CPU time per request includes the periodic background work during the measurement, so it is too
high on a busy machine. Two releases run concurrently and receive load alternately, because the speed of a machine
drifts. Each figure is the median of its rounds.
"""

import random
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, closing, suppress
from functools import partial
from itertools import count
from pathlib import Path
from statistics import median

import trio

from chaos.bench.hosts import HOSTS, running_three_hosts
from chaos.bench.servers import ServerProcesses
from chaos.bench.throughput import (
    SMALL_BYTES,
    MakeClient,
    Operation,
    TargetBucket,
    connected_to_members,
    for_each_concurrently,
    make_put_clients,
    measure_throughput,
    send_expecting_success,
    unique_content,
)
from chaos.harness.local_cluster import LocalCluster
from chaos.harness.namespaces import connected_hosts, in_host_namespace
from cluster.config import Config
from cluster.limits import KIB, MIB
from metaraft.protocol.commands.uploads import CompleteUpload, CopyPart, CreateUpload
from metaraft.protocol.queries.objects import GetObject
from metaraft.state.uploads import NONCE_BYTES

PUT, PAGE, RANGE = "PUT of 4 KiB", "page of 1,000 keys", "range of 64 KiB"
CLIENTS, LISTERS = 16, 4
ROUNDS = 7
PAGE_KEYS = 1000
PARTS, PART_BYTES, RANGE_BYTES = 2560, 5 * MIB, 64 * KIB
_COPIERS = 128
_WAIT_S = 60.0

_THREAD_AGGREGATES: dict[str, Callable[[list[float]], float]] = {
    "the leader's busiest thread": max,
    "all of the leader's threads": sum,
}
"""The two ways to combine the CPU times of the leader's threads, by label: the maximum and the sum.

Both are reported, because the drive's speed determines which thread applies the commands, and all threads share the
GIL.
"""


def run(folder: Path, release: Path | None, seconds: float, say: Callable[[str], None]) -> None:
    """Run the benchmark on the current code, and on the source tree `release` if it is given.

    Raises Refused (NoNamespaces) if network namespaces are unavailable, and RuntimeError if a request fails or the
    leader changes.
    """
    with connected_hosts(2 * len(HOSTS)), ExitStack() as stop:
        sites = [_ThreeHostCluster(stop.enter_context(running_three_hosts(folder)))]
        if release:
            others = [host + len(HOSTS) for host in HOSTS]
            sites.append(
                _ThreeHostCluster(stop.enter_context(running_three_hosts(folder, source=release, host_numbers=others)))
            )
        for site in sites:
            site.run_on_follower(_store_page_of_keys)
        for name in (PUT, PAGE):
            rounds = [[site.measure_leader_cpu_ms(name, seconds) for site in sites] for _ in range(ROUNDS)]
            for where, combine in _THREAD_AGGREGATES.items():
                own, *other = (median(map(combine, of_site)) for of_site in zip(*rounds, strict=True))
                beside = f", which is {own / other[0]:.2f} times the other release's {other[0]:.3f} ms" if other else ""
                say(f"{name}: {own:.3f} ms of CPU time in {where}{beside}")
        ratio = sites[0].run_on_follower(
            partial(_measure_range_cost_ratio, sites[0].follower.config, sites[0].servers, 2 * seconds)
        )
        say(
            f"{RANGE}: on an object with {PARTS:,} parts, the servers need {ratio:.2f} times as much CPU time as on "
            "an object with one part"
        )


class _ThreeHostCluster:
    """A running cluster of three hosts, with its leader's process and the follower host on which the clients run."""

    def __init__(self, hosts: dict[int, LocalCluster]) -> None:
        with in_host_namespace(min(hosts)):
            self._leader = hosts[min(hosts)].wait_for_leader()
        pids = {host: cluster.pid(self._leader) for host, cluster in hosts.items()}
        self._pid = next(filter(None, pids.values()))
        self._host = next(host for host, pid in pids.items() if pid is None)
        self._prefixes = (f"put-{number}" for number in count())
        self.follower = hosts[self._host]
        self.servers = ServerProcesses(
            tuple(pid for cluster in hosts.values() for pid in ServerProcesses.from_cluster(cluster).pids)
        )

    def run_on_follower[T](self, work: Callable[[TargetBucket], Awaitable[T]]) -> T:
        """Run `work` as a client on the follower's host, and return its result. Raises RuntimeError if the leader has
        changed."""

        async def run_with_target() -> T:
            with closing(TargetBucket(self.follower.access(), s3=True)) as target:
                return await work(target)

        with in_host_namespace(self._host):
            result = trio.run(run_with_target)
            if self.follower.wait_for_leader() != self._leader:
                raise RuntimeError("another member has become the leader during the measurement")
        return result

    def measure_leader_cpu_ms(self, name: str, seconds: float) -> list[float]:
        """Run one round of the named workload, and return the CPU milliseconds per request for each of the leader's
        threads."""

        async def measure(target: TargetBucket) -> list[float]:
            if name == PAGE:
                return await _measure_thread_cpu_ms(
                    self._pid, seconds, [_make_list_operation(target) for _ in range(LISTERS)]
                )
            make = make_put_clients(target, next(self._prefixes), SMALL_BYTES, [])
            return await _measure_thread_cpu_ms(self._pid, seconds, [make(client) for client in range(CLIENTS)])

        return self.run_on_follower(measure)


def thread_cpu_times_ns(pid: int) -> Counter[str]:
    """Return the CPU time in nanoseconds that each thread of a process has used (Linux, scheduler/sched-stats)."""
    found = Counter[str]()
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(OSError):  # the thread may have exited
            found[thread.name] = int((thread / "schedstat").read_text().split()[0])
    return found


async def _measure_thread_cpu_ms(pid: int, seconds: float, operations: list[Operation]) -> list[float]:
    done, before, until = 0, thread_cpu_times_ns(pid), trio.current_time() + seconds

    async def repeat(operation: Operation) -> None:
        nonlocal done
        while trio.current_time() < until:
            await operation()
            done += 1

    async with trio.open_nursery() as nursery:
        for operation in operations:
            nursery.start_soon(repeat, operation)
    return [used_ns / done / 1e6 for used_ns in (thread_cpu_times_ns(pid) - before).values()]


def _make_list_operation(target: TargetBucket) -> Operation:
    connection = target.new_connection()

    async def list_page() -> None:
        await send_expecting_success(connection, "GET", f"/{target.bucket}?list-type=2&prefix=listed%2F")

    return list_page


async def _store_page_of_keys(target: TargetBucket) -> None:
    paths = (target.path(f"listed/{number}") for number in range(PAGE_KEYS))
    await for_each_concurrently(
        target,
        paths,
        lambda connection, path: send_expecting_success(connection, "PUT", path, unique_content(SMALL_BYTES)),
    )


async def _measure_range_cost_ratio(
    config: Config, servers: ServerProcesses, seconds: float, target: TargetBucket
) -> float:
    def make_range_clients(key: str, parts: int) -> MakeClient:
        def make(_client: int) -> Operation:
            connection = target.new_connection()

            async def read() -> None:
                first = RANGE_BYTES * random.randrange(parts * PART_BYTES // RANGE_BYTES)
                wanted = f"Range: bytes={first}-{first + RANGE_BYTES - 1}\r\n"
                response = await connection.request("GET", target.path(key), headers=wanted, count_only=True)
                if (response.status, response.size) != (206, RANGE_BYTES):
                    raise RuntimeError(
                        f"a range GET of {key} returned status {response.status} with {response.size} bytes"
                    )

            return read

        return make

    await send_expecting_success(target.new_connection(), "PUT", target.path("small"), unique_content(PART_BYTES))
    await _create_object_from_copies(config, target.bucket, "large", "small")
    costs = Counter[str]()
    for key, parts in [("small", 1), ("large", PARTS), ("large", PARTS), ("small", 1)]:
        figure = await measure_throughput(
            RANGE, CLIENTS, RANGE_BYTES, seconds / 4, make_range_clients(key, parts), servers
        )
        costs[key] += round(1000 * (figure.cpu_ms or 0))
    return costs["large"] / costs["small"]


async def _create_object_from_copies(config: Config, bucket: str, key: str, source: str) -> None:
    """Create a multipart object from `PARTS` copies of the object `source`.

    Sends the commands directly to the metadata members, because the S3 API would read each copied part.
    """

    async def copy(first: int) -> None:
        for number in range(first, PARTS + 1, _COPIERS):
            digests = upload_id, number, version.etag, bytes.fromhex(version.etag)
            command = CopyPart(bucket, key, *digests, {}, bucket, source, version.revision, 0, PART_BYTES)
            await client.commit(command, deadline=trio.current_time() + _WAIT_S)

    async with connected_to_members(config) as client:
        version = (await client.read(GetObject(bucket, source), deadline=trio.current_time() + _WAIT_S)).version
        create = CreateUpload(bucket, key, bytes(NONCE_BYTES), version.content_type, owner=version.owner)
        upload_id = (await client.commit(create, deadline=trio.current_time() + _WAIT_S)).upload.upload_id
        async with trio.open_nursery() as nursery:
            for first in range(1, _COPIERS + 1):
                nursery.start_soon(copy, first)
        complete = CompleteUpload(bucket, key, upload_id, PARTS, tuple(range(1, PARTS + 1)), f"{version.etag}-{PARTS}")
        await client.commit(complete, deadline=trio.current_time() + _WAIT_S)
