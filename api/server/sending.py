"""Sends responses to clients of any speed, and releases borrowed buffers while a client reads nothing.

The kernel distinguishes a dead peer from a paused one. A paused peer answers window probes; a dead peer is dropped
after `tcp_retries2` unanswered probes, which take half an hour at most (tcp(7)). TCP_USER_TIMEOUT would drop both,
because Linux also counts the time in which the window is closed. Keep-alive does not help, because its probes are not
sent while data waits.
"""

import os
import socket
import struct
from collections.abc import Awaitable, Callable

import trio

from api.http.messages import Buffer
from api.server.connection_limits import TLS_PIECE_BYTES, ClientGone, Stalls, Stream

_RESET = struct.pack("ii", 1, 0)
"""SO_LINGER: closing discards what is in the socket's buffer."""

type TakeBack = Callable[[int], int]
"""Called with the number of unsent bytes. Returns how much memory stays in use."""


class Sender:
    """The sending side of one connection. One task sends at a time."""

    def __init__(self, stream: Stream, stalls: Stalls) -> None:
        self._tls = stream if isinstance(stream, trio.SSLStream) else None
        self._socket = (stream.transport_stream if isinstance(stream, trio.SSLStream) else stream).socket
        self._stalls = stalls
        self._own_bytes = 0  # of `own`, unsent
        self._lent_bytes = 0  # of `lent`, unsent
        self._part: memoryview | None = None
        self._take_back: TakeBack | None = None
        self._returned = False
        self.address = ""

    async def send(self, own: Buffer, lent: Buffer = b"", take_back: TakeBack | None = None) -> int:
        """Send `own`, then `lent`, which belongs to a shared pool. Raises ClientGone.

        If the client stalls, `take_back` is called with the number of unsent bytes of `lent`, and those bytes are not
        used afterwards. Returns that number once the client reads again, or 0 if everything was sent.
        """
        try:
            if self._tls is None and not lent:  # most responses are sent by this one call
                sent = self._write_nowait(own)
                if sent == len(own):
                    return 0
                own = own[sent:]
            self._own_bytes, self._lent_bytes = len(own), len(lent)
            self._take_back, self._returned = take_back, False
            send = self._write if self._tls is None else self._encrypt
            if own:
                await send(own, lent=False)
                self._own_bytes = 0
            if lent and not self._returned:
                await send(lent, lent=True)
        except (trio.BrokenResourceError, trio.ClosedResourceError, OSError) as error:
            raise ClientGone(f"the client is gone: {str(error) or type(error).__name__}") from error
        finally:
            self._take_back = self._part = None
        return self._lent_bytes if self._returned else 0

    def _write_nowait(self, data: Buffer) -> int:
        try:
            return os.write(self._socket.fileno(), data)
        except BlockingIOError:
            return 0

    async def _write(self, data: Buffer, *, lent: bool) -> None:
        at, size = 0, len(data)
        view = data if isinstance(data, memoryview) else memoryview(data)
        while at < size:
            sent = self._write_nowait(view[at:])  # the socket mostly has room
            at += sent
            if not sent:
                await self._wait(trio.lowlevel.wait_writable, self._socket)
                if lent and self._returned:
                    self._check()
                    return
            if lent:
                self._lent_bytes = size - at

    async def _encrypt(self, data: Buffer, *, lent: bool) -> None:
        assert self._tls is not None
        size = len(data)
        view = data if isinstance(data, memoryview) else memoryview(data)
        for start in range(0, size, TLS_PIECE_BYTES):
            part = view[start : start + TLS_PIECE_BYTES]
            if lent:
                self._part, self._lent_bytes = part, size - start - len(part)
            await self._wait(self._tls.send_all, part)
            if lent and self._returned:
                return

    def _check(self) -> None:
        """Raises OSError if the client is gone, so that the download does not fetch the unsent bytes again in vain."""
        error = self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if error:
            raise OSError(error, os.strerror(error))

    async def _wait[T](self, wait: Callable[[T], Awaitable[None]], what: T) -> None:
        self._stalls.begin(self)
        try:
            await wait(what)
        finally:
            self._stalls.end(self)

    def give_back(self) -> int:
        """Release lent bytes, because the client has stalled. Returns roughly how much memory stays in use."""
        # Call `take_back` only once, although the client may stall again while `own` is sent.
        take_back, self._take_back = self._take_back, None
        if take_back is None:
            return self._own_bytes + (0 if self._returned else self._lent_bytes)
        self._returned = True
        if self._part is not None:
            self._part.release()  # already encrypted; any later use fails instead of sending another client's bytes
        return self._own_bytes + take_back(self._lent_bytes)

    def drop(self) -> None:
        """Reset the connection; a send in progress raises ClientGone."""
        try:
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
            self._socket.shutdown(socket.SHUT_RDWR)
        except OSError:
            return  # already closed
