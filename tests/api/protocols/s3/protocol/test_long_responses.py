"""Responses that start before the outcome is known, on a mock clock."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing
from http.client import HTTPConnection, HTTPException

import pytest
import trio
import trio.testing

from api.core.access.call import Call
from api.core.access.principal import ANONYMOUS
from api.protocols.s3.auth.payload import parse_payload_header
from api.protocols.s3.auth.signed_body import open_body
from api.protocols.s3.protocol import long_responses
from api.protocols.s3.protocol.long_responses import (
    KEEPALIVE_S,
    OPEN_HEADERS_S_MAX,
    RESPONSE_DELAY_S_MAX,
    SlowOperationResponder,
)
from api.protocols.s3.protocol.operations import BY_NAME
from api.protocols.s3.protocol.request import S3Request
from api.protocols.s3.protocol.xml import DECLARATION, document
from api.runtime.http.messages import Headers, Request, Response
from api.runtime.server.server import ServerKind
from cluster.errors import OutcomeUnknown, Refused
from tests.api.protocols.s3.messages import Pieces
from tests.api.runtime.server.local_server import edge
from tests.polling import TIMEOUT_S

RESULT = Response(200, (("etag", '"x"'),), document("Result", ["done"]))


def exchange() -> S3Request:
    """A request for a slow operation."""
    request = Request("POST", b"/b/k", b"", {}, Pieces([]), 0, "", "id-1", 0.0)
    call = Call(ANONYMOUS, 0.0, "id-1")
    payload = open_body(request, parse_payload_header({}), None)
    return S3Request(request, BY_NAME["CompleteMultipartUpload"], "b", "k", {}, call, payload)


@asynccontextmanager
async def answering() -> AsyncIterator[SlowOperationResponder]:
    async with trio.open_nursery() as nursery:
        answers = SlowOperationResponder("host-1")
        await nursery.start(answers.run)
        yield answers
        nursery.cancel_scope.cancel()


def taking(seconds: float, outcome: Response | Exception = RESULT) -> Callable[[], Awaitable[Response]]:
    async def work() -> Response:
        await trio.sleep(seconds)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    return work


async def pieces_of(response: Response) -> list[tuple[float, bytes]]:
    """The pieces, each with its time."""
    assert response.stream is not None
    async with response.stream() as pieces:
        return [(trio.current_time(), bytes(piece)) async for piece in pieces]


async def test_a_quick_operation_has_an_ordinary_response(autojump_clock: trio.testing.MockClock) -> None:
    async with answering() as answers:
        assert await answers.handle(exchange(), taking(RESPONSE_DELAY_S_MAX - 1)) == RESULT


async def test_an_early_error_keeps_its_status(autojump_clock: trio.testing.MockClock) -> None:
    async with answering() as answers:
        with pytest.raises(Refused, match="no such"):
            await answers.handle(
                exchange(), taking(RESPONSE_DELAY_S_MAX - 1, Refused("NoSuchUpload", "no such upload"))
            )


async def test_the_body_of_a_slow_operation_is_white_space_and_then_the_result(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with answering() as answers:
        began = trio.current_time()
        response = await answers.handle(exchange(), taking(RESPONSE_DELAY_S_MAX + 2.5 * KEEPALIVE_S))
        assert (response.status, response.length) == (200, None)
        found = await pieces_of(response)
    times = [time - began for time, _ in found]
    assert times == pytest.approx(
        [
            RESPONSE_DELAY_S_MAX,
            RESPONSE_DELAY_S_MAX + KEEPALIVE_S,
            RESPONSE_DELAY_S_MAX + 2 * KEEPALIVE_S,
            RESPONSE_DELAY_S_MAX + 2.5 * KEEPALIVE_S,
        ]
    )
    body = b"".join(piece for _, piece in found)
    assert body == DECLARATION.encode() + b"  " + RESULT.body.removeprefix(DECLARATION.encode())


async def late_headers_of(response: Response) -> list[tuple[float, Headers]]:
    """The pieces, each with its time."""
    assert response.late_headers is not None
    return [(trio.current_time(), headers) async for headers in response.late_headers()]


async def test_the_headers_of_the_result_follow_the_first_ones(autojump_clock: trio.testing.MockClock) -> None:
    async with answering() as answers:
        began = trio.current_time()
        response = await answers.handle(exchange(), taking(RESPONSE_DELAY_S_MAX + 2.5 * KEEPALIVE_S))
        found = await late_headers_of(response)
        body = await pieces_of(response)
    assert [time - began for time, _ in found] == pytest.approx(
        [RESPONSE_DELAY_S_MAX + n * KEEPALIVE_S for n in (1, 2, 2.5)]
    )
    assert found[0][1] == found[1][1] == (("x-in-progress", "1"),)
    assert found[2][1] == (("etag", '"x"'),)
    assert [piece for _, piece in body] == [RESULT.body]


async def test_the_headers_end_before_clients_time_out(autojump_clock: trio.testing.MockClock) -> None:
    async with answering() as answers:
        began = trio.current_time()
        response = await answers.handle(exchange(), taking(2 * OPEN_HEADERS_S_MAX))
        found = await late_headers_of(response)
        assert trio.current_time() - began == pytest.approx(OPEN_HEADERS_S_MAX)
        assert {headers for _, headers in found} == {(("x-in-progress", "1"),)}
        assert len(found) < 20
        body = b"".join(piece for _, piece in await pieces_of(response))
    assert body.replace(b" ", b"") == RESULT.body.replace(b" ", b"")
    assert body.startswith(DECLARATION.encode() + b"  ")


async def test_a_late_error_adds_no_headers(autojump_clock: trio.testing.MockClock) -> None:
    async with answering() as answers:
        response = await answers.handle(
            exchange(), taking(RESPONSE_DELAY_S_MAX + 1, Refused("InvalidPart", "part 3 is not there"))
        )
        assert await late_headers_of(response) == []
        (piece,) = await pieces_of(response)
    assert piece[1].startswith(DECLARATION.encode() + b"<Error><Code>InvalidPart</Code>")


@pytest.fixture
def at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Responses start at once, and send keep-alives all the time."""
    monkeypatch.setattr(long_responses, "RESPONSE_DELAY_S_MAX", 0.0)
    monkeypatch.setattr(long_responses, "KEEPALIVE_S", 0.002)


@pytest.mark.usefixtures("at_once")
async def test_headers_and_body_are_sent_in_pieces() -> None:
    go_on = trio.Event()

    async def work() -> Response:
        await go_on.wait()
        return RESULT

    async with (
        answering() as answers,
        edge(lambda _: answers.handle(exchange(), work)) as server,
        await server.connect() as stream,
    ):
        await stream.send_all(b"POST /a HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n" * 2)
        got = b""
        while got.count(b"x-in-progress: 1\r\n") < 3:
            got += await stream.receive_some(1000)
        assert got.startswith(b"HTTP/1.1 200 OK\r\ncontent-type: application/xml\r\nx-request-id: ")
        assert b"\r\ntransfer-encoding: chunked\r\n" in got  # so the client notices truncation
        assert b"\r\n\r\n" not in got
        go_on.set()
        while got.count(b"\r\n0\r\n\r\n") < 2:
            got += await stream.receive_some(1000)
    head, _, rest = got.partition(b"\r\n\r\n")
    assert head.endswith(b'\r\netag: "x"')
    assert rest.startswith(b"%x\r\n%b\r\n0\r\n\r\nHTTP/1.1 200 OK\r\n" % (len(RESULT.body), RESULT.body))


@pytest.mark.usefixtures("at_once")
@pytest.mark.parametrize(("by", "version"), [("own", b"1.0"), ("hypercorn", b"1.1")])
async def test_without_late_headers_white_space_is_sent(by: ServerKind, version: bytes) -> None:
    asked = b"POST /a HTTP/%b\r\nHost: x\r\nContent-Length: 0\r\nConnection: close\r\n\r\n" % version
    async with answering() as answers, edge(lambda _: answers.handle(exchange(), taking(0.05)), server=by) as server:
        answer = await server.say(asked)
    assert b"x-in-progress" not in answer
    assert answer.count(b"<?xml") == answer.count(b"<Result") == 1


@pytest.mark.usefixtures("at_once")
async def test_the_client_of_python_gets_the_headers_of_the_result() -> None:
    def ask(port: int) -> tuple[int, str | None, bytes]:
        with closing(HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)) as connection:
            connection.request("POST", "/a")
            answer = connection.getresponse()
            return answer.status, answer.headers["etag"], answer.read()

    async with answering() as answers, edge(lambda _: answers.handle(exchange(), taking(0.05))) as server:
        assert await trio.to_thread.run_sync(ask, server.port) == (200, '"x"', RESULT.body)


@pytest.mark.usefixtures("at_once")
async def test_truncated_headers_are_an_error_for_the_client() -> None:
    def ask(port: int) -> None:
        with closing(HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)) as connection:
            connection.request("POST", "/a")
            with pytest.raises(HTTPException):
                connection.getresponse().read()

    work = taking(0.05, KeyError("ours"))
    async with answering() as answers, edge(lambda _: answers.handle(exchange(), work)) as server:
        await trio.to_thread.run_sync(ask, server.port)


async def test_a_late_error_is_a_document_after_the_white_space(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with answering() as answers:
        response = await answers.handle(
            exchange(), taking(RESPONSE_DELAY_S_MAX + 1, Refused("InvalidPart", "part 3 is not there"))
        )
        body = b"".join(piece for _, piece in await pieces_of(response))
    assert body.startswith(DECLARATION.encode() + b"<Error><Code>InvalidPart</Code><Message>part 3 is not there<")
    assert b"<Resource>/b/k</Resource><RequestId>id-1</RequestId><HostId>host-1</HostId></Error>" in body
    assert body.count(b"<?xml") == 1


async def test_an_unexpected_exception_truncates_the_response(autojump_clock: trio.testing.MockClock) -> None:
    async with answering() as answers:
        response = await answers.handle(exchange(), taking(RESPONSE_DELAY_S_MAX + 1, KeyError("ours")))
        with pytest.raises(KeyError):
            await pieces_of(response)


async def test_the_operation_is_cancelled_when_the_client_disconnects(autojump_clock: trio.testing.MockClock) -> None:
    ended: list[str] = []

    async def work() -> Response:
        try:
            await trio.sleep_forever()
        finally:
            ended.append("cancelled")

    async with answering() as answers:
        with trio.move_on_after(1):
            await answers.handle(exchange(), work)
        await trio.testing.wait_all_tasks_blocked()
        assert ended == ["cancelled"]
        response = await answers.handle(exchange(), work)
        assert response.stream is not None
        async with response.stream() as pieces:
            await anext(pieces)
        await trio.testing.wait_all_tasks_blocked()
        assert ended == ["cancelled"] * 2


async def test_the_outcome_is_unknown_when_the_server_stops(autojump_clock: trio.testing.MockClock) -> None:
    async with trio.open_nursery() as nursery:
        answers = SlowOperationResponder("host-1")
        running = trio.CancelScope()

        async def run(task_status: trio.TaskStatus[None]) -> None:
            with running:
                await answers.run(task_status=task_status)

        await nursery.start(run)

        async def stop() -> None:
            await trio.sleep(1)
            running.cancel()

        nursery.start_soon(stop)
        with pytest.raises(OutcomeUnknown):
            await answers.handle(exchange(), taking(5))
