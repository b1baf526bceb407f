"""A client that sends any bytes to the object port of a whole cluster, over a real socket."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

import trio

from tests.api.protocols.s3.signed_client import TwoUsers, two_users
from tests.api.served_cluster import served

PIECE = 64 * 1024


@dataclass(frozen=True)
class RawClient:
    """Each call opens a connection."""

    on: TwoUsers
    port: int

    async def send(
        self, target: bytes, headers: Mapping[bytes, bytes], body: bytes = b"", method: bytes = b"PUT"
    ) -> bytes:
        """Send a request and return the whole response."""
        lines = b"".join(b"%b: %b\r\n" % header for header in headers.items())
        stream = await trio.open_tcp_stream("127.0.0.1", self.port)
        async with stream:
            await stream.send_all(b"%b %b HTTP/1.1\r\n%bConnection: close\r\n\r\n%b" % (method, target, lines, body))
            answer = b""
            with trio.fail_after(30):
                while piece := await stream.receive_some(PIECE):
                    answer += piece
            return answer

    async def send_endless(self, start: bytes, filler: bytes, most: int) -> tuple[int, bytes]:
        """Send bytes and then `filler` again and again until the server responds. Returns how much was sent, at most
        about `most`, and the beginning of the response, which is empty if the server closes the connection."""
        sent, answer = 0, b""
        piece = filler * (PIECE // len(filler))
        stream = await trio.open_tcp_stream("127.0.0.1", self.port)
        async with stream, trio.open_nursery() as nursery:

            async def receive() -> None:
                nonlocal answer
                with suppress(trio.BrokenResourceError):
                    answer = await stream.receive_some(PIECE)
                nursery.cancel_scope.cancel()

            nursery.start_soon(receive)
            try:
                await stream.send_all(start)
                while sent < most:
                    await stream.send_all(piece)
                    sent += len(piece)
            except trio.BrokenResourceError:
                return sent, answer
            nursery.cancel_scope.cancel()
        return sent, answer


@asynccontextmanager
async def raw_client() -> AsyncIterator[RawClient]:
    """The client, and the users of the cluster."""
    async with two_users() as on, served(on.cluster) as access:
        yield RawClient(on, int(access.endpoint.rpartition(":")[2]))
