"""How soon a cluster with the default timings serves again, or refuses, after it has lost processes."""

import hashlib
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from chaos.harness.processes import ClusterProcesses
from cluster.local.create import ClusterOptions
from tests.driver import Http
from tests.polling import block_until
from tests.probe.conftest import leader_of
from tests.seeded import random_bytes

pytestmark = pytest.mark.simulated


@pytest.fixture
def roles(folder):
    with ClusterProcesses(folder, ClusterOptions(transport="tcp")) as running:
        yield running


@pytest.mark.parametrize("which", ["leader", "follower"])
def test_reads_and_writes_work_without_one_member_and_one_chunk_daemon(
    roles: ClusterProcesses, http_to: Http, which: str
) -> None:
    body = random_bytes(20_000_000)
    assert http_to("PUT", "/objects/before", body).status in (200, 201)
    leader = leader_of(roles)
    victim = leader if which == "leader" else next(m.name for m in roles.config.member if m.name != leader)
    roles.kill(victim)
    roles.kill("chunk-2")
    assert until_2xx(http_to, "PUT", "/objects/during", body[:9_000_000]) < 8
    for key, expected in (("before", body), ("during", body[:9_000_000])):
        reply = http_to("GET", f"/objects/{key}")
        assert reply.status == 200
        assert hashlib.sha256(reply.body).digest() == hashlib.sha256(expected).digest()


def until_2xx(http_to: Http, method: str, path: str, body: bytes) -> float:
    """Repeat a request while the response is 503; returns the seconds until it succeeded."""
    began = time.monotonic()
    reply = block_until(lambda: http_to(method, path, body), lambda reply: reply.status != 503, timeout_s=20)
    assert reply.status < 300, reply
    return time.monotonic() - began


def test_requests_are_refused_within_five_seconds_without_two_members(roles: ClusterProcesses, http_to: Http) -> None:
    assert http_to("PUT", "/objects/x", b"kept").status in (200, 201)
    roles.kill("meta-1")
    roles.kill("meta-2")

    def refused(method: str, key: str) -> tuple[int, float]:
        began = time.monotonic()
        body = b"new" if method == "PUT" else None
        return http_to(method, f"/objects/{key}", body).status, time.monotonic() - began

    with ThreadPoolExecutor() as pool:
        for status, took in pool.map(refused, ("PUT", "GET", "DELETE"), ("x", "x", "other")):
            assert status == 503
            assert took < 5.5
    assert http_to("GET", "/minio/health/cluster", key=False).status == 503
    assert http_to("GET", "/minio/health/live", key=False).status == 200
    roles.start("meta-1")
    roles.start("meta-2")
    until_2xx(http_to, "PUT", "/objects/y", b"again")
    assert http_to("GET", "/objects/x").body in (b"kept", b"new")
