"""Chunk daemons join and leave a running cluster."""

import shutil
import subprocess
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import trio

from chaos.harness.local_cluster import LocalCluster
from chunkd.protocol.chunk_format import compute_id_and_hashes
from chunkd.protocol.client import ChunkClient
from cluster.config import Config, parse_address
from cluster.errors import Refused
from cluster.identity import NodeIdentity, load_identity, operator_identity
from cluster.local.supervisor import role_command
from cluster.rpc.server import Channel
from metaraft.protocol.messages import SERVICE, Method
from tests.driver import Http
from tests.load import load_in_threads
from tests.polling import block_until, remove_in_use
from tests.replicas import replicas_on
from tests.seeded import random_bytes

pytestmark = pytest.mark.simulated

SIZE = 100_000


class Nodes(LocalCluster):
    """A cluster whose nodes change."""

    def disk(self, *arguments: str, check: bool = True) -> str:
        """Run `trilith disk ...`; returns what it prints."""
        done = self.run_command("disk", *arguments, "--dir", str(self.folder), check=False)
        assert (done.returncode == 0) == check, done
        return done.stdout if check else done.stderr

    def wait_for_nodes(self, count: int) -> None:
        """Wait until this many chunk daemons are known to the API, and all are up."""
        block_until(lambda: [node["up"] for node in self.status()["chunkds"]] == [True] * count, logs=self.log_tails)


@contextmanager
def writing(cluster: LocalCluster, prefix: str) -> Iterator[dict[str, bytes]]:
    """Store objects while the context is open; all must succeed. Returns them by name."""
    stored: dict[str, bytes] = {}
    refused: list[int] = []
    http = Http(cluster.access())

    def write(number: int) -> None:
        name, data = f"{prefix}{number}", random_bytes(SIZE)
        status = http("PUT", f"/objects/{name}", data, timeout_s=60).status
        if status != 201:
            refused.append(status)
        stored[name] = data

    with load_in_threads(write, pause_s=0.05):
        yield stored
    assert stored
    assert refused == []


def check(cluster: LocalCluster, stored: dict[str, bytes]) -> None:
    http = Http(cluster.access())
    assert [name for name, data in stored.items() if http("GET", f"/objects/{name}").body != data] == []


async def connected[T](client: ChunkClient | Channel, act: Callable[[], Awaitable[T]]) -> T | Refused:
    """The result of a call, or its refusal."""
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            await nursery.start(client.run)
            await client.wait_connected()
            try:
                found: T | Refused = await act()
            except Refused as error:
                found = error
            nursery.cancel_scope.cancel()
    return found


def soon() -> float:
    return trio.current_time() + 30


async def copy_from_new(config: Config) -> None:
    """The first daemon, which is older than the last one, copies a chunk from it."""
    me, data = operator_identity(config), random_bytes(SIZE)
    chunk_id, hashes = compute_id_and_hashes(data)
    old, new = (ChunkClient(config.chunkd[number], config, me) for number in (0, -1))
    await connected(new, lambda: new.put(chunk_id, hashes, data, seen=1, deadline=soon()))

    async def copy() -> list[bool]:
        await old.copy_from(chunk_id, new, 1, deadline=soon())
        return await old.has_chunks([chunk_id], deadline=soon())

    assert await connected(old, copy) == [True]


async def use_keys_of(config: Config, me: NodeIdentity) -> list[str]:
    """The errors that a node gets from a member and from another chunk daemon, both older than itself."""
    member = config.member[0]
    where = parse_address(member.listen, config.base)
    channel = Channel(where, member.name, SERVICE, me, config.limits, config.timings)
    daemon = ChunkClient(config.chunkd[0], config, me)
    return [
        error.code
        for error in (
            await connected(channel, lambda: channel.call(Method.READ, b"", deadline=soon())),
            await connected(daemon, lambda: daemon.delete([bytes(32)], 1, deadline=soon())),
        )
        if isinstance(error, Refused)
    ]


@pytest.mark.parametrize("transport", ["unix", "tcp"])
def test_nodes_are_added_while_clients_write(folder: Path, transport: str) -> None:
    with Nodes(folder, "--transport", transport) as cluster:
        with writing(cluster, "a") as stored:
            assert "trilith disk add" in cluster.run_command("up", str(folder), "--chunkds", "4", check=False).stderr
            assert "chunk-4 would use" in cluster.disk("add", "--plan")
            assert "chunk-4 is part of the cluster" in cluster.disk("add")
            assert "chunk-5 is part of the cluster" in cluster.disk("add", "--name", "chunk-5", "--zone", "far")
            cluster.wait_for_nodes(5)
            for name in ("chunk-4", "chunk-5"):
                block_until(lambda name=name: replicas_on(folder / name), logs=cluster.log_tails)  # type: ignore[misc]
        check(cluster, stored)
        config = cluster.config
        trio.run(copy_from_new, config)
        assert trio.run(use_keys_of, config, load_identity(config, "chunk-5")) == ["NotAClient", "NotAClient"]


def test_nodes_leave_drained_or_lost_and_return(folder: Path) -> None:
    with Nodes(folder) as cluster:
        with writing(cluster, "a") as stored:
            block_until(lambda: len(stored) > 10, logs=cluster.log_tails)
        cluster.down()
        assert (
            "--chunkds 2 cannot remove any"
            in cluster.run_command("up", str(folder), "--chunkds", "2", check=False).stderr
        )
        cluster.run_command("up", str(folder), "--detach", "--port", "0", "--admin-port", "0", "--chunkds", "5")
        cluster.wait_for_nodes(5)

        assert "NotDrained" in cluster.disk("remove", "chunk-2", check=False)
        assert "chunk-2 is being drained" in cluster.disk("drain", "chunk-2")
        block_until(lambda: "drained: it can be removed" in cluster.disk("list"), timeout_s=300, logs=cluster.log_tails)
        with writing(cluster, "b") as more:
            assert "chunk-2 was removed" in cluster.disk("remove", "chunk-2")
            cluster.wait_for_nodes(4)
            remove_in_use(folder / "chunk-3")
            block_until(lambda: cluster.pid("chunk-3") is None, logs=cluster.log_tails)
            assert "chunk-3 was removed" in cluster.disk("remove", "chunk-3")
            cluster.wait_for_nodes(3)
            assert "chunk-2 is part of the cluster" in cluster.disk("add", "--name", "chunk-2")
            cluster.wait_for_nodes(4)
        assert [node.name for node in cluster.config.chunkd] == ["chunk-1", "chunk-4", "chunk-5", "chunk-2"]
        check(cluster, stored | more)


def test_a_node_is_set_up_on_a_host_without_other_keys_and_registered_from_another(folder: Path) -> None:
    host = Nodes(folder.with_name("host"))
    with Nodes(folder, "--members", "1", "--chunkds", "2", "--transport", "tcp") as cluster:
        cluster.run_command("process", "cert", "chunk-9", "--new", "--dir", str(cluster.folder))
        (host.folder / "tls").mkdir(parents=True, mode=0o700)
        for name in ("cluster.toml", "tls/ca.pem", "tls/chunk-9.pem", "tls/chunk-9.key"):
            shutil.copy(folder / name, host.folder / name)
        *_, register = host.disk("add", "--name", "chunk-9", "--zone", "far").partition("trilith ")
        line = role_command("chunkd", host.folder / "cluster.toml", "chunk-9")
        with subprocess.Popen(line, stderr=subprocess.DEVNULL) as daemon:
            try:
                assert (
                    "chunk-9 is part of the cluster"
                    in cluster.run_command(*register.split(), "--dir", str(folder)).stdout
                )
                cluster.wait_for_nodes(3)
            finally:
                daemon.terminate()


def test_capacities_and_weights_limit_writes_and_the_status_says_so(folder: Path) -> None:
    with Nodes(folder, "--members", "1") as cluster:
        http = Http(cluster.access())
        assert "CapacityTooSmall" in cluster.disk("set", "chunk-1", "--capacity", "1M", check=False)
        assert "capacity of 300.0 MiB" in cluster.disk("set", "chunk-1", "--capacity", "300M")
        block_until(lambda: cluster.status()["chunkds"][0]["bytes_total"] == 300 << 20, logs=cluster.log_tails)

        assert "at risk: only 2 other disks" in cluster.disk("set", "chunk-1", "--weight", "0", "--plan")
        assert "CannotDrain" in cluster.disk("set", "chunk-1", "--weight", "0", check=False)
        cluster.disk("set", "chunk-1", "--weight", "0", "--force")
        assert cluster.status()["state"] == "degraded"
        cluster.disk("drain", "chunk-2", "--force")
        assert cluster.status()["state"] == "unavailable"
        block_until(lambda: http("PUT", "/objects/a", random_bytes(SIZE)).status == 503, logs=cluster.log_tails)
        block_until(lambda: http("GET", "/minio/health/cluster", key=False).status == 503, logs=cluster.log_tails)
