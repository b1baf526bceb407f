"""The change feed by REST, and by MinIO's ListenBucketNotification."""

import json

import pytest
import trio

from api.runtime.http.messages import NO_BODY, Request
from chaos.harness.signing import Signer
from cluster.config import S3Config
from cluster.limits import Limits
from metaraft.protocol.commands.feeds import TrimFeed
from tests.api.whole_cluster import ACCESS, SECRET, refused, running_cluster
from tests.polling import TIMEOUT_S, until

CHANGES = "/buckets/box/changes"


async def make_box(cluster, *, feed=True):
    await cluster.put("/buckets/box")
    await cluster.put("/buckets/box/feed", json.dumps({"feed": feed}).encode())


async def page(cluster, query, **options):
    answer = await cluster.call("GET", f"{CHANGES}?{query}", **options)
    assert answer.status == 200, answer.body
    return answer.json


async def add_reader(cluster):
    """A user of another account who may list the prefix `open/`. Returns its access key and secret."""
    user = (await cluster.call("POST", "/users", b'{"name": "ann"}', app=cluster.apps.operator)).json
    statement = {
        "Effect": "Allow",
        "Principal": {"AWS": user["arn"]},
        "Action": "s3:ListBucket",
        "Resource": "arn:aws:s3:::box",
        "Condition": {"StringLike": {"s3:prefix": "open/*"}},
    }
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode()
    assert (await cluster.call("PUT", "/buckets/box/policy", policy)).status < 300
    return user["access_key"], user["secret_key"]


async def test_changes_come_in_order_with_their_origin_and_a_cursor_continues_after_each():
    async with running_cluster(chunkds=1) as cluster:
        await cluster.put("/buckets/box")
        await cluster.put("/buckets/box/objects/before")  # the process caches the bucket without its feed
        refused(await cluster.get(CHANGES), 409, "FeedOff")
        await cluster.put("/buckets/box/feed", b'{"feed": true}')
        stored = await cluster.put("/buckets/box/objects/a", b"abc")
        await cluster.call("DELETE", "/buckets/box/objects/a")
        first, second = (await page(cluster, "since=start"))["changes"]
        assert first | {"cursor": ""} == {
            "cursor": "",
            "time": stored.json["created"],
            "kind": "put",
            "key": "a",
            "version_id": None,
            "delete_marker": False,
            "size": 3,
            "etag": stored.headers["etag"].strip('"'),
            "user": "root",
            "address": "127.0.0.1",
            "request_id": stored.headers["x-request-id"],
        }
        assert (await page(cluster, f"since={first['cursor']}"))["changes"] == [second]
        assert (await page(cluster, f"since={first['time']}&limit=1"))["more"]
        assert (await page(cluster, "wait=0"))["changes"] == []
        for query in ("limit=0", "wait=51", "wait=-1", f"prefix={'x' * 1025}"):
            refused(await cluster.get(f"{CHANGES}?{query}"), 400, "InvalidArgument")
        refused(await cluster.get(f"{CHANGES}?since=yesterday"), 400, "InvalidCursor")


async def test_a_cursor_that_the_feed_does_not_cover_gets_410():
    async with running_cluster(chunkds=1) as cluster:

        async def expires(change):
            cursor = (await page(cluster, "wait=0"))["cursor"]
            cursor = await change(cursor) or cursor
            refused(await cluster.get(f"{CHANGES}?since={cursor}"), 410, "CursorExpired")

        async def trim(_):
            await cluster.put("/buckets/box/objects/a")
            await cluster.call("DELETE", "/buckets/box/objects/a")
            await cluster.apps.meta.commit(TrimFeed(2, 0, 1), deadline=trio.current_time() + TIMEOUT_S)

        async def recreate(_):
            await cluster.call("DELETE", "/buckets/box")
            refused(await cluster.get(CHANGES), 404, "NoSuchBucket")
            await make_box(cluster)

        async def of_another_cluster(cursor):
            return "00000000" + cursor[8:]

        async def switch_off(_):
            await cluster.put("/buckets/box/feed", b'{"feed": false}')

        await make_box(cluster)
        refused(await cluster.get(f"{CHANGES}?since=2020-01-01"), 410, "CursorExpired")
        for change in (trim, recreate, of_another_cluster, switch_off):
            await expires(change)


async def test_requests_wait_for_their_prefix_take_no_place_of_others_and_end_with_the_process():
    limits = Limits(disk_reserve_bytes=0, free_bytes_min=0, watchers_max=2, requests_in_flight_max=2)
    async with running_cluster(chunkds=1, limits=limits) as cluster, trio.open_nursery() as nursery:
        await make_box(cluster)
        found, feeds, stopping = {}, cluster.apps.operations.feeds, trio.Event()

        async def wait_for(prefix):
            found[prefix] = [one["key"] for one in (await page(cluster, f"prefix={prefix}&wait=50"))["changes"]]

        nursery.start_soon(feeds.cancel_waits_on_stop, stopping)
        for prefix in "ab":
            nursery.start_soon(wait_for, prefix)
        await until(lambda: feeds.waiting_request_count == 2)
        assert refused(await cluster.get(CHANGES), 503, "SlowDown")["limit"] == {"watchers_max": 2}
        await cluster.put("/buckets/box/objects/b1")
        await until(lambda: found == {"b": ["b1"]})
        stopping.set()
        await until(lambda: found == {"a": [], "b": ["b1"]}, timeout_s=40)


async def test_a_reader_needs_the_right_to_list_its_prefix_also_while_it_waits():
    async with running_cluster(chunkds=1) as cluster, trio.open_nursery() as nursery:
        await make_box(cluster)
        key = {"authorization": "Bearer {}:{}".format(*await add_reader(cluster))}
        for name in ("open/a", "secret"):
            await cluster.put(f"/buckets/box/objects/{name}")
        [change] = (await page(cluster, "since=start&prefix=open/", key=key))["changes"]
        assert (change["key"], change.keys() & {"user", "address", "request_id"}) == ("open/a", set())
        refused(await cluster.call("GET", f"{CHANGES}?since=start", key=key), 403, "AccessDenied")
        refused(await cluster.call("PUT", "/buckets/box/feed", b'{"feed": false}', key=key), 403, "AccessDenied")
        refused(await cluster.call("GET", f"{CHANGES}?prefix=open/", key=None), 401, "Unauthorized")

        async def wait():
            refused(await cluster.call("GET", f"{CHANGES}?prefix=open/&wait=50", key=key), 403, "AccessDenied")

        nursery.start_soon(wait)
        await until(lambda: cluster.apps.operations.feeds.waiting_request_count)
        await cluster.call("DELETE", "/buckets/box/policy")
        await cluster.put("/buckets/box/objects/open/b")


async def listen(cluster, query, key=(ACCESS, SECRET)):
    lines = Signer(*key, "test").signature_headers("GET", f"/box/?{query}").splitlines()
    headers = {name.lower(): value for name, value in (line.split(": ", 1) for line in lines)} | {"host": "test"}
    deadline = trio.current_time() + TIMEOUT_S
    request = Request("GET", b"/box/", query.encode(), headers, NO_BODY, 0, "127.0.0.1", "0" * 16, deadline)
    return await cluster.apps.router.handle(request)


async def test_listening_as_in_minio_switches_the_feed_on_and_filters_the_records():
    events = "events=s3%3AObjectAccessed%3A%2A&events=s3%3AObjectCreated%3A%2A&ping=10&prefix=open%2F&suffix=.jpg"
    async with running_cluster(chunkds=1) as cluster:
        await make_box(cluster, feed=False)
        reader = await add_reader(cluster)
        denied = await listen(cluster, events, reader)
        assert (denied.status, b"`trilith bucket set box --feed`" in denied.body) == (403, True)
        assert (await listen(cluster, "events=s3%3AObjectAccessed%3A%2A")).status == 400
        responses = {
            "127.0.0.1": await listen(cluster, events),
            "s3.amazonaws.com": await listen(cluster, events, reader),
        }
        assert (await listen(cluster, events.replace("open", "other"), reader)).status == 403
        for name in ("other.jpg", "open/a.png", "open/a%20b.jpg"):
            await cluster.put(f"/buckets/box/objects/{name}")
        await cluster.call("DELETE", "/buckets/box/objects/open/a%20b.jpg")
        for address, response in responses.items():
            async with response.stream() as lines:
                assert json.loads(await anext(lines)) == {"Records": None}
                [record] = json.loads(await anext(lines))["Records"]
            assert (record["eventName"], record["s3"]["object"]["key"]) == ("s3:ObjectCreated:Put", "open/a b.jpg")
            assert record["requestParameters"]["sourceIPAddress"] == address


async def test_with_like_minio_a_listener_gets_the_metadata_that_it_may_read():
    events = "events=s3%3AObjectCreated%3A%2A&prefix=open%2F"
    async with running_cluster(chunkds=1, s3=S3Config(like_minio=True)) as cluster:
        await make_box(cluster)
        lister = await add_reader(cluster)
        responses, seen = [await listen(cluster, events), await listen(cluster, events, lister)], []
        for hall in ("replaced", "blue"):
            await cluster.call("PUT", "/buckets/box/objects/open/a", b"", {"x-amz-meta-hall": hall})
        for response in responses:
            async with response.stream() as lines:
                await anext(lines)
                changed = [json.loads(one)["Records"][0]["s3"]["object"] for one in (await anext(lines)).splitlines()]
            seen.append([one.get("userMetadata", {}).get("X-Amz-Meta-Hall") for one in changed])
        assert seen == [[None, "blue"], [None, None]]


@pytest.mark.parametrize("mode", ["public-read", "authenticated-read"])
async def test_the_public_never_reads_the_changes_of_a_private_time(mode):
    async with running_cluster(chunkds=1) as cluster:
        await make_box(cluster)
        key = None if mode == "public-read" else {"authorization": "Bearer {}:{}".format(*await add_reader(cluster))}

        async def keep_a_secret():
            await cluster.put("/buckets/box/access", b'{"access": "private"}')
            await cluster.put("/buckets/box/objects/secret")
            await cluster.call("DELETE", "/buckets/box/objects/secret")
            await cluster.put("/buckets/box/access", json.dumps({"access": mode}).encode())

        await keep_a_secret()
        secret, _ = (await page(cluster, "since=start"))["changes"]
        first = await page(cluster, "since=start&wait=0", key=key)
        assert first["changes"] == []
        for since in (secret["cursor"], secret["time"], f"{secret['cursor']}.{first['cursor'].rpartition('.')[2]}"):
            refused(await cluster.call("GET", f"{CHANGES}?since={since}", key=key), 410, "CursorExpired")
        await cluster.put("/buckets/box/objects/open")
        await cluster.put("/buckets/default/access", b'{"access": "public-read"}')
        [change] = (await page(cluster, f"since={first['cursor']}", key=key))["changes"]
        assert change["key"] == "open"
        await keep_a_secret()
        refused(await cluster.call("GET", f"{CHANGES}?since={change['cursor']}", key=key), 410, "CursorExpired")
