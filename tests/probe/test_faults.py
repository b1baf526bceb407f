"""Responses of a cluster with dead processes and corrupt disks.

The processes run without a supervisor and use TCP with mutual TLS, as on separate hosts.
"""

import http.client
import os
import subprocess
import threading
from collections.abc import Callable, Set
from pathlib import Path

import pytest
import trio

from chaos.faults import kills
from chaos.faults.harness import RunLength
from chaos.harness.processes import ClusterProcesses
from cluster.config import Config
from cluster.exit_codes import RoleExit
from cluster.identity import load_identity
from cluster.local.create import ClusterOptions
from cluster.local.supervisor import role_command
from metaraft.protocol.client import MetaClient
from metaraft.protocol.queries.objects import GetObject
from tests.long_timeouts import init_cluster
from tests.polling import TIMEOUT_S, until
from tests.probe.conftest import Http
from tests.replicas import replicas_on
from tests.seeded import random_bytes

pytestmark = pytest.mark.probe


@pytest.fixture
def roles(folder):
    """A cluster for one test, which may damage it."""
    with ClusterProcesses(init_cluster(folder, ClusterOptions(transport="tcp"))) as running:
        yield running


@pytest.mark.guarantee
async def test_the_history_stays_linearizable_while_each_kind_of_process_is_killed(folder):
    """Writes are acknowledged before and after each kill, however long that takes."""
    lines = []
    extent = RunLength(len(kills.KINDS))
    report = await kills.run(init_cluster(folder), "each", extent, seed=7, clients=4, say=lines.append, large=False)
    assert (report.violations, report.lost, report.faults) == ([], 0, len(kills.KINDS)), (report, lines)


def test_a_second_process_of_a_node_and_a_key_readable_by_others_are_refused(roles: ClusterProcesses) -> None:
    file = roles.folder / "cluster.toml"
    (roles.folder / "tls" / "meta-2.key").chmod(0o644)
    for role, name, message in (("chunkd", "chunk-1", ""), ("metaraft", "meta-2", "0600")):
        done = subprocess.run(role_command(role, file, name), capture_output=True, text=True, check=False)
        assert done.returncode == RoleExit.CONFIG, done.stderr
        assert message in done.stderr
    (roles.folder / "tls" / "meta-2.key").chmod(0o600)


def chunk_files(roles: ClusterProcesses, node: str, chunk_ids: Set[str]) -> set[Path]:
    return {replica.locate().path for replica in replicas_on(roles.folder / node) if replica.name in chunk_ids}


def flip_bit(file: Path) -> None:
    with file.open("r+b") as opened:
        opened.seek(file.stat().st_size // 2)
        byte = opened.read(1)[0]
        opened.seek(-1, os.SEEK_CUR)
        opened.write(bytes([byte ^ 4]))


def truncate(file: Path) -> None:
    os.truncate(file, file.stat().st_size // 2)


@pytest.mark.parametrize("corrupt", [pytest.param(flip_bit, marks=pytest.mark.guarantee), truncate, Path.unlink])
def test_corrupt_replicas_are_skipped_and_never_served(
    roles: ClusterProcesses, http_to: Http, corrupt: Callable[[Path], None]
) -> None:
    body = random_bytes(10_000_000)
    nodes = [node.name for node in roles.config.chunkd]
    assert http_to("PUT", "/objects/x", body).status in (200, 201)
    chunk_ids = trio.run(wait_for_replicas, roles.config, "x", 3)
    roles.stop("steward-1")  # it would restore the replicas
    files = {node: chunk_files(roles, node, chunk_ids) for node in nodes}
    assert [len(files[node]) for node in nodes] == [2, 2, 2]
    *first, last = nodes
    for node in first:
        for file in files[node]:
            corrupt(file)
        for _ in range(3):
            reply = http_to("GET", "/objects/x")
            assert reply.status == 200
            assert reply.body == body
    # while they are stopped, no daemon copies a good replica back
    for node in nodes:
        roles.stop(node)
    for node in first:
        for file in chunk_files(roles, node, chunk_ids):
            file.unlink()
    for file in files[last]:
        corrupt(file)
    for node in nodes:
        roles.start(node)
    status, received = raw_get(http_to, "/objects/x")
    # refused, or aborted before the first corrupt byte
    assert status in (500, 503) or (len(received) < len(body) and body.startswith(received))
    assert reported_replicas(roles) & {(file.name[-64:], last) for file in files[last]}
    # Not for the state `ok`: the steward may have left a count of under-replicated chunks, which only it can clear.
    roles.wait_for_status(lambda found: all(chunkd["up"] for chunkd in found["chunkds"]))
    assert http_to("PUT", "/objects/x", body).status in (200, 201)
    assert http_to("GET", "/objects/x").body == body


async def wait_for_replicas(config: Config, key: str, count: int) -> set[str]:
    """The ids of an object's chunks, once the metadata knows `count` holders of each: a PUT waits for two."""
    client = MetaClient(config, load_identity(config, config.api[0].name))
    async with trio.open_nursery() as nursery:
        await nursery.start(client.run)
        found = await until(
            lambda: client.read(GetObject(bucket="default", key=key), deadline=trio.current_time() + TIMEOUT_S),
            lambda found: all(len(holders) >= count for holders in found.holders.values()),
        )
        nursery.cancel_scope.cancel()
    return {chunk_id.hex() for chunk_id in found.holders}


def reported_replicas(roles: ClusterProcesses) -> set[tuple[str, str]]:
    """Chunk and node of each replica that the API's log reports as corrupt."""
    return {(str(entry["chunk"]), str(entry["node"])) for entry in roles.log_entries("api-1", "bad_copy")}


def raw_get(http_to: Http, path: str) -> tuple[int, bytes]:
    """Status, and the body received before the connection ended."""
    try:
        reply = http_to("GET", path)
    except http.client.IncompleteRead as error:
        return 200, error.partial
    except http.client.HTTPException, ConnectionError:
        return 200, b""
    return reply.status, reply.body


def test_uploads_succeed_when_a_chunk_daemon_is_killed_meanwhile(roles: ClusterProcesses, http_to: Http) -> None:
    bodies = {f"k{n}": random_bytes(12_000_000) for n in range(6)}
    results: dict[str, int] = {}

    def put(key: str) -> None:
        results[key] = http_to("PUT", f"/objects/{key}", bodies[key]).status

    threads = [threading.Thread(target=put, args=(key,)) for key in bodies]
    for thread in threads:
        thread.start()
    roles.kill("chunk-1")
    for thread in threads:
        thread.join()
    for key, status in results.items():
        assert status in (200, 201), results
        assert http_to("GET", f"/objects/{key}").body == bodies[key]
