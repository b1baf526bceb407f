"""The send queue of a connection: all frames that are queued between two sends leave in one.

Rules: the queue is bounded in bytes; a frame can be revoked until a send takes it, so a caller knows for certain that
its request was not sent; if the peer accepts no bytes for `stall_s`, the connection is broken.
"""

import trio

from cluster.rpc.streams import Connection

_BATCH_BYTES = 1024 * 1024
"""Most that one send joins: what it has taken can no longer be revoked."""


class SendQueue:
    """The queue, and `run`, the task that writes it to the connection. `put` never waits."""

    def __init__(self, connection: Connection, bytes_max: int, stall_s: float) -> None:
        self.bytes = 0
        """Bytes queued or in a send that has not finished."""
        self.bytes_max = bytes_max
        self._connection = connection
        self._stall_s = stall_s
        self._queued: dict[int, bytes] = {}
        self._tickets = 0
        self._rest: memoryview | None = None
        self._writer = trio.lowlevel.ParkingLot()
        self.broken: trio.BrokenResourceError | None = None
        """Why the connection can no longer be used."""
        self._space_freed = trio.lowlevel.ParkingLot()
        self._token = trio.lowlevel.current_trio_token()

    def put(self, frame: bytes) -> int:
        """Queue a frame; the caller then calls `flush` or `wake`. Returns a ticket for `withdraw`."""
        self._tickets = ticket = self._tickets + 1
        self._queued[ticket] = frame
        self.bytes += len(frame)
        return ticket

    def send(self, frame: bytes) -> None:
        """As `put` and `flush`, in less time if the queue is empty. Never raises."""
        if self.bytes or self.broken is not None:
            self.put(frame)
            self.flush()
            return
        sent = 0
        try:
            sent = self._connection.send_nowait(frame)
        except trio.BrokenResourceError as error:
            self.broken = error
        self._keep_rest(frame, sent)

    def maybe_send_file(self, frame: bytes, fd: int) -> bool:
        """Send a frame together with an open file, after all queued frames. Returns False, and sends neither, if the
        kernel cannot take a part of the frame at once. Never raises."""
        self.flush()
        try:
            sent = 0 if self.bytes or self.broken is not None else self._connection.send_file_nowait(fd, frame)
        except trio.BrokenResourceError as error:
            sent, self.broken = 0, error
            self.wake()
        if sent:
            self._keep_rest(frame, sent)
        return sent > 0

    def _keep_rest(self, frame: bytes, sent: int) -> None:
        if sent < len(frame):
            self._rest, self.bytes = memoryview(frame)[sent:], len(frame) - sent
        if self.bytes or self._connection.unsent:
            self.wake()

    def withdraw(self, ticket: int) -> bool:
        """Remove a frame from the queue. False: a send has taken it."""
        frame = self._queued.pop(ticket, None)
        if frame is None:
            return False
        self.bytes -= len(frame)
        return True

    def full(self, size: int) -> bool:
        """Whether `size` more bytes would exceed the bound. An empty queue takes any frame."""
        return self.bytes + size > self.bytes_max and self.bytes > 0

    def flush(self) -> None:
        """Send now what can be sent without waiting; the writer task sends the rest. Never raises."""
        if not self._send_nowait():
            self.wake()

    @property
    def is_empty(self) -> bool:
        """Whether the kernel has taken all frames."""
        return not self.bytes and not self._connection.unsent and not self._space_freed

    def send_if_empty(self, frame: bytes) -> None:
        """Send a frame unless others wait. Another thread may call this while it keeps the event loop blocked."""
        if self.is_empty:
            self.put(frame)
            if not self._send_nowait():
                self._token.run_sync_soon(self.wake)

    def _send_nowait(self) -> bool:
        """Send one batch unless a send is in progress. True: nothing is left for the writer task."""
        if self._rest is None and self._queued and self.broken is None:
            rest = self._take()
            try:
                self._sent(rest, self._connection.send_nowait(rest))
            except trio.BrokenResourceError as error:
                self.broken = error
        return self._rest is None and not self._queued and not self._connection.unsent and self.broken is None

    def wake(self) -> None:
        """Let the writer task send when it runs next, with all frames queued by then."""
        if self._writer:
            self._writer.unpark()

    async def wait_for_space(self, size: int) -> None:
        """Wait until the queue has space for `size` bytes or the connection is broken. No checkpoint if it has."""
        while self.full(size) and self.broken is None:
            await self._space_freed.park()

    async def run(self) -> None:
        """Write until cancelled. Raises BrokenResourceError when the connection is broken."""
        try:
            while True:
                while self._send_nowait():
                    await self._writer.park()
                if self.broken is not None:
                    raise self.broken
                with trio.move_on_after(self._stall_s) as scope:
                    await self._send()
                if scope.cancelled_caught:
                    raise trio.BrokenResourceError(f"the peer accepted no bytes for {self._stall_s} s")
        except trio.BrokenResourceError as error:
            self.broken = error
            raise
        finally:
            self._space_freed.unpark_all()

    async def _send(self) -> None:
        rest = self._rest
        if rest is None and self._queued:
            rest = self._take()
        if rest is None:
            await self._connection.drain()
        else:
            self._sent(rest, await self._connection.send_some(rest))

    def _take(self) -> memoryview:
        """The next batch, which counts as sent from now on."""
        queued = self._queued
        if self.bytes <= _BATCH_BYTES:
            batch = b"".join(queued.values())  # without a copy if there is only one
            queued.clear()
        else:
            frames, size = [], 0
            while queued and size < _BATCH_BYTES:
                frame = queued.pop(next(iter(queued)))
                frames.append(frame)
                size += len(frame)
            batch = b"".join(frames)
        self._rest = memoryview(batch)
        return self._rest

    def _sent(self, rest: memoryview, size: int) -> None:
        """Account for `size` sent bytes of a batch."""
        self.bytes -= size
        self._rest = rest[size:] if size < len(rest) else None
        if self._space_freed:
            self._space_freed.unpark_all()
