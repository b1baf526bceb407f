"""A TCP proxy that simulates a faulty network. It can hold, delay, throttle, cut or corrupt data in each direction.

Each proxy sits between one connecting node and one listening node, so that only this link fails. *Held* data waits and
is delivered late. On a *cut* link, connections are reset and new connections are closed immediately. *Damage* corrupts
one piece of the stream, and the proxy reports when the affected connection closes.
"""

import random
import socket
import struct
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Literal

import trio

PIECE_BYTES = 64 * 1024
_PIECES_WAITING = 64  # queue length per direction; a full queue blocks the sender

type CorruptionKind = Literal["flip", "truncate", "duplicate"]

CORRUPTION_KINDS: tuple[CorruptionKind, ...] = ("flip", "truncate", "duplicate")


@dataclass
class InjectedCorruption:
    """Tracks one injected corruption of a stream.

    `done` is set when the corrupt piece has been sent, and `dropped` is set when its connection has closed.
    """

    kind: CorruptionKind
    done: trio.Event = field(default_factory=trio.Event)
    dropped: trio.Event = field(default_factory=trio.Event)


class LinkDirection:
    """The fault settings for one direction of a link. They apply to all connections on that link."""

    def __init__(self, rng: random.Random) -> None:
        self.delay_s = 0.0
        self.bytes_per_s = float("inf")
        self._rng = rng
        self._open = trio.Event()
        self._open.set()
        self._damage: InjectedCorruption | None = None

    @property
    def is_open(self) -> bool:
        """Whether data passes in this direction, however slowly."""
        return self._open.is_set()

    def hold_back_data(self) -> None:
        """Hold back all data in this direction until `heal` is called."""
        if self._open.is_set():
            self._open = trio.Event()

    def heal(self) -> None:
        """Remove all faults, so that data passes immediately and unchanged."""
        self.delay_s, self.bytes_per_s = 0.0, float("inf")
        self._damage = None
        self._open.set()

    def corrupt_next_piece(self, kind: CorruptionKind) -> InjectedCorruption:
        """Corrupt the next piece of data that passes, and return an object that tracks this corruption."""
        self._damage = InjectedCorruption(kind)
        return self._damage

    async def apply_faults_to_data(self, data: bytes, due: float) -> tuple[bytes, InjectedCorruption | None]:
        """Wait until a piece of data may pass, and return the bytes to send.

        If `corrupt_next_piece` was called, the bytes are corrupted, and the object that tracks the corruption is
        returned with them.
        """
        await trio.sleep_until(due)
        await self._open.wait()
        await trio.sleep(len(data) / self.bytes_per_s)
        damaged, self._damage = self._damage, None
        if damaged is None:
            return data, None
        damaged.done.set()
        return _corrupt_bytes(data, damaged.kind, self._rng), damaged


def _corrupt_bytes(data: bytes, kind: CorruptionKind, rng: random.Random) -> bytes:
    match kind:
        case "flip":
            index = rng.randrange(len(data))
            return data[:index] + bytes([data[index] ^ 1 << rng.randrange(8)]) + data[index + 1 :]
        case "truncate":
            return data[: rng.randrange(1, len(data))] if len(data) > 1 else b""
        case "duplicate":
            return data + data


class Proxy:
    """A TCP proxy for one link, which listens on `port` of 127.0.0.1 and forwards to the port `target`."""

    def __init__(self, port: int, target: int, rng: random.Random) -> None:
        self.forward = LinkDirection(rng)
        self.back = LinkDirection(rng)
        self._port = port
        self._target = target
        self._is_cut = False
        self._connections: set[trio.CancelScope] = set()

    async def run(self, *, task_status: trio.TaskStatus[list[trio.SocketListener]] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve connections until cancelled. Reports itself as started once the port is open."""
        await trio.serve_tcp(self._serve, self._port, host="127.0.0.1", task_status=task_status)

    @property
    def is_open(self) -> bool:
        """Whether data passes in both directions."""
        return not self._is_cut and self.forward.is_open and self.back.is_open

    def hold_back_data(self) -> None:
        """Hold back all data in both directions until `heal` is called."""
        self.forward.hold_back_data()
        self.back.hold_back_data()

    def cut(self) -> None:
        """Reset all connections and refuse new ones."""
        self._is_cut = True
        for scope in self._connections:
            scope.cancel()

    def heal(self) -> None:
        """Remove all faults from the link."""
        self._is_cut = False
        self.forward.heal()
        self.back.heal()

    async def _serve(self, client_stream: trio.SocketStream) -> None:
        """Forward one connection until either side closes it or the link is cut."""
        damaged: list[InjectedCorruption] = []
        try:
            with trio.CancelScope() as scope:
                self._connections.add(scope)
                if self._is_cut:
                    scope.cancel()
                await self._connect_and_forward(client_stream, damaged, scope)
        finally:
            self._connections.discard(scope)
            _close_with_reset(client_stream)
            for each in damaged:
                each.dropped.set()

    async def _connect_and_forward(
        self, client_stream: trio.SocketStream, damaged: list[InjectedCorruption], scope: trio.CancelScope
    ) -> None:
        try:
            target_stream = await trio.open_tcp_stream("127.0.0.1", self._target)
        except OSError:  # the target node is not running
            return
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_forward_one_direction, client_stream, target_stream, self.forward, damaged, scope)
                nursery.start_soon(_forward_one_direction, target_stream, client_stream, self.back, damaged, scope)
        finally:
            _close_with_reset(target_stream)


async def _forward_one_direction(
    source: trio.SocketStream,
    sink: trio.SocketStream,
    flow: LinkDirection,
    damaged: list[InjectedCorruption],
    scope: trio.CancelScope,
) -> None:
    """Forward data in one direction of a connection.

    When the source closes, the connection is closed after all earlier data has been delivered.
    """
    into, out_of = trio.open_memory_channel[tuple[float, bytes]](_PIECES_WAITING)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_receive_data_into_queue, source, flow, into)
        with suppress(trio.BrokenResourceError):
            async for due, piece in out_of:
                data, damage = await flow.apply_faults_to_data(piece, due)
                if damage is not None:
                    damaged.append(damage)
                if data:
                    await sink.send_all(data)
        scope.cancel()


async def _receive_data_into_queue(
    source: trio.SocketStream, flow: LinkDirection, into: trio.MemorySendChannel[tuple[float, bytes]]
) -> None:
    async with into:
        with suppress(trio.BrokenResourceError):
            while data := await source.receive_some(PIECE_BYTES):
                await into.send((trio.current_time() + flow.delay_s, bytes(data)))


def _close_with_reset(stream: trio.SocketStream) -> None:
    """Close a socket with a TCP reset, so that the peer sees a failure instead of a normal close (SO_LINGER in
    tcp(7))."""
    stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    stream.socket.close()
