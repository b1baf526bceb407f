"""The send queue of a connection. All frames that are queued between two sends go out in one batch.

The queue is limited in bytes. A frame can be removed until a send picks it up, so a caller can be certain that its
request was not sent. If the peer accepts no bytes for `stall_s`, the connection counts as broken.

A frame may **linger** in the queue while other tasks of this process are busy, because they are likely to add frames.
"""

from math import inf

import trio

from cluster.rpc.streams import Connection

_BATCH_BYTES = 1024 * 1024
"""The maximum size of one send batch. It is limited because frames in a batch cannot be cancelled."""

LINGER_FRAMES_MAX = 6
"""The number of frames that ends their lingering. Larger batches leave this process idle during the peer's sync."""

LINGER_S_MAX = 0.008

_IDLE_PASSES = 3  # a request that has just arrived needs two passes of the event loop before it runs
_IDLE_PASS_FACTOR = 3  # a pass of the event loop is idle if it takes at most this many times as long as the fastest

_lingering: set[SendQueue] = set()  # their writer tasks run in each pass, even if the event loop is idle


class SendQueue:
    """A connection's queue of outgoing frames. `put` never waits, and the `run` task writes to the connection."""

    def __init__(self, connection: Connection, bytes_max: int, stall_s: float) -> None:
        self.bytes = 0
        """The number of bytes that are queued or in an unfinished send."""
        self.bytes_max = bytes_max
        self._connection = connection
        self._stall_s = stall_s
        self._queued: dict[int, bytes] = {}
        self._tickets = 0
        self._rest: memoryview | None = None
        self._writer = trio.lowlevel.ParkingLot()
        self._is_writer_parked = False
        self._may_linger = False
        self._fastest_pass_s = inf
        self.broken: trio.BrokenResourceError | None = None
        """The error that broke the connection, or None while the connection is usable."""
        self._space_freed = trio.lowlevel.ParkingLot()
        self._token = trio.lowlevel.current_trio_token()

    def put(self, frame: bytes) -> int:
        """Queue a frame; the caller then calls `flush` or `wake_writer`. Returns a number (ticket) by which `remove`
        can find the frame."""
        self._tickets = ticket = self._tickets + 1
        self._queued[ticket] = frame
        self.bytes += len(frame)
        return ticket

    def send(self, frame: bytes) -> None:
        """Queue a frame and flush, with a fast path for an empty queue. Never raises."""
        if self.bytes or self.broken is not None:
            self.put(frame)
            self.flush()
            return
        sent = 0
        try:
            sent = self._connection.send_nowait(frame)
        except trio.BrokenResourceError as error:
            self.broken = error
        self._keep_unsent_part(frame, sent)

    def try_send_with_descriptor(self, frame: bytes, fd: int) -> bool:
        """Send a frame together with an open file descriptor, after all queued frames. Never raises.

        Returns False, and sends neither, if the kernel cannot accept any part of the frame immediately.
        """
        self.flush()
        try:
            sent = 0 if self.bytes or self.broken is not None else self._connection.send_file_nowait(fd, frame)
        except trio.BrokenResourceError as error:
            sent, self.broken = 0, error
            self.wake_writer()
        if sent:
            self._keep_unsent_part(frame, sent)
        return sent > 0

    def _keep_unsent_part(self, frame: bytes, sent: int) -> None:
        if sent < len(frame):
            self._rest, self.bytes = memoryview(frame)[sent:], len(frame) - sent
        if self.bytes or self._connection.unsent:
            self.wake_writer()

    def remove(self, ticket: int) -> bool:
        """Remove a frame from the queue by its ticket. Returns False if the frame is already being sent."""
        frame = self._queued.pop(ticket, None)
        if frame is None:
            return False
        self.bytes -= len(frame)
        return True

    def would_overflow(self, size: int) -> bool:
        """Return whether `size` more bytes would exceed the queue's limit. An empty queue accepts any frame."""
        return self.bytes + size > self.bytes_max and self.bytes > 0

    def flush(self) -> None:
        """Send now what can be sent without waiting; the writer task sends the rest. Never raises."""
        if not self._send_nowait():
            self.wake_writer()

    @property
    def is_empty(self) -> bool:
        """Whether all frames have been handed to the kernel."""
        return not self.bytes and not self._connection.unsent and not self._space_freed

    def send_if_queue_empty(self, frame: bytes) -> None:
        """Send a frame only if the queue is empty. Another thread may call this while it keeps the event loop
        blocked."""
        if self.is_empty:
            self.put(frame)
            if not self._send_nowait():
                self._token.run_sync_soon(self.wake_writer)

    def _send_nowait(self) -> bool:
        """Send one batch unless a send is in progress. Return whether nothing is left for the writer task."""
        if self._rest is None and self._queued and self.broken is None:
            rest = self._take_batch()
            try:
                self._record_bytes_sent(rest, self._connection.send_nowait(rest))
            except trio.BrokenResourceError as error:
                self.broken = error
        return self._rest is None and not self._queued and not self._connection.unsent and self.broken is None

    def wake_writer(self, *, may_linger: bool = False) -> None:
        """Wake the writer task, which then sends all frames that are queued by the time it runs.

        With `may_linger`, it first waits for more frames, unless another caller needs it sooner.
        """
        if self._is_writer_parked:
            self._is_writer_parked, self._may_linger = False, may_linger
            self._writer.unpark()
        elif not may_linger:
            self._may_linger = False

    async def wait_for_space(self, size: int) -> None:
        """Wait until the queue has space for `size` bytes or the connection breaks. Not a checkpoint if there is
        space."""
        while self.would_overflow(size) and self.broken is None:
            await self._space_freed.park()

    async def run(self) -> None:
        """Write until cancelled. Raises BrokenResourceError when the connection is broken."""
        try:
            while True:
                while self._send_nowait():
                    self._is_writer_parked = True
                    await self._writer.park()
                    if self._may_linger:
                        await self._linger()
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

    async def _linger(self) -> None:
        """Let the other tasks run until the event loop is idle, or a limit is reached.

        The duration of a pass shows whether a task has run. Trio's own statistics would visit each open socket.
        """
        idle_passes, now = 0, trio.current_time()
        until = now + LINGER_S_MAX
        _lingering.add(self)
        while (
            self._may_linger
            and 0 < len(self._queued) < LINGER_FRAMES_MAX
            and idle_passes < _IDLE_PASSES
            and now < until
        ):
            await trio.lowlevel.cancel_shielded_checkpoint()
            before, now = now, trio.current_time()
            self._fastest_pass_s = min(1.01 * self._fastest_pass_s, now - before)  # follows a CPU that slows down
            is_idle = now - before <= _IDLE_PASS_FACTOR * len(_lingering) * self._fastest_pass_s
            idle_passes = idle_passes + 1 if is_idle else 0
        _lingering.discard(self)

    async def _send(self) -> None:
        rest = self._rest
        if rest is None and self._queued:
            rest = self._take_batch()
        if rest is None:
            await self._connection.drain()
        else:
            self._record_bytes_sent(rest, await self._connection.send_some(rest))

    def _take_batch(self) -> memoryview:
        """Remove the next batch of frames from the queue and return it. Its frames count as sent from now on."""
        queued = self._queued
        if self.bytes <= _BATCH_BYTES:
            batch = b"".join(queued.values())  # join does not copy a single frame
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

    def _record_bytes_sent(self, rest: memoryview, size: int) -> None:
        """Update the queue after `size` bytes of a batch were sent."""
        self.bytes -= size
        self._rest = rest[size:] if size < len(rest) else None
        if self._space_freed:
            self._space_freed.unpark_all()
