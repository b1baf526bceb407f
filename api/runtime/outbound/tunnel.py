"""Opens TCP connections to external services, either directly or through the proxy with CONNECT (RFC 9110, 9.3.6)."""

import re

import trio

from cluster.limits import KIB
from cluster.outside_proxy import Proxy, configured_proxy_for_url

HEAD_BYTES_MAX = 8 * KIB
"""The maximum size of the proxy's response to CONNECT."""

_STATUS = re.compile(rb"HTTP/1\.[01] ([0-9]{3})\b")


async def open_stream(host: str, port: int) -> trio.SocketStream:
    """Open a TCP connection to a server, through the proxy if one is configured.

    The caller must set a timeout. Raises OSError if the connection fails or the proxy refuses it.
    """
    host_and_port = f"[{host}]:{port}" if ":" in host else f"{host.encode('idna').decode()}:{port}"
    if (proxy := configured_proxy_for_url(f"//{host_and_port}")) is None:
        return await trio.open_tcp_stream(host, port)
    stream = await _connect_to_proxy(proxy)
    try:
        status = await _send_connect_request(stream, host_and_port, proxy)
        if not 200 <= status < 300:
            raise OSError(f"the proxy has refused the connection: {status or 'no response in HTTP'}")
    except BaseException:
        stream.socket.close()
        raise
    return stream


async def _connect_to_proxy(proxy: Proxy) -> trio.SocketStream:
    """Open a TCP connection to the proxy itself. Raises OSError if the proxy is unreachable."""
    try:
        return await trio.open_tcp_stream(proxy.host, proxy.port)
    except OSError:
        raise OSError(f"the proxy {proxy.host}:{proxy.port} cannot be reached") from None


async def _send_connect_request(stream: trio.SocketStream, host_and_port: str, proxy: Proxy) -> int:
    """Send a CONNECT request to the proxy, and return the status of its response, or 0 if there is no valid
    response."""
    head = b""
    try:
        await stream.send_all(
            f"CONNECT {host_and_port} HTTP/1.1\r\nHost: {host_and_port}\r\n{proxy.header_lines}\r\n".encode()
        )
        while not head.endswith(b"\r\n\r\n"):
            # Read one byte at a time, because the target server's first bytes may directly follow the proxy's response
            # headers.
            byte = await stream.receive_some(1)
            if not byte or len(head) >= HEAD_BYTES_MAX:
                return 0
            head += byte
    except trio.BrokenResourceError:
        return 0
    return int(found[1]) if (found := _STATUS.match(head)) else 0
