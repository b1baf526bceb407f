"""Answers every request but the liveness check with 503, also before there is a cluster.

It is a process of its own, so the copy cannot delay that check.
"""

import mmap
import signal
import socket
import ssl
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial

import trio

from api.minio.takeover.child import forked
from api.server.certificates import Certificate
from api.server.sockets import bind
from cluster.containment import contain
from cluster.limits import KIB

_HEAD_BYTES_MAX = 64 * KIB
_CONNECTIONS_MAX = 256  # of each port; further ones wait in the kernel
_CONNECTION_S = 10.0
_AGAIN_S = 5


@contextmanager
def closed_ports(listens: Iterable[str], certificate: tuple[str, str] | None) -> Iterator[Callable[[int], None]]:
    """Yields a function that sets the percentage in the responses. Raises Refused (CannotListen, BadKeys)."""
    tls = Certificate(*certificate).context if certificate else None
    with mmap.mmap(-1, 1) as percent, ExitStack() as running:
        with ExitStack() as bound:
            sockets = [bound.enter_context(bind(listen, shared=False)) for listen in listens]
            running.enter_context(forked(partial(trio.run, _serve, sockets, tls, percent)))
        yield partial(percent.__setitem__, 0)


def response_to(head: bytes, percent: int) -> bytes:
    """The whole response to the head of a request. Pure."""
    method, _, rest = head.partition(b" ")
    is_signed = b"\r\nauthorization:" in rest.lower()  # the path then names an object
    if method in (b"GET", b"HEAD") and rest.startswith(b"/minio/health/live ") and not is_signed:
        return b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
    text = f"Trilith is taking over the data of MinIO, and serves afterwards; {percent} % are copied"
    kind, body = "application/xml", f"<Error><Code>ServiceUnavailable</Code><Message>{text}</Message></Error>"
    if b"\r\naccept: text/html" in rest.lower():
        kind = "text/html"
        body = f'<!doctype html><meta http-equiv="refresh" content="{_AGAIN_S}"><title>Trilith</title><p>{text}.'
    lines = (
        "HTTP/1.1 503 Service Unavailable",
        *(f"content-type: {kind}", f"content-length: {len(body)}", "connection: close", "cache-control: no-store"),
        *(f"retry-after: {_AGAIN_S}", "x-error-code: ServiceUnavailable", f"x-unhealthy: {text}"),
    )
    return "\r\n".join((*lines, "", "" if method == b"HEAD" else body)).encode()


async def _serve(sockets: list[socket.socket], tls: ssl.SSLContext | None, percent: mmap.mmap) -> None:
    async def accept(listener: trio.SocketListener) -> None:
        free = trio.Semaphore(_CONNECTIONS_MAX)
        while True:
            await free.acquire()
            nursery.start_soon(serve, await listener.accept(), free)

    async def serve(plain: trio.SocketStream, free: trio.Semaphore) -> None:
        try:
            with plain.socket:
                await answer(plain)
        except BaseException as error:  # noqa: BLE001 - raises what must pass
            contain(error, expected=(trio.BrokenResourceError,))
        free.release()

    async def answer(plain: trio.SocketStream) -> None:
        stream = trio.SSLStream(plain, tls, server_side=True, https_compatible=True) if tls else plain
        with trio.move_on_after(_CONNECTION_S):
            head = b""
            while b"\r\n\r\n" not in head and len(head) < _HEAD_BYTES_MAX and (more := await stream.receive_some()):
                head += more
            await stream.send_all(response_to(head, percent[0]))
            await plain.send_eof()
            while await plain.receive_some():  # an unread body would reset the connection, and lose the response
                pass

    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_DFL)
    async with trio.open_nursery() as nursery:
        for one in sockets:
            nursery.start_soon(accept, trio.SocketListener(trio.socket.from_stdlib_socket(one)))
