"""Buckets and their number of copies in the native dialect."""

from math import inf
from random import Random

from tests.api.whole_cluster import refused, running_cluster

SMALL = b"hello"
LARGE = Random(1).randbytes(200_000)


async def test_buckets_are_created_listed_and_deleted() -> None:
    async with running_cluster() as cluster:
        assert (await cluster.call("PUT", "/buckets/one")).status == 201
        refused(await cluster.call("PUT", "/buckets/one"), 409, "BucketAlreadyExists")
        await cluster.put("/buckets/one/objects/k", SMALL)
        found = (await cluster.get("/buckets/one")).json
        assert (found["name"], found["objects"], found["bytes"], found["copies"]) == ("one", 1, 5, 3)
        assert (await cluster.call("HEAD", "/buckets/one")).status == 200
        assert (await cluster.call("HEAD", "/buckets/two")).status == 404
        names = [entry["name"] for entry in (await cluster.get("/buckets")).json["buckets"]]
        assert names == ["default", "one"]
        first = (await cluster.get("/buckets?limit=1")).json
        assert [entry["name"] for entry in first["buckets"]] == ["default"]
        rest = (await cluster.get("/buckets?limit=1&cursor=" + first["cursor"])).json
        assert [entry["name"] for entry in rest["buckets"]] == ["one"]
        assert rest["cursor"] is None
        refused(await cluster.call("DELETE", "/buckets/one"), 409, "BucketNotEmpty")
        await cluster.call("DELETE", "/buckets/one/objects/k")
        assert (await cluster.call("DELETE", "/buckets/one")).status == 204
        refused(await cluster.call("DELETE", "/buckets/one"), 404, "NoSuchBucket")
        refused(await cluster.get("/buckets/one/objects"), 404, "NoSuchBucket")
        refused(await cluster.call("PUT", "/buckets/one/objects/k", SMALL), 404, "NoSuchBucket")


async def test_a_write_to_a_bucket_that_was_created_again_ignores_the_cached_row() -> None:
    async with running_cluster() as cluster:
        await cluster.call("PUT", "/buckets/one")
        await cluster.put("/buckets/one/objects/k", SMALL)
        await cluster.call("DELETE", "/buckets/one/objects/k")
        row = cluster.apps.operations.buckets._cache["one"]
        await cluster.call("DELETE", "/buckets/one")
        await cluster.call("PUT", "/buckets/one")
        cluster.apps.operations.buckets._cache["one"] = (inf, row[1])  # as in the cache of another API process
        await cluster.put("/buckets/one/objects/k", LARGE)
        assert (await cluster.get("/buckets/one/objects/k")).body == LARGE


async def test_the_number_of_replicas_can_be_set_per_bucket() -> None:
    async with running_cluster() as cluster:
        made = await cluster.call("PUT", "/buckets/two", b'{"copies": 2}')
        assert (made.status, made.json["copies"]) == (201, 2)
        for body, status, code in [
            (b'{"copies": 2', 400, "MalformedJSON"),
            (b"[]", 400, "MalformedJSON"),
            (b'{"copies": "2"}', 400, "MalformedJSON"),
            (b'{"copys": 2}', 400, "MalformedJSON"),
            (b"\xff", 400, "MalformedJSON"),
            (b'{"copies": 0}', 400, "InvalidArgument"),
            (b'{"copies": 6}', 400, "InvalidArgument"),
            (b"[" * 5_000, 400, "MalformedJSON"),
            (b" " * 70_000, 413, "EntityTooLarge"),
        ]:
            refused(await cluster.call("PUT", "/buckets/three", body), status, code)
        refused(await cluster.call("PUT", "/buckets/three", [b" " * 40_000] * 2), 413, "EntityTooLarge")


async def test_the_number_of_replicas_can_be_changed() -> None:
    async with running_cluster() as cluster:
        await cluster.put("/buckets/two", b'{"copies": 2}')
        assert (await cluster.get("/buckets/two/copies")).json == {"copies": 2, "converting": False, "disks": 3}
        await cluster.put("/buckets/two/objects/k", LARGE)
        changed = await cluster.put("/buckets/two/copies", b'{"copies": 1}')
        assert changed.json == {"copies": 1, "converting": True, "disks": 3}
        await cluster.put("/buckets/two/objects/l", LARGE)
        for key in "kl":
            assert (await cluster.get(f"/buckets/two/objects/{key}")).body == LARGE
        more = (await cluster.put("/buckets/two/copies", b'{"copies": 4}')).json
        assert more["copies"] > more["disks"], "degraded, and shown so"
        await cluster.put("/buckets/two/objects/m", LARGE)
        shown = (await cluster.get("/buckets/two")).json
        assert (shown["copies"], shown["converting"], shown["disks"]) == (4, True, 3)
        for body, code in [(b"", "MalformedJSON"), (b'{"copies": 0}', "InvalidArgument"), (b"{}", "MalformedJSON")]:
            refused(await cluster.call("PUT", "/buckets/two/copies", body), 400, code)
        refused(await cluster.call("PUT", "/buckets/two/copies", b'{"copies": 6}'), 400, "InvalidArgument")
        refused(await cluster.call("PUT", "/buckets/nowhere/copies", b'{"copies": 2}'), 404, "NoSuchBucket")
