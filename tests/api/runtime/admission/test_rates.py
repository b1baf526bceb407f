"""Limits of requests and bytes a second."""

import json
from contextlib import suppress

import pytest
import trio

from api.runtime.admission.rates import RateLimiter
from api.runtime.admission.request_slots import AdmissionTicket, RequestSlots
from cluster.errors import Unavailable
from cluster.limits import KIB, MIB, Limits
from metaraft.protocol.iam.rates import Rates
from tests.api.users import ANN, BOB, cluster_of_ann_and_bob, operator
from tests.api.whole_cluster import refused, running_cluster, start_api
from tests.polling import until

USER = ("user", "ann")
NONE = {"requests_per_s": None, "bytes_per_s": None}


async def set_bucket(cluster, name, **limits):
    return await cluster.call("PUT", f"/buckets/{name}/limits", json.dumps(limits).encode())


@pytest.mark.parametrize(("processes", "rate"), [(1, 1), (1, 7), (3, 10)])
async def test_the_limit_holds_for_the_sum_of_all_processes_which_then_fall_silent(
    processes, rate, autojump_clock, nursery
):
    inboxes, allowed, exchanges = {RateLimiter(): [] for _ in range(processes)}, 0, []
    for limiter in inboxes:

        async def exchange(report, own=limiter):
            exchanges.append(report)
            for inbox in inboxes.values() if report else ():
                inbox.append((own, report))
            found, inboxes[own] = inboxes[own], []
            return [body for sender, body in found if sender is not own]

        nursery.start_soon(limiter.run, exchange)
    for _ in range(600):
        await trio.sleep(0.05)
        for limiter in inboxes:
            with suppress(Unavailable):
                limiter.count_request(USER, Rates(rate))
                allowed += 1
    assert 29 * rate <= allowed <= (30 + processes) * rate
    await trio.sleep(15)
    exchanges.clear()
    await trio.sleep(60)
    assert exchanges == limiter.reached == []


async def test_a_transfer_is_slowed_and_only_a_new_one_is_refused(autojump_clock):
    ticket = AdmissionTicket(RequestSlots(Limits()), began := trio.current_time(), lambda _caller: None)
    ticket.apply_rate_limit(USER, Rates(bytes_per_s=MIB))
    await ticket.throttle(20 * MIB, 0, may_refuse=True, may_wait=False)
    with pytest.raises(Unavailable) as caught:
        await ticket.throttle(1, 0, may_refuse=True)
    assert (caught.value.limit, caught.value.retry_after_s) == ({"bytes_per_s": MIB}, 9)
    await ticket.throttle(MIB, 20 * MIB, may_refuse=True)
    assert trio.current_time() - began == pytest.approx(20)


@pytest.mark.parametrize(("kind", "name"), [USER, ("bucket", "anns")])
async def test_only_proven_and_allowed_requests_use_a_limit_which_status_and_metrics_show(kind, name):
    async with cluster_of_ann_and_bob(chunkds=1) as cluster:
        await cluster.call("PUT", "/buckets/anns", key=ANN)

        async def limit(**body):
            if kind == "user":
                return (await operator(cluster, "PUT", "/users/ann/limits", body)).json
            return (await set_bucket(cluster, name, **body)).json

        def read(key=ANN):
            return cluster.call("GET", "/buckets/anns/objects", key=key)

        await limit(bytes_per_s=MIB)
        assert await limit(requests_per_s=1) == {"requests_per_s": 1, "bytes_per_s": MIB}
        for key, status in [(BOB, 403), ({"authorization": "Bearer ANNKEY:wrong"}, 401)] * 2 + [(ANN, 200)]:
            assert (await read(key)).status == status
        response = await until(read, lambda found: found.status != 200)
        assert refused(response, 503, "SlowDown")["limit"] == {"requests_per_s": 1}
        text = f"the rate limit of {kind} {name} is rejecting requests".encode()
        await until(lambda: operator(cluster, "GET", "/status"), lambda found: text in found.body)
        line = f'rate_limit_refused_total{{kind="{kind}",limit="requests_per_s",name="{name}",process="api-1"}} 1.0'
        assert line.encode() in (await operator(cluster, "GET", "/metrics")).body
        assert await limit(**NONE) == NONE
        assert [(await read()).status for _ in range(3)] == [200] * 3


@pytest.mark.parametrize("method", ["GET", "PUT"])
async def test_the_bytes_of_one_process_count_in_another(method):
    async with running_cluster(apis=2) as cluster, trio.open_nursery() as nursery:
        other = await start_api(cluster, "api-2")
        await cluster.put("/objects/large", body := bytes(4 * MIB))
        await set_bucket(cluster, "default", bytes_per_s=64 * KIB)

        def read():
            return cluster.call("GET", "/objects", app=other.object)

        for _ in range(2):  # the first one learns of the limit
            await read()
        nursery.start_soon(cluster.call, method, "/objects/large", body if method == "PUT" else None)
        response = await until(read, lambda found: found.status != 200)
        assert refused(response, 503, "SlowDown")["limit"] == {"bytes_per_s": 64 * KIB}
        nursery.cancel_scope.cancel()


async def test_refusals_of_a_change():
    async with cluster_of_ann_and_bob(chunkds=1) as cluster:
        await cluster.call("PUT", "/buckets/anns", key=ANN)
        refused(await cluster.call("PUT", "/buckets/anns/limits", b"{}", key=ANN), 403, "AccessDenied")
        refused(await operator(cluster, "GET", "/users/nobody/limits"), 404, "NoSuchUser")
        for body in ({"requests_per_s": 0}, {"bytes_per_s": 1}, {"requests": 1}, {"requests_per_s": 2**63}):
            assert (await set_bucket(cluster, "anns", **body)).status == 400
        assert (await cluster.get("/buckets/anns/limits")).json == NONE
