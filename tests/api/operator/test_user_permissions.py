"""Users and keys with permissions on buckets, on the operator port of a whole cluster."""

from itertools import chain, repeat
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from api.core.access.permissions import Grant, build_permissions_policy, merge_grants
from metaraft.protocol.iam.commands import SetInlinePolicy
from metaraft.protocol.iam.model import Entity
from tests.api.users import ANN, add, cluster_of_ann_and_bob, operator
from tests.api.whole_cluster import WholeCluster, refused, running_cluster


def bearer(made: dict[str, Any]) -> dict[str, str]:
    """The header with a new key."""
    return {"authorization": f"Bearer {made['access_key']}:{made['secret_key']}"}


async def statuses(cluster: WholeCluster, key: dict[str, str]) -> dict[str, int]:
    """The status of requests with a key, on objects of the bucket `photos`."""
    calls = {
        "put": ("PUT", "/buckets/photos/objects/new", b"new"),
        "get": ("GET", "/buckets/photos/objects/cat", None),
        "list": ("GET", "/buckets/photos/objects", None),
        "delete": ("DELETE", "/buckets/photos/objects/new", None),
        "remove": ("DELETE", "/buckets/photos", None),
        "other": ("GET", "/buckets/default/objects", None),
        "make": ("PUT", "/buckets/mine", None),
    }
    return {name: (await cluster.call(*call, key=key)).status for name, call in calls.items()}


NOTHING = dict.fromkeys(("put", "get", "list", "delete", "remove", "other", "make"), 403)


async def test_a_user_with_permissions_may_do_that_in_the_account_of_the_bucket_and_nothing_else() -> None:
    async with cluster_of_ann_and_bob() as cluster:
        assert (await cluster.call("PUT", "/buckets/photos", key=ANN)).status == 201
        assert (await cluster.call("PUT", "/buckets/photos/objects/cat", b"cat", key=ANN)).status == 201
        body = {"name": "app", "buckets": ["photos"], "rights": ["read", "write"]}
        made = (await operator(cluster, "POST", "/users", body)).json
        assert made["rights"] == "read, write on photos"
        assert await statuses(cluster, bearer(made)) == NOTHING | {"put": 201, "get": 200}
        listed = (await operator(cluster, "GET", "/users?details=true")).json["users"]
        assert [user["rights"] for user in listed] == [
            ["all in its own account"],
            ["read, write on photos"],
            ["all in its own account"],
        ]


async def test_the_permissions_of_a_user_can_be_replaced() -> None:
    async with cluster_of_ann_and_bob() as cluster:
        await cluster.call("PUT", "/buckets/anns", key=ANN)
        await cluster.put("/buckets/photos")
        await cluster.put("/buckets/photos/objects/cat", b"cat")
        body = {"name": "app", "buckets": ["photos"], "rights": ["read", "write"]}
        made = (await operator(cluster, "POST", "/users", body)).json
        changed = await operator(cluster, "PUT", "/users/app", {"buckets": ["photos"], "rights": ["list"]})
        assert changed.status == 204
        assert await statuses(cluster, bearer(made)) == NOTHING | {"list": 200}
        for name, bucket, status, code in (
            ("ann", "anns", 400, "InvalidArgument"),
            ("app", "anns", 400, "InvalidArgument"),
            ("app", "nowhere", 404, "NoSuchBucket"),
            ("nobody", "photos", 404, "NoSuchUser"),
        ):
            answer = await operator(cluster, "PUT", f"/users/{name}", {"buckets": [bucket], "rights": ["read"]})
            refused(answer, status, code)


async def test_a_key_narrows_its_user_until_it_is_deactivated() -> None:
    async with running_cluster() as cluster:
        await cluster.put("/buckets/photos")
        await cluster.put("/buckets/photos/objects/cat", b"cat")
        await add(cluster, "app", buckets=["photos"], rights=["all"])  # type: ignore[arg-type]
        narrow = {"buckets": ["photos"], "rights": ["read"], "expires": "2999-01-01T00:00Z", "description": "web"}
        made = (await operator(cluster, "POST", "/users/app/keys", narrow)).json
        assert made["expires"] == "2999-01-01T00:00:00.000Z"
        assert await statuses(cluster, bearer(made)) == NOTHING | {"get": 200}
        path = f"/keys/{made['access_key']}"
        for active, status in ((False, 401), (True, 200)):
            assert (await operator(cluster, "PUT", path, {"active": active})).status == 204
            assert (await cluster.call("GET", "/buckets/photos/objects/cat", key=bearer(made))).status == status
        (user,) = (await operator(cluster, "GET", "/users?details=true")).json["users"]
        (key,) = [key for key in user["keys"] if key["access_key"] == made["access_key"]]
        assert key.pop("created") > "2020"
        assert key == {
            "access_key": made["access_key"],
            "active": True,
            "expires": "2999-01-01T00:00:00.000Z",
            "used": None,
            "description": "web",
            "rights": "read on photos",
        }
        assert (await operator(cluster, "PUT", path, {"expires": None})).status == 204
        (user,) = (await operator(cluster, "GET", "/users?details=true")).json["users"]
        assert [key["expires"] for key in user["keys"]] == [None, None]


@pytest.mark.parametrize(("path", "body"), [("/users", {"name": "app"}), ("/users/ann/keys", {})])
async def test_the_secret_of_a_key_is_returned_even_if_the_key_expires_meanwhile(path, body, monkeypatch):
    async with cluster_of_ann_and_bob() as cluster:
        times = chain([0.0], repeat(2e9))
        monkeypatch.setattr("api.operator.users.time", SimpleNamespace(time=lambda: next(times)))
        made = await operator(cluster, "POST", path, body | {"expires": "2020-01-01T00:00Z"})
        assert (made.status, made.json["expires"]) == (201, "2020-01-01T00:00:00.000Z")
        assert made.json["secret_key"]


async def test_a_retry_adds_a_user_with_permissions_once() -> None:
    async with running_cluster() as cluster:
        body = {
            "name": "app",
            "access_key": "APPKEY",
            "secret_key": "apps-secret-key",
            "id": "app-id",
            "buckets": ["default"],
            "rights": ["read"],
        }
        for _ in range(2):
            assert (await operator(cluster, "POST", "/users", body, idempotency_key="k1")).status == 201


async def test_invalid_permissions_are_refused_and_add_nothing() -> None:
    async with cluster_of_ann_and_bob() as cluster:
        await cluster.call("PUT", "/buckets/anns", key=ANN)
        for given, status, code in (
            ({"buckets": ["default"]}, 400, "InvalidArgument"),
            ({"rights": ["read"]}, 400, "InvalidArgument"),
            ({"buckets": ["default"], "rights": ["reed"]}, 400, "MalformedJSON"),
            ({"buckets": ["nowhere"], "rights": ["read"]}, 404, "NoSuchBucket"),
            ({"buckets": ["/x/"], "rights": ["read"]}, 404, "NoSuchBucket"),
            ({"buckets": ["default", "anns"], "rights": ["read"]}, 400, "InvalidArgument"),
            ({"buckets": ["default/" + "x" * 2000 + "/"], "rights": ["read"]}, 400, "InvalidArgument"),
            ({"grants": []}, 400, "InvalidArgument"),  # must not mean all permissions
            ({"expires": "tomorrow"}, 400, "InvalidArgument"),
            ({"expires": "2020-01-01"}, 400, "InvalidArgument"),
        ):
            refused(await operator(cluster, "POST", "/users", {"name": "app", **given}), status, code)
        refused(await operator(cluster, "POST", "/users/ann/keys", {"grants": []}), 400, "InvalidArgument")
        refused(await operator(cluster, "GET", "/users?details=yes"), 400, "InvalidArgument")
        refused(await operator(cluster, "PUT", "/keys/NOBODY", {"active": False}), 404, "NoSuchAccessKey")
        assert [user["name"] for user in (await operator(cluster, "GET", "/users")).json["users"]] == ["ann", "bob"]


async def test_grants_differ_by_bucket_and_a_change_names_the_policies_that_stay() -> None:
    async with running_cluster() as cluster:
        await cluster.put("/buckets/photos")
        await cluster.put("/buckets/photos/objects/cat", b"cat")
        grants = [{"buckets": ["photos"], "rights": ["read"]}, {"buckets": ["default"], "rights": ["write", "list"]}]
        made = (await operator(cluster, "POST", "/users", {"name": "app", "grants": grants})).json
        assert made["rights"] == "read on photos; write, list on default"
        assert await statuses(cluster, bearer(made)) == NOTHING | {"get": 200, "other": 200}
        assert "x-warning" not in (await operator(cluster, "PUT", "/users/app", {"grants": grants})).headers
        wide = build_permissions_policy(merge_grants(Grant(("photos",), ("all",))))
        rule = SetInlinePolicy(Entity("user", "", "app"), "Wide", wide)
        await cluster.apps.meta.commit(rule, deadline=trio.current_time() + 60)
        changed = await operator(cluster, "PUT", "/users/app", {"grants": grants[:1]})
        assert changed.headers["x-warning"] == "app keeps the permissions from policy Wide"
        (user,) = (await operator(cluster, "GET", "/users?details=true")).json["users"]
        assert user["grants"] == grants[:1]
