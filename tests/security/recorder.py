"""A proxy between a client and a server on loopback, which records what the client sends and can send it again."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial

import trio

from cluster.config import TcpAddress

RECORD_HEADER_BYTES = 5
"""Type, version and length of a TLS record (RFC 8446, 5.1)."""


class Recorder:
    """Forwards one connection at a time; `sent` is what its client has sent so far."""

    def __init__(self, server: TcpAddress) -> None:
        self._target = server
        self._server: trio.SocketStream | None = None
        self.sent = bytearray()

    async def serve(self, client: trio.SocketStream) -> None:
        """Forward a connection until an end closes it."""
        self._server = await trio.open_tcp_stream(self._target.host, self._target.port)
        async with self._server, trio.open_nursery() as nursery:
            nursery.start_soon(self._copy, self._server, client, None)
            await self._copy(client, self._server, self.sent)
            nursery.cancel_scope.cancel()

    @staticmethod
    async def _copy(source: trio.SocketStream, target: trio.SocketStream, log: bytearray | None) -> None:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            while data := await source.receive_some():
                if log is not None:
                    log += data
                await target.send_all(data)
            await target.send_eof()

    async def send_again(self, data: bytes) -> None:
        """Send bytes to the server as if the client had sent them, on the same connection."""
        assert self._server is not None
        await self._server.send_all(data)

    async def replay(self) -> None:
        """Send all that was recorded on a new connection, and wait until the server closes it."""
        async with await trio.open_tcp_stream(self._target.host, self._target.port) as stream:
            with suppress(trio.BrokenResourceError):
                await stream.send_all(self.sent)
                await stream.send_eof()
                while await stream.receive_some():
                    pass

    def last_record(self) -> bytes:
        """The last TLS record that the client has sent."""
        start = 0
        while True:
            size = RECORD_HEADER_BYTES + int.from_bytes(self.sent[start + 3 : start + RECORD_HEADER_BYTES])
            if start + size >= len(self.sent):
                return bytes(self.sent[start:])
            start += size


@asynccontextmanager
async def recording(server: TcpAddress) -> AsyncIterator[tuple[TcpAddress, Recorder]]:
    """The address that clients connect to, and the recorder."""
    recorder = Recorder(server)
    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, recorder.serve, 0, host="127.0.0.1"))
        yield TcpAddress("127.0.0.1", listener.socket.getsockname()[1]), recorder
        nursery.cancel_scope.cancel()
