"""A cluster with the default timings, whose quick drive suddenly needs long for each sync."""

import os
import time
from functools import partial
from unittest.mock import patch

import pytest

from chaos.harness.local_cluster import LocalCluster
from chaos.sim.machine.drives import Drive
from tests.driver import Http
from tests.load import load_in_threads
from tests.polling import block_until
from tests.seeded import random_bytes

pytestmark = pytest.mark.simulated


def delayed_syncs(pids, delay_ms):
    usual = Drive.wait_for_sync

    def wait(drive):
        time.sleep(delay_ms / 1000 * (os.getpid() in pids))
        usual(drive)

    return patch.object(Drive, "wait_for_sync", wait)


@pytest.mark.parametrize(("which", "delay_ms"), [("all", 300), ("leader", 2000), ("others", 2000)])
def test_slow_syncs_cause_no_election_and_no_refusal(folder, which, delay_ms):
    def write_and_read(size, _number):
        body = random_bytes(size)
        assert http("PUT", f"/objects/{size}", body).status in (200, 201)
        assert http("GET", f"/objects/{size}").body == body

    def terms():
        return [member["term"] for member in cluster.status()["members"]]

    with LocalCluster(folder) as cluster:
        http, leader = Http(cluster.access()), cluster.wait_for_leader()
        everyone = {node.name for node in (*cluster.config.member, *cluster.config.chunkd)}
        slow = {"all": everyone, "leader": {leader}, "others": everyone - {leader}}[which]
        with load_in_threads(
            *(partial(write_and_read, size) for size in (100, 20_000, 600_000)), pause_s=0.05
        ) as rounds:
            block_until(lambda: min(rounds) >= 20)
            before = terms()
            with delayed_syncs({*map(cluster.pid, slow)}, delay_ms):
                goals = [done + 3 for done in rounds]
                block_until(lambda: all(done >= goal for done, goal in zip(rounds, goals, strict=True)), timeout_s=180)
        assert terms() == before
