"""Connecting and listening on Unix sockets, and on TCP with mutual TLS.

A Unix socket is in a folder of this user with mode 0700, and both ends check that the other process runs as this user
(or root). TCP without TLS contexts is refused, so nothing is ever sent unencrypted to another host. A peer's name on
TCP is the name in its certificate. The socket file of a dead process is replaced under a lock file.

A node that other hosts reach by TCP also has a **shortcut** for its own host: a Unix socket that is named after the TCP
address. Loopback addresses have no shortcut, so a single-machine cluster that is created with TCP uses only TCP.
"""

import errno
import ipaddress
import os
import socket
import stat
import struct
from collections.abc import AsyncGenerator, Generator
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path

import trio

from cluster.config import Address, TcpAddress, UnixAddress
from cluster.disk import lock_file
from cluster.errors import Refused, Unavailable
from cluster.identity import NodeIdentity, peer_name
from cluster.limits import UNIX_PATH_BYTES_MAX
from cluster.name_resolution import resolve_host, was_lookup_slow
from cluster.ports import routable_host_of
from cluster.rpc.streams import Connection, TlsConnection, connection_from_stream

_SOCKET_BUFFER_BYTES = 1024 * 1024
"""The buffer size requested for Unix sockets, to reduce wake-ups per chunk. Capped by net.core.wmem_max."""

_BACKLOG = 1024
_UCRED = struct.Struct("3i")

_UNKNOWN_CA_ERRORS = (19, 20)
"""OpenSSL's X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN and X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY."""


def unix_socket_for_tcp_address(address: Address, me: NodeIdentity) -> UnixAddress | None:
    """Return the Unix socket on which the node at this TCP address also listens if it is on this host, or None."""
    if me.run is None or not isinstance(address, TcpAddress) or not routable_host_of(address):
        return None
    path = f"{me.run}/{address.host}-{address.port}.sock"
    return UnixAddress(path) if len(os.fsencode(path)) <= UNIX_PATH_BYTES_MAX else None


async def dial(address: Address, peer: str, me: NodeIdentity) -> Connection:
    """Open an authenticated connection to a peer.

    Raises Unavailable (NotConnected) if that fails, Refused (TlsRequired) for TCP without a certificate, and Refused
    (WrongOwner) if another user's process owns the Unix socket.
    """
    if isinstance(address, UnixAddress):
        return await _dial_unix(address)
    if (local := unix_socket_for_tcp_address(address, me)) is not None:
        with suppress(Refused, Unavailable):
            return await _dial_unix(local)
    context = me.with_current_keys().client_context
    if context is None:
        raise Refused("TlsRequired", f"cannot connect to {address} without TLS: node {me.name} has no certificate")
    try:
        connection = connection_from_stream(
            await trio.open_tcp_stream(await _resolve_host_for_connect(address.host), address.port), context, peer
        )
    except OSError as error:
        raise Unavailable("NotConnected", f"no connection to {peer} at {address}: {error}") from error
    return await _authenticate_tls(connection, peer)


async def _resolve_host_for_connect(host: str) -> str:
    """Resolve a host name to its address. Raises OSError if it does not resolve.

    A name with several addresses is returned unchanged, so that trio tries them all, unless a second lookup would be
    slow.
    """
    with suppress(ValueError):
        return str(ipaddress.ip_address(host))
    if not (found := await trio.to_thread.run_sync(resolve_host, host, abandon_on_cancel=True)):
        raise OSError("the host name does not resolve")
    return found[0] if len(found) == 1 or was_lookup_slow(host) else host


async def _dial_unix(address: UnixAddress) -> Connection:
    await trio.lowlevel.checkpoint()
    try:
        with ExitStack() as undo:
            sock = undo.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
            sock.setblocking(False)  # connect(2) on a Unix socket never waits: a full backlog is an error
            sock.connect(address.path)
            connection = _unix_connection(sock)
            undo.pop_all()
            return connection
    except OSError as error:  # includes running out of file descriptors
        raise Unavailable("NotConnected", f"no connection to {address}: {error}") from error


def _unix_connection(sock: socket.socket) -> Connection:
    """Wrap a connected Unix socket. Raises Refused (WrongOwner) if the peer is another user's process."""
    _pid, uid, _gid = _UCRED.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size))
    if uid not in (os.geteuid(), 0):
        raise Refused(
            "WrongOwner", f"the peer's process belongs to user {uid}, but this process belongs to user {os.geteuid()}"
        )
    for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
        sock.setsockopt(socket.SOL_SOCKET, option, _SOCKET_BUFFER_BYTES)
    return Connection(sock)


def _set_tcp_options(sock: socket.socket) -> None:
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)  # detects a lost host in about 5 s
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 2)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 5000)  # changed by Connection.prepare_for_transfers


async def _authenticate_tls(connection: Connection, peer: str | None) -> Connection:
    try:
        _set_tcp_options(connection.socket)
        await connection.handshake()
        connection.peer_name = peer_name(connection.certificate)
        return connection
    except trio.BrokenResourceError as error:
        connection.close()
        is_foreign = getattr(error.__cause__, "verify_code", 0) in _UNKNOWN_CA_ERRORS
        message = f"no TLS connection with {peer or 'a client'}: {error}"
        raise Unavailable("NotConnected", message, detail={"authority": "unknown"} if is_foreign else None) from error
    except BaseException:
        connection.close()
        raise


class Listener:
    """A listening RPC socket. `address` has the actual port, even if TCP port 0 was requested."""

    def __init__(self, sock: socket.socket, address: Address, me: NodeIdentity) -> None:
        self._socket = sock
        self._me = me
        self.address = address

    async def accept(self) -> socket.socket:
        """Accept the next connection, which must then be passed to `authenticate`.

        Raises OSError if the process has too many open files.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        while True:
            try:
                sock, _ = self._socket.accept()
            except BlockingIOError:
                await trio.lowlevel.wait_readable(self._socket)
                continue
            except OSError as error:
                if error.errno in (errno.ECONNABORTED, errno.EPROTO):
                    continue
                raise
            await trio.lowlevel.cancel_shielded_checkpoint()
            return sock

    async def authenticate(self, sock: socket.socket) -> Connection:
        """Check the owner of an accepted Unix socket, or perform the TLS handshake on TCP.

        Closes the socket on an error. Raises Refused if the peer is rejected, and Unavailable if the connection fails.
        """
        try:
            await trio.lowlevel.checkpoint_if_cancelled()
            if isinstance(self.address, UnixAddress):
                return _unix_connection(sock)
            context = self._me.with_current_keys().server_context
            assert context is not None
            return await _authenticate_tls(TlsConnection(sock, context, None), None)
        except OSError as error:
            raise Unavailable("NotConnected", f"the client has disconnected: {error}") from error
        except BaseException:
            sock.close()
            raise


@asynccontextmanager
async def open_listener(address: Address, me: NodeIdentity) -> AsyncGenerator[Listener]:
    """Listen at an address until the context exits, and then remove the Unix socket file if there is one.

    Raises Refused (TlsRequired, UnsafeFolder, AddressInUse, BadAddress), Unavailable (NoAddress).
    """
    if isinstance(address, UnixAddress):
        with _open_unix_listener(address) as sock:
            yield Listener(sock, address, me)
        return
    if me.server_context is None:
        raise Refused("TlsRequired", f"cannot listen on {address} without TLS: node {me.name} has no certificate")
    sock = await _open_tcp_listener(address)
    try:
        yield Listener(sock, TcpAddress(address.host, sock.getsockname()[1]), me)
    finally:
        trio.lowlevel.notify_closing(sock)
        sock.close()


async def _open_tcp_listener(address: TcpAddress) -> socket.socket:
    try:
        found = await trio.socket.getaddrinfo(
            address.host, address.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
    except OSError as error:  # the name may resolve later, if the host has just started
        raise Unavailable("NoAddress", f"{address} cannot be looked up: {error}") from error
    family, kind, protocol, _name, where = found[0]
    sock = socket.socket(family, kind, protocol)
    try:
        sock.setblocking(False)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind(where)
        sock.listen(_BACKLOG)
    except OSError as error:
        sock.close()
        if error.errno == errno.EADDRNOTAVAIL:
            raise Unavailable("NoAddress", f"{address} is currently not an address of this host: {error}") from error
        code = "AddressInUse" if error.errno == errno.EADDRINUSE else "BadAddress"
        raise Refused(code, f"{address} cannot be listened on: {error}") from error
    return sock


@contextmanager
def _open_unix_listener(address: UnixAddress) -> Generator[socket.socket]:
    path = Path(address.path)
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    _require_private_folder(path.parent)
    lock = Path(f"{path}.lock")
    held = lock_file(lock, busy=Refused("AddressInUse", f"another process listens on {address}"))
    try:
        with suppress(FileNotFoundError):
            if not stat.S_ISSOCK(path.lstat().st_mode):
                raise Refused("BadAddress", f"{path} exists and is not a socket")
            path.unlink()  # this process holds the socket's lock file, so the process that created the socket is dead
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as sock:
            sock.setblocking(False)
            sock.bind(address.path)
            sock.listen(_BACKLOG)
            try:
                yield sock
            finally:
                trio.lowlevel.notify_closing(sock)
                with suppress(FileNotFoundError):
                    path.unlink()
    finally:
        with suppress(FileNotFoundError):
            lock.unlink()
        os.close(held)


def _require_private_folder(folder: Path) -> None:
    info = folder.stat()
    if info.st_uid != os.geteuid() or stat.S_IMODE(info.st_mode) & 0o077:
        mode = oct(stat.S_IMODE(info.st_mode))
        raise Refused(
            "UnsafeFolder",
            f"{folder} has mode {mode} and owner {info.st_uid}; sockets need a directory that the current user owns, "
            "with mode 0o700",
        )
