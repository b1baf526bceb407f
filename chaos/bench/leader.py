"""What requests cost the leader, whose one core all hosts share, and what the size of an object costs a range.

The hosts are network namespaces, and the clients run on a follower's host. A cost is the CPU time for one request, and
includes the periodic work of that time. So it is too high on a busy machine.
"""

import random
from collections import Counter
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

import trio

from chaos.bench.hosts import HOSTS, three_hosts
from chaos.bench.servers import Servers
from chaos.bench.throughput import (
    SMALL_BYTES,
    MakeClient,
    Operation,
    Target,
    connected_to_members,
    content,
    for_each,
    putter,
    send,
    timed,
)
from chaos.harness.namespaces import connected_hosts, entered
from cluster.config import Config
from cluster.limits import KIB, MIB
from metaraft.protocol.commands.uploads import CompleteUpload, CopyPart, CreateUpload
from metaraft.protocol.queries.objects import GetObject
from metaraft.state.uploads import NONCE_BYTES

PUT, PAGE, RANGE = "PUT of 4 KiB", "page of 1,000 keys", "range of 64 KiB"
CLIENTS, LISTERS = 16, 4
PAGE_KEYS = 1000
PARTS, PART_BYTES, RANGE_BYTES = 2560, 5 * MIB, 64 * KIB
_COPIERS = 128
_WAIT_S = 60.0


def run(folder: Path, release: Path | None, seconds: float, say: Callable[[str], None]) -> None:
    """Measure this program and the source tree `release`. Raises Refused (NoNamespaces), RuntimeError."""
    own = _measure(folder / "own", None, seconds)
    other = _measure(folder / "other", release, seconds) if release else {}
    for name in (PUT, PAGE):
        beside = f", {own[name] / other[name]:.2f} of the release's {other[name]:.3f} ms" if other else ""
        say(f"{name}: {own[name]:.3f} ms in the leader's busiest thread{beside}")
    say(f"{RANGE}: with {PARTS:,} parts, all servers take {own[RANGE]:.2f} times as long as with one")


def _measure(folder: Path, source: Path | None, seconds: float) -> dict[str, float]:
    folder.mkdir()
    with connected_hosts(len(HOSTS)), three_hosts(folder, source=source) as hosts:
        with entered(HOSTS[0]):
            leader = hosts[HOSTS[0]].leader()
        pids = {host: cluster.pid(leader) for host, cluster in hosts.items()}
        follower = next(host for host in HOSTS if pids[host] is None)
        servers = Servers(tuple(pid for cluster in hosts.values() for pid in Servers.of(cluster).pids))

        async def measure() -> dict[str, float]:
            with closing(Target(hosts[follower].access(), s3=True)) as target:
                costs = await _leader_costs_ms(target, next(filter(None, pids.values())), seconds)
                if source is None:
                    costs[RANGE] = await _range_ratio(hosts[follower].config, target, servers, seconds)
            return costs

        with entered(follower):
            found = trio.run(measure)
            if hosts[follower].leader() != leader:
                raise RuntimeError("another member has become the leader during the measurement")
    return found


def _threads_ns(pid: int) -> Counter[str]:
    """The CPU time of each thread so far (Linux, scheduler/sched-stats)."""
    found = Counter[str]()
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(OSError):  # the thread has ended
            found[thread.name] = int((thread / "schedstat").read_text().split()[0])
    return found


async def _leader_costs_ms(target: Target, pid: int, seconds: float) -> dict[str, float]:
    async def cost_ms(clients: int, make: MakeClient) -> float:
        operations, done, before = [make(client) for client in range(clients)], 0, _threads_ns(pid)
        until = trio.current_time() + seconds

        async def repeat(operation: Operation) -> None:
            nonlocal done
            while trio.current_time() < until:
                await operation()
                done += 1

        async with trio.open_nursery() as nursery:
            for operation in operations:
                nursery.start_soon(repeat, operation)
        return max((_threads_ns(pid) - before).values()) / done / 1e6

    def lister(_client: int) -> Operation:
        connection = target.connection()

        async def list_page() -> None:
            await send(connection, "GET", f"/{target.bucket}?list-type=2&prefix=listed%2F")

        return list_page

    paths = (target.path(f"listed/{number}") for number in range(PAGE_KEYS))
    await for_each(target, paths, lambda connection, path: send(connection, "PUT", path, content(SMALL_BYTES)))
    return {PAGE: await cost_ms(LISTERS, lister), PUT: await cost_ms(CLIENTS, putter(target, "put", SMALL_BYTES, []))}


async def _range_ratio(config: Config, target: Target, servers: Servers, seconds: float) -> float:
    def reader(key: str, parts: int) -> MakeClient:
        def make(_client: int) -> Operation:
            connection = target.connection()

            async def read() -> None:
                first = RANGE_BYTES * random.randrange(parts * PART_BYTES // RANGE_BYTES)
                wanted = f"Range: bytes={first}-{first + RANGE_BYTES - 1}\r\n"
                response = await connection.request("GET", target.path(key), headers=wanted, count_only=True)
                if (response.status, response.size) != (206, RANGE_BYTES):
                    raise RuntimeError(f"a range of {key} returned {response.status} and {response.size} bytes")

            return read

        return make

    await send(target.connection(), "PUT", target.path("small"), content(PART_BYTES))
    await _assemble(config, target.bucket, "large", "small")
    costs = Counter[str]()
    for key, parts in [("small", 1), ("large", PARTS), ("large", PARTS), ("small", 1)]:
        figure = await timed(RANGE, CLIENTS, RANGE_BYTES, seconds / 4, reader(key, parts), servers)
        costs[key] += round(1000 * (figure.cpu_ms or 0))
    return costs["large"] / costs["small"]


async def _assemble(config: Config, bucket: str, key: str, source: str) -> None:
    """Make an object of `PARTS` copies of another one. That goes directly to the metadata, because S3 reads each."""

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
