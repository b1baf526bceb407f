"""The number of copies of a bucket changes while clients write and read it: no request fails, and nothing is lost."""

import json
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from chaos.harness.local_cluster import LocalCluster
from tests.driver import Http
from tests.load import load_in_threads
from tests.polling import block_until
from tests.replicas import replicas_below
from tests.seeded import random_bytes

pytestmark = pytest.mark.simulated

SIZES = (5_000, 300_000, 9_000_000)


def replicas(cluster: LocalCluster) -> Counter[str]:
    """How many disks have each chunk."""
    return Counter(replica.name for replica in replicas_below(cluster.folder))


@contextmanager
def clients(http: Http, bodies: dict[str, bytes], failures: list[str]) -> Iterator[None]:
    """Two clients that write new objects and read old ones."""

    def work(client: int, number: int) -> None:
        key, body = f"new-{client}-{number}", random_bytes(SIZES[number % len(SIZES)])
        if (stored := http("PUT", f"/objects/{key}", body)).status != 201:
            failures.append(f"PUT {key}: {stored.status} {stored.body!r}")
        bodies[key] = body
        old = list(bodies)[number * 7 % len(bodies)]
        if (found := http("GET", f"/objects/{old}")).body != bodies[old]:
            failures.append(f"GET {old}: {found.status} {found.body[:200]!r}")

    with load_in_threads(partial(work, 1), partial(work, 2), pause_s=1.0):
        yield


def test_the_number_of_copies_changes_under_load(folder: Path) -> None:
    cluster = LocalCluster(folder)
    cluster.run_command("init", str(folder))
    cluster.set_timings(horizon_s=30.0, trash_s=0.0)
    with cluster:
        http = Http(cluster.access())
        bodies = {f"old-{size}-{number}": random_bytes(size) for size in SIZES for number in range(3)}
        for key, body in bodies.items():
            assert http("PUT", f"/objects/{key}", body).status == 201
        block_until(lambda: {*replicas(cluster).values()} == {3}, logs=cluster.log_tails)
        old = {*replicas(cluster)}
        failures: list[str] = []
        with clients(http, bodies, failures):
            for copies in (2, 1, 3):
                cluster.run_command("bucket", "set", "default", "--copies", str(copies), "--dir", str(folder))

                def settled(copies: int = copies) -> bool:
                    there = replicas(cluster)
                    return all(there[name] == copies for name in old)

                block_until(settled, timeout_s=150, logs=cluster.log_tails)
                assert failures == []
        block_until(lambda: cluster.status()["state"] == "ok", logs=cluster.log_tails)
        shown = json.loads(cluster.run_command("bucket", "show", "default", "--json", "--dir", str(folder)).stdout)
        assert (shown["copies"], shown["converting"]) == (3, False)
        assert failures == []
        for key, body in bodies.items():
            assert http("GET", f"/objects/{key}").body == body, key
