"""Byte streams for nodes, the HTTP ports and edges: a Unix socket, or TCP with or without TLS.

Sockets are used directly, without trio's stream classes, and TLS runs through memory buffers. A system call is tried
first and the task waits only if it must, one call moves many records, and bytes are received into the caller's buffer.
Measured: trio.SSLStream needs two to three times the CPU per small call, and 50 % more per byte. An ssl.SSLSocket saves
copies, but sends each record in a separate packet, which costs more on Ethernet.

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
"""The maximum number of bytes that one read of frames returns."""

_UNSENT_BYTES_MAX = 256 * 1024
"""The maximum number of unsent bytes that the kernel buffers for a peer that does not read.

The default of up to 4 MiB is too much with thousands of such clients, and trio's 16 KiB wake the sender too often.
"""

_TRANSFER_UNSENT_BYTES_MAX = 2 * 1024 * 1024
"""The maximum number of unsent bytes that the kernel buffers for a bulk transfer.

Even a slow link must be able to carry this amount within `timings.transfer_idle_s`.
"""

_TRANSFER_BUFFER_RANK = 16
"""Under a memory limit, each additional connection gets smaller socket buffers. A bulk transfer always gets the buffer
size that a client connection would get with this many connections open."""

_TCP_NOTSENT_LOWAT = 25  # from linux/tcp.h; a Python built for old systems, such as conda's, lacks the constant

_LINGER_RESET = struct.pack("ii", 1, 0)
"""The SO_LINGER value with which closing a socket resets the connection and discards unsent data."""

_FILE = struct.Struct("i")
_MSG_CTRUNC = 8  # MSG_CTRUNC from linux/socket.h; a plain int is faster than Python's flag enum
_FILES_MAX = 2
"""The maximum number of received file descriptors that may be waiting for their requests.

A read stops at the bytes that carry a descriptor, so only the frame before those bytes can still be waiting with a
descriptor.
"""

_RECORD_BYTES = 16 * 1024
_FETCH_BYTES = 128 * 1024  # ciphertext per read; each connection's buffer grows to its largest read
_GATHER_BYTES_MIN = 64 * 1024
_GATHER_READS = 4
_GATHER_S = 0.2
"""The longest time that a read waits to accumulate bytes, so that progress on a slow link is still noticed."""


class Connection:
    """One connected socket. Every error is raised as trio's BrokenResourceError, also after a local `close`.

    A cancelled send may have sent part of its data, so the connection must be closed afterwards.
    """

    peer_name: str | None = None
    """The node name in the peer's certificate. None on a Unix socket, where the name in the peer's HELLO is trusted."""

    certificate: bytes | None = None
    """The peer's verified certificate (DER), if the connection uses TLS."""

    tls_version = ""
    """The negotiated TLS version, such as `1.3`. Empty before the handshake and without TLS."""

    unsent = False
    """Whether TLS has accepted bytes that are not in the kernel yet; see `drain`. Always False without TLS."""

    read_bytes = READ_BYTES
    """The recommended read size for a reader that holds on to the bytes while it waits."""

    files: deque[int | None] | None = None
    """The file descriptors that arrived with the received bytes, in order. Set by `accept_file_descriptors`.

    None stands for a descriptor that was lost because this process has too many open files. Whoever removes a
    descriptor from the queue must close it.
    """

    _holds_bytes = False  # data is buffered, so a read succeeds even if the socket is not readable
    _record_bytes = 0  # most bytes that can be received but not yet readable, in a partial TLS record

    def __init__(self, sock: socket.socket) -> None:
        sock.setblocking(False)
        self.socket = sock
        self._drained = False  # whether the last read consumed all bytes that had arrived on the socket
        self._arrivals = select.poll()
        self._arrivals.register(sock, select.POLLIN)

    @cached_property
    def _buffer(self) -> memoryview:
        return _allocate_read_buffer()

    @property
    def closed(self) -> bool:
        """Whether `close` was called."""
        return self.socket.fileno() < 0

    async def handshake(self) -> None:
        """Perform the TLS handshake. Does nothing on a connection without TLS."""

    def limit_buffers(self, size: int) -> None:
        """Limit the kernel's socket buffers to about `size` bytes in each direction, and shrink reads to match."""
        self.read_bytes = min(READ_BYTES, size // 4)
        for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
            self.socket.setsockopt(socket.SOL_SOCKET, option, size // 2)  # the kernel doubles this value (socket(7))

    def allow_unsent_bytes(self, size: int) -> None:
        """Let the kernel buffer this many bytes that it cannot send yet. The connection must use TCP."""
        self.socket.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, size)

    def prepare_for_transfers(self) -> None:
        """Tune the socket for bulk transfers: use large buffers, and tolerate a live peer that does not read.

        TCP_USER_TIMEOUT is disabled, because it also expires on a closed window although the peer answers each window
        probe (tcp(7)). The sender has its own timeout.
        """
        if self.socket.family != socket.AF_UNIX:
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 0)
            self.allow_unsent_bytes(_TRANSFER_UNSENT_BYTES_MAX)
        if (size := memory_budget.socket_buffer_bytes(_TRANSFER_BUFFER_RANK)) is not None:
            self.limit_buffers(size)

    async def receive(self) -> Buffer:
        """Receive 1 to READ_BYTES bytes, or none at the end of the stream. The buffer is valid until the next call."""
        size = await (self.wait_and_receive_into if self._drained else self.receive_into)(self._buffer)
        self._drained = size < READ_BYTES
        return self._buffer[:size]

    def receive_nowait(self, view: memoryview) -> int:
        """Receive the available bytes into `view` without waiting, and return their number.

        Also returns 0 at the end of the stream and after an error, which the next waiting read reports.
        """
        try:
            return self._read(view)
        except OSError:
            return 0

    async def receive_into(self, view: memoryview, *, waited: bool = False) -> int:
        """Receive at least one byte into `view` and return the count, or 0 at the end of the stream.

        Pass `waited` if the task has just yielded to trio's scheduler (a checkpoint), so that it does not yield again.
        """
        if not waited:
            await trio.lowlevel.checkpoint_if_cancelled()
        while True:
            try:
                size = self._read(view)
            except BlockingIOError:
                await self._wait_readable()
                waited = True
                continue
            except OSError as error:
                raise trio.BrokenResourceError(str(error)) from error
            if not waited:
                await trio.lowlevel.cancel_shielded_checkpoint()
            return size

    async def wait_and_receive_into(self, view: memoryview) -> int:
        """Wait for data and then receive it into `view`. Saves a failing system call if nothing has arrived yet."""
        if self._holds_bytes:
            return await self.receive_into(view)
        await self._wait_readable()
        return await self.receive_into(view, waited=True)

    async def receive_some(self, most: int, *, at_once: bool = False) -> bytes:
        """Wait for data and return up to `most` bytes as a new object, so that a waiting connection holds no buffer.

        With `at_once`, bytes that have already arrived are returned before any other task runs.
        """
        while True:
            if not at_once:
                await (trio.lowlevel.checkpoint if self._holds_bytes else self._wait_readable)()
            try:
                return self._read_bytes(most)
            except BlockingIOError:
                at_once = False
            except OSError as error:
                raise trio.BrokenResourceError(str(error)) from error

    async def receive_announced_bytes_into(self, view: memoryview) -> int:
        """Receive into `view`, which the peer is known to fill. Waits for many packets, to reduce wake-ups."""
        await self.wait_for_bytes(len(view))
        return await self.receive_into(view, waited=True)

    async def receive_some_announced_bytes(self, announced: int, until: float) -> bytes:
        """Return some of the `announced` bytes that the peer is known to send, after letting them accumulate.

        Raises TooSlowError if no byte has arrived by `until`.
        """
        while True:
            await self.wait_for_bytes(announced, until)
            try:
                return self._read_bytes(self.read_bytes)
            except BlockingIOError:
                if trio.current_time() >= until:
                    raise trio.TooSlowError from None
                announced = 0
            except OSError as error:
                raise trio.BrokenResourceError(str(error)) from error

    async def wait_for_bytes(self, announced: int, until: float = inf) -> None:
        """Wait until many of the `announced` bytes have arrived, so that many packets cost only one wake-up.

        The wait may finish before any byte has arrived, and finishes at `until` at the latest.
        """
        gathered = min(announced - self._record_bytes, _GATHER_READS * self.read_bytes)
        if self._holds_bytes:
            await trio.lowlevel.checkpoint()
        elif gathered >= _GATHER_BYTES_MIN and not self.passes_files:
            self._set_receive_low_watermark(gathered)
            try:
                with trio.CancelScope(deadline=min(until, trio.current_time() + _GATHER_S)):
                    await self._wait_readable()
            finally:
                self._set_receive_low_watermark(1)
        elif until == inf:
            await self._wait_readable()
        else:
            with trio.CancelScope(deadline=until):
                await self._wait_readable()

    def _set_receive_low_watermark(self, size: int) -> None:
        if not self.closed:
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, size)

    def receive_some_nowait(self, most: int) -> bytes:
        """Return up to `most` available bytes without waiting. The result is empty if there are none or on an error."""
        try:
            return self._read_bytes(most)
        except OSError:
            return b""

    def _read(self, view: memoryview) -> int:
        """Read into `view` like `socket.recv_into`, and collect any file descriptor that arrives with the bytes."""
        if (files := self.files) is None:
            return self.socket.recv_into(view)
        ancillary_bytes = socket.CMSG_LEN(_FILE.size)
        size, passed, flags, _address = self.socket.recvmsg_into([view], ancillary_bytes, socket.MSG_CMSG_CLOEXEC)
        if passed and len(data := passed[0][2]) == _FILE.size:
            files.append(_FILE.unpack(data)[0])
        elif flags & _MSG_CTRUNC:
            files.append(None)
        if len(files) > _FILES_MAX:
            raise OSError("the peer passed file descriptors that no request uses")
        return size

    def _read_bytes(self, most: int) -> bytes:
        """Read up to `most` bytes like `socket.recv`."""
        return self.socket.recv(most)

    def _wait_readable(self) -> Awaitable[None]:
        return self._wait(trio.lowlevel.wait_readable)

    def send_nowait(self, *parts: Buffer) -> int:
        """Send as much as fits without waiting, and return the number of bytes accepted from all parts together."""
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
        """Send at least one byte of the non-empty `data`, and return the number of bytes sent."""
        await trio.lowlevel.checkpoint()
        while not (size := self.send_nowait(data)):
            await self.wait_writable()
        if self.unsent:
            await self.drain()
        return size

    async def send_all(self, data: Buffer) -> None:
        """Send all of `data`, waiting as needed."""
        view = memoryview(data).cast("B")
        while view:
            view = view[await self.send_some(view) :]

    @cached_property
    def passes_files(self) -> bool:
        """Whether file descriptors can be passed over this connection, which requires a Unix socket (SCM_RIGHTS)."""
        return self.socket.family == socket.AF_UNIX

    def accept_file_descriptors(self) -> None:
        """Start collecting the descriptors that the peer passes in `files`. Otherwise the kernel closes them."""
        if self.passes_files:
            self.files = deque()

    def send_file_nowait(self, fd: int, data: bytes = b"\0") -> int:
        """Pass a file descriptor together with as much of `data` as fits, and return the number of bytes sent.

        A result of 0 means that the descriptor was not passed. The receiver gets its own duplicate.
        """
        try:
            return socket.send_fds(self.socket, [data], [fd])
        except BlockingIOError:
            return 0
        except OSError as error:
            raise trio.BrokenResourceError(str(error)) from error

    async def send_file(self, fd: int) -> None:
        """Pass a file descriptor to the peer, waiting until the socket can accept it."""
        await trio.lowlevel.checkpoint()
        while not self.send_file_nowait(fd):
            await self._wait(trio.lowlevel.wait_writable)

    def receive_file_nowait(self) -> int | None:
        """Return the next file descriptor from the peer, or None if it has not arrived. The caller must close it."""
        try:
            data, found, _flags, _address = socket.recv_fds(self.socket, 1, 1, socket.MSG_CMSG_CLOEXEC)
        except BlockingIOError:
            return None
        except OSError as error:
            raise trio.BrokenResourceError(str(error)) from error
        if not found:  # also happens if this process has too many open files
            raise trio.BrokenResourceError(
                "the peer passed no file descriptor" if data else "the peer has disconnected"
            )
        return found[0]

    async def receive_file(self) -> int:
        """Wait for the next file descriptor from the peer and return it. The caller must close it."""
        while True:
            await self._wait_readable()
            if (fd := self.receive_file_nowait()) is not None:
                return fd

    async def drain(self) -> None:
        """Wait until all accepted bytes have been handed to the kernel."""
        await trio.lowlevel.checkpoint()
        while self.unsent:
            await self.wait_writable()
            self.send_nowait(b"")

    async def send_eof(self) -> None:
        """Shut down the sending side, so that the peer sees the end of the stream."""
        with suppress(OSError):  # the peer has already closed the connection
            self.socket.shutdown(socket.SHUT_WR)

    def is_idle(self) -> bool:
        """Return whether the peer has neither closed nor sent anything, so that a pooled connection can be reused."""
        return not (self._holds_bytes or self.closed or self._arrivals.poll(0))

    def reset(self) -> None:
        """Close the connection immediately with a TCP reset, discarding unsent data."""
        if not self.closed:
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _LINGER_RESET)
            self.close()

    def set_tls_record_timeout(self, within_s: float) -> None:
        """From now on, break the connection if the rest of a TLS record does not arrive within this time.

        TCP loses no bytes, but a middlebox between two hosts may. This end would then wait for the rest of the record
        and consume later bytes in its place, until there are enough to fail verification. Use this only for connections
        that are always being read, because otherwise the reader itself may pause within a record.
        """

    def close(self) -> None:
        """Close the connection immediately. Tasks that are waiting on it get BrokenResourceError. Idempotent."""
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


class TlsRecordTracker:
    """Tracks where TLS records end in the received bytes (RFC 8446, 5.1)."""

    _HEADER = struct.Struct(">3xH")  # extracts the length of the record's payload

    def __init__(self) -> None:
        self.incomplete_since = inf
        """The time (on trio's clock) at which the last record began to arrive if it is incomplete, or else inf."""
        self._missing = 0
        self._header = b""

    def feed(self, data: bytes | memoryview) -> None:
        """Scan the next received bytes for record boundaries."""
        if self._header:
            data = self._header + data
        offset, size, unpack = self._missing, len(data), self._HEADER.unpack_from
        if offset <= size:
            self.incomplete_since = inf
        header_bytes = self._HEADER.size
        while offset + header_bytes <= size:
            offset += header_bytes + unpack(data, offset)[0]
        self._header = bytes(data[offset:])
        self._missing = max(offset - size, 0)
        if self.incomplete_since == inf and (self._missing or self._header):
            self.incomplete_since = trio.current_time()


class TlsConnection(Connection):
    """A TCP connection with TLS. `handshake` must be called first.

    An end of the stream without TLS's close_notify is accepted, because frames and HTTP bodies carry their length.
    """

    _fetch_bytes = _FETCH_BYTES
    _record_bytes = 2 * _RECORD_BYTES
    _tracks_records = True
    _step_bytes = 7 * _RECORD_BYTES  # bytes encrypted per step: they stay in the CPU cache, and fit two large packets
    _SEND_BYTES_MAX = 2 * 1024 * 1024  # most bytes encrypted by one send, which blocks other tasks for about 2 ms

    def __init__(self, sock: socket.socket, context: ssl.SSLContext, peer: str | None) -> None:
        """Wrap a socket in TLS. `peer` is the server name that a client expects, and None on the server side."""
        super().__init__(sock)
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=peer is None, server_hostname=peer)
        # Typeshed lacks the variant that reads into a buffer.
        self._read_record = cast("Callable[[int, memoryview], int]", self._tls.read)
        self._tail: bytes | memoryview = b""  # ciphertext that the kernel has not accepted yet
        self._records = TlsRecordTracker()
        self._record_s_max = inf
        self._read_error: ssl.SSLError | None = None  # a TLS error, or the peer's close_notify

    @override
    def limit_buffers(self, size: int) -> None:
        super().limit_buffers(size)
        self._step_bytes = self._fetch_bytes = min(self._step_bytes, max(1, size // 8 // _RECORD_BYTES) * _RECORD_BYTES)

    def return_ciphertext(self, data: bytes) -> None:
        """Take the bytes that the caller has read from the socket before the handshake."""
        self._records.feed(data)
        self._incoming.write(data)

    @override
    async def handshake(self) -> None:
        while True:
            try:
                self._tls.do_handshake()
                break
            except ssl.SSLWantReadError:
                self._flush()
                await self.drain()
                await self._receive_handshake_data()
            except ssl.SSLError as error:
                self._flush()  # sends the TLS alert that states the reason
                raise trio.BrokenResourceError(str(error)) from error
        self._flush()
        await self.drain()
        self._holds_bytes = self._incoming.pending > 0
        self.certificate = self._tls.getpeercert(binary_form=True)
        self.tls_version = str(self._tls.version()).removeprefix("TLSv")

    async def _receive_handshake_data(self) -> None:
        await self._wait_readable()
        try:
            if not self._receive_ciphertext():
                raise trio.BrokenResourceError("the peer closed the connection during the handshake")
        except BlockingIOError:
            return
        except OSError as error:
            raise trio.BrokenResourceError(str(error)) from error

    @override
    def prepare_for_transfers(self) -> None:
        super().prepare_for_transfers()
        self._tracks_records = False  # stop timing incomplete TLS records, because a bulk transfer has its own timeout

    @override
    def set_tls_record_timeout(self, within_s: float) -> None:
        self._record_s_max = within_s

    @override
    def _read(self, view: memoryview) -> int:
        """Decrypt all received TLS records that fit into `view`, because a return to the trio event loop costs more
        than decrypting several records."""
        size, fetched = self._decrypt(view) if self._holds_bytes else 0, self._fetch_bytes
        # Limit the number of socket reads, because nearly empty TLS records might never fill the buffer.
        fetches_left = len(view) // self._fetch_bytes + 2
        while size < len(view) and self._read_error is None and fetched == self._fetch_bytes and fetches_left:
            fetches_left -= 1
            try:
                fetched = self._receive_ciphertext()
            except OSError:
                if size:
                    break
                raise
            if not fetched:
                return size
            size += self._decrypt(view[size:])
        if not size and not isinstance(self._read_error, ssl.SSLZeroReturnError):
            raise self._read_error or BlockingIOError
        return size

    @override
    def _read_bytes(self, most: int) -> bytes:
        view = _scratch.plain
        return bytes(view[: self._read(view[:most])])

    def _receive_ciphertext(self) -> int:
        """Receive ciphertext from the socket into the TLS input buffer, and return the number of bytes."""
        view = _scratch.cipher
        data = view[: self.socket.recv_into(view, self._fetch_bytes)]
        if self._tracks_records:
            self._records.feed(data)
        return self._incoming.write(data)

    def _decrypt(self, view: memoryview) -> int:
        """Decrypt the ciphertext received so far into `view`, and return the number of bytes."""
        if self._read_error is not None:
            return 0
        size, wanted, read, incoming = 0, len(view), self._read_record, self._incoming
        try:
            while got := read(wanted - size, view[size:]):
                size += got
                if size == wanted or not incoming.pending:
                    break
            else:
                self._read_error = ssl.SSLZeroReturnError()
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            self._read_error = error
        if self._outgoing.pending:  # the TLS layer has a protocol message to send
            with suppress(trio.BrokenResourceError):  # the next read or send reports the error
                self._flush()
            if self._outgoing.pending > _UNSENT_BYTES_MAX:
                self._read_error = ssl.SSLError("the peer does not read the responses to its TLS messages")
        self._holds_bytes = bool(self._read_error or incoming.pending or (size == wanted and self._tls.pending()))
        return size

    @override
    def _wait_readable(self) -> Awaitable[None]:
        complete_by = self._records.incomplete_since + self._record_s_max
        return (
            self._wait(trio.lowlevel.wait_readable)
            if complete_by == inf
            else self._wait_for_rest_of_tls_record(complete_by)
        )

    async def _wait_for_rest_of_tls_record(self, complete_by: float) -> None:
        with trio.move_on_at(complete_by) as scope:
            await self._wait(trio.lowlevel.wait_readable)
        if scope.cancelled_caught:
            raise trio.BrokenResourceError(f"the rest of a TLS record did not come within {self._record_s_max} s")

    @override
    def send_nowait(self, *parts: Buffer) -> int:
        """Encrypt and send as much as possible without waiting, and return the number of bytes accepted.

        Their ciphertext may still be `unsent`, but the caller may reuse its buffers.
        """
        if self.unsent and not self._flush():
            return 0
        taken = 0
        try:
            for part in parts:
                view = memoryview(part)
                for start in range(0, len(view), self._step_bytes):
                    taken += self._tls.write(view[start : start + self._step_bytes])
                    if self._outgoing.pending >= self._step_bytes and (
                        not self._flush() or taken >= self._SEND_BYTES_MAX
                    ):
                        return taken
        except ssl.SSLError as error:
            raise trio.BrokenResourceError(str(error)) from error
        self._flush()
        return taken

    def _flush(self) -> bool:
        """Send as much ciphertext as the kernel accepts without waiting. Return whether all of it was sent."""
        while self._tail or self._outgoing.pending:
            data = self._tail or self._outgoing.read()
            sent = super().send_nowait(data)
            self.unsent = sent < len(data)
            self._tail = memoryview(data)[sent:] if self.unsent else b""
            if self.unsent:
                return False
        return True

    @override
    async def send_eof(self) -> None:
        """Send TLS's close_notify. Nothing can be received afterwards."""
        with suppress(ssl.SSLError):  # the peer's own close_notify is not awaited
            self._tls.unwrap()
        self._flush()
        await self.drain()


def connection_from_stream(
    stream: trio.SocketStream, tls: ssl.SSLContext | None, peer: str | None = None
) -> Connection:
    """Detach the socket from a TCP stream that trio opened, and wrap it in a `Connection`."""
    return tcp_connection(socket.socket(fileno=stream.socket.detach()), tls, peer)


def tcp_connection(sock: socket.socket, tls: ssl.SSLContext | None, peer: str | None = None) -> Connection:
    """Wrap a TCP socket in a `Connection`, with TLS if a context is given."""
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, _UNSENT_BYTES_MAX)
    return Connection(sock) if tls is None else TlsConnection(sock, tls, peer)


def _allocate_read_buffer() -> memoryview:
    """Allocate a read buffer whose pages use memory only once they are written.

    Most connections receive only small frames, and the tracebacks of broken connections keep hundreds of buffers alive
    until the next garbage collection.
    """
    # Portable equivalent of MAP_PRIVATE, which Windows lacks.
    return memoryview(mmap.mmap(-1, READ_BYTES, access=mmap.ACCESS_COPY))


class _ScratchBuffers(threading.local):
    """Scratch buffers that all TLS connections of a thread share. Their contents are valid for only one call."""

    def __init__(self) -> None:
        self.cipher = _allocate_read_buffer()[:_FETCH_BYTES]
        self.plain = _allocate_read_buffer()


_scratch = _ScratchBuffers()
