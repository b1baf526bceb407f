"""In-memory connections, and the links between simulated hosts. No byte reaches a real socket.

* Within a host, bytes arrive immediately. Between hosts, they arrive in order, after the delay of their link.
* A link that is cut holds bytes back, as TCP retransmissions do. A connection with keep-alive breaks after
  `SILENCE_S_MAX`.
* A host without power sends nothing, and does not even close its connections. They are reset when the host is back.
"""

import errno
import itertools
import os
import socket
from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Any

from chaos.sim.machine.scheduler import WORLD, Host, Process, Thread

SILENCE_S_MAX = 5
RETRANSMIT_S = 0.2

_FIRST_DESCRIPTOR = 1 << 30  # higher than any real file descriptor


def os_error(code: int) -> OSError:
    return OSError(code, os.strerror(code))


class Network:
    """The simulated hosts, sockets and listeners. `delays_s` has the delay of each slow link by (sender, receiver);
    infinity means that the link is cut."""

    def __init__(self) -> None:
        self.hosts = {WORLD.process.host.address: WORLD.process.host}
        self.delay_s = 0.0002
        self.window_bytes = 1 << 20
        self.delays_s: dict[tuple[Host, Host], float] = {}
        self.ends: dict[int, Endpoint] = {}
        self.listeners: dict[tuple[Host, str | int], list[Endpoint]] = {}
        self.descriptors = itertools.count(_FIRST_DESCRIPTOR)
        self.ports = itertools.cycle(range(32768, 61000))

    def can_deliver(self, sender: Host, receiver: Host) -> bool:
        return sender.is_on and receiver.is_on and self.delays_s.get((sender, receiver)) != inf

    def send_keepalives(self) -> None:
        """Send keep-alive probes on all connections between hosts, and repeat this every second."""
        for end in [*self.ends.values()]:
            if (peer := end.peer) is None or peer.host is end.host or end.is_broken:
                continue
            if self.can_deliver(end.host, peer.host) and self.can_deliver(peer.host, end.host):
                end.silent_s = 0
                if peer.is_broken or peer.booted_at != peer.host.booted_at:
                    end.fail(errno.ECONNRESET)
            else:
                end.silent_s += 1
                if end.silent_s >= SILENCE_S_MAX and end.options.get((socket.SOL_SOCKET, socket.SO_KEEPALIVE)):
                    end.fail(errno.ETIMEDOUT)
        WORLD.call_later(1, self.send_keepalives)


NETWORK = Network()


class Endpoint:
    """A simulated socket or one end of a pipe, at the level of the kernel. None of its methods blocks."""

    def __init__(self, family: int, host: Host) -> None:
        self.family, self.host, self.booted_at = family, host, host.booted_at
        self.name: Any = "" if family == socket.AF_UNIX else ("0.0.0.0", 0)  # noqa: S104 - not a real socket
        self.options: dict[tuple[int, int], Any] = {}
        self.peer: Endpoint | None = None
        self.accept_queue: deque[Endpoint] | None = None  # connections that wait to be accepted; None unless listening
        self.error = self.silent_s = 0
        self.is_broken = self.is_closed = False
        self.waiters: list[Thread] = []
        self.on_change: Callable[[Endpoint], None] | None = None
        self.timeout_s = inf  # timeout of blocking calls
        self._holders: set[Process] = set()
        self._received: deque[tuple[memoryview, Any]] = deque()
        self._unread_bytes = 0  # bytes sent by this end that the peer has not read yet
        self._has_ended = self._is_shut = False
        self._packets: deque[tuple[float, Host, Callable[[], None]]] = deque()

    def open(self) -> int:
        """Open this endpoint in the running process, and return its descriptor."""
        self._descriptor = next(NETWORK.descriptors)
        NETWORK.ends[self._descriptor] = self
        self.share_with_process(WORLD.process)
        return self._descriptor

    def share_with_process(self, process: Process) -> None:
        """Keep the endpoint open until `process` has also closed it."""
        process.cleanups[self] = partial(self.close, process)
        self._holders.add(process)

    def share_with_users_of_endpoint(self, other: Endpoint) -> None:
        """Share this simulated socket or pipe end with all processes that have the endpoint `other` open."""
        for process in other._holders:
            self.share_with_process(process)

    def is_readable(self) -> bool:
        return bool(self._received or self._has_ended or self.accept_queue or self.is_broken)

    def is_writable(self) -> bool:
        return self.is_broken or (self.peer is not None and self._unread_bytes < NETWORK.window_bytes)

    def listen(self) -> None:
        self.accept_queue = deque()
        NETWORK.listeners.setdefault(_listener_key(self.host, self.name), []).append(self)

    def connect(self, host: Host, name: Any) -> None:
        """Start connecting to an address on a host. The endpoint later becomes writable, with either `peer` or `error`
        set."""

        def arrive() -> None:
            other = Endpoint(self.family, host)
            if not (listeners := NETWORK.listeners.get(_listener_key(host, name))):
                other._transmit(self.host, partial(self.fail, errno.ECONNREFUSED))
                return
            listener = WORLD.random.choice(_matching_listeners(name, listeners))
            assert listener.accept_queue is not None
            other.name, other.peer = name, self
            other._transmit(self.host, partial(establish, other))
            listener.accept_queue.append(other)
            listener._notify_waiters()

        def establish(other: Endpoint) -> None:
            self.peer = other
            self._notify_waiters()
            if self.is_closed:
                self._send_reset()

        self._transmit(host, arrive)

    def send(self, data: memoryview, attached: Any = None) -> int:
        """Send as much data as the window allows, and return the number of bytes sent.

        Raises BlockingIOError if the window is full, and OSError if the connection is broken or shut down.
        """
        if self.is_broken or self._is_shut or (peer := self.peer) is None:
            raise os_error(errno.EPIPE)
        if (window_left := NETWORK.window_bytes - self._unread_bytes) <= 0:
            raise BlockingIOError(errno.EAGAIN, "the send window is full")
        if taken := memoryview(bytes(data[:window_left])):
            self._unread_bytes += len(taken)
            self._transmit(peer.host, partial(peer._on_data, taken, attached))
        return len(taken)

    def receive(self, max_bytes: int) -> tuple[bytes, Any]:
        """Return up to `max_bytes` received bytes, and the ancillary data that was attached to the last of them.

        Raises BlockingIOError if no data has arrived, and OSError if the connection has failed.
        """
        received, pieces, attached = self._received, [], None
        if not received:
            if self.error:
                code, self.error = self.error, 0
                raise os_error(code)
            if self._has_ended or self.is_broken:
                return b"", None
            raise BlockingIOError(errno.EAGAIN, "no data has arrived yet")
        while received and max_bytes and attached is None:
            piece, attached = received.popleft()
            if len(piece) > max_bytes:
                received.appendleft((piece[max_bytes:], None))
                piece = piece[:max_bytes]
            pieces.append(piece)
            max_bytes -= len(piece)
        data, peer = b"".join(pieces), self.peer
        assert peer is not None
        peer._unread_bytes -= len(data)
        if peer._unread_bytes + len(data) >= NETWORK.window_bytes:
            peer._notify_waiters()
        return data, attached

    def shutdown_sending(self) -> None:
        """Shut down the sending side, so that the peer reads the end of the stream."""
        if self.peer is not None and not self._is_shut:
            self._is_shut = True
            self._transmit(self.peer.host, self.peer._on_end_of_stream)

    def close(self, process: Process) -> None:
        process.cleanups.pop(self, None)
        self._holders.discard(process)
        if self._holders:
            return
        self.is_closed = True
        del NETWORK.ends[self._descriptor]
        if self.accept_queue is not None:
            NETWORK.listeners[_listener_key(self.host, self.name)].remove(self)
            for waiting in self.accept_queue:
                waiting._send_reset()
        elif self._received:
            self._send_reset()
        else:
            self.shutdown_sending()

    def fail(self, code: int) -> None:
        if not self.is_broken:
            self.is_broken, self.error = True, 0 if self._has_ended else code
            self._notify_waiters()

    def _send_reset(self) -> None:
        if self.peer is not None:
            self._transmit(self.peer.host, partial(self.peer.fail, errno.ECONNRESET))

    def _on_end_of_stream(self) -> None:
        self._has_ended = True
        self.is_broken |= self.family == socket.AF_UNIX and self.peer is not None and self.peer.is_closed
        self._notify_waiters()

    def _on_data(self, data: memoryview, attached: Any) -> None:
        if self.is_closed or self.is_broken:
            self._send_reset()
        else:
            self._received.append((data, attached))
            self._notify_waiters()

    def _notify_waiters(self) -> None:
        if self.waiters:
            WORLD.wake_all(self.waiters)
        if self.on_change is not None:
            self.on_change(self)

    def _transmit(self, host: Host, arrive: Callable[[], None]) -> None:
        if host is self.host:
            arrive()
            return
        delay_s = NETWORK.delays_s.get((self.host, host), inf)
        delay_s = (NETWORK.delay_s if delay_s == inf else delay_s) * (0.5 + WORLD.random.random())
        if not self._packets:
            WORLD.call_later(delay_s, self._deliver_next_packet)
        self._packets.append((WORLD.now + delay_s, host, arrive))

    def _deliver_next_packet(self) -> None:
        _, host, arrive = self._packets[0]
        if self.booted_at != self.host.booted_at:
            self._packets.clear()
        elif NETWORK.can_deliver(self.host, host):
            arrive()
            self._packets.popleft()
            if self._packets:
                WORLD.call_later(self._packets[0][0] - WORLD.now, self._deliver_next_packet)
        elif self.is_broken or (self.is_closed and self.peer is None):
            self._packets.clear()
        else:
            WORLD.call_later(RETRANSMIT_S, self._deliver_next_packet)


def open_endpoint_pair(flags: int = 0) -> tuple[int, int]:
    """Return the descriptors of two connected endpoints, like `os.pipe2`."""
    one, other = Endpoint(socket.AF_UNIX, WORLD.process.host), Endpoint(socket.AF_UNIX, WORLD.process.host)
    one.peer, other.peer = other, one
    one.timeout_s = other.timeout_s = 0 if flags & os.O_NONBLOCK else inf
    return one.open(), other.open()


def _listener_key(host: Host, name: Any) -> tuple[Host, str | int]:
    return host, name if isinstance(name, str) else name[1]


def _matching_listeners(name: Any, listeners: list[Endpoint]) -> list[Endpoint]:
    """Return the listeners on a port that best match an address: those bound to that address, else those bound to all
    addresses, else all."""
    exact, everywhere = ([one for one in listeners if one.name[0] == wanted] for wanted in (name[0], "0.0.0.0"))  # noqa: S104
    return exact or everywhere or listeners
