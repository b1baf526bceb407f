"""A trace has the requests of all processes, and says what it lacks."""

import json

import pytest

from api.operator.trace import pages, recorder
from tests.api.users import ANN, ANN_SECRET, add_ann_and_bob, cluster_of_ann_and_bob, operator
from tests.api.whole_cluster import refused, running_cluster, start_api
from tests.polling import until
from tests.steady import skip_idle_time


class Reader:
    def __init__(self, cluster, query=""):
        self.cluster, self.query, self.cursor = cluster, query, ""
        self.requests, self.dropped = [], 0

    async def page(self, app=None):
        app = app or self.cluster.apps.operator
        page = (await self.cluster.call("GET", f"/trace?{self.query}{self.cursor}", app=app)).json
        self.cursor = f"&cursor={page['cursor']}"
        self.requests += page["requests"]
        self.dropped += sum(page["dropped"].values())
        return page

    async def paths(self, count):
        await until(self.page, lambda _: len(self.requests) + self.dropped >= count)
        await self.page()
        return sorted(one["path"] for one in self.requests)


@pytest.mark.slow
async def test_each_reader_gets_its_requests_of_all_processes_without_secrets():
    async with running_cluster(chunkds=1, apis=2) as cluster:
        other = await start_api(cluster, "api-2")
        await add_ann_and_bob(cluster)
        skip_idle_time()
        assert other.object.port.observer is None
        wanted = {
            "": ["/buckets/anns", "/default/k", "/objects/k"],
            "user=ann": ["/buckets/anns"],
            "bucket=default": ["/default/k", "/objects/k"],
            "status=4xx,503": ["/default/k"],
            "ms_min=999999": [],
        }
        readers = [Reader(cluster, query) for query in wanted]
        for reader in readers:
            assert (await reader.page(other.operator))["processes"] == ["api-1", "api-2"]
        await cluster.call("PUT", "/buckets/anns", key=ANN, app=other.object)
        await cluster.put("/objects/k", b"12345")
        await cluster.call("GET", f"/default/k?X-Amz-Signature={ANN_SECRET}", key=None)
        assert {one.query: await one.paths(len(wanted[one.query])) for one in readers} == wanted
        facts = {(one["process"], one["user"], one["received_bytes"]) for one in readers[0].requests}
        assert facts == {("api-2", "ann", 0), ("api-1", "root", 5), ("api-1", "", 0)}
        assert ANN_SECRET not in json.dumps(readers[0].requests)
        await until(lambda: other.object.port.observer is None)


async def test_a_trace_names_what_it_lacks_and_outlasts_its_relay(monkeypatch):
    monkeypatch.setattr(recorder, "BATCH_MAX", 0)
    async with running_cluster(chunkds=2, apis=2, reconnect_s=1.0) as cluster:
        skip_idle_time()
        reader = Reader(cluster)
        page = await reader.page()
        assert (page["unreachable"], page["gap"]) == (["api-2"], False)
        await cluster.get("/buckets")
        assert (await reader.paths(1), reader.dropped) == ([], 1)
        await cluster.stop("chunk-1")
        await until(cluster.apps.nodes.names_of_daemons_not_up)
        page = await reader.page()
        assert (page["processes"], page["gap"]) == (["api-1"], True)


async def test_a_page_waits_for_the_extra_processes_of_a_node():
    async with running_cluster(chunkds=1, reconnect_s=1.0) as cluster:
        skip_idle_time()
        cluster.apps.process.extras = [(0, 0)]
        reader = Reader(cluster)
        page = await reader.page()
        assert (page["processes"], page["unreachable"]) == ([], ["api-1"])
        extra = await start_api(cluster, "api-1")
        extra.nodes.is_extra = True
        await until(reader.page, lambda page: page["processes"] == ["api-1"])
        await cluster.call("GET", "/buckets", app=extra.object)
        assert await reader.paths(1) == ["/buckets"]


async def test_refusals(monkeypatch):
    monkeypatch.setattr(pages, "READERS_MAX", 0)
    async with cluster_of_ann_and_bob(chunkds=1) as cluster:
        refused(await cluster.call("GET", "/trace", key=ANN, app=cluster.apps.operator), 403, "AccessDenied")
        for query in ("status=4", "ms_min=-1", "cursor=trace..0", "user=", "key=a"):
            refused(await operator(cluster, "GET", f"/trace?{query}"), 400, "InvalidArgument")
        refused(await operator(cluster, "GET", "/trace"), 503, "SlowDown")
