"""Heads of requests on both servers: what clients may send and gets an answer, and what is refused (RFC 9110, 9112)."""

import re

import msgspec
import pytest

from api.runtime.http.messages import Request, Response
from api.runtime.server.server import ServerKind
from cluster.limits import Limits
from tests.api.runtime.server.local_server import BOTH, GET, chunked, edge, read_answer

PUT = b"PUT /objects/a HTTP/1.1\r\nHost: x\r\n"
H2C = b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABkAAQAoAAAAAIAAAAA\r\n"
LIMITS = Limits()
TOO_MUCH = b"a" * LIMITS.request_head_bytes_max

TAKEN = {
    "offer of h2c": GET + H2C + b"\r\n",
    "offer of h2c with a body": PUT + H2C + b"Content-Length: 5\r\n\r\nhello",
    "offer of h2c with chunks": PUT + H2C + b"Transfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n",
    "offer of a websocket": GET + b"Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: x\r\n\r\n",
    "higher minor version": GET.replace(b"/1.1", b"/1.2") + b"\r\n",
    "empty lines first": b"\r\n\r\n" + GET + b"\r\n",
    "absolute target": GET.replace(b"/objects", b"http://x/objects") + b"\r\n",
    "absolute target in capitals": GET.replace(b"/objects", b"HTTPS://x/objects") + b"\r\n",
    "no value, and spaces around one": GET + b"X-A:\r\nX-B: \t b \t\r\nX-C:c\r\n\r\n",
    "bytes above ASCII": GET + "User-Agent: Müller\r\n".encode("latin-1") + "X-A: é\r\n\r\n".encode(),
    "coding in capitals": PUT + b"TRANSFER-ENCODING: CHUNKED\r\n\r\n5\r\nhello\r\n0\r\n\r\n",
    "TE": GET + b"TE: trailers, deflate;q=0.5\r\nConnection: TE\r\n\r\n",
    "expectations in a list": PUT + b"Expect: 100-Continue,\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\nhello",
    "options of the connection": GET + b"Connection: ,Keep-Alive\r\nConnection: x\r\nKeep-Alive: timeout=5\r\n\r\n",
    "as many headers as there may be": GET + b"X-A: b\r\n" * (LIMITS.request_headers_max - 1) + b"\r\n",
}


@pytest.mark.slow
@BOTH
@pytest.mark.parametrize("name", TAKEN)
async def test_what_a_client_may_send_is_answered_in_http_1_1_and_the_connection_goes_on(
    name: str, by: ServerKind
) -> None:
    async with edge(server=by) as server, await server.connect() as stream:
        for _ in range(2):
            await stream.send_all(TAKEN[name])
            status, headers, body = await read_answer(stream)
            assert (status, body) == (200, b"/objects/a 5" if b"hello" in TAKEN[name] else b"/objects/a 0")
            assert not {"connection", "upgrade"} & set(headers)
            assert headers["date"].endswith(" GMT")
        assert all(request.headers["host"] == "x" for request in server.seen)


@BOTH
async def test_an_absolute_target_says_which_host_is_meant(by: ServerKind) -> None:
    async with edge(server=by) as server, await server.connect() as stream:
        for target, host, path, query in (
            (b"http://b.example:80/k?a=b", "b.example:80", b"/k", b"a=b"),
            (b"http://b.example?a", "b.example", b"/", b"a"),
            (b"http://[::1]:80", "[::1]:80", b"/", b""),
        ):
            await stream.send_all(b"GET %b HTTP/1.1\r\nHost: other\r\n\r\n" % target)
            assert (await read_answer(stream))[0] == 200
            request = server.seen.pop()
            assert (request.headers["host"], request.path, request.query) == (host, path, query)


@BOTH
@pytest.mark.parametrize(
    "last",
    [
        GET + b"Connection: x, Close\r\n\r\n",
        b"GET /objects/a HTTP/1.0\r\n\r\n",
        b"GET /objects/a HTTP/1.0\r\nConnection: keep-alive\r\nExpect: 100-continue\r\nUpgrade: h2c\r\n\r\n",
        b"GET http://x/objects/a HTTP/1.0\r\n\r\n",
    ],
)
async def test_what_follows_the_last_request_is_no_request_and_does_not_reset_its_answer(
    last: bytes, by: ServerKind
) -> None:
    async with edge(server=by) as server:
        answer = await server.say(last + GET + b"\r\n" + bytes(100_000))
        assert answer.endswith(b"\r\n\r\n/objects/a 0")
        assert answer.startswith(b"HTTP/1.1 200 ")
        assert b"\r\nconnection: close" in answer.lower()
        assert len(server.seen) == 1


REFUSED = {
    "http/2 by prior knowledge": (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 400),
    "length and chunked": (GET + b"Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 400),
    "chunked and length": (GET + b"Transfer-Encoding: chunked\r\nContent-Length: 5\r\n\r\n0\r\n\r\n", 400),
    "chunked in http/1.0": (b"PUT /objects/a HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 400),
    "lengths that differ": (GET + b"Content-Length: 5\r\nContent-Length: 6\r\n\r\nhello", 400),
    "length list that differs": (GET + b"Content-Length: 5, 6\r\n\r\nhello", 400),
    "equal lengths": (GET + b"Content-Length: 5\r\nContent-Length: 5\r\n\r\nhello", 400),
    "length list of equals": (GET + b"Content-Length: 5, 5\r\n\r\nhello", 400),
    "no length": (GET + b"Content-Length:\r\n\r\nhello", 400),
    "length with a sign": (GET + b"Content-Length: +4\r\n\r\nhell", 400),
    "length in hex": (GET + b"Content-Length: 0x4\r\n\r\nhell", 400),
    "negative length": (GET + b"Content-Length: -1\r\n\r\n", 400),
    "unknown coding": (GET + b"Transfer-Encoding: xchunked\r\n\r\n0\r\n\r\n", 501),
    "no coding": (GET + b"Transfer-Encoding:\r\n\r\n0\r\n\r\n", 501),
    "coding list": (GET + b"Transfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n", 501),
    "coding list with an empty member": (GET + b"Transfer-Encoding: chunked,\r\n\r\n0\r\n\r\n", 400),
    "coding after chunked": (GET + b"Transfer-Encoding: chunked, gzip\r\n\r\n0\r\n\r\n", 400),
    "doubled coding": (GET + b"Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 501),
    "folded header": (GET + b"X-A: b\r\n c\r\n\r\n", 400),
    "folded header with tab": (GET + b"X-A: b\r\n\tc\r\n\r\n", 400),
    "space before the first header": (b"GET / HTTP/1.1\r\n Host: x\r\n\r\n", 400),
    "bare line feeds": (b"GET /objects/a HTTP/1.1\nHost: x\n\n", 400),
    "one bare line feed": (b"GET /objects/a HTTP/1.1\r\nHost: x\nX-A: b\r\n\r\n", 400),
    "bare line feed first": (b"\n" + GET + b"\r\n", 400),
    "bare carriage return": (GET + b"X-A: b\rX-B: c\r\n\r\n", 400),
    "no host": (b"GET /objects/a HTTP/1.1\r\n\r\n", 400),
    "no host besides the target's": (b"GET http://x/objects/a HTTP/1.1\r\n\r\n", 400),
    "two hosts": (GET + b"Host: y\r\n\r\n", 400),
    "two hosts in http/1.0": (GET.replace(b"/1.1", b"/1.0") + b"Host: x\r\n\r\n", 400),
    "host that is none": (b"GET /objects/a HTTP/1.1\r\nHost: a/b\r\n\r\n", 400),
    "space before the colon": (GET + b"X-A : b\r\n\r\n", 400),
    "nul in a header": (GET + b"X-A: b\0c\r\n\r\n", 400),
    "no colon": (GET + b"nonsense\r\n\r\n", 400),
    "empty header name": (GET + b": b\r\n\r\n", 400),
    "http/2 in the request line": (b"GET /objects/a HTTP/2.0\r\nHost: x\r\n\r\n", 400),
    "no version": (b"GET /objects/a\r\n\r\n", 400),
    "space in the target": (b"GET /objects/a b HTTP/1.1\r\nHost: x\r\n\r\n", 400),
    "tab in the target": (b"GET /objects/a\tb HTTP/1.1\r\nHost: x\r\n\r\n", 400),
    "relative target": (b"GET objects/a HTTP/1.1\r\nHost: x\r\n\r\n", 400),
    "target of another scheme": (b"GET ftp://x/objects/a HTTP/1.1\r\nHost: x\r\n\r\n", 400),
    "target with a user": (b"GET http://u@x/objects/a HTTP/1.1\r\nHost: x\r\n\r\n", 400),
    "target without a host": (b"GET http:///objects/a HTTP/1.1\r\nHost: x\r\n\r\n", 400),
    "star target of a GET": (b"GET * HTTP/1.1\r\nHost: x\r\n\r\n", 400),
    "connect": (b"CONNECT x:1 HTTP/1.1\r\nHost: x\r\n\r\n", 501),
    "another expectation": (GET + b"Expect: 100-continue, x\r\n\r\n", 417),
    "tls hello": (b"\x16\x03\x01\x02\x00\x01\x00", 400),
    "too long a head": (GET + b"X-A: " + TOO_MUCH + b"\r\n\r\n", 431),
    "too long a head without end": (GET + b"X-A: " + TOO_MUCH, 431),
    "too long a request line": (b"GET /objects/" + TOO_MUCH + b" HTTP/1.1\r\nHost: x\r\n\r\n", 414),
    "too many headers": (GET + b"X-A: b\r\n" * LIMITS.request_headers_max + b"\r\n", 431),
    "chunk without its line end": (chunked(b"5\r\nhelloX\r\n0\r\n\r\n"), 400),
    "chunk size with a sign": (chunked(b"+5\r\nhello\r\n0\r\n\r\n"), 400),
    "chunk size with bare line feed": (chunked(b"5\nhello\r\n0\r\n\r\n"), 400),
    "chunk size of 21 digits": (chunked(b"0" * 20 + b"5\r\nhello\r\n0\r\n\r\n"), 400),
    "chunk with a long extension": (chunked(b"5;a=" + b"b" * 300 + b"\r\nhello\r\n0\r\n\r\n"), 400),
    "bare line feed after the last chunk": (chunked(b"5\r\nhello\r\n0\r\n\n"), 400),
    "bare line feeds in trailers": (chunked(b"5\r\nhello\r\n0\r\nX-A: b\n\r\n"), 400),
    "too long trailers": (chunked(b"0\r\nX-A: " + TOO_MUCH + b"\r\n\r\n"), 431),
}


@BOTH
@pytest.mark.parametrize("name", REFUSED)
@pytest.mark.exhaustive
async def test_what_two_parsers_may_read_differently_is_refused_and_the_connection_closed(
    name: str, by: ServerKind
) -> None:
    raw, status = REFUSED[name]
    async with edge(server=by) as server:
        answer = await server.say(raw + b"GET /objects/smuggled HTTP/1.1\r\nHost: x\r\n\r\n")
        head, _, body = answer.partition(b"\r\n\r\n")
        assert int(head.split()[1]) == status, answer
        assert len(re.findall(rb"HTTP/1\.1 \d{3}", answer)) == 1, answer
        assert b"connection: close" in head.lower()
        error = msgspec.json.decode(body)
        assert error["code"]
        assert error["message"]
        assert error["request_id"] in head.decode()
        assert all(request.path != b"/objects/smuggled" for request in server.seen)
        if status in (414, 431):
            assert set(error["limit"]) <= {"request_head_bytes_max", "request_headers_max"}


@BOTH
async def test_a_refused_head_request_gets_no_body(by: ServerKind) -> None:
    async with edge(server=by) as server:
        answer = await server.say(b"HEAD /objects/a HTTP/1.1\r\nHost: x\r\nHost: y\r\n\r\n")
    assert answer.startswith(b"HTTP/1.1 400 ")
    assert answer.endswith(b"\r\n\r\n")


@BOTH
async def test_a_message_about_a_bad_line_does_not_repeat_it(by: ServerKind) -> None:
    async with edge(server=by) as server:
        answer = await server.say(GET + b"Authorization Bearer SECRET\r\n\r\n")
    assert b"SECRET" not in answer


@BOTH
async def test_a_refusal_while_the_application_reads_the_body_is_the_only_answer(by: ServerKind) -> None:
    async def handler(request: Request) -> Response:
        return Response(200, body=b"".join([piece async for piece in request.body]))

    async with edge(handler, server=by) as server:
        answer = await server.say(chunked(b"5\r\nhello\r\n-\r\n"))
    assert answer.startswith(b"HTTP/1.1 400 ")
    assert answer.count(b"HTTP/1.1") == 1
