"""The HTTP server on a real socket with a handler of the test, and a client that sends exactly the given bytes."""

import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial

import pytest
import trio
from hypercorn.typing import HTTPScope

from api.protocols.rest.errors import error_response
from api.runtime.admission.request_slots import RequestSlots
from api.runtime.http.messages import Request, Response
from api.runtime.server.connection_limits import Connections, ErrorResponse
from api.runtime.server.port import ObjectPort
from api.runtime.server.request_log import request_ids
from api.runtime.server.server import ServerKind, serve
from api.runtime.server.sockets import Listener, bind
from cluster.errors import TrilithError
from cluster.limits import Limits
from tests.http_response import HttpResponse

type Handler = Callable[[Request], Awaitable[Response]]

BOTH = pytest.mark.parametrize("by", ["own", "hypercorn"])
"""Each of the two servers."""

GET = b"GET /objects/a HTTP/1.1\r\nHost: x\r\n"
"""A good request, but for the blank line at its end."""


def chunked(body: bytes) -> bytes:
    """A PUT with these chunks."""
    return b"PUT /objects/a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n" + body


def in_json(error: TrilithError, request_id: str, _scope: HTTPScope) -> Response:
    """Errors in the format of the native dialect."""
    return error_response(error, request_id)


async def echo(request: Request) -> Response:
    """Reads the whole body and answers its size."""
    size = 0
    async for piece in request.body:
        size += len(piece)
    return Response(200, body=b"%s %d" % (request.path, size))


@dataclass
class Edge:
    """A running HTTP server. `seen` has every request that reached the handler."""

    port: int
    seen: list[Request]
    connections: Connections
    stopping: trio.Event
    app: ObjectPort

    async def connect(self, source: str = "127.0.0.1") -> trio.SocketStream:
        """A connection to it."""
        connection = trio.socket.socket()
        await connection.bind((source, 0))
        await connection.connect(("127.0.0.1", self.port))
        return trio.SocketStream(connection)

    async def say(self, raw: bytes) -> bytes:
        """Send these bytes on a new connection and read until the server closes it."""
        stream = await self.connect()
        async with stream:
            await stream.send_all(raw)
            return await read_to_end(stream)


async def read_to_end(stream: trio.SocketStream) -> bytes:
    """All bytes until the peer closes."""
    answer = b""
    with trio.fail_after(20):
        try:
            while piece := await stream.receive_some(65536):
                answer += piece
        except trio.BrokenResourceError:
            return answer + b"<reset>"
    return answer


async def read_answer(stream: trio.SocketStream) -> HttpResponse:
    """Read one response with a Content-Length."""
    data = b""
    with trio.fail_after(20):
        while b"\r\n\r\n" not in data:
            piece = await stream.receive_some(65536)
            assert piece, data
            data += piece
        head, _, body = data.partition(b"\r\n\r\n")
        lines = head.decode().split("\r\n")
        headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines[1:])}
        while len(body) < int(headers.get("content-length", "0")):
            piece = await stream.receive_some(65536)
            assert piece, body
            body += piece
    return HttpResponse(int(lines[0].split()[1]), headers, body)


@asynccontextmanager
async def edge(
    handler: Handler = echo,
    *,
    server: ServerKind = "own",
    graceful_s: float = 5,
    tls: ssl.SSLContext | None = None,
    error_answer: ErrorResponse = in_json,
    **limits: float,
) -> AsyncIterator[Edge]:
    """Run the HTTP server with a handler and some changed limits."""
    values = Limits(**limits)  # type: ignore[arg-type]
    seen: list[Request] = []

    async def answer(request: Request) -> Response:
        seen.append(request)
        return await handler(request)

    ids = request_ids()
    connections = Connections(values, error_answer)
    app = ObjectPort(
        answer, error_answer, values, ids, deadline_s=5, places=RequestSlots(values, idle=connections.stalls.__len__)
    )
    bound = bind("127.0.0.1:0", shared=False)
    stopping = trio.Event()

    async with trio.open_nursery() as nursery:
        listener = Listener(bound, tls)
        start = partial(serve, stopping=stopping, graceful_s=graceful_s)
        await nursery.start(start, server, app, [listener], connections, ids)
        yield Edge(bound.getsockname()[1], seen, connections, stopping, app)
        stopping.set()
        for connection in list(connections.open):
            connection.close_if_idle()
        nursery.cancel_scope.deadline = trio.current_time() + 5
