"""Sends responses to clients of any speed, and releases borrowed buffers while a client is not reading.

The kernel distinguishes a dead peer from a paused peer. A paused peer answers window probes. A dead peer is dropped
after `tcp_retries2` unanswered probes, which take at most half an hour (tcp(7)). TCP_USER_TIMEOUT would drop both
kinds, because Linux also counts the time in which the receive window is closed. TCP keep-alive does not help, because
its probes are not sent while unsent data is waiting.
"""

import os
import socket
from collections.abc import Callable

import trio

from api.runtime.http.messages import Buffer
from api.runtime.server.connection_limits import ClientGone, StalledClientTracker, Stream

_EMPTY_VIEW = memoryview(b"")

type TakeBack = Callable[[int], int]
"""A callback that takes back unsent bytes from a stalled send. It receives their number, and returns how many bytes of
memory stay in use."""


class Sender:
    """The sending side of one connection. Only one task may send at a time."""

    def __init__(self, stream: Stream, stalls: StalledClientTracker) -> None:
        self._stream = stream
        self._stalls = stalls
        self._own_bytes = 0  # the number of unsent bytes of the `own` argument of `send`
        self._lent = _EMPTY_VIEW  # the unsent part of the borrowed buffer; no other view of it may outlive a stall
        self._take_back: TakeBack | None = None
        self._returned_bytes = 0
        self.address = ""

    async def send(self, own: Buffer, lent: Buffer = b"", take_back: TakeBack | None = None) -> int:
        """Send `own`, followed by `lent`, which is borrowed from a shared buffer pool.

        If the client stalls, `take_back` is called with the number of unsent bytes of `lent`, and those bytes are not
        used afterwards. Returns that number when the client resumes reading, or 0 if everything was sent. Raises
        ClientGone if the client has disconnected.
        """
        stream = self._stream
        try:
            sent = stream.send_nowait(own, lent) if lent else stream.send_nowait(own)
            if sent == len(own) + len(lent) and not stream.unsent:  # usually everything fits in the socket's buffer
                return 0
            self._take_back, self._returned_bytes = take_back, 0
            own, self._lent = memoryview(own), memoryview(lent)
            while True:
                own, self._lent = own[sent:], self._lent[max(0, sent - len(own)) :]
                self._own_bytes = len(own)
                if not (own or self._lent or stream.unsent):
                    return self._returned_bytes
                await self._wait_until_socket_writable()
                if self._returned_bytes:
                    self._check_client_connected()
                sent = stream.send_nowait(own, self._lent)
        except (trio.BrokenResourceError, OSError) as error:
            raise ClientGone(f"the client has disconnected: {str(error) or type(error).__name__}") from error
        finally:
            self._take_back, self._lent = None, _EMPTY_VIEW

    def _check_client_connected(self) -> None:
        """Check that the client is still connected, so that a download does not refetch the unsent bytes for nothing.

        Raises OSError if the socket has a pending error.
        """
        error = self._stream.socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if error:
            raise OSError(error, os.strerror(error))

    async def _wait_until_socket_writable(self) -> None:
        self._stalls.begin_wait_for_client(self)
        try:
            await self._stream.wait_writable()
        finally:
            self._stalls.end_wait_for_client(self)

    def release_buffers(self) -> int:
        """Release the borrowed buffer because the client has stalled. Return the approximate number of bytes of memory
        that stay in use."""
        # Call `take_back` only once, although the client may stall again while `own` is sent.
        take_back, self._take_back = self._take_back, None
        if take_back is None:
            return self._own_bytes + len(self._lent)
        self._returned_bytes, self._lent = len(self._lent), _EMPTY_VIEW
        return self._own_bytes + take_back(self._returned_bytes)

    def reset_connection(self) -> None:
        """Reset the connection; a send in progress raises ClientGone."""
        self._stream.reset()
