"""Listening sockets for HTTP."""

import select
import socket
import ssl
from contextlib import suppress
from typing import NamedTuple

import trio

from api.server.kept_ports import inherited, note_listening
from cluster.errors import Refused
from cluster.ports import join_listen, parse_listen, socket_for

BACKLOG = 1024

_ACCEPTS_MAX = 64
"""Connections accepted before other tasks run again (chosen: some milliseconds)."""


def bind(listen: str, *, shared: bool) -> socket.socket:
    """A listening socket. `shared`: other processes of this cluster listen on the same port.

    Raises Refused (CannotListen).
    """
    bound = inherited(listen) or _new_socket(listen, shared=shared)
    if not listen.endswith(":0"):  # two ports may have that address
        note_listening(listen, bound)
    return bound


def _new_socket(listen: str, *, shared: bool) -> socket.socket:
    host, port = parse_listen(listen)
    try:
        bound, address = socket_for(host, port)
    except OSError as error:
        raise Refused("CannotListen", f"cannot listen on {listen}: {error}") from error
    try:
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if shared:
            bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        bound.bind(address)
        bound.listen(BACKLOG)
        bound.setblocking(False)
    except OSError as error:
        bound.close()
        raise Refused("CannotListen", f"cannot listen on {listen}: {error.strerror}") from error
    return bound


class BatchListener(trio.abc.Listener[trio.SocketStream]):
    """Accepts all waiting connections in one batch.

    Trio's listener yields to all other tasks after each connection. In a busy process, the last of 64 connections would
    then wait for half a second.
    """

    def __init__(self, bound: socket.socket) -> None:
        self._listener = trio.SocketListener(trio.socket.from_stdlib_socket(bound))
        self._bound = bound
        self._left = 0
        self.socket = self._listener.socket

    async def accept(self) -> trio.SocketStream:
        """The next connection."""
        if self._left:
            self._left -= 1
            with suppress(OSError):  # no connection waits; any other error recurs in the accept below
                return trio.SocketStream(trio.socket.from_stdlib_socket(self._bound.accept()[0]))
        self._left = _ACCEPTS_MAX
        return await self._listener.accept()

    async def aclose(self) -> None:
        """Close the socket."""
        await self._listener.aclose()


class TlsListener(NamedTuple):
    """A listener whose connections begin with a TLS handshake."""

    plain: BatchListener | trio.SocketListener
    context: ssl.SSLContext


type Listener = BatchListener | trio.SocketListener | TlsListener


def has_arrivals(bound: trio.socket.SocketType) -> bool:
    """Whether a listening socket has connections to accept."""
    poll = select.poll()
    poll.register(bound.fileno(), select.POLLIN)
    return bool(poll.poll(0))


def address_of(bound: socket.socket) -> str:
    """`HOST:PORT` that a socket is bound to."""
    host, port = bound.getsockname()[:2]
    return join_listen(host, port)
