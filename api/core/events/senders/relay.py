"""Routes a broker library's connection through the HTTP proxy, because neither pika nor nats-py accepts an open socket.

The library connects to a loopback port, which accepts a single connection. TLS still runs end to end between the
library and the broker.
"""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import trio

from api.runtime.outbound.tunnel import open_stream
from cluster.limits import BROKER_WAIT_S, KIB
from cluster.outside_proxy import configured_proxy_for_url
from cluster.ports import format_listen_address


@asynccontextmanager
async def route_to_broker(host: str, port: int) -> AsyncIterator[tuple[str, int]]:
    """Yield the host and port to connect to in order to reach a server, through the proxy if one is configured.

    The address is valid for one connection, which must be opened inside this context. Raises OSError.
    """
    if configured_proxy_for_url(f"//{format_listen_address(host, port)}") is None:
        yield host, port
        return
    tunnel = await asyncio.to_thread(trio.run, _open_tunnel, host, port)

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        listener.close()
        from_broker, to_broker = await asyncio.open_connection(sock=socket.socket(fileno=tunnel.detach()))
        await asyncio.gather(_copy_stream(reader, to_broker), _copy_stream(from_broker, writer))

    with tunnel:
        listener = await asyncio.start_server(relay, "127.0.0.1", 0)
        try:
            yield listener.sockets[0].getsockname()
        finally:
            listener.close()


async def _open_tunnel(host: str, port: int) -> socket.socket:
    with trio.move_on_after(BROKER_WAIT_S):
        return socket.socket(fileno=(await open_stream(host, port)).socket.detach())
    raise TimeoutError("the proxy did not respond")


async def _copy_stream(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    try:
        with suppress(OSError):
            while data := await reader.read(64 * KIB):
                writer.write(data)
                await writer.drain()
    finally:
        writer.transport.abort()
