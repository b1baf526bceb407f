"""Whether a host may stop, in the status and in the health checks."""

from contextlib import asynccontextmanager

import pytest

from api.host import readiness
from api.operator.schema import ServiceFacts
from api.operator.status import host_checks, services
from metaraft.protocol.commands.buckets import SetScheme
from metaraft.protocol.model import ErasureCoded, Replicated
from tests.api.operator.status.watched import spread, watched
from tests.polling import until
from tests.seeded import random_bytes
from tests.steady import skip_idle_time

MAY_STOP, CAUGHT_UP = "cluster?maintenance=true", "cluster/read?caught-up=true"


@asynccontextmanager
async def three_hosts(monkeypatch, **options):
    """The real API process is on the first host, and has started last."""
    spread(monkeypatch, {})
    apis = [ServiceFacts(f"api-{number}", "api", "up", f"10.0.0.{number}") for number in (1, 2, 3)]
    monkeypatch.setattr(services, "list_services", lambda *_: apis)
    monkeypatch.setattr(host_checks, "CACHE_S", 0.0)
    async with watched(members=3, **options) as seen:
        seen.cluster.apps.nodes.workers.started_s = 1.0
        await needs(seen, "", "", "")
        yield seen, apis


async def probe(seen, check):
    return (await seen.cluster.call("GET", f"/minio/health/{check}", key=None)).status


async def needs(seen, *texts):
    """Wait until each host is needed for a reason with its text, or may stop."""

    async def reasons():
        return [host["needed"] for host in (await seen.facts())["hosts"]]

    await until(reasons, lambda found: all(a in b if a else not b for a, b in zip(texts, found, strict=True)))
    assert await probe(seen, MAY_STOP) == (412 if texts[0] else 200)


async def test_the_only_host_is_needed_and_ready():
    async with watched() as seen:
        skip_idle_time()
        checks = (MAY_STOP, "cluster?maintenance=false", CAUGHT_UP)
        assert [await probe(seen, check) for check in checks] == [412, 200, 200]


@pytest.mark.slow
async def test_a_host_is_needed_for_the_quorum_for_clients_and_for_each_scheme(monkeypatch):
    async with three_hosts(monkeypatch) as (seen, apis):
        await seen.commit(SetScheme("default", Replicated(1)))
        await needs(seen, *["only one copy"] * 3)
        await seen.commit(SetScheme("default", ErasureCoded(2, 1)))
        await needs(seen, "", "", "")
        apis[1].state = apis[2].state = "down"
        await needs(seen, "no other host serves", "", "")
        await seen.cluster.stop("meta-3")
        await needs(seen, "catching up: meta-3", "catching up: meta-3", "")
        assert "do not stop 10.0.0.1, 10.0.0.2: the metadata" in (await seen.run("host", "list"))[1]


@pytest.mark.slow
async def test_after_a_return_no_host_may_stop_and_one_is_unready_until_the_repair(monkeypatch):
    async with three_hosts(monkeypatch, stewards=1) as (seen, apis):
        await seen.cluster.stop("chunk-1")
        await seen.cluster.put("/objects/k", random_bytes(5000))
        await needs(seen, "", "too few disks", "too few disks")
        await seen.cluster.start("chunk-1")
        await needs(seen, *["repair"] * 3)
        assert await probe(seen, CAUGHT_UP) == 200  # it was never probed, but had caught up before
        seen.cluster.apps.status._memory.has_caught_up = False  # as after a restart
        assert await probe(seen, CAUGHT_UP) == 503
        apis[1].state = apis[2].state = "down"
        assert await probe(seen, CAUGHT_UP) == 200  # the last host that serves
        apis[1].state = apis[2].state = "up"
        await seen.cluster.start("steward-1")
        await needs(seen, "", "", "")
        assert await probe(seen, CAUGHT_UP) == 200
        await seen.cluster.stop("chunk-2")
        await needs(seen, "too few disks", "", "too few disks")
        assert await probe(seen, CAUGHT_UP) == 200


async def test_a_closed_port_for_clients_shows_at_its_first_error():
    async with watched() as seen:
        port = seen.cluster.apps.nodes.workers.add("object_public_port")
        port.record_error("BadKeys: public.key cannot be read")
        checks = ("live", "ready", "cluster", "cluster/read")
        assert [await probe(seen, check) for check in checks] == [200, 503, 503, 503]
        facts = await seen.facts()
        assert (facts["state"], "closed to other machines" in facts["reasons"][0]) == ("degraded", True)
        assert "public.key" in readiness.find_not_ready_reasons(facts, ["api-1"], {}).nodes["api-1"]
        port.record_success()
        assert await probe(seen, "ready") == 200
