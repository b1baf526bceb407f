"""Answers on the port of a host that cannot serve yet: the liveness check succeeds, and all other requests get 503.

The 503 response states the reason. `trilith autojoin` uses this until the host has a cluster, and a takeover of MinIO's
drives uses it while their data is imported.
"""

import socket
import ssl
from collections.abc import Callable
from html import escape

import trio

from cluster.containment import log_or_reraise_connection_error
from cluster.limits import KIB

_HEAD_BYTES_MAX = 64 * KIB
_CONNECTIONS_MAX = 256  # additional connections wait in the kernel
_CONNECTION_TIMEOUT_S = 10.0


async def serve_503_while_waiting(
    bound: socket.socket, reason: Callable[[], str], retry_s: int, tls: ssl.SSLContext | None = None
) -> None:
    """Answer requests on a listening socket with 503 and the current `reason` until cancelled, and then close the
    socket.

    Clients are asked to retry after `retry_s` seconds.
    """

    async def serve(plain: trio.SocketStream) -> None:
        try:
            with plain.socket, trio.move_on_after(_CONNECTION_TIMEOUT_S):
                await answer(plain)
        # `log_or_reraise_connection_error` re-raises the errors that must propagate.
        except BaseException as error:  # noqa: BLE001
            log_or_reraise_connection_error(error, expected=(trio.BrokenResourceError,))
        free.release()

    async def answer(plain: trio.SocketStream) -> None:
        stream, head = trio.SSLStream(plain, tls, server_side=True, https_compatible=True) if tls else plain, b""
        while b"\r\n\r\n" not in head and len(head) < _HEAD_BYTES_MAX and (more := await stream.receive_some()):
            head += more
        await stream.send_all(build_waiting_response(head, reason(), retry_s))
        await plain.send_eof()
        while await plain.receive_some():  # closing with an unread body would reset the connection
            pass

    free, listener = trio.Semaphore(_CONNECTIONS_MAX), trio.SocketListener(trio.socket.from_stdlib_socket(bound))
    async with listener, trio.open_nursery() as nursery:
        while True:
            await free.acquire()
            nursery.start_soon(serve, await listener.accept())


def build_waiting_response(head: bytes, reason: str, retry_s: int) -> bytes:
    """Return the complete HTTP response for the head of a request. Does no I/O."""
    method, _, rest = head.partition(b" ")
    is_signed = b"\nauthorization:" in rest.lower()  # in a signed request, the health path would be an object key
    if method in (b"GET", b"HEAD") and rest.startswith(b"/minio/health/live ") and not is_signed:
        return b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
    text = escape(reason)
    kind, body = "application/xml", f"<Error><Code>ServiceUnavailable</Code><Message>{text}</Message></Error>"
    if b"\r\naccept: text/html" in rest.lower():
        kind = "text/html"
        body = f'<!doctype html><meta http-equiv="refresh" content="{retry_s}"><title>Trilith</title><p>{text}.'
    lines = (
        "HTTP/1.1 503 Service Unavailable",
        *(f"content-type: {kind}", f"content-length: {len(body.encode())}", "connection: close"),
        *("cache-control: no-store", f"retry-after: {retry_s}", "x-error-code: ServiceUnavailable"),
        f"x-unhealthy: {reason}",
    )
    return "\r\n".join((*lines, "", "" if method == b"HEAD" else body)).encode()
