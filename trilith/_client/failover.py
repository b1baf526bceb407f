"""Chooses the server for a new connection, among several endpoints and among the addresses of each.

Servers are tried in the given order, except that a server moves to the end when it fails. All clients of a process
share that order, so the threads of one command do not each wait for a host that is down.
"""

import socket
import time
from collections.abc import Callable, Iterable
from typing import NamedTuple

CONNECT_S = 2.0
"""The timeout for connecting to a server, including the TLS handshake, before the next server is tried."""

LOST_HOST_TIMEOUT_S = 15
"""How long a client with several servers waits for a TCP acknowledgement before it abandons a connection."""


class Server(NamedTuple):
    """One address of an endpoint."""

    endpoint: str
    address: str
    port: int


_failed_at: dict[Server, float] = {}


def record_failure(server: Server) -> None:
    """Record that a server has failed, so that all other servers are tried before it."""
    _failed_at[server] = time.monotonic()


def connect_to_first_available_server(
    named: Iterable[Server], connect: Callable[[Server, float], socket.socket], timeout_s: float
) -> tuple[Server, socket.socket]:
    """Connect to the first server that accepts, and return it with the socket.

    The addresses in `named` may be host names. `connect` is called with a server and a timeout. If all fail, raises
    OSError with the reason for each server.
    """
    servers, errors = list[Server](), dict[Server, OSError]()
    for one in named:
        try:
            found = socket.getaddrinfo(one.address, one.port, type=socket.SOCK_STREAM)
        except OSError as error:
            errors[one] = error
        else:
            servers += dict.fromkeys(one._replace(address=str(each[4][0])) for each in found)
    servers.sort(key=lambda server: _failed_at.get(server, 0.0))
    share_s = timeout_s / max(1, len(servers))
    for wait_s in (CONNECT_S, share_s) if len(servers) > 1 and share_s > CONNECT_S else (share_s,):
        for server in servers:
            if server in errors and not isinstance(errors[server], TimeoutError):
                # The second pass over the servers retries only those that timed out, in case the network is slow.
                continue
            try:
                connected = connect(server, wait_s)
            except OSError as error:
                errors[server] = _explain_tls_error(error)
                record_failure(server)
                continue
            connected.settimeout(timeout_s)
            if len(servers) > 1:
                _enable_keepalive(connected)
            return server, connected
    first = next(iter(errors.values()))
    if len(set(map(str, errors.values()))) == 1:
        raise first
    raise OSError("; ".join(f"{one.address} port {one.port}: {error}" for one, error in errors.items())) from first


def _explain_tls_error(error: OSError) -> OSError:
    """Replace OpenSSL's errors for a non-TLS response, which vary by version, with a clear message."""
    if getattr(error, "reason", "") in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
        return OSError("the port does not serve TLS; if it serves plain HTTP, use a URL that begins with http://")
    return error


def set_send_timeout(connected: socket.socket | None, *, waits_indefinitely: bool) -> None:
    """Set a timeout of `LOST_HOST_TIMEOUT_S` for unacknowledged data on a connection to one of several servers, unless
    `waits_indefinitely`.

    Keepalive does not work while data is waiting to be sent. However, this timeout also aborts an upload that a healthy
    server is delaying, for example for a rate limit.
    """
    if connected is None:  # another thread has closed the client
        return
    if hasattr(socket, "TCP_USER_TIMEOUT") and connected.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE):
        connected.setsockopt(
            socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 0 if waits_indefinitely else 1000 * LOST_HOST_TIMEOUT_S
        )


def _enable_keepalive(connected: socket.socket) -> None:
    """Enable TCP keepalive, which distinguishes a host that lost power from a server that is only slow to respond."""
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    options = {"TCP_KEEPIDLE": LOST_HOST_TIMEOUT_S // 3, "TCP_KEEPINTVL": LOST_HOST_TIMEOUT_S // 3, "TCP_KEEPCNT": 2}
    options["TCP_KEEPALIVE"] = options["TCP_KEEPIDLE"]  # the name of TCP_KEEPIDLE on macOS
    for name, value in options.items():
        if hasattr(socket, name):
            connected.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
