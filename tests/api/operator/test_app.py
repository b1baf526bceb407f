"""What Quart must not change on the operator port: bodies are pulled, and failures are contained."""

import pytest
import trio

from api.operator.console.gateway import ApiGateway
from api.operator.status.handler import StatusReader
from api.runtime.http.messages import Response
from tests.api.operator.console.signed_in import signed_in
from tests.api.whole_cluster import refused, running_cluster


def pieces_read_by(app, counted: list[int]):
    """The ASGI application, which also notes the size of each piece of a body that it reads."""

    async def counting_app(scope, receive, send) -> None:
        async def counting_receive():
            event = await receive()
            counted.append(len(event["body"]))
            return event

        await app(scope, counting_receive, send)

    return counting_app


async def test_a_body_is_read_only_for_a_view_that_needs_it_and_only_up_to_its_limit() -> None:
    async with running_cluster() as cluster:
        limit, counted = cluster.config.limits.json_body_bytes_max, []
        app, body = pieces_read_by(cluster.apps.operator, counted), [b" " * limit] * 10
        assert (await cluster.call("POST", "/users", body, key=None, app=app)).status == 401
        assert (await cluster.call("GET", "/status", body, app=app)).status == 200
        assert (await cluster.call("GET", "/minio/health/cluster", body, key=None, app=app)).status == 200
        refused(await cluster.call("POST", "/users", b"".join(body), app=app), 413, "EntityTooLarge")
        assert counted == []
        refused(await cluster.call("POST", "/users", body, app=app), 413, "EntityTooLarge")
        assert counted == [limit, limit]


async def test_an_upload_through_the_console_is_read_as_fast_as_it_is_stored(monkeypatch: pytest.MonkeyPatch) -> None:
    counted, ahead = [], []

    async def store_slowly(_gate, request, _path, _key) -> Response:
        async for _ in request.body:
            for _ in range(20):
                await trio.lowlevel.checkpoint()
            ahead.append(len(counted) - len(ahead))
        return Response(201)

    monkeypatch.setattr(ApiGateway, "forward_to_rest_api", store_slowly)
    async with signed_in() as (cluster, browser):
        session, app = {"x-console": "1", "cookie": browser.cookie}, pieces_read_by(cluster.apps.operator, counted)
        response = await cluster.call("PUT", "/console/api/rest/objects/k", [b"x"] * 10, key=session, app=app)
    assert (response.status, ahead) == (201, [1] * 10)


async def test_a_bug_in_a_view_is_an_internal_error_in_json(monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(_status) -> None:
        raise ZeroDivisionError

    async with signed_in() as (cluster, browser):
        monkeypatch.setattr(StatusReader, "read_with_metrics", fail)
        for path in ("/status", "/metrics"):  # the view of the metrics raises a group
            refused(await cluster.call("GET", path, app=cluster.apps.operator), 500, "InternalError")
            refused(await browser.call("GET", f"/operator{path}"), 500, "InternalError")
