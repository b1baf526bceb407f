"""Responses whose body is only counted."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio

from chaos.harness.http_client import Connection, ConnectionFailed
from trilith._client.settings import ConnectionSettings

SIZE = 3_000_000
SIZED = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % SIZE + bytes(SIZE)
CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n" % SIZE + bytes(SIZE) + b"\r\n0\r\n\r\n"


@asynccontextmanager
async def responding(*responses: bytes) -> AsyncIterator[Connection]:
    """A client of a server that accepts one connection, and closes it after these responses."""
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")

    async def serve() -> None:
        async with listener, await listener.accept() as stream:
            for response in responses:
                await stream.receive_some()
                await stream.send_all(response)

    connection = Connection(ConnectionSettings(f"http://127.0.0.1:{listener.socket.getsockname()[1]}", "key", "secret"))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve)
        yield connection
    connection.close_nowait()


@pytest.mark.parametrize("response", [SIZED, CHUNKED], ids=["sized", "chunked"])
async def test_a_counted_body_leaves_the_connection_usable(response: bytes) -> None:
    async with responding(response, SIZED) as connection:
        counted = await connection.request("GET", "/", count_only=True)
        kept = await connection.request("GET", "/")
    assert (counted.size, counted.body, len(kept.body)) == (SIZE, b"", SIZE)


async def test_a_counted_body_that_ends_early_is_a_failure() -> None:
    async with responding(SIZED[:-1]) as connection:
        with pytest.raises(ConnectionFailed, match="ended before"):
            await connection.request("GET", "/", count_only=True)
