"""TCP connections to outside services: direct, or through the proxy by CONNECT (RFC 9110, 9.3.6)."""

import re

import trio

from cluster.limits import KIB
from cluster.outside_proxy import Proxy, proxy_for

HEAD_BYTES_MAX = 8 * KIB
"""The size of the proxy's response."""

_STATUS = re.compile(rb"HTTP/1\.[01] ([0-9]{3})\b")


async def open_stream(host: str, port: int) -> trio.SocketStream:
    """A connection to a server. The caller limits the wait. Raises OSError."""
    place = f"[{host}]:{port}" if ":" in host else f"{host.encode('idna').decode()}:{port}"
    if (proxy := proxy_for(f"//{place}")) is None:
        return await trio.open_tcp_stream(host, port)
    stream = await open_proxy(proxy)
    try:
        status = await _connect(stream, place, proxy)
        if not 200 <= status < 300:
            raise OSError(f"the proxy has refused the connection: {status or 'no response in HTTP'}")
    except BaseException:
        stream.socket.close()
        raise
    return stream


async def open_proxy(proxy: Proxy) -> trio.SocketStream:
    """A connection to the proxy itself. Raises OSError."""
    try:
        return await trio.open_tcp_stream(proxy.host, proxy.port)
    except OSError:
        raise OSError(f"the proxy {proxy.host}:{proxy.port} cannot be reached") from None


async def _connect(stream: trio.SocketStream, place: str, proxy: Proxy) -> int:
    """The status of the response to CONNECT, or 0 if there is none."""
    head = b""
    try:
        await stream.send_all(f"CONNECT {place} HTTP/1.1\r\nHost: {place}\r\n{proxy.header_lines}\r\n".encode())
        while not head.endswith(b"\r\n\r\n"):
            byte = await stream.receive_some(1)  # the server's greeting may follow the head at once
            if not byte or len(head) >= HEAD_BYTES_MAX:
                return 0
            head += byte
    except trio.BrokenResourceError:
        return 0
    return int(found[1]) if (found := _STATUS.match(head)) else 0
