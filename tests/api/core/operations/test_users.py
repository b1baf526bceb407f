"""Users in a whole cluster: adding and removing them, and their permissions."""

import base64
from collections.abc import AsyncIterator

import pytest
import trio

from api.core.access.call import Call
from api.core.access.principal import Principal, account_id
from api.core.operations.values import NewObject, ObjectDescription
from api.runtime.http.digests import ExpectedDigests
from cluster.errors import Unavailable
from cluster.limits import Limits
from metaraft.protocol.commands.objects import Condition
from tests.api.users import (
    ANN,
    ANN_SECRET,
    BAD_USERS,
    BOB,
    BOB_SECRET,
    add,
    cluster_of_ann_and_bob,
    operator,
    users,
)
from tests.api.whole_cluster import ACCESS, KEY, SECRET, running_cluster

SMALL = b"hello"


# ---- adding and removing


async def test_missing_values_are_generated_and_a_given_secret_is_never_returned() -> None:
    async with running_cluster() as cluster:
        made = await add(cluster, "ann")
        assert set(made) == {"name", "id", "display_name", "email", "arn", "access_key", "secret_key"}
        assert (made["display_name"], made["email"]) == ("ann", "")
        assert len(bytes.fromhex(made["id"])) == 32
        key = {"authorization": f"Bearer {made['access_key']}:{made['secret_key']}"}
        assert (await cluster.call("GET", "/buckets", key=key)).json["buckets"] == []
        given = {
            "access_key": "BOBKEY",
            "secret_key": BOB_SECRET,
            "id": "79a59df900b949e55d96",
            "display_name": "Bob ü",
            "email": "bob@example.com",
        }
        returned = await add(cluster, "bob", **given)
        arn = f"arn:aws:iam::{account_id(given['id'])}:root"
        assert returned == {
            "name": "bob",
            "arn": arn,
            **{name: value for name, value in given.items() if name != "secret_key"},
        }
        assert (await cluster.call("GET", "/buckets", key=BOB)).status == 200
        listed = await users(cluster)
        assert [user["name"] for user in listed] == ["ann", "bob"]
        assert listed[1]["access_keys"] == ["BOBKEY"]
        assert listed[1]["created"] > "2020"
        assert {name: listed[1][name] for name in returned if name != "access_key"} == {
            name: value for name, value in returned.items() if name != "access_key"
        }
        other = await add(cluster, "cat")
        assert all(made[name] != other[name] for name in ("id", "access_key", "secret_key"))
        assert SECRET not in str([made, other])


async def test_a_user_may_have_several_keys_and_each_can_be_removed() -> None:
    async with cluster_of_ann_and_bob() as cluster:
        made = (await operator(cluster, "POST", "/users/ann/keys")).json
        assert set(made) == {"user", "access_key", "secret_key"}
        second = {"authorization": f"Bearer {made['access_key']}:{made['secret_key']}"}
        await cluster.call("PUT", "/buckets/anns", key=ANN)
        assert (await cluster.call("GET", "/buckets/anns", key=second)).status == 200
        returned = await operator(
            cluster, "POST", "/users/ann/keys", {"access_key": "ANNKEY2", "secret_key": "anns-third-secret"}
        )
        assert returned.json == {"user": "ann", "access_key": "ANNKEY2"}
        assert set((await users(cluster))[0]["access_keys"]) == {"ANNKEY", "ANNKEY2", made["access_key"]}
        assert (await operator(cluster, "DELETE", "/keys/ANNKEY")).status == 204
        assert (await cluster.call("GET", "/buckets/anns", key=ANN)).status == 401
        assert (await cluster.call("GET", "/buckets/anns", key=second)).status == 200
        assert (await operator(cluster, "DELETE", "/keys/ANNKEY")).status == 404


async def test_removing_a_user_removes_its_keys_but_not_its_buckets() -> None:
    async with cluster_of_ann_and_bob() as cluster:
        await cluster.call("PUT", "/buckets/anns", key=ANN)
        assert (await operator(cluster, "DELETE", "/users/ann")).status == 204
        assert (await cluster.call("GET", "/buckets/anns", key=ANN)).status == 401
        assert (await cluster.get("/buckets/anns")).json["owner"] == "ann-id"
        assert (await operator(cluster, "DELETE", "/users/ann")).status == 404
        again = await operator(cluster, "POST", "/users", {"name": "eve", "id": "ann-id"})
        assert (again.status, again.json["code"]) == (
            409,
            "UserExists",
        )  # a new user must not get the buckets of a previous one


async def test_users_are_listed_in_pages() -> None:
    async with running_cluster() as cluster:
        names = [f"user{number}" for number in range(5)]
        for name in names:
            await add(cluster, name)
        found, after = [], ""
        while True:
            page = (await operator(cluster, "GET", f"/users?limit=2{after}")).json
            found += [user["name"] for user in page["users"]]
            if page["next"] is None:
                break
            after = f"&after={page['next']}"
        assert found == names


async def test_a_retry_has_one_effect_and_never_returns_a_wrong_generated_value() -> None:
    async with running_cluster() as cluster:
        given = {"name": "ann", "access_key": "ANNKEY", "secret_key": ANN_SECRET, "id": "ann-id"}
        for _ in range(2):
            assert (await operator(cluster, "POST", "/users", given, idempotency_key="k1")).status == 201
        changed = await operator(
            cluster, "POST", "/users", given | {"secret_key": "another-secret"}, idempotency_key="k1"
        )
        assert changed.status == 409  # the same idempotency key, but another request
        assert (await operator(cluster, "POST", "/users", {"name": "bob"}, idempotency_key="k2")).status == 201
        again = await operator(cluster, "POST", "/users", {"name": "bob"}, idempotency_key="k2")
        assert (again.status, again.json["code"]) == (409, "UserExists")
        for _ in range(2):
            assert (await operator(cluster, "DELETE", "/users/bob", idempotency_key="k3")).status == 204


BAD_PATHS = [
    ("GET", "/users?limit=0", 400, "InvalidArgument"),
    ("GET", "/users?limit=1001", 400, "InvalidArgument"),
    ("GET", "/users?after=a%20b", 400, "InvalidArgument"),
    ("GET", "/users?after=" + "a" * 5_000, 400, "InvalidArgument"),
    ("GET", "/users?after=%ff", 400, "InvalidArgument"),
    ("GET", "/users?marker=a", 400, "InvalidArgument"),
    ("POST", "/users?name=new", 400, "InvalidArgument"),
    ("DELETE", "/users/nobody", 404, "NoSuchUser"),
    ("DELETE", "/users/", 404, "NoSuchUser"),
    ("DELETE", "/users/%ff", 404, "NoSuchUser"),
    ("DELETE", "/users/a%00b", 404, "NoSuchUser"),
    ("DELETE", "/users/..", 404, "NoSuchUser"),
    ("DELETE", "/users/" + "a" * 5_000, 404, "NoSuchUser"),
    ("POST", "/users/nobody/keys", 404, "NoSuchUser"),
    ("POST", "/users/%2e%2e%2fann/keys", 404, "NoSuchUser"),
    ("DELETE", "/keys/NOBODY", 404, "NoSuchAccessKey"),
    ("DELETE", "/keys/" + ACCESS, 404, "NoSuchAccessKey"),
    ("DELETE", "/keys/" + "a" * 5_000, 404, "NoSuchAccessKey"),
    ("DELETE", "/keys/", 404, "NoSuchAccessKey"),
    ("PUT", "/users", 405, "MethodNotAllowed"),
    ("GET", "/users/ann", 405, "MethodNotAllowed"),
    ("GET", "/users/ann/keys", 405, "MethodNotAllowed"),
    ("GET", "/keys/ANNKEY", 405, "MethodNotAllowed"),
    ("GET", "/users/ann/keys/x", 404, "NoSuchPath"),
    ("GET", "/keys", 404, "NoSuchPath"),
    ("GET", "/usersx", 404, "NoSuchPath"),
    ("GET", "//users", 404, "NoSuchPath"),
]


async def test_invalid_requests_get_a_4xx_whose_message_has_no_secret() -> None:
    async with running_cluster() as cluster:
        await add(cluster, "ann", access_key="ANNKEY", secret_key=ANN_SECRET, id="ann-id", email="ann@example.com")
        for body, status, code in BAD_USERS:
            answer = await operator(cluster, "POST", "/users", body)
            assert (answer.status, answer.json["code"]) == (status, code), (body, answer.body)
            assert b"hidden" not in answer.body
            assert b"the-new-secret-key" not in answer.body
        for method, path, status, code in BAD_PATHS:
            answer = await operator(cluster, method, path)
            assert (answer.status, answer.json["code"]) == (status, code), (method, path[:80], answer.body)
        for body in ({"access_key": "ANNKEY"}, {"access_key": ACCESS}, {"secret_key": "short"}, {"name": "x"}):
            assert (await operator(cluster, "POST", "/users/ann/keys", body)).status in (400, 409)
        assert [user["name"] for user in await users(cluster)] == ["ann"]
        assert (await users(cluster))[0]["access_keys"] == ["ANNKEY"]


async def test_the_operator_port_also_limits_concurrent_requests() -> None:
    limits = Limits(
        disk_reserve_bytes=0, free_bytes_min=0, free_percent_min=0, map_bytes=1 << 28, requests_in_flight_max=0
    )
    async with running_cluster(limits=limits) as cluster:
        answer = await operator(cluster, "GET", "/users")
        assert (answer.status, answer.json["code"], answer.headers["retry-after"]) == (503, "SlowDown", "1")


# ---- permissions


async def test_a_user_can_access_only_its_own_buckets() -> None:
    async with cluster_of_ann_and_bob() as cluster:
        await cluster.put("/objects/roots", SMALL)
        assert (await cluster.call("PUT", "/buckets/anns", key=ANN)).json["owner"] == "ann-id"
        assert (await cluster.call("PUT", "/buckets/anns/objects/k", SMALL, key=ANN)).status == 201
        for method, path in [
            ("GET", "/buckets/anns"),
            ("GET", "/buckets/anns/objects"),
            ("GET", "/buckets/anns/objects/k"),
            ("HEAD", "/buckets/anns/objects/k"),
        ]:
            for key, status in ((ANN, 200), (KEY, 200), (BOB, 403), (None, 401)):
                assert (await cluster.call(method, path, key=key)).status == status
        for method, path in [
            ("PUT", "/buckets/anns/objects/k"),
            ("DELETE", "/buckets/anns/objects/k"),
            ("DELETE", "/buckets/anns"),
            ("PUT", "/objects/roots"),
            ("GET", "/objects/roots"),
            ("GET", "/objects"),
            ("DELETE", "/objects/roots"),
        ]:
            denied = await cluster.call(method, path, key=BOB)
            assert (denied.status, denied.json["code"]) == (403, "AccessDenied")
        assert (await cluster.get("/buckets/anns/objects/k")).body == SMALL
        assert (await cluster.get("/objects/roots")).body == SMALL
        for method, path in [("GET", "/buckets/none"), ("PUT", "/buckets/none/objects/k"), ("GET", "/buckets/..")]:
            missing = await cluster.call(method, path, key=BOB)
            assert (missing.status, missing.json["code"]) == (404, "NoSuchBucket")
        assert (await cluster.call("PUT", "/buckets/anns", key=BOB)).status == 409
        assert (await cluster.call("DELETE", "/buckets/anns/objects/k", key=ANN)).status == 204
        assert (await cluster.call("DELETE", "/buckets/anns", key=ANN)).status == 204
        assert (await cluster.call("GET", "/buckets/default/nowhere", key=BOB)).status == 404


async def test_a_copy_requires_read_access_to_its_source() -> None:
    async with cluster_of_ann_and_bob() as cluster:
        await cluster.put("/objects/secret", b"roots own")
        await cluster.call("PUT", "/buckets/bobs", key=BOB)
        for source, status in (
            ("default/secret", 403),
            ("/default/secret", 403),
            ("bobs/../default/secret", 404),
            ("none/secret", 404),
            ("default%2Fsecret", 400),
        ):
            copied = await cluster.call("PUT", "/buckets/bobs/objects/k", b"", {"x-copy-source": source}, key=BOB)
            assert copied.status == status, (source, copied.body)
        assert (await cluster.get("/buckets/bobs/objects")).json["objects"] == []
        copied = await cluster.call("PUT", "/buckets/bobs/objects/k", b"", {"x-copy-source": "default/secret"})
        assert copied.status == 201
        assert (await cluster.call("GET", "/buckets/bobs/objects/k", key=BOB)).body == b"roots own"


async def test_a_user_lists_its_own_buckets_and_no_page_reveals_another_name() -> None:
    async with cluster_of_ann_and_bob() as cluster:
        for number in range(4):
            await cluster.call("PUT", f"/buckets/anns-{number}", key=ANN)
            await cluster.call("PUT", f"/buckets/bobs-{number}", key=BOB)
            await cluster.call("PUT", f"/buckets/anns-{number}-by-bob", key=BOB)
        found, cursor = [], ""
        while True:
            page = (await cluster.call("GET", f"/buckets?limit=1{cursor}", key=ANN)).json
            found += [bucket["name"] for bucket in page["buckets"]]
            if page["cursor"] is None:
                break
            raw = page["cursor"] + "=" * (-len(page["cursor"]) % 4)
            assert b"bob" not in base64.urlsafe_b64decode(raw)
            cursor = f"&cursor={page['cursor']}"
        assert found == [f"anns-{number}" for number in range(4)]
        assert len((await cluster.get("/buckets")).json["buckets"]) == 13
        first = (await cluster.call("GET", "/buckets?limit=1", key=ANN)).json["cursor"]
        assert (await cluster.call("GET", f"/buckets?cursor={first}", key=BOB)).status == 400


async def test_an_upload_in_progress_does_not_end_in_a_bucket_of_another_owner() -> None:
    async with cluster_of_ann_and_bob() as cluster:
        await cluster.call("PUT", "/buckets/handed", key=ANN)

        async def body() -> AsyncIterator[bytes]:
            yield SMALL
            assert (await cluster.call("DELETE", "/buckets/handed", key=ANN)).status == 204
            assert (await cluster.call("PUT", "/buckets/handed", key=BOB)).status == 201
            assert (await cluster.call("GET", "/buckets/handed", key=BOB)).status == 200  # this caches the row
            yield SMALL

        call = Call(Principal("ann-id", "user"), trio.current_time() + 5, next(cluster.apps.ids))
        with pytest.raises(Unavailable) as raised:
            await cluster.apps.operations.objects.put(
                "handed",
                "k",
                NewObject(ObjectDescription("text/plain", {}, {})),
                body(),
                size=None,
                expected=ExpectedDigests(),
                condition=Condition(),
                call=call,
            )
        assert raised.value.code == "BucketReplaced"
        assert (await cluster.call("GET", "/buckets/handed/objects", key=BOB)).json["objects"] == []


async def test_idempotency_keys_are_separate_for_each_user() -> None:
    async with cluster_of_ann_and_bob() as cluster:
        again = {"idempotency-key": "k1"}
        assert (await cluster.call("PUT", "/buckets/shared", headers=again, key=ANN)).status == 201
        assert (await cluster.call("PUT", "/buckets/shared", headers=again, key=BOB)).status == 409
