"""A TLS tunnel to an LDAP server, which the LDAP library reaches through a loopback port. All calls block.

bonsai 1.5 holds the GIL during its own TLS handshake, and ignores its timeout there. So one unresponsive server would
freeze the entire API process. With the tunnel, LDAP also uses the same CAs and reports the same errors as other
external services.
"""

import select
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from urllib.parse import urlsplit

_PORTS = {"ldap": 389, "ldaps": 636}
_START_TLS = b"\x30\x1d\x02\x01\x01\x77\x18\x80\x16" + b"1.3.6.1.4.1.1466.20037"
"""The encoded StartTLS request: an ExtendedRequest with message id 1 (RFC 4511, 4.14.1)."""
_SUCCESS = b"\x0a\x01\x00"
_PIECE_BYTES = 65536  # larger than a TLS record, so that a read leaves no decrypted bytes in the buffer


@contextmanager
def open_tunnel(url: str, context: ssl.SSLContext | None, timeout_s: float) -> Iterator[str]:
    """Connect to an LDAP server, and yield a loopback URL that forwards one unencrypted connection to it.

    If `context` is None, the connection to the server is also unencrypted. Raises OSError if connecting fails.
    """
    parts = urlsplit(url)
    with socket.create_connection((parts.hostname, parts.port or _PORTS[parts.scheme]), timeout_s) as plain:
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if context and parts.scheme == "ldap":
            _start_tls(plain)
        remote = context.wrap_socket(plain, server_hostname=parts.hostname) if context else plain.dup()
    with remote, socket.create_server(("127.0.0.1", 0)) as listener:
        relay = threading.Thread(target=_relay_connection, args=(listener, remote, timeout_s), daemon=True)
        relay.start()
        try:
            yield f"ldap://127.0.0.1:{listener.getsockname()[1]}"
        finally:
            for each in (listener, remote):
                with suppress(OSError):
                    socket.socket.shutdown(each, socket.SHUT_RDWR)  # stops the relay; TLS shutdown is not thread-safe
            relay.join()


def _start_tls(plain: socket.socket) -> None:
    """Send a StartTLS request, and raise OSError if the server rejects it.

    The response is checked only to give a better error. Whatever it contains, nothing but a TLS handshake is sent next.
    """
    plain.sendall(_START_TLS)
    with plain.makefile("rb") as response:
        length = int.from_bytes(response.read(2)[1:])
        if length > 0x7F:  # BER's long form, which Active Directory always uses
            length = int.from_bytes(response.read(length & 0x7F))
        if _SUCCESS not in response.read(min(length, _PIECE_BYTES)):
            raise OSError("the server does not offer StartTLS")


def _relay_connection(listener: socket.socket, remote: socket.socket, timeout_s: float) -> None:
    with suppress(OSError), listener.accept()[0] as local:
        local.settimeout(timeout_s)
        remote.setblocking(False)  # a TLS session ticket would block recv; requests are too small to block send
        poll, ways = select.poll(), {local.fileno(): (local, remote), remote.fileno(): (remote, local)}
        for descriptor in ways:
            poll.register(descriptor, select.POLLIN)
        while ready := poll.poll(2000 * timeout_s):
            source, target = ways[ready[0][0]]
            with suppress(ssl.SSLWantReadError):
                if not (piece := source.recv(_PIECE_BYTES)):
                    return
                target.sendall(piece)
