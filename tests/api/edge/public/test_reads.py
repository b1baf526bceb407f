"""An edge answers public reads without the origin, until the feed evicts them."""

import json
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio

from api.edge.public import reads
from metaraft.protocol.commands.buckets import SetBucketEncryption
from metaraft.protocol.commands.edges import RemoveEdge
from metaraft.protocol.commands.rewrites import EncryptExisting
from metaraft.protocol.encryption import BucketEncryption
from tests.api.cli.served import commands
from tests.api.edge.running_edge import running_edge
from tests.api.whole_cluster import running_cluster
from tests.polling import until
from tests.seeded import random_bytes

CONTENT = random_bytes(200_000)
READ = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::default/*"}
SITE = "default.s3-website.localhost"


@pytest.fixture(autouse=True)
def _long_timeouts(monkeypatch):
    """A busy machine must not look like a silent origin."""
    monkeypatch.setattr(reads, "CURRENT_AFTER_POLL_S", 600)
    monkeypatch.setattr(reads, "SERVE_STALE_AFTER_S", 600)


class Public:
    def __init__(self, cluster, edge):
        self.cluster, self.edge, self.reads = cluster, edge, edge.parts.reads

    async def set(self, setting, **document):
        response = await self.cluster.call("PUT", f"/buckets/default/{setting}", json.dumps(document).encode())
        assert response.status < 300, response

    def get(self, path="/default/a", method="GET", source="127.0.0.1", **headers):
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        return self.edge.call(method, path, headers=named, key=None, source=source)

    def until_kept(self, path="/default/a", **headers):
        return until(lambda: self.get(path, **headers), is_local)

    async def settle(self):
        """Wait until the edge has heard of all changes so far."""
        body = random_bytes(8)  # a write is refused once if the API process has not seen a change of the encryption
        await until(lambda: self.cluster.call("PUT", "/objects/probe", body), lambda answer: answer.status < 300)
        revision = int((await self.cluster.get("/objects/probe")).headers["x-revision"])
        await until(lambda: self.reads.follower._cursor.revision >= revision)


def is_local(response):
    return response.headers.get("cache-status", "").startswith("near; hit")


@asynccontextmanager
async def public_edge(folder):
    async with running_cluster() as cluster, running_edge(cluster, folder) as edge:
        public = Public(cluster, edge)
        await public.set("policy", Statement=[READ])
        await public.set("caching", cache_control="max-age=3600", edge_responses=True)
        await cluster.put("/objects/a", CONTENT)
        await public.settle()
        yield public


@pytest.mark.exhaustive
async def test_a_kept_response_answers_ranges_and_conditions_as_the_origin_does(tmp_path):
    async with public_edge(tmp_path) as public:
        await public.cluster.put("/objects/small", b"0123456789")
        await public.settle()
        for path in ("/default/a", "/default/small"):
            await public.get(path, range="bytes=1-2")
            assert is_local(await public.get(path, range="bytes=1-2"))
            whole = await public.until_kept(path)
            etag, date = whole.headers["etag"], whole.headers["last-modified"]
            assert int(whole.headers["age"]) + int(whole.headers["cache-status"].rpartition("ttl=")[2]) == 3600
            for method in ("GET", "HEAD"):
                for headers, is_answered in (
                    ({}, True),
                    ({"range": "bytes=-3"}, True),
                    ({"range": "bytes=2-4", "if-range": date}, True),
                    ({"range": "bytes=2-4", "if-range": '"old"'}, True),
                    ({"if-none-match": etag, "range": "bytes=2-4"}, True),
                    ({"if-modified-since": date}, True),
                    ({"if-match": '"old"'}, False),
                    ({"range": "bytes=999999-"}, False),
                    ({"cache-control": "no-cache"}, False),
                    ({"cache-control": "max-age=0"}, False),
                    ({"x-amz-expected-bucket-owner": "123456789012"}, False),
                ):
                    await public.until_kept(path)
                    got = await public.get(path, method, **headers)
                    direct = await public.cluster.call(method, path, headers=headers, key=None)
                    assert (got.status, is_local(got)) == (direct.status, is_answered), (method, headers)
                    if is_answered:
                        names = direct.headers.keys() - {"date", "x-request-id", "x-amz-request-id", "x-amz-id-2"}
                        assert {name: got.headers.get(name) for name in names} == {n: direct.headers[n] for n in names}
                        assert got.body == direct.body


@pytest.mark.exhaustive
async def test_each_kind_of_change_evicts_a_kept_response(tmp_path):
    async with public_edge(tmp_path) as public:
        cluster = public.cluster
        await cluster.put("/objects/index.html", b"home")
        await public.set("website", index="index.html")
        assert (await public.until_kept("/", host=SITE)).body == b"home"
        await public.set("website", index="a")
        await until(lambda: public.get("/", host=SITE), lambda got: got.body == CONTENT)

        await public.until_kept()
        await cluster.put("/objects/a", b"new")
        await until(public.get, lambda got: got.body == b"new" and is_local(got))
        await public.set("policy", Statement=[READ | {"Action": ["s3:GetObject", "s3:PutObject"]}])
        await public.until_kept()
        await public.edge.call("PUT", "/default/a", b"own write", key=None)
        assert (await public.get()).body == b"own write"

        await public.until_kept()
        await cluster.call("DELETE", "/buckets/default/policy")
        await until(public.get, lambda got: got.status == 403)
        await public.set("policy", Statement=[READ])
        await public.until_kept()
        await cluster.call("DELETE", "/objects/a")
        await until(public.get, lambda got: got.status == 403)

        await public.until_kept("/default/index.html")
        await cluster.apps.meta.commit(RemoveEdge("near"), deadline=trio.current_time() + 120)
        await until(lambda: public.reads.cached.memory_bytes == 0)
        assert (await public.get("/default/index.html")).status == 503


@pytest.mark.exhaustive
async def test_what_differs_between_clients_is_never_answered_alone(tmp_path):
    async with public_edge(tmp_path) as public:
        office = {"Effect": "Deny", "Resource": "arn:aws:s3:::default/office"}
        condition = {"Condition": {"NotIpAddress": {"aws:SourceIp": "127.0.0.9"}}}
        await public.set("policy", Statement=[READ, READ | office | condition])
        for key in ("office", "private", "no-cache", "no-store"):
            lifetime = "public" if key == "office" else key
            await public.cluster.put(f"/objects/{key}", CONTENT, cache_control=f"{lifetime}, max-age=3600")
        await public.cluster.put("/objects/sealed", b"x", x_amz_server_side_encryption="AES256")
        await public.settle()
        for key in ("office", "private", "no-cache", "no-store", "sealed", "a?partNumber=1") * 2:
            got = await public.get(f"/default/{key}", source="127.0.0.9")
            assert (got.status < 300, is_local(got)) == (True, False), key
        assert (await public.get("/default/office")).status == 403
        await public.until_kept()
        assert not is_local(await public.get(origin="https://a.test"))
        assert (await public.get(authorization="AWS a:b")).status == 403

        meta, deadline = public.cluster.apps.meta, trio.current_time() + 120
        await meta.commit(SetBucketEncryption("default", BucketEncryption("s3")), deadline=deadline)
        await meta.commit(EncryptExisting("default"), deadline=deadline)
        await public.settle()
        assert not any([is_local(await public.get()) for _ in "12"])
        await meta.commit(SetBucketEncryption("default", None), deadline=deadline)
        await public.until_kept()

        await public.set("caching", edge_responses=False)
        await until(lambda: public.reads.cached.memory_bytes == 0)
        assert not any([is_local(await public.get()) for _ in "12"])


async def test_a_response_that_arrives_after_its_eviction_is_not_kept(tmp_path):
    async with public_edge(tmp_path) as public:
        ask, answered, released = public.edge.forwarder.query_origin, trio.Event(), trio.Event()

        async def ask_slowly(request):
            public.edge.forwarder.query_origin = ask
            answer = await ask(request)
            answered.set()
            await released.wait()
            return answer

        public.edge.forwarder.query_origin = ask_slowly
        async with trio.open_nursery() as nursery:
            nursery.start_soon(public.get, "/default/probe?slow")
            await answered.wait()
            await public.settle()
            released.set()
        assert (await public.get("/default/probe?slow")).body == (await public.cluster.get("/objects/probe")).body


async def test_only_stale_if_error_bridges_an_origin_that_is_down(tmp_path):
    async with public_edge(tmp_path) as public:
        (origin,), bridged = public.edge.hosts, "/default/bridged"
        await public.cluster.put("/objects/bridged", CONTENT, cache_control="max-age=3600, stale-if-error=3600")
        await public.settle()
        await public.until_kept()
        await public.until_kept(bridged)
        await origin.kill()
        await until(public.get, lambda got: got.status == 503)

        entries = public.reads.cached._entries
        (key,) = (key for key in entries if key.path == bridged.encode())
        cached = entries[key]
        for age_s, status in ((0, 200), (7300, 503), (5000, 200)):
            entries[key] = replace(cached, since=cached.since - age_s)
            got = await public.get(bridged)
            assert got.status == status
        assert (got.body, "detail=stale-if-error; ttl=-1" in got.headers["cache-status"]) == (CONTENT, True)

        await public.cluster.put("/objects/a", b"changed meanwhile")
        await origin.start()
        assert (await until(public.get, lambda got: got.status == 200)).body == b"changed meanwhile"
        await until(lambda: public.reads.follower.are_evictions_up_to_date)
        assert (await public.get()).body == b"changed meanwhile"
        assert not is_local(await public.get(bridged))


async def test_warm_fetches_objects_and_purge_drops_their_responses(tmp_path):
    async with commands() as (trilith, cluster), running_edge(cluster, tmp_path) as edge:
        public = Public(cluster, edge)
        await cluster.put("/objects/a", CONTENT)
        await cluster.put("/objects/an%20inline", b"x")
        warmed = await trilith("edge", "warm", f"http://127.0.0.1:{edge.port}", "default/a", "--partial-name", "--json")
        assert json.loads(warmed.stdout) == {"objects": 1, "bytes": len(CONTENT), "errors": []}
        assert "detail=hit" in (await edge.get("/objects/a")).headers["cache-status"]
        assert "not an edge" in (await trilith("edge", "warm", edge.hosts[0].url, "default", code=5)).stderr

        assert "do not cache responses" in (await trilith("edge", "purge", "default")).stderr
        options = ("--access", "public-read", "--cache-control", "max-age=3600", "--edge-responses")
        await trilith("bucket", "set", "default", *options)
        assert "max-age=3600; edges answer" in (await trilith("bucket", "show", "default")).stdout
        await public.settle()
        assert (await public.get(x_trilith_warm="1")).body == CONTENT
        await public.until_kept()
        await trilith("edge", "purge", "default")
        await until(lambda: public.reads.cached.memory_bytes == 0)
        operator = cluster.apps.operator
        await until(lambda: cluster.call("GET", "/edges", app=operator), lambda got: got.json["edges"][0]["last_seen"])


async def test_no_store_in_a_request_leaves_nothing_at_the_edge_and_each_response_has_via(tmp_path):
    async with public_edge(tmp_path) as public:
        for headers, body in (({}, CONTENT), ({"range": "bytes=5-"}, CONTENT[5:])):
            response = await public.get(cache_control="max-age=9, No-Store", **headers)
            assert (response.body, response.headers["via"]) == (body, "1.1 near")
        assert (await public.edge.call("GET", "/objects/a", headers={"cache-control": "no-store"})).body == CONTENT
        assert (public.reads.cached.memory_bytes, public.edge.parts.cache.counters.fetched_bytes) == (0, 0)
        assert (await public.until_kept()).headers["via"] == "1.1 near"
        assert not is_local(await public.get(cache_control="no-store"))
