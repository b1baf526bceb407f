"""The routes for the snapshots and history of a bucket."""

from urllib.parse import quote

import pytest

from tests.api.protocols.rest.bucket_snapshots.snapshot_calls import B, now, send, take
from tests.api.whole_cluster import refused, running_cluster


@pytest.mark.exhaustive
async def test_a_snapshot_is_listed_with_what_it_holds_and_read_under_its_alias():
    async with running_cluster() as cluster:
        await cluster.put(B)
        await cluster.put(f"{B}/objects/a", b"12345")
        await cluster.put(f"{B}/objects/b", b"123")
        first = await take(cluster, "monday")
        assert (first["objects"], first["bytes"], first["scheduled"]) == (2, 8, False)
        await cluster.put(f"{B}/objects/a", b"new")
        second = await take(cluster, "tuesday")
        await send(cluster, "DELETE", "/objects/b")

        past = (await cluster.get(f"{B}/snapshots")).json
        assert past["snapshots"] == [first | {"held_objects": 1, "held_bytes": 5}, second]
        assert (past["kept_objects"], past["kept_bytes"], past["history"], past["schedules"]) == (2, 8, None, [])
        assert (await cluster.get(f"{B}/alias?at=monday")).json == {"alias": first["alias"], "time": first["created"]}
        assert (await cluster.get(f"/buckets/{first['alias']}/objects/a")).body == b"12345"
        assert (await cluster.get(B)).json["keeps_past"] is True

        assert (await send(cluster, "DELETE", "/snapshots/monday")).status == 204
        refused(await cluster.get(f"/buckets/{first['alias']}/objects/a"), 404, "NoSuchBucket")
        assert "'tuesday'" in refused(await cluster.get(f"{B}/alias?at=monday"), 404, "NoSuchSnapshot")["message"]


async def test_a_retry_gets_the_first_result_and_a_label_is_never_replaced():
    async with running_cluster() as cluster:
        await cluster.put(B)
        once = {"headers": {"idempotency-key": "once"}}
        taken = [await send(cluster, "POST", "/snapshots", {"label": "a"}, **once) for _ in range(2)]
        assert (taken[1].status, taken[1].json) == (201, taken[0].json)
        refused(await send(cluster, "POST", "/snapshots", {"label": "a"}), 409, "SnapshotExists")
        assert [(await send(cluster, "DELETE", "/snapshots/a", **once)).status for _ in range(2)] == [204, 204]


async def test_a_time_in_the_history_has_an_alias_and_other_times_get_advice():
    async with running_cluster() as cluster:
        await cluster.put(B)
        await take(cluster, "monday")
        early = await now(cluster)
        assert "no history" in refused(await cluster.get(f"{B}/alias?at={early}"), 404, "OutsideHistory")["message"]
        assert (await send(cluster, "PUT", "/history", {"window_s": 3600})).status == 204
        await cluster.put(f"{B}/objects/a", b"old")
        moment = await now(cluster)
        alias = (await cluster.get(f"{B}/alias?at={moment}")).json["alias"]
        assert (await cluster.get(f"/buckets/{alias}/objects/a")).body == b"old"
        await cluster.put(f"{B}/objects/a", b"new")
        assert (await cluster.get(f"/buckets/{alias}/objects/a")).body == b"old"

        since = (await cluster.get(f"{B}/snapshots")).json["history"]["since"]
        message = refused(await cluster.get(f"{B}/alias?at={early}"), 404, "OutsideHistory")["message"]
        assert f"begins at {since}" in message
        assert "the last snapshot before that time is 'monday'" in message
        for text in (moment.removesuffix("Z"), "2999-01-01T00:00:00Z", "1900-01-01T00:00:00Z", "14:30", ":\0"):
            refused(await cluster.get(f"{B}/alias?at={quote(text)}"), 400, "InvalidTime")
        assert (await send(cluster, "DELETE", "/history")).status == 204
        refused(await cluster.get(f"/buckets/{alias}/objects/a"), 404, "NoSuchBucket")


async def test_differences_are_listed_page_by_page():
    async with running_cluster() as cluster:
        await cluster.put(B)
        for key in ("a/changed", "a/deleted", "a/same", "b"):
            await cluster.put(f"{B}/objects/{key}", b"old")
        await take(cluster, "old")
        for key in ("a/changed", "a/added", "b"):
            await cluster.put(f"{B}/objects/{key}", b"newer")
        await send(cluster, "DELETE", "/objects/a/deleted")
        await take(cluster, "new")
        await cluster.put(f"{B}/objects/a/later")

        first = (await cluster.get(f"{B}/diff?from=old&to=new&prefix=a/&limit=2")).json
        rest = (await cluster.get(f"{B}/diff?from=old&to=new&prefix=a/&cursor={first['cursor']}")).json
        listed = [
            (one["key"], one["change"], one["old"] and one["old"]["size"], one["new"] and one["new"]["size"])
            for one in first["differences"] + rest["differences"]
        ]
        assert listed == [
            ("a/added", "added", None, 5),
            ("a/changed", "changed", 3, 5),
            ("a/deleted", "deleted", 3, None),
        ]
        assert rest["cursor"] is None
        assert [one["key"] for one in (await cluster.get(f"{B}/diff?from=new")).json["differences"]] == ["a/later"]
        refused(await cluster.get(f"{B}/diff?from=old&prefix=a/&cursor={first['cursor']}"), 400, "InvalidCursor")


async def test_an_erased_key_leaves_all_snapshots():
    async with running_cluster() as cluster:
        await cluster.put(B)
        await cluster.put(f"{B}/objects/other")
        aliases = []
        for label in ("a", "b"):
            await cluster.put(f"{B}/objects/ann", label.encode())
            aliases.append((await take(cluster, label))["alias"])
        refused(await send(cluster, "POST", "/erase?key=ann"), 409, "KeyInUse")
        await send(cluster, "DELETE", "/objects/ann")
        assert (await send(cluster, "POST", "/erase?key=ann")).json == {"versions": 2, "more": False}
        for alias in aliases:
            assert [one["key"] for one in (await cluster.get(f"/buckets/{alias}/objects")).json["objects"]] == ["other"]


async def test_bad_requests_are_refused():
    async with running_cluster() as cluster:
        await cluster.put(B)
        for method, path, body, status, code in [
            ("POST", "/snapshots", None, 400, "MalformedJSON"),
            ("POST", "/snapshots", {"label": "a b"}, 400, "InvalidLabel"),
            ("POST", "/snapshots", {"label": "auto-1"}, 400, "InvalidLabel"),
            ("DELETE", "/snapshots/%ff%00", None, 404, "NoSuchSnapshot"),
            ("DELETE", "/snapshots/", None, 404, "NoSuchSnapshot"),
            ("PUT", "/history", {"window_s": 0}, 400, "MalformedJSON"),
            ("PUT", "/history", {"window_s": 2**63}, 400, "MalformedJSON"),
            ("PUT", "/history", {"window_s": 2**40}, 400, "InvalidArgument"),
            ("PUT", "/schedules", {"schedules": [{"every_s": 60, "keep": 0}]}, 400, "MalformedJSON"),
            ("PUT", "/schedules", {"schedules": [{"every_s": 60, "keep": 2**40}]}, 409, "TooManySnapshots"),
            ("PUT", "/schedules", {"schedules": [{"every_s": 60, "keep": 1}] * 2}, 400, "InvalidArgument"),
            ("POST", "/erase", None, 400, "InvalidArgument"),
            ("GET", "/alias", None, 400, "InvalidArgument"),
            ("GET", "/diff?to=a", None, 400, "InvalidArgument"),
            ("GET", "/diff?from=a&prefix=%00", None, 400, "InvalidArgument"),
        ]:
            refused(await send(cluster, method, path, body), status, code)
        for name in ("missing", "%00", "x" * 600):
            refused(await cluster.get(f"/buckets/{name}/snapshots"), 404, "NoSuchBucket")
            refused(await cluster.call("POST", f"/buckets/{name}/snapshots", b'{"label": "a"}'), 404, "NoSuchBucket")
            refused(await cluster.call("DELETE", f"/buckets/{name}/history"), 404, "NoSuchBucket")
