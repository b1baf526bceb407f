"""The HTTP edge: what is bounded, and what a good client gets, on raw sockets. Heads are in `test_edge_heads`."""

import re
import socket
import struct
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, asynccontextmanager

import msgspec
import pytest
import trio
import trio.testing

from api.runtime.http.messages import Request, Response
from api.runtime.server.connection import Connection
from api.runtime.server.connection_limits import Connections
from api.runtime.server.port import ObjectPort
from api.runtime.server.request_log import request_ids
from api.runtime.server.server import ServerKind
from cluster.errors import Corrupt, Refused
from cluster.limits import Limits
from cluster.rpc import streams
from tests.api.runtime.server.local_server import BOTH, GET, chunked, echo, edge, in_json, read_answer, read_to_end
from tests.polling import until


@BOTH
async def test_a_good_request_is_answered_and_the_connection_goes_on(by: ServerKind) -> None:
    async with edge(server=by) as server, await server.connect() as stream:
        for number in range(3):
            await stream.send_all(b"PUT /objects/%d HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nhello" % number)
            status, headers, body = await read_answer(stream)
            assert (status, body) == (200, b"/objects/%d 5" % number)
            assert "connection" not in headers
            assert len(headers["x-request-id"]) == 16
            assert "server" not in headers


@BOTH
async def test_pipelined_requests_are_answered_in_order_and_each_head_is_checked(by: ServerKind) -> None:
    async with edge(server=by) as server:
        answer = await server.say(GET + b"\r\n" + GET.replace(b"/a", b"/b") + b"\r\n" + GET + b"X: b\r\n c\r\n\r\n")
    assert answer.count(b"HTTP/1.1 200") == 2
    assert answer.count(b"HTTP/1.1 400") == 1
    assert answer.index(b"/objects/a 0") < answer.index(b"/objects/b 0") < answer.index(b"HTTP/1.1 400")


@BOTH
async def test_a_refusal_ends_although_many_pieces_of_the_body_are_unread(by: ServerKind) -> None:
    async def refuse(_request: Request) -> Response:
        await trio.testing.wait_all_tasks_blocked()  # until the server can queue no more pieces
        raise Refused("Unauthorized", "no key")

    async with edge(refuse, server=by) as server:
        answer = await server.say(chunked(b"1\r\nx\r\n" * 20 + b"0\r\n\r\n"))
    assert answer.startswith(b"HTTP/1.1 401")


@pytest.mark.exhaustive
@BOTH
async def test_a_connection_carries_more_than_a_thousand_requests(by: ServerKind) -> None:
    async with edge(server=by) as server, await server.connect() as stream:
        for _ in range(1_050):
            await stream.send_all(GET + b"\r\n")
            status, headers, _ = await read_answer(stream)
            assert status == 200
            assert "connection" not in headers


@BOTH
async def test_a_name_with_raw_bytes_above_ascii_is_taken_as_if_encoded(by: ServerKind) -> None:
    async with edge(server=by) as server, await server.connect() as stream:
        await stream.send_all("GET /objects/é/../😀 HTTP/1.1\r\nHost: x\r\n\r\n".encode())
        status, _, body = await read_answer(stream)
        assert (status, body) == (200, b"/objects/%C3%A9/../%F0%9F%98%80 0")


@BOTH
async def test_a_chunked_body_arrives_whole_and_trailers_are_dropped(by: ServerKind) -> None:
    async with edge(server=by) as server, await server.connect() as stream:
        await stream.send_all(chunked(b"5;ext=1\r\nhello\r\n3\r\nabc\r\n0\r\nX-Trailer: a\r\n\r\n"))
        assert (await read_answer(stream))[2] == b"/objects/a 8"


@BOTH
async def test_continue_is_said_only_when_the_handler_wants_the_body(by: ServerKind) -> None:
    async def handler(request: Request) -> Response:
        if "authorization" not in request.headers:
            raise Refused("Unauthorized", "no key")
        return Response(200, body=b"".join([piece async for piece in request.body]))

    expecting = b"PUT /objects/a HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\nExpect: 100-continue\r\n"
    async with edge(handler, server=by) as server:
        async with await server.connect() as stream:
            await stream.send_all(expecting + b"\r\n")
            answer = await read_to_end(stream)
            assert answer.startswith(b"HTTP/1.1 401 ")
            assert b"100" not in answer.split(b"\r\n")[0]
            assert b"connection: close" in answer.lower()
        async with await server.connect() as stream:
            await stream.send_all(expecting + b"Authorization: yes\r\n\r\n")
            assert re.fullmatch(rb"HTTP/1.1 100 (Continue)?\r\n\r\n", await stream.receive_some(1000))
            await stream.send_all(b"hello")
            assert (await read_answer(stream))[2] == b"hello"


async def test_who_expects_continue_before_an_empty_body_gets_it_before_the_answer() -> None:
    expecting = b"PUT /objects/a HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\nExpect: 100-continue\r\n\r\n"
    async with edge() as server, await server.connect() as stream:
        for _ in range(2):
            await stream.send_all(expecting)
            assert await stream.receive_some(25) == b"HTTP/1.1 100 Continue\r\n\r\n"
            assert (await read_answer(stream))[2] == b"/objects/a 0"


@BOTH
async def test_an_answer_before_the_body_reaches_a_client_that_is_still_sending(by: ServerKind) -> None:
    async def handler(request: Request) -> Response:
        raise Refused("PreconditionFailed", "no")

    async with edge(handler, server=by) as server:
        async with await server.connect() as stream, trio.open_nursery() as nursery:
            await stream.send_all(b"PUT /objects/a HTTP/1.1\r\nHost: x\r\nContent-Length: 100000000\r\n\r\n")

            async def send() -> None:
                try:
                    for _ in range(100):
                        await stream.send_all(bytes(1_000_000))
                except trio.BrokenResourceError:
                    pass

            nursery.start_soon(send)
            answer = await read_to_end(stream)
            nursery.cancel_scope.cancel()
        assert answer.startswith(b"HTTP/1.1 412 ")
        assert b"connection: close" in answer.lower()
        assert answer.rstrip().endswith(b"}")


@BOTH
@pytest.mark.parametrize(
    "begun",
    [
        b"PUT /objects/a HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nhel",
        *map(chunked, (b"", b"5", b"1\r\n-\r", b"1\r\n-\r\n0\r\n")),
    ],
    ids=range(5),
)
async def test_a_body_that_stands_still_anywhere_is_ended(by: ServerKind, begun: bytes) -> None:
    async with edge(server=by, body_idle_s=0.05) as server:
        answer = await server.say(begun)
    assert answer.startswith(b"HTTP/1.1 408 ")
    assert msgspec.json.decode(answer.partition(b"\r\n\r\n")[2])["limit"] == {"body_idle_s": 0.05}


@BOTH
@pytest.mark.parametrize("reset", [False, True], ids=["closed", "reset"])
async def test_a_client_that_goes_away_in_its_body_is_told_apart_from_one_that_ended(
    by: ServerKind, reset: bool
) -> None:
    ended: list[str] = []

    async def handler(request: Request) -> Response:
        try:
            return await_all([piece async for piece in request.body])
        except Refused as error:
            ended.append(error.code)
            raise

    def await_all(pieces: list[bytes]) -> Response:
        return Response(200, body=b"".join(pieces))

    async with edge(handler, server=by) as server:
        async with await server.connect() as stream:
            await stream.send_all(b"PUT /objects/a HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nhel")
            if reset:
                await until(lambda: server.seen)
                stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        await until(lambda: ended, timeout_s=20)  # before the timeout of an idle body
    assert ended == ["IncompleteBody"]


@BOTH
@pytest.mark.parametrize("cap", ["connections_max", "connections_per_address_max"])
@pytest.mark.parametrize("sent", [b"", b"GET /obj", GET + b"\r\n"])
async def test_the_oldest_idle_connection_is_closed_for_a_new_one(by, cap, sent, monkeypatch) -> None:
    monkeypatch.setattr("api.runtime.server.connection_limits._SETTLED_S", 0)
    async with (
        edge(server=by, **{cap: 3}) as server,
        await server.connect() as busy,
        await server.connect() as newer,
        await server.connect() as oldest,
    ):
        await busy.send_all(chunked(b""))
        await oldest.send_all(sent)
        if sent.endswith(b"\n"):
            await read_answer(oldest)
        await until(lambda: len(server.connections.open) == 3 and len(server.connections.idle) == 2)
        await newer.send_all(GET + b"\r\n")
        await read_answer(newer)
        assert (await server.say(GET + b"Connection: close\r\n\r\n")).startswith(b"HTTP/1.1 200 ")
        assert await read_to_end(oldest) == b""
        for stream, rest in ((newer, GET + b"\r\n"), (busy, b"0\r\n\r\n")):
            await stream.send_all(rest)
            assert (await read_answer(stream)).status == 200


@BOTH
async def test_connections_over_the_cap_get_503(by: ServerKind, capsys: pytest.CaptureFixture[str]) -> None:
    async with (
        edge(server=by, connections_max=2) as server,
        await server.connect() as one,
        await server.connect() as two,
    ):
        for stream in (one, two):
            await stream.send_all(chunked(b""))
        await until(lambda: len(server.seen) == 2)
        answer = await server.say(GET + b"\r\n")
        assert answer.startswith(b"HTTP/1.1 503 ")
        assert b'"connections_max":2' in answer
        head, _, body = answer.partition(b"\r\n\r\n")
        request_id = msgspec.json.decode(body)["request_id"]
        assert f"x-request-id: {request_id}".encode() in head
        said = capsys.readouterr()
        assert request_id in said.out + said.err


@BOTH
async def test_connections_of_one_address_over_its_cap_get_503_and_others_are_served(by: ServerKind) -> None:
    async with edge(server=by, connections_per_address_max=1) as server, await server.connect() as one:
        await one.send_all(chunked(b""))
        await until(lambda: server.seen)
        assert (await server.say(GET + b"\r\n")).startswith(b"HTTP/1.1 503 ")
        async with await server.connect("127.0.7.7") as other:
            await other.send_all(GET + b"\r\n")
            assert (await read_answer(other))[0] == 200


@BOTH
async def test_requests_over_the_cap_get_503_slow_down(by: ServerKind) -> None:
    inside, go_on = trio.Event(), trio.Event()

    async def handler(request: Request) -> Response:
        inside.set()
        await go_on.wait()
        return Response(200)

    async with edge(handler, server=by, requests_in_flight_max=1) as server, await server.connect() as one:
        await one.send_all(GET + b"\r\n")
        await inside.wait()
        async with await server.connect() as two:
            await two.send_all(GET + b"\r\n")
            status, headers, body = await read_answer(two)
            assert (status, msgspec.json.decode(body)["code"]) == (503, "SlowDown")
            assert headers["retry-after"] == "1"
        go_on.set()
        assert (await read_answer(one))[0] == 200


class EndlessAnswer:
    """A handler whose answer has no end. It counts the bytes that the server pulls, and notes when it is closed."""

    def __init__(self) -> None:
        self.pulled = 0
        self.closed = trio.Event()

    async def handle(self, _request: Request) -> Response:
        return Response(200, stream=self._stream, length=10**12)

    @asynccontextmanager
    async def _stream(self) -> AsyncIterator[AsyncIterator[bytes]]:
        try:
            async with aclosing(self._pieces()) as opened:
                yield opened
        finally:
            self.closed.set()

    async def _pieces(self) -> AsyncGenerator[bytes]:
        while True:
            self.pulled += 1_000_000
            yield bytes(1_000_000)


@BOTH
async def test_a_client_that_never_reads_is_dropped_and_holds_little(by: ServerKind) -> None:
    answer = EndlessAnswer()
    async with edge(answer.handle, server=by, send_idle_s=0.2) as server, await server.connect() as stream:
        await stream.send_all(GET + b"\r\n")
        with trio.fail_after(10):
            await answer.closed.wait()
    assert answer.pulled < 50_000_000


@BOTH
async def test_a_body_broken_in_the_middle_breaks_the_connection_before_its_end(by: ServerKind) -> None:
    async def handler(request: Request) -> Response:
        @asynccontextmanager
        async def stream() -> AsyncIterator[AsyncIterator[bytes]]:
            async def pieces() -> AsyncGenerator[bytes]:
                if request.path.endswith(b"late"):
                    yield b"good"
                raise Corrupt("NoGoodCopy", "all copies are bad")

            yield pieces()

        return Response(200, stream=stream, length=100)

    async with edge(handler, server=by) as server:
        answer = await server.say(GET.replace(b"/a", b"/late") + b"\r\n")
        assert answer.partition(b"\r\n\r\n")[2] == b"good"
        async with await server.connect() as stream:
            await stream.send_all(GET + b"\r\n")
            status, _, body = await read_answer(stream)
            assert (status, msgspec.json.decode(body)["code"]) == (500, "NoGoodCopy")


@BOTH
async def test_idle_connections_end_at_once_when_the_server_stops(by: ServerKind) -> None:
    async with edge(server=by) as server, await server.connect() as stream:
        await stream.send_all(GET + b"\r\n")
        await read_answer(stream)
        server.stopping.set()
        with trio.fail_after(2):
            assert await stream.receive_some(10) == b""


@BOTH
async def test_a_client_that_never_reads_does_not_hold_up_the_end(by: ServerKind) -> None:
    answer = EndlessAnswer()
    async with edge(answer.handle, server=by, graceful_s=0.2) as server, await server.connect() as stream:
        await stream.send_all(GET + b"\r\n")
        assert await stream.receive_some(1)
        server.stopping.set()
        with trio.fail_after(5):
            await answer.closed.wait()


async def test_what_a_client_says_during_its_answer_is_its_next_request() -> None:
    async with edge() as server, await server.connect() as stream:
        await stream.send_all(b"PUT /objects/a HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nabcGET /ob")
        assert (await read_answer(stream))[2] == b"/objects/a 3"
        await stream.send_all(b"jects/b HTTP/1.1\r\nHost: x\r\n\r\n")
        assert (await read_answer(stream))[2] == b"/objects/b 0"


async def test_slow_heads_and_idle_connections_are_ended(autojump_clock: trio.testing.MockClock) -> None:
    limits = Limits()
    stopping = trio.Event()
    app = ObjectPort(echo, in_json, limits, request_ids(), deadline_s=5)
    connections = Connections(limits, in_json)
    for sent, least, most in ((b"", 75, 77), (b"GET /", 5.5, 7)):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            client = socket.create_connection(listener.getsockname())
            stream = streams.Connection(listener.accept()[0])
        client.sendall(sent)
        began = trio.current_time()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(connections.enforce_timeouts)
            await Connection(stream, app.serve, connections, request_ids(), stopping).run()
            stream.close()
            nursery.cancel_scope.cancel()
        assert least <= trio.current_time() - began <= most
        with client:
            assert client.recv(10) == b""


@BOTH
async def test_head_has_no_body_and_the_length_of_a_get(by: ServerKind) -> None:
    async def handler(request: Request) -> Response:
        return Response(200, length=5) if request.method == "HEAD" else Response(200, body=b"hello", length=5)

    async with edge(handler, server=by) as server, await server.connect() as stream:
        await stream.send_all(b"HEAD /objects/a HTTP/1.1\r\nHost: x\r\n\r\n")
        head = b""
        while not head.endswith(b"\r\n\r\n"):
            head += await stream.receive_some(1000)
        assert b"content-length: 5" in head.lower()
        await stream.send_all(GET + b"\r\n")
        assert (await read_answer(stream))[2] == b"hello"


def in_pieces(*pieces: bytes) -> Response:
    """An answer whose length is not known before its end."""

    @asynccontextmanager
    async def stream() -> AsyncIterator[AsyncIterator[bytes]]:
        async def all_of_them() -> AsyncGenerator[bytes]:
            for piece in pieces:
                yield piece

        async with aclosing(all_of_them()) as opened:
            yield opened

    return Response(200, stream=stream)


@BOTH
async def test_an_answer_of_unknown_length_is_sent_in_chunks_and_the_connection_goes_on(by: ServerKind) -> None:
    big = bytes(100_000)

    async def handler(request: Request) -> Response:
        return in_pieces(b"one", b"", b"two", big) if request.path == b"/a" else Response(200, body=b"next")

    async with edge(handler, server=by) as server:
        answer = await server.say(
            b"GET /a HTTP/1.1\r\nHost: x\r\n\r\nGET /b HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
        )
    head, _, rest = answer.partition(b"\r\n\r\n")
    assert b"\r\ntransfer-encoding: chunked" in head.lower()
    assert b"content-length" not in head.lower()
    chunks = b"3\r\none\r\n3\r\ntwo\r\n186a0\r\n" + big + b"\r\n0\r\n\r\n"
    assert rest.startswith(chunks)
    assert rest.removeprefix(chunks).startswith(b"HTTP/1.1 200 ")
    assert rest.endswith(b"\r\n\r\nnext")


@BOTH
async def test_an_answer_of_unknown_length_to_http_1_0_ends_with_its_connection(by: ServerKind) -> None:
    async def handler(_request: Request) -> Response:
        return in_pieces(b"one", b"two")

    async with edge(handler, server=by) as server:
        answer = await server.say(b"GET /a HTTP/1.0\r\nHost: x\r\nConnection: keep-alive\r\n\r\n")
    head, _, body = answer.partition(b"\r\n\r\n")
    assert b"transfer-encoding" not in head.lower()
    assert body == b"onetwo"


@BOTH
async def test_head_of_an_answer_of_unknown_length_has_no_body(by: ServerKind) -> None:
    async def handler(_request: Request) -> Response:
        return in_pieces(b"one")

    async with edge(handler, server=by) as server:
        answer = await server.say(b"HEAD /a HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
    head, _, body = answer.partition(b"\r\n\r\n")
    assert b"content-length" not in head.lower()
    assert body == b""
