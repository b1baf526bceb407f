"""Replaces `socket`, `select.poll` and pipes with versions that use the simulated network."""

import errno
import io
import os
import select
import selectors  # noqa: F401 - imported before the patch, because it probes the real poll
import socket
import ssl
import struct
from collections.abc import Buffer, Callable, Iterable
from functools import partial, partialmethod
from math import inf
from typing import Any, Self

from chaos.sim.machine import files
from chaos.sim.machine.network import NETWORK, Endpoint, open_endpoint_pair, os_error
from chaos.sim.machine.scheduler import WORLD, Host, replace_attributes

_LOCAL_ADDRESSES = ("127.0.0.1", "0.0.0.0", "")  # noqa: S104 - not a real socket
_getaddrinfo = socket.getaddrinfo
_wrap_bio = ssl.SSLContext.wrap_bio
_NO_CHECK_TIME = 0x200000  # X509_V_FLAG_NO_CHECK_TIME of OpenSSL


class Socket:
    """A replacement for `socket.socket` that supports stream sockets. A datagram socket can only be used to find the
    address of its host."""

    def __init__(
        self, family: int = socket.AF_INET, type: int = socket.SOCK_STREAM, proto: int = 0, fileno: int | None = None
    ) -> None:
        self._fd = Endpoint(family, WORLD.process.host).open() if fileno is None else fileno
        self.family, self.type, self.proto = self._endpoint.family, type, proto
        self._readers, self._is_closed = 0, False

    @property
    def _endpoint(self) -> Endpoint:
        if (end := NETWORK.ends.get(self._fd)) is None:
            raise os_error(errno.EBADF)
        return end

    def _wait_until(self, is_ready: Callable[[Endpoint], bool]) -> Endpoint:
        end = self._endpoint
        if end.timeout_s and not WORLD.wait_for(lambda: is_ready(end), end.waiters, end.timeout_s):
            raise TimeoutError("timed out")
        return end

    def fileno(self) -> int:
        return self._fd

    def detach(self) -> int:
        fd, self._fd = self._fd, -1
        return fd

    def close(self, *_: object) -> None:
        self._is_closed = True
        if not self._readers and (end := NETWORK.ends.get(self.detach())) is not None:
            end.close(WORLD.process)

    def makefile(self: Any, _mode: str) -> io.BufferedReader:
        self._readers += 1
        return io.BufferedReader(socket.SocketIO(self, "rb"))

    def _decref_socketios(self) -> None:
        self._readers -= 1
        if self._is_closed:
            self.close()

    def __enter__(self) -> Self:
        return self

    __exit__ = __del__ = close

    def setblocking(self, blocks: bool) -> None:
        self._endpoint.timeout_s = inf if blocks else 0

    def set_inheritable(self, _is_inheritable: bool) -> None:
        """Do nothing, because a simulated process inherits only the descriptors in `pass_fds`."""

    def settimeout(self, seconds: float | None) -> None:
        self._endpoint.timeout_s = inf if seconds is None else seconds

    def setsockopt(self, level: int, option: int, value: object) -> None:
        self._endpoint.options[level, option] = value

    def getsockopt(self, level: int, option: int, _size: int = 0) -> Any:
        match level, option:
            case socket.SOL_SOCKET, socket.SO_PEERCRED:
                return struct.pack("3i", 0, os.geteuid(), os.getegid())
            case socket.SOL_SOCKET, socket.SO_ACCEPTCONN:
                return self._endpoint.accept_queue is not None
            case socket.SOL_SOCKET, socket.SO_ERROR:
                return self._endpoint.error
        return self._endpoint.options.get((level, option), 0)

    def getsockname(self) -> Any:
        return self._endpoint.name

    def getpeername(self) -> Any:
        if (peer := self._endpoint.peer) is None or self._endpoint.is_broken:
            raise os_error(errno.ENOTCONN)
        return peer.name

    def bind(self, name: Any) -> None:
        end = self._endpoint
        if self.family != socket.AF_UNIX:
            if name[0] not in (*_LOCAL_ADDRESSES, end.host.address):
                raise os_error(errno.EADDRNOTAVAIL)
            if NETWORK.listeners.get((end.host, name[1])) and not self.getsockopt(
                socket.SOL_SOCKET, socket.SO_REUSEPORT
            ):
                raise os_error(errno.EADDRINUSE)
            name = name[0], name[1] or next(NETWORK.ports)
        end.name = name

    def listen(self, _backlog: int = 0) -> None:
        self._endpoint.listen()

    def accept(self) -> tuple[Socket, Any]:
        if not (arrivals := self._wait_until(Endpoint.is_readable).accept_queue):
            raise os_error(errno.EAGAIN)
        end = arrivals.popleft()
        return Socket(fileno=end.open()), end.peer and end.peer.name

    def connect(self, name: Any) -> None:
        if code := self.connect_ex(name):
            raise os_error(code)

    def connect_ex(self, name: Any) -> int:
        end = self._endpoint
        host: Host | None = end.host
        if self.family != socket.AF_UNIX:
            end.name = "127.0.0.1" if name[0] in _LOCAL_ADDRESSES else end.host.address, next(NETWORK.ports)
            host = host if name[0] in _LOCAL_ADDRESSES else NETWORK.hosts.get(name[0])
        if host is None or self.type == socket.SOCK_DGRAM:
            return 0 if host else errno.ENETUNREACH
        end.connect(host, name)
        return end.error if self._wait_until(Endpoint.is_writable).is_writable() else errno.EINPROGRESS

    def shutdown(self, _how: int) -> None:
        self._endpoint.shutdown_sending()

    def send(self, data: Buffer, _flags: int = 0) -> int:
        return self._wait_until(Endpoint.is_writable).send(memoryview(data).cast("B"))

    def sendmsg(self, parts: Iterable[Buffer]) -> int:
        return self.send(b"".join(parts))

    def sendall(self, data: Buffer) -> None:
        view = memoryview(data)
        while view:
            view = view[self.send(view) :]

    def recv(self, most: int, flags: int = 0) -> bytes:
        assert not flags or flags == socket.MSG_WAITALL, "MSG_WAITALL is the only recv flag that is simulated"
        return self._wait_until(Endpoint.is_readable).receive(most)[0]

    def recv_into(self, buffer: Buffer, most: int = 0, flags: int = 0) -> int:
        view = memoryview(buffer)
        data = self.recv(most or len(view), flags)
        view[: len(data)] = data
        return len(data)

    def send_fds(self, parts: Iterable[Buffer], fds: list[int]) -> int:
        assert self.family == socket.AF_UNIX, "file descriptors can only be passed over a Unix socket"
        end = self._wait_until(Endpoint.is_writable)
        passed = [partial(int, fd) if fd in NETWORK.ends else files.share_descriptor(fd) for fd in fds]
        sent = end.send(memoryview(b"".join(parts)), passed)
        for fd in fds:
            if fd in NETWORK.ends and end.peer is not None:
                NETWORK.ends[fd].share_with_users_of_endpoint(end.peer)
        return sent

    def recv_fds(self, most: int, *_: int) -> tuple[bytes, list[int], int, None]:
        data, passed = self._wait_until(Endpoint.is_readable).receive(most)
        return data, [take() for take in passed or ()], 0, None

    def recvmsg_into(self, buffers: list[memoryview], *_: int) -> tuple[int, list[tuple[int, int, bytes]], int, None]:
        data, fds, _flags, _address = self.recv_fds(len(view := buffers[0]))
        view[: len(data)] = data
        return len(data), [(socket.SOL_SOCKET, socket.SCM_RIGHTS, struct.pack("i", fd)) for fd in fds], 0, None

    def recvfrom(self, *_: object) -> None:
        raise os_error(errno.EOPNOTSUPP)

    recvfrom_into = recvmsg = sendto = recvfrom  # unsupported, but trio looks these methods up at import


class SecureSocket(Socket):
    """A replacement for `ssl.SSLSocket` on the client side of a simulated connection."""

    def __init__(self, context: ssl.SSLContext, plain: Socket, server_hostname: str | None = None) -> None:
        super().__init__(fileno=plain.detach())
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=server_hostname)
        self.getpeercert, self.get_unverified_chain = self._tls.getpeercert, self._tls.get_unverified_chain
        self._run_tls_step(self._tls.do_handshake)

    def _run_tls_step[T](self, step: Callable[[], T]) -> T:
        while True:
            try:
                return step()
            except ssl.SSLWantReadError:
                pass
            finally:
                records = memoryview(self._outgoing.read())
                while records:
                    records = records[super().send(records) :]
            if received := super().recv(1 << 16):
                self._incoming.write(received)
            else:
                self._incoming.write_eof()

    def send(self, data: Buffer, _flags: int = 0) -> int:
        return self._run_tls_step(partial(self._tls.write, data))

    def recv(self, most: int, flags: int = 0) -> bytes:
        try:
            return self._run_tls_step(partial(self._tls.read, most))
        except ssl.SSLEOFError, ssl.SSLZeroReturnError:
            return b""


class Poll:
    """A replacement for `select.poll` that reports which sockets are readable right now. It never waits."""

    def __init__(self) -> None:
        self._fds: list[int] = []
        self.unregister = self._fds.remove

    def register(self, file: Socket | int, _events: int) -> None:
        self._fds.append(file if isinstance(file, int) else file.fileno())

    def poll(self, timeout_ms: float) -> list[tuple[int, int]]:
        assert timeout_ms == 0, "poll with a nonzero timeout is not simulated"
        return [(fd, select.POLLIN) for fd in self._fds if fd not in NETWORK.ends or NETWORK.ends[fd].is_readable()]


def _wrap_bio_without_date_check(context: ssl.SSLContext, *given: Any, **named: Any) -> ssl.SSLObject:
    """Call `wrap_bio` with the check of certificate dates turned off, because OpenSSL would use the real clock."""
    context.verify_flags |= _NO_CHECK_TIME
    return _wrap_bio(context, *given, **named)


def _numeric_getaddrinfo(host: Any, port: Any, family: int = 0, type: int = 0, proto: int = 0, flags: int = 0) -> Any:
    host = "127.0.0.1" if host in ("localhost", b"localhost") else host
    return _getaddrinfo(host, port, family, type, proto, flags | socket.AI_NUMERICHOST)


def _dispatch_by_descriptor(for_files: Callable[..., Any], for_pipes: Callable[..., Any]) -> Callable[..., Any]:
    def call(fd: int, *arguments: Any) -> Any:
        if fd not in NETWORK.ends:
            return for_files(fd, *arguments)
        pipe = Socket(fileno=fd)
        try:
            return for_pipes(pipe, *arguments)
        finally:
            pipe.detach()

    return call


def install() -> None:
    replace_attributes(
        socket,
        socket=Socket,
        socketpair=lambda: tuple(Socket(fileno=fd) for fd in open_endpoint_pair()),
        send_fds=Socket.send_fds,
        recv_fds=Socket.recv_fds,
        getaddrinfo=_numeric_getaddrinfo,
        has_dualstack_ipv6=lambda: False,
        **dict.fromkeys(("gethostname", "getfqdn"), lambda: WORLD.process.host.name),
    )
    replace_attributes(ssl, SSLSocket=SecureSocket)
    replace_attributes(ssl.SSLContext, wrap_bio=_wrap_bio_without_date_check, wrap_socket=partialmethod(SecureSocket))
    replace_attributes(select, poll=Poll)
    replace_attributes(
        os,
        pipe2=open_endpoint_pair,
        read=_dispatch_by_descriptor(os.read, Socket.recv),
        write=_dispatch_by_descriptor(os.write, Socket.send),
        close=_dispatch_by_descriptor(os.close, Socket.close),
    )
