"""The users Ann and Bob, and requests on the operator port."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import msgspec

from tests.api.whole_cluster import ACCESS, KEY, WholeCluster, running_cluster
from tests.http_response import HttpResponse

ANN_SECRET, BOB_SECRET = "anns-secret-key-0001", "bobs-secret-key-0002"
ANN = {"authorization": f"Bearer ANNKEY:{ANN_SECRET}"}
BOB = {"authorization": f"Bearer BOBKEY:{BOB_SECRET}"}


async def operator(
    cluster: WholeCluster, method: str, path: str, body: Any = None, *, key: dict[str, str] | None = KEY, **headers: str
) -> HttpResponse:
    """A request on the operator port. A body other than bytes is sent as JSON."""
    raw = body if body is None or isinstance(body, bytes) else msgspec.json.encode(body)
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return await cluster.call(method, path, raw, named, key=key, app=cluster.apps.operator)


async def add(cluster: WholeCluster, name: str, **given: str) -> dict[str, Any]:
    """Add a user; returns the response."""
    answer = await operator(cluster, "POST", "/users", {"name": name, **given})
    assert answer.status == 201, answer.body
    made: dict[str, Any] = answer.json
    return made


async def add_ann_and_bob(cluster: WholeCluster) -> None:
    await add(cluster, "ann", access_key="ANNKEY", secret_key=ANN_SECRET, id="ann-id", display_name="Ann")
    await add(cluster, "bob", access_key="BOBKEY", secret_key=BOB_SECRET, id="bob-id")


@asynccontextmanager
async def cluster_of_ann_and_bob(**options: Any) -> AsyncIterator[WholeCluster]:
    """As `running_cluster`, with both users."""
    async with running_cluster(**options) as cluster:
        await add_ann_and_bob(cluster)
        yield cluster


async def users(cluster: WholeCluster) -> list[dict[str, Any]]:
    listed: list[dict[str, Any]] = (await operator(cluster, "GET", "/users")).json["users"]
    return listed


GOOD = {"name": "new", "access_key": "NEWKEY", "secret_key": "the-new-secret-key", "id": "new-id"}
BAD_USERS: list[tuple[Any, int, str]] = [
    (GOOD | {"name": "ann"}, 409, "UserExists"),
    (GOOD | {"id": "ann-id"}, 409, "UserExists"),
    (GOOD | {"email": "ann@example.com"}, 409, "UserExists"),
    (GOOD | {"access_key": "ANNKEY"}, 409, "KeyExists"),
    (GOOD | {"access_key": ACCESS}, 409, "KeyExists"),
    (GOOD | {"id": ACCESS}, 409, "UserExists"),
    *((GOOD | {"name": name}, 400, "InvalidArgument") for name in ("", "a b", "a/b", "ü", "a" * 129, "a\n", "\0")),
    *(
        (GOOD | {"access_key": key}, 400, "InvalidArgument")
        for key in ("", "ab", "a/b", "a b c", "a" * 129, "äöü", "abc\n")
    ),
    *(
        (GOOD | {"secret_key": key}, 400, "InvalidArgument")
        for key in ("", "hidden7", "h" * 513, "hidden ü hidden ", "hidden one ", "hidden12\n")
    ),
    *((GOOD | {"id": name}, 400, "InvalidArgument") for name in ("", "a b", "a/b", "a" * 129, "ü", "a\0")),
    *((GOOD | {"display_name": name}, 400, "InvalidArgument") for name in ("", "a" * 65, "a\nb", "\0", "\x7f")),
    *((GOOD | {"email": name}, 400, "InvalidArgument") for name in ("a", "a@", "@a", "a@b@c", "a b@c", "a@b" * 100)),
    (GOOD | {"secret": "hidden-secret"}, 400, "MalformedJSON"),
    (GOOD | {"name": None}, 400, "MalformedJSON"),
    (GOOD | {"secret_key": 12345678}, 400, "MalformedJSON"),
    ({"access_key": "NEWKEY"}, 400, "MalformedJSON"),
    (b"", 400, "MalformedJSON"),
    (b"[]", 400, "MalformedJSON"),
    (b'{"name": "new', 400, "MalformedJSON"),
    (b'{"name": "\\ud800"}', 400, "MalformedJSON"),
    (b"\xff", 400, "MalformedJSON"),
    (b"[" * 5_000, 400, "MalformedJSON"),
    (b" " * 70_000, 413, "EntityTooLarge"),
]
