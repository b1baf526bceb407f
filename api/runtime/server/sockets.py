"""Listening sockets for HTTP."""

import errno
import socket
import ssl

import trio

from api.runtime.server.kept_ports import register_listener, take_inherited_socket
from cluster.errors import Refused
from cluster.ports import BACKLOG, format_listen_address, make_listen_socket, parse_listen_address

type AcceptedConnection = tuple[socket.socket, ssl.SSLContext | None]


def bind(listen: str, *, shared: bool) -> socket.socket:
    """Return a listening socket for an address. `shared` allows other processes of this cluster to listen on the same
    port.

    Raises Refused (CannotListen) if the address cannot be bound.
    """
    bound = take_inherited_socket(listen) or _new_socket(listen, shared=shared)
    # Port 0 is not a unique address, because the object port and the operator port may both specify it.
    if not listen.endswith(":0"):
        register_listener(listen, bound)
    return bound


def _new_socket(listen: str, *, shared: bool) -> socket.socket:
    host, port = parse_listen_address(listen)
    try:
        bound, address = make_listen_socket(host, port)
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


class Listener:
    """A listening socket. If `tls` is given, its connections begin with a TLS handshake."""

    def __init__(self, bound: socket.socket, tls: ssl.SSLContext | None = None) -> None:
        bound.setblocking(False)
        self.socket, self.tls = bound, tls

    def accept_pending_connections(self, most: int) -> list[AcceptedConnection]:
        """Accept and return up to `most` pending connections.

        Raises OSError if the process has too few file descriptors or too little memory to accept even one.
        """
        found: list[AcceptedConnection] = []
        try:
            while len(found) < most:
                found.append((self.socket.accept()[0], self.tls))
        except OSError as error:  # other errors mean that no connection is pending, or that one has failed (accept(2))
            if not found and error.errno in (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS):
                raise
        return found

    def close(self) -> None:
        """Close the socket, which resets the connections in its backlog."""
        trio.lowlevel.notify_closing(self.socket)
        self.socket.close()


def socket_address_of(bound: socket.socket) -> str:
    """Return the `HOST:PORT` that a socket is bound to."""
    host, port = bound.getsockname()[:2]
    return format_listen_address(host, port)
