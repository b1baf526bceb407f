"""Byte streams of nodes, of the HTTP ports and of edges: a Unix socket, or TCP with or without TLS.

Sockets are used directly, without trio's stream classes, and TLS through memory buffers: a system call is tried first
and the task waits only if it must, one call moves many records, and bytes are received into the caller's buffer.
Measured: trio.SSLStream takes two to three times the CPU per small call, and half as much again per byte. An
ssl.SSLSocket saves copies, but sends each record in a packet of its own, which costs more on Ethernet.

Sources: unix(7), tcp(7), trio.lowlevel, ssl.SSLObject.
"""

import mmap
import os
import select
import socket
import ssl
import struct
import threading
from collections import deque
from collections.abc import Awaitable, Buffer, Callable
from contextlib import suppress
from functools import cached_property
from math import inf
from typing import cast, override

import trio

from cluster.memory import memory_budget

READ_BYTES = 256 * 1024
"""Most that one read of frames takes."""

_UNSENT_BYTES_MAX = 256 * 1024
"""Bytes that the kernel buffers for a peer that does not read. The default of up to 4 MiB is too much with thousands of
such clients, and trio's 16 KiB wake the sender too often."""

_TRANSFER_UNSENT_BYTES_MAX = 2 * 1024 * 1024
"""The same limit for a transfer. Even a slow link must carry these bytes within `timings.transfer_idle_s`."""

_TRANSFERS = 16
"""Under a memory limit, each transfer gets the buffers of the client connection with this number."""

_TCP_NOTSENT_LOWAT = 25  # from linux/tcp.h; a Python built for old systems, such as conda's, lacks the constant

_RESET = struct.pack("ii", 1, 0)
"""SO_LINGER: closing discards what is in the socket's buffer."""

_FILE = struct.Struct("i")
_IS_CUT = 8  # MSG_CTRUNC of linux/socket.h, as a plain number: a flag of Python's costs several calls
_FILES_MAX = 2
"""A read ends with the bytes that bring a file. So only the frame before these bytes can still wait with its file."""

_RECORD_BYTES = 16 * 1024
_FETCH_BYTES = 128 * 1024  # of ciphertext at once; each connection keeps a buffer of the most that it has fetched
_GATHER_BYTES_MIN = 64 * 1024
_GATHER_READS = 4
_GATHER_S = 0.2
"""After this time a reader takes fewer bytes than it wanted to gather, and so sees that a slow link makes progress."""


class Connection:
    """One connected socket. All its errors are trio's BrokenResourceError, also after a `close` by this end.

    A cancelled send may have sent a part: close the connection then.
    """

    peer_name: str | None = None
    """From the peer's certificate; None on a Unix socket, where the name in the peer's HELLO is trusted."""

    certificate: bytes | None = None
    """The peer's verified certificate (DER), if the connection uses TLS."""

    trace_contexts = False
    """Whether the server accepts the messages of `cluster.rpc.trace_context`."""

    tls_version = ""
    """Such as `1.3`, after the handshake."""

    unsent = False
    """Whether bytes that a send has taken are not in the kernel yet: see `drain`. Only with TLS."""

    read_bytes = READ_BYTES
    """How much a reader should take at once, if it keeps the bytes while it waits."""

    files: deque[int | None] | None = None
    """After `accept_files`: the descriptors that have come with the received bytes, in order. None stands for a file
    that was lost, because this process has too many open files. Whoever takes a descriptor closes it."""

    _holds_bytes = False  # a read has a result although the socket may not be readable
    _record_bytes = 0  # at most this many announced bytes have left the socket, but cannot be read yet

    def __init__(self, sock: socket.socket) -> None:
        sock.setblocking(False)
        self.socket = sock
        self._drained = False  # the last read took all that had arrived
        self._arrivals = select.poll()
        self._arrivals.register(sock, select.POLLIN)

    @cached_property
    def _buffer(self) -> memoryview:
        return _read_buffer()

    @property
    def closed(self) -> bool:
        """Whether `close` was called."""
        return self.socket.fileno() < 0

    async def handshake(self) -> None:
        """Agree on the encryption, if there is any."""

    def limit_buffers(self, size: int) -> None:
        """Let the kernel buffer about `size` bytes in each direction, and this process a part of that."""
        self.read_bytes = min(READ_BYTES, size // 4)
        for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
            self.socket.setsockopt(socket.SOL_SOCKET, option, size // 2)  # the kernel doubles it (socket(7))

    def prepare_for_transfers(self) -> None:
        """Let the kernel buffer many bytes, and keep the connection while the peer is alive but does not read. The
        sender has its own timeout.

        TCP_USER_TIMEOUT also expires on a closed window, although the peer answers each window probe (tcp(7)).
        """
        if self.socket.family != socket.AF_UNIX:
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 0)
            self.socket.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, _TRANSFER_UNSENT_BYTES_MAX)
        if (size := memory_budget.socket_bytes(_TRANSFERS)) is not None:
            self.limit_buffers(size)

    async def receive(self) -> Buffer:
        """Receive 1 to READ_BYTES bytes; empty at the end of the stream. The buffer is valid until the next call."""
        size = await (self.receive_next if self._drained else self.receive_into)(self._buffer)
        self._drained = size < READ_BYTES
        return self._buffer[:size]

    def receive_nowait(self, view: memoryview) -> int:
        """Receive what is there; 0 also at the end of the stream and after an error, which the next wait reports."""
        try:
            return self._read(view)
        except OSError:
            return 0

    async def receive_into(self, view: memoryview, *, waited: bool = False) -> int:
        """Receive at least one byte into `view`; 0 at the end of the stream. `waited`: a checkpoint has just run."""
        if not waited:
            await trio.lowlevel.checkpoint_if_cancelled()
        while True:
            try:
                size = self._read(view)
            except BlockingIOError:
                await self._wait_for_more()
                waited = True
                continue
            except OSError as error:
                raise trio.BrokenResourceError(str(error)) from error
            if not waited:
                await trio.lowlevel.cancel_shielded_checkpoint()
            return size

    async def receive_next(self, view: memoryview) -> int:
        """As `receive_into`, if nothing is likely to have arrived: saves a system call that would fail."""
        if self._holds_bytes:
            return await self.receive_into(view)
        await self._wait_for_more()
        return await self.receive_into(view, waited=True)

    async def receive_some(self, most: int, *, at_once: bool = False) -> bytes:
        """As `receive_next`, into new bytes, so a connection that waits holds no buffer. `at_once`: bytes that have
        arrived are returned before any other task runs."""
        while True:
            if not at_once:
                await (trio.lowlevel.checkpoint if self._holds_bytes else self._wait_for_more)()
            try:
                return self._read_bytes(most)
            except BlockingIOError:
                at_once = False
            except OSError as error:
                raise trio.BrokenResourceError(str(error)) from error

    async def receive_announced(self, view: memoryview) -> int:
        """As `receive_next`, if the peer is known to send enough to fill `view`."""
        await self.gather(len(view))
        return await self.receive_into(view, waited=True)

    async def receive_some_announced(self, announced: int, until: float) -> bytes:
        """As `receive_some`, after a `gather`. Raises TooSlowError if no byte has arrived by `until`."""
        while True:
            await self.gather(announced, until)
            try:
                return self._read_bytes(self.read_bytes)
            except BlockingIOError:
                if trio.current_time() >= until:
                    raise trio.TooSlowError from None
                announced = 0
            except OSError as error:
                raise trio.BrokenResourceError(str(error)) from error

    async def gather(self, announced: int, until: float = inf) -> None:
        """Wait for bytes, of which the peer is known to send this many. Many packets then cost one wake-up. The wait
        may end without a byte, and ends at `until` at the latest."""
        gathered = min(announced - self._record_bytes, _GATHER_READS * self.read_bytes)
        if self._holds_bytes:
            await trio.lowlevel.checkpoint()
        elif gathered >= _GATHER_BYTES_MIN and not self.passes_files:
            self._wake_at(gathered)
            try:
                with trio.CancelScope(deadline=min(until, trio.current_time() + _GATHER_S)):
                    await self._wait_for_more()
            finally:
                self._wake_at(1)
        elif until == inf:
            await self._wait_for_more()
        else:
            with trio.CancelScope(deadline=until):
                await self._wait_for_more()

    def _wake_at(self, size: int) -> None:
        if not self.closed:
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, size)

    def receive_some_nowait(self, most: int) -> bytes:
        """As `receive_nowait`, into new bytes."""
        try:
            return self._read_bytes(most)
        except OSError:
            return b""

    def _read(self, view: memoryview) -> int:
        """As `socket.recv_into`."""
        if (files := self.files) is None:
            return self.socket.recv_into(view)
        room = socket.CMSG_LEN(_FILE.size)
        size, passed, flags, _address = self.socket.recvmsg_into([view], room, socket.MSG_CMSG_CLOEXEC)
        if passed and len(data := passed[0][2]) == _FILE.size:
            files.append(_FILE.unpack(data)[0])
        elif flags & _IS_CUT:
            files.append(None)
        if len(files) > _FILES_MAX:
            raise OSError("the peer passes files that no request takes")
        return size

    def _read_bytes(self, most: int) -> bytes:
        """As `socket.recv`."""
        return self.socket.recv(most)

    def _wait_for_more(self) -> Awaitable[None]:
        return self._wait(trio.lowlevel.wait_readable)

    def send_nowait(self, *parts: Buffer) -> int:
        """Send what fits without waiting; returns how many bytes of all the parts were taken."""
        try:
            return self.socket.sendmsg(parts) if len(parts) > 1 else self.socket.send(parts[0])
        except BlockingIOError:
            return 0
        except OSError as error:
            raise trio.BrokenResourceError(str(error)) from error

    def wait_writable(self) -> Awaitable[None]:
        """Wait until `send_nowait` can make progress."""
        return self._wait(trio.lowlevel.wait_writable)

    async def send_some(self, data: memoryview) -> int:
        """Put at least one byte of `data`, which must not be empty, into the kernel. Returns how many."""
        await trio.lowlevel.checkpoint()
        while not (size := self.send_nowait(data)):
            await self.wait_writable()
        if self.unsent:
            await self.drain()
        return size

    async def send_all(self, data: Buffer) -> None:
        """Send everything."""
        view = memoryview(data).cast("B")
        while view:
            view = view[await self.send_some(view) :]

    @cached_property
    def passes_files(self) -> bool:
        """Whether open files can be passed: both ends are on one host (unix(7), SCM_RIGHTS)."""
        return self.socket.family == socket.AF_UNIX

    def accept_files(self) -> None:
        """Keep the files that the peer passes with its bytes in `files`. The kernel otherwise closes them."""
        if self.passes_files:
            self.files = deque()

    def send_file_nowait(self, fd: int, data: bytes = b"\0") -> int:
        """Pass an open file with as much of `data` as fits, and return the number of bytes. With 0 the file was not
        passed. The receiver gets a descriptor of its own."""
        try:
            return socket.send_fds(self.socket, [data], [fd])
        except BlockingIOError:
            return 0
        except OSError as error:
            raise trio.BrokenResourceError(str(error)) from error

    async def send_file(self, fd: int) -> None:
        """As `send_file_nowait`, once it fits."""
        await trio.lowlevel.checkpoint()
        while not self.send_file_nowait(fd):
            await self._wait(trio.lowlevel.wait_writable)

    def receive_file_nowait(self) -> int | None:
        """The descriptor of a file that the peer passes next, if it has arrived; the caller closes it."""
        try:
            data, found, _flags, _address = socket.recv_fds(self.socket, 1, 1, socket.MSG_CMSG_CLOEXEC)
        except BlockingIOError:
            return None
        except OSError as error:
            raise trio.BrokenResourceError(str(error)) from error
        if not found:  # also if this process has too many open files
            raise trio.BrokenResourceError("the peer passed no file" if data else "the peer has disconnected")
        return found[0]

    async def receive_file(self) -> int:
        """As `receive_file_nowait`, once it has arrived."""
        while True:
            await self._wait_for_more()
            if (fd := self.receive_file_nowait()) is not None:
                return fd

    async def drain(self) -> None:
        """Wait until nothing is `unsent`."""
        await trio.lowlevel.checkpoint()
        while self.unsent:
            await self.wait_writable()
            self.send_nowait(b"")

    async def send_end(self) -> None:
        """Tell the peer that all was sent."""
        with suppress(OSError):  # the peer has closed first
            self.socket.shutdown(socket.SHUT_WR)

    def idle(self) -> bool:
        """Whether the peer has neither closed nor sent anything: then a pooled connection can be reused."""
        return not (self._holds_bytes or self.closed or self._arrivals.poll(0))

    def reset(self) -> None:
        """Close at once, and discard what the kernel has not sent."""
        if not self.closed:
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
            self.close()

    def limit_record_time(self, within_s: float) -> None:
        """From now on, break the connection if the rest of a TLS record does not arrive within this time.

        TCP loses no bytes, but a device between two hosts may. This end would then wait for the rest of the record and
        take the next bytes for it, until there are enough to fail verification. Only for connections that are always
        being read: elsewhere the reader itself may pause within a record.
        """

    def close(self) -> None:
        """Close at once; tasks that wait on the connection get BrokenResourceError. Idempotent."""
        if not self.closed:
            trio.lowlevel.notify_closing(self.socket)
            self.socket.close()
        while self.files:
            if (fd := self.files.pop()) is not None:
                os.close(fd)

    async def _wait(self, wait: Callable[[int], Awaitable[None]]) -> None:
        if (fd := self.socket.fileno()) < 0:
            raise trio.BrokenResourceError("the connection was closed")
        try:
            await wait(fd)
        except trio.ClosedResourceError as error:
            raise trio.BrokenResourceError("the connection was closed") from error


class TlsRecords:
    """Tracks where TLS records end in the received bytes (RFC 8446, 5.1)."""

    _HEADER = struct.Struct(">3xH")  # the length of what follows

    def __init__(self) -> None:
        self.incomplete_since = inf
        """When the last record began, if it is incomplete (trio's clock); else inf."""
        self._missing = 0
        self._header = b""

    def feed(self, data: bytes | memoryview) -> None:
        """Take the next received bytes."""
        if self._header:
            data = self._header + data
        place, size, unpack = self._missing, len(data), self._HEADER.unpack_from
        if place <= size:
            self.incomplete_since = inf
        header_bytes = self._HEADER.size
        while place + header_bytes <= size:
            place += header_bytes + unpack(data, place)[0]
        self._header = bytes(data[place:])
        self._missing = max(place - size, 0)
        if self.incomplete_since == inf and (self._missing or self._header):
            self.incomplete_since = trio.current_time()


class TlsConnection(Connection):
    """A TCP connection with TLS; `handshake` comes first.

    An end of the stream without TLS's close_notify is accepted, because frames and HTTP bodies carry their length.
    """

    _fetch_bytes = _FETCH_BYTES
    _record_bytes = 2 * _RECORD_BYTES
    _tracks_records = True
    _step_bytes = 7 * _RECORD_BYTES  # encrypted at once: it stays in the processor's cache, and fits two large packets
    _TURN_BYTES = 2 * 1024 * 1024  # encrypted by one send, while other tasks wait for about 2 ms

    def __init__(self, sock: socket.socket, context: ssl.SSLContext, peer: str | None) -> None:
        """`peer` is the server name that a client expects; None on the server."""
        super().__init__(sock)
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=peer is None, server_hostname=peer)
        self._read_record = cast("Callable[[int, memoryview], int]", self._tls.read)  # typeshed knows only bytes
        self._tail: bytes | memoryview = b""  # ciphertext that the kernel has not taken
        self._records = TlsRecords()
        self._record_s_max = inf
        self._end: ssl.SSLError | None = None  # a fault of TLS, or the peer's close_notify

    @override
    def limit_buffers(self, size: int) -> None:
        super().limit_buffers(size)
        self._step_bytes = self._fetch_bytes = min(self._step_bytes, max(1, size // 8 // _RECORD_BYTES) * _RECORD_BYTES)

    @override
    async def handshake(self) -> None:
        while True:
            try:
                self._tls.do_handshake()
                break
            except ssl.SSLWantReadError:
                self._flush()
                await self.drain()
                await self._fetch_for_handshake()
            except ssl.SSLError as error:
                self._flush()  # sends the alert with the reason
                raise trio.BrokenResourceError(str(error)) from error
        self._flush()
        await self.drain()
        self._holds_bytes = self._incoming.pending > 0
        self.certificate = self._tls.getpeercert(binary_form=True)
        self.tls_version = str(self._tls.version()).removeprefix("TLSv")

    async def _fetch_for_handshake(self) -> None:
        await self._wait_for_more()
        try:
            if not self._fetch():
                raise trio.BrokenResourceError("the peer closed the connection during the handshake")
        except BlockingIOError:
            return
        except OSError as error:
            raise trio.BrokenResourceError(str(error)) from error

    @override
    def prepare_for_transfers(self) -> None:
        super().prepare_for_transfers()
        self._tracks_records = False  # a transfer has its own timeout

    @override
    def limit_record_time(self, within_s: float) -> None:
        self._record_s_max = within_s

    @override
    def _read(self, view: memoryview) -> int:
        """Takes all that has arrived and fits, because a return to trio costs more than several records."""
        size, fetched = self._decrypt(view) if self._holds_bytes else 0, self._fetch_bytes
        fetches_left = len(view) // self._fetch_bytes + 2  # records with little or no data might never fill the view
        while size < len(view) and self._end is None and fetched == self._fetch_bytes and fetches_left:
            fetches_left -= 1
            try:
                fetched = self._fetch()
            except OSError:
                if size:
                    break
                raise
            if not fetched:
                return size
            size += self._decrypt(view[size:])
        if not size and not isinstance(self._end, ssl.SSLZeroReturnError):
            raise self._end or BlockingIOError
        return size

    @override
    def _read_bytes(self, most: int) -> bytes:
        view = _scratch.plain
        return bytes(view[: self._read(view[:most])])

    def _fetch(self) -> int:
        """Receive ciphertext, as `socket.recv_into`."""
        view = _scratch.cipher
        data = view[: self.socket.recv_into(view, self._fetch_bytes)]
        if self._tracks_records:
            self._records.feed(data)
        return self._incoming.write(data)

    def _decrypt(self, view: memoryview) -> int:
        """Fill `view` from the ciphertext received so far."""
        if self._end is not None:
            return 0
        size, wanted, read, incoming = 0, len(view), self._read_record, self._incoming
        try:
            while got := read(wanted - size, view[size:]):
                size += got
                if size == wanted or not incoming.pending:
                    break
            else:
                self._end = ssl.SSLZeroReturnError()
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            self._end = error
        if self._outgoing.pending:  # a response of TLS itself
            with suppress(trio.BrokenResourceError):  # the next read or send reports it
                self._flush()
            if self._outgoing.pending > _UNSENT_BYTES_MAX:
                self._end = ssl.SSLError("the peer does not read the responses to its TLS messages")
        self._holds_bytes = bool(self._end or incoming.pending or (size == wanted and self._tls.pending()))
        return size

    @override
    def _wait_for_more(self) -> Awaitable[None]:
        complete_by = self._records.incomplete_since + self._record_s_max
        return self._wait(trio.lowlevel.wait_readable) if complete_by == inf else self._wait_for_record(complete_by)

    async def _wait_for_record(self, complete_by: float) -> None:
        with trio.move_on_at(complete_by) as scope:
            await self._wait(trio.lowlevel.wait_readable)
        if scope.cancelled_caught:
            raise trio.BrokenResourceError(f"the rest of a TLS record did not come within {self._record_s_max} s")

    @override
    def send_nowait(self, *parts: Buffer) -> int:
        """Bytes that were taken may be `unsent`, but the caller's buffers are not used again."""
        if self.unsent and not self._flush():
            return 0
        taken = 0
        try:
            for part in parts:
                view = memoryview(part)
                for start in range(0, len(view), self._step_bytes):
                    taken += self._tls.write(view[start : start + self._step_bytes])
                    if self._outgoing.pending >= self._step_bytes and (not self._flush() or taken >= self._TURN_BYTES):
                        return taken
        except ssl.SSLError as error:
            raise trio.BrokenResourceError(str(error)) from error
        self._flush()
        return taken

    def _flush(self) -> bool:
        """Send as much ciphertext as the kernel takes without waiting. Returns whether that was all."""
        while self._tail or self._outgoing.pending:
            data = self._tail or self._outgoing.read()
            sent = super().send_nowait(data)
            self.unsent = sent < len(data)
            self._tail = memoryview(data)[sent:] if self.unsent else b""
            if self.unsent:
                return False
        return True

    @override
    async def send_end(self) -> None:
        """Sends close_notify. Nothing can be received afterwards."""
        with suppress(ssl.SSLError):  # the peer's own close_notify is not awaited
            self._tls.unwrap()
        self._flush()
        await self.drain()


def take_over(stream: trio.SocketStream, tls: ssl.SSLContext | None, peer: str | None = None) -> Connection:
    """The connection on a TCP socket that trio has opened."""
    return tcp_connection(socket.socket(fileno=stream.socket.detach()), tls, peer)


def tcp_connection(sock: socket.socket, tls: ssl.SSLContext | None, peer: str | None = None) -> Connection:
    """The connection on a TCP socket."""
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, _UNSENT_BYTES_MAX)
    return Connection(sock) if tls is None else TlsConnection(sock, tls, peer)


def _read_buffer() -> memoryview:
    """A buffer whose pages take memory only once they are written. Most connections receive small frames, and the
    tracebacks of broken ones keep hundreds of buffers until the next collection of cycles."""
    return memoryview(mmap.mmap(-1, READ_BYTES, access=mmap.ACCESS_COPY))  # MAP_PRIVATE, which Windows lacks


class _Scratch(threading.local):
    """Buffers that the TLS connections of a thread share. Their contents last for one call."""

    def __init__(self) -> None:
        self.cipher = _read_buffer()[:_FETCH_BYTES]
        self.plain = _read_buffer()


_scratch = _Scratch()
