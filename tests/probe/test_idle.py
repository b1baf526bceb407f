"""A cluster that nobody uses stops writing, and takes up its background work when it is used again."""

import json

import pytest

from metaraft.protocol.model import STEWARD_LEASE_MS
from tests.driver import Http
from tests.polling import block_until

pytestmark = pytest.mark.simulated


def wait_silent(cluster):
    """Wait until the log has not grown for longer than a lease lasts. Returns the status."""
    first_seen_ms = {}

    def silent():
        status = cluster.status()
        commit, now_ms = max(one["commit"] for one in status["members"]), status["state_time_ms"]
        return now_ms > first_seen_ms.setdefault(commit, now_ms) + STEWARD_LEASE_MS and status

    return cluster.wait_until(silent, timeout_s=180)


def test_an_idle_cluster_is_silent_and_healthy_and_wakes_for_a_failover_and_for_work(cluster):
    http = Http(cluster.access())
    assert http("PUT", "/objects/old", bytes(100_000)).status == 201
    status = wait_silent(cluster)
    assert status["state"] == "ok"
    assert [one["slices"] for one in status["services"] if one["role"] == "steward"] == [64]
    cluster.send_signal(status["leader"])
    assert http("PUT", "/objects/new", b"data").status == 201
    wait_silent(cluster)
    rules = [{"Prefix": "old", "Status": "Enabled", "Expiration": {"Date": "2020-01-01"}}]
    assert http("PUT", "/buckets/default/lifecycle", json.dumps(rules).encode()).status == 204
    block_until(lambda: http("GET", "/objects/old").status == 404)
