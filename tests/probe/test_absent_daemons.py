"""The replicas of a daemon that stays down are made on other disks, and surplus ones are dropped when it returns. What
was written during a short outage gets its replicas when that ends."""

import signal
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from chaos.harness.local_cluster import LocalCluster
from chaos.harness.processes import ClusterProcesses
from cluster.local.create import ClusterOptions
from tests.driver import Http
from tests.long_timeouts import init_cluster
from tests.polling import block_until
from tests.replicas import replicas_on
from tests.seeded import random_bytes

pytestmark = pytest.mark.simulated

SIZES = (5_000, 300_000, 9_000_000, 20_000_000)
DAEMONS = tuple(f"chunk-{number}" for number in (1, 2, 3, 4))


def replicas(cluster: LocalCluster | ClusterProcesses) -> dict[str, set[str]]:
    """The chunks of each daemon."""
    return {name: {replica.name for replica in replicas_on(cluster.folder / name)} for name in DAEMONS}


def test_a_daemon_that_stays_down_is_replaced_until_it_returns(folder: Path) -> None:
    cluster = LocalCluster(folder, "--chunkds", "4")
    cluster.run_command("init", str(folder), "--chunkds", "4")
    cluster.set_timings(absent_after_s=5.0, horizon_s=10.0)
    with cluster:
        http = Http(cluster.access())
        bodies = {f"k{size}": random_bytes(size) for size in SIZES for _ in range(3)}
        for key, body in bodies.items():
            assert http("PUT", f"/objects/{key}", body).status == 201
        chunks = sum(-(-size // 2**23) for size in SIZES)
        block_until(lambda: sum(map(len, replicas(cluster).values())) == 3 * chunks, logs=cluster.log_tails)
        before = replicas(cluster)
        gone = max(DAEMONS, key=lambda name: len(before[name]))
        cluster.send_signal(gone, signal.SIGSTOP)

        def restored() -> bool:
            there = replicas(cluster)
            counts = [sum(chunk in there[name] for name in DAEMONS if name != gone) for chunk in before[gone]]
            return min(counts) >= 3

        block_until(restored, logs=cluster.log_tails)
        for key, body in bodies.items():
            assert http("GET", f"/objects/{key}").body == body
        cluster.send_signal(gone, signal.SIGCONT)

        def status() -> dict[str, Any]:
            return cluster.status()

        block_until(lambda: status()["state"] == "ok", logs=cluster.log_tails)
        block_until(lambda: replicas(cluster) == before, logs=cluster.log_tails)
        for key, body in bodies.items():
            assert http("GET", f"/objects/{key}").body == body


def test_chunks_written_during_a_short_outage_get_their_replicas_when_it_ends(folder: Path) -> None:
    """No disk is down long enough to count as absent, and no periodic scan is due."""

    with ClusterProcesses(init_cluster(folder, ClusterOptions(chunkds=4))) as roles:
        http, operator = Http(roles.access()), Http(roles.access(operator=True))

        def status() -> dict[str, Any]:
            return operator("GET", "/status").json

        block_until(lambda: (status()["repair"] or {}).get("step") == "done")
        for name in DAEMONS[:2]:
            roles.stop(name)
        for number in range(10):
            assert http("PUT", f"/objects/k{number}", random_bytes(100_000)).status == 201
        for name in DAEMONS[:2]:
            roles.start(name)

        def counts() -> list[int]:
            return [*Counter(chunk for chunks in replicas(roles).values() for chunk in chunks).values()]

        block_until(lambda: len(counts()) == 10 and min(counts()) >= 3)
        block_until(lambda: status()["state"] == "ok")
