"""A view with tasks of its own raises its cancellation as a group, which must pass through Quart."""

import pytest
import trio
from quart import Blueprint

from api.operator.health import PortApp
from api.runtime.http.messages import NO_BODY, Request
from api.runtime.http.quart_adapter import AdaptedQuart, AdaptedRequest

PATH = "/minio/health/status"


async def ask_operator(blueprint):
    app = AdaptedQuart()
    app.register_blueprint(blueprint)
    await app.respond(AdaptedRequest(Request("GET", PATH.encode(), b"", {}, NO_BODY, 0, "127.0.0.1", "id", deadline=0)))


async def ask_health(blueprint):
    scope = {"type": "http", "http_version": "1.1", "scheme": "http", "method": "GET", "headers": [(b"host", b"a")]}
    scope |= {"path": PATH, "raw_path": PATH.encode(), "query_string": b""}
    await PortApp(None, blueprint, lambda _scope: False)(scope, None, lambda sent: pytest.fail(f"sent {sent}"))


@pytest.mark.parametrize("ask", [ask_operator, ask_health])
async def test_a_view_with_tasks_is_cancelled_without_an_error(ask):
    blueprint, stop = Blueprint("waiting", __name__), trio.CancelScope()

    @blueprint.get(PATH)
    async def view():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.Event().wait)
            stop.cancel()

    with stop:
        await ask(blueprint)
    assert stop.cancelled_caught
