"""Holds the server's ports during a takeover, in a process of its own, so that the copy delays no liveness check."""

import mmap
import signal
import socket
import ssl
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial

import trio

from api.host.waiting_port import serve_waiting
from api.minio.takeover.child import forked
from api.server.certificates import Certificate
from api.server.sockets import bind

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


async def _serve(sockets: list[socket.socket], tls: ssl.SSLContext | None, percent: mmap.mmap) -> None:
    def reason() -> str:
        return f"Trilith is taking over the data of MinIO, and serves afterwards; {percent[0]} % are copied"

    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_DFL)
    async with trio.open_nursery() as nursery:
        for one in sockets:
            nursery.start_soon(serve_waiting, one, reason, _AGAIN_S, tls)
