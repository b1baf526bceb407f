"""Timeouts of request bodies: idle and slow clients are cut off, but not because of a slow handler."""

from typing import Any

import pytest
import trio
import trio.testing

from api.runtime.admission.request_slots import AdmissionTicket, RequestSlots
from api.runtime.http.counters import RequestCounters
from api.runtime.server.exchanges import AsgiExchange
from api.runtime.server.http1 import approximate_asgi_scope
from api.runtime.server.port import TimeLimitedRequestBody
from cluster.errors import Refused
from cluster.limits import Limits


def timed(receive: Any, limits: Limits) -> TimeLimitedRequestBody:
    scope = approximate_asgi_scope(b"PUT / HTTP/1.1") | {"client": None, "scheme": "http", "extensions": {}}
    exchange = AsgiExchange(scope, receive, None)
    return TimeLimitedRequestBody(
        exchange, limits, RequestCounters(), AdmissionTicket(RequestSlots(limits), 0, exchange.claim_connection)
    )


def body(pieces: list[tuple[float, bytes]], **limits: Any) -> TimeLimitedRequestBody:
    """A body whose pieces arrive after the given delays; then nothing arrives."""
    left = list(pieces)

    async def receive() -> Any:
        if not left:
            await trio.sleep_forever()
        pause, data = left.pop(0)
        await trio.sleep(pause)
        return {"type": "http.request", "body": data, "more_body": bool(left) or data != b""}

    return timed(receive, Limits(**limits))


async def read(found: TimeLimitedRequestBody, *, pause: float = 0) -> bytes:
    data = b""
    async for piece in found:
        data += piece
        await trio.sleep(pause)
    return data


async def test_a_body_that_arrives_in_time_is_read(autojump_clock: trio.testing.MockClock) -> None:
    assert await read(body([(29, b"a"), (29, bytes(100_000)), (29, b"")])) == b"a" + bytes(100_000)


async def test_a_body_times_out_after_30_idle_seconds(autojump_clock: trio.testing.MockClock) -> None:
    with pytest.raises(Refused) as refused:
        await read(body([(1, b"a")]))
    assert refused.value.code == "RequestTimeout"
    assert refused.value.limit == {"body_idle_s": 30.0}


async def test_a_body_at_two_bytes_per_second_times_out_after_a_minute(autojump_clock: trio.testing.MockClock) -> None:
    began = trio.current_time()
    with pytest.raises(Refused) as refused:
        await read(body([(0.5, b"a")] * 1_000))
    assert refused.value.limit == {"body_rate_bytes_per_s_min": 1024}
    assert 60 <= trio.current_time() - began <= 62


async def test_the_time_of_the_handler_does_not_count(autojump_clock: trio.testing.MockClock) -> None:
    pieces = [(0.001, b"a")] * 50 + [(0.0, b"")]
    assert await read(body(pieces), pause=100) == b"a" * 50


async def test_a_disconnect_is_not_the_end_of_the_body(autojump_clock: trio.testing.MockClock) -> None:
    async def receive() -> Any:
        return {"type": "http.disconnect"}

    with pytest.raises(Refused) as refused:
        await read(timed(receive, Limits()))
    assert refused.value.code == "IncompleteBody"
