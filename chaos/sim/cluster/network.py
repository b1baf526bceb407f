"""The simulated network: connections that delay, hold back and drop frames, and break, as TCP does below the product's
channels.

The rules follow `cluster.rpc.client` and `cluster.rpc.send_queue`:
* A host connects to each member that it sends to. The frames of one connection arrive in order. A frame in the middle
  may be dropped, as happens when a send queue is full.
* When a connection breaks, its first frames in flight may still arrive, even after frames of the next connection; the
  rest are lost. A channel never retransmits a frame, so the only duplicates that the product really sees are a client's
  own retries. As an additional fault, the last frames of a broken connection between members may arrive twice. A
  client's frames are never duplicated: the client may have been told that its command did not happen because no leader
  accepted it, and no member could prevent a later duplicate from making that false.
* A closed link holds frames back, like a sender that retransmits its TCP segments, until the link opens or the
  connection breaks. One direction may be closed on its own. A new connection needs both directions.
* A frame that was sent to one process never reaches the next process on that host, which resets the connection instead.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from itertools import permutations
from typing import Protocol

from chaos.sim.cluster.world import World

FIRST_CLIENT = 100
"""The lowest host number of a client. Hosts with lower numbers are members."""

FRAMES_MAX = 400
"""The maximum number of frames in flight in one direction; additional frames are dropped. It models
`rpc_send_queue_bytes_max`."""

FIRST_RETRY_S, RETRY_S_MAX = 0.05, 1.0
"""The first and the longest delay between connection attempts, as in `cluster.rpc.client`."""

DUPLICATED_FRAMES_MAX = 8
"""The number of most recently delivered frames of a broken connection that may arrive twice."""

DETECTION_S = 4.0
"""Mean time until a host detects a dead connection and closes it, through keepalives or a stalled send queue."""

STALE_FRAME_DELAY_S = 0.4
"""Mean delay of the frames that still arrive after their connection broke. It is about one election timeout."""


class Host(Protocol):
    """An endpoint of simulated connections.

    `pid` is the process that accepts connections, or 0 if there is none. `last_pid` is the most recently started
    process.
    """

    @property
    def host(self) -> int: ...
    @property
    def pid(self) -> int: ...
    @property
    def last_pid(self) -> int: ...


class Link:
    """The one-way network path from one host to another, with its latency, loss rate and bandwidth."""

    def __init__(self) -> None:
        self.streams: list[Stream] = []
        self.reset()

    def reset(self) -> None:
        """Restore the link to its default state: open, fast and lossless."""
        self.delay_s, self.jitter_s, self.loss, self.bytes_per_s = 0.0003, 0.0005, 0.0, 1e9
        self.closed = False


@dataclass(slots=True, eq=False)
class _Frame:
    size: int
    deliver: Callable[..., None]
    arguments: tuple[object, ...]
    lost: bool = False
    scheduled: bool = False


@dataclass(slots=True, eq=False)
class Stream:
    """One direction of one connection. `pid` is the receiving process."""

    channel: Channel
    link: Link
    pid: int
    in_flight: deque[_Frame] = field(default_factory=deque)
    arrived: deque[_Frame] = field(default_factory=lambda: deque(maxlen=DUPLICATED_FRAMES_MAX))
    last_arrival: float = 0.0
    broken: bool = False


@dataclass(slots=True, eq=False)
class Channel:
    """A connection to a member that is reestablished whenever it breaks.

    `on_change` is called with True when the channel connects and with False when it breaks. `links` has the two
    directions. `outgoing` and `incoming` are None while the channel is disconnected.
    """

    sender: Host
    to: Host
    links: tuple[Link, Link]
    on_change: Callable[[bool], None]
    outgoing: Stream | None = None
    incoming: Stream | None = None
    dials: int = 0


class Network:
    """The simulated network, with all its channels and links. `links` is keyed by (sender, receiver)."""

    def __init__(self, world: World, count: Callable[[str], None]) -> None:
        self.world = world
        self.channels: list[Channel] = []
        self.links: defaultdict[tuple[int, int], Link] = defaultdict(Link)
        self.duplicate_probability = 0.0
        """Probability that a frame of a broken connection arrives twice."""
        self._count = count

    # ---- connections

    def open_channel(self, sender: Host, to: Host, on_change: Callable[[bool], None]) -> Channel:
        """Open a channel from `sender` to `to`, and start connecting."""
        links = self.links[sender.host, to.host], self.links[to.host, sender.host]
        channel = Channel(sender, to, links, on_change)
        self.channels.append(channel)
        self._dial(channel, 0, FIRST_RETRY_S)
        return channel

    def close_channel(self, channel: Channel) -> None:
        """Permanently close a channel whose process has exited."""
        self._drop_connection(channel)
        channel.dials = -1
        self.channels.remove(channel)

    def on_process_exit(self, host: Host, *, immediately: bool) -> None:
        """Break the connections to a host whose process has exited.

        With `immediately`, the host's kernel resets them immediately. Otherwise the peers detect the broken connections
        later.
        """
        for channel in self.channels:
            if channel.to is host and channel.outgoing is not None:
                after = self.world.random_delay(0.001 if immediately else DETECTION_S)
                self.world.schedule(after, self._reset_connection, channel, channel.outgoing)

    def _reset_connection(self, channel: Channel, stream: Stream) -> None:
        if channel.outgoing is stream:
            self.break_connection(channel, "the remote process has exited")

    def break_connection(self, channel: Channel, why: str) -> None:
        """Break the channel's connection if it has one, and schedule a reconnect."""
        if channel.outgoing is None:
            return
        self.world.trace(
            _host_name(channel.sender.host), "loses its connection to {}: {}", _host_name(channel.to.host), why
        )
        self._drop_connection(channel)
        channel.dials += 1
        channel.on_change(False)
        self.world.schedule(FIRST_RETRY_S, self._dial, channel, channel.dials, 2 * FIRST_RETRY_S)

    def _dial(self, channel: Channel, dials: int, delay_s: float) -> None:
        if channel.dials != dials or channel.outgoing is not None:
            return
        outgoing, incoming = channel.links
        if outgoing.closed or incoming.closed or not channel.to.pid or not channel.sender.pid:
            self.world.schedule(delay_s, self._dial, channel, dials, min(2 * delay_s, RETRY_S_MAX))
            return
        channel.outgoing = Stream(channel, outgoing, channel.to.pid)
        channel.incoming = Stream(channel, incoming, channel.sender.pid)
        outgoing.streams.append(channel.outgoing)
        incoming.streams.append(channel.incoming)
        channel.on_change(True)

    def _drop_connection(self, channel: Channel) -> None:
        """Drop the channel's connection. The first frames in flight may still arrive, possibly late or twice; the
        others are lost."""
        random = self.world.random
        for stream in (channel.outgoing, channel.incoming):
            if stream is None:
                continue
            stream.broken = True
            stream.link.streams.remove(stream)
            kept = random.randint(0, len(stream.in_flight)) if self.world.chance(0.5) else 0
            late = self.world.random_delay(STALE_FRAME_DELAY_S) if self.world.chance(0.5) else 0.0
            for position, frame in enumerate(stream.in_flight):
                if position >= kept or not frame.scheduled:
                    frame.lost = True
                    continue
                if late:
                    frame.lost = True
                    self.world.schedule(late, self._deliver_frame, stream, frame)
            for frame in (*stream.arrived, *stream.in_flight):
                if (
                    channel.sender.host < FIRST_CLIENT
                    and self.duplicate_probability
                    and self.world.chance(self.duplicate_probability)
                ):
                    self._count("frames delivered twice")
                    self.world.schedule(
                        self.world.random_delay(2 * STALE_FRAME_DELAY_S), self._deliver_frame, stream, frame
                    )
            stream.in_flight.clear()
        channel.outgoing = channel.incoming = None

    def _deliver_frame(self, stream: Stream, frame: _Frame) -> None:
        frame.deliver(stream.pid, *frame.arguments)

    # ---- frames

    def send(self, stream: Stream | None, size: int, deliver: Callable[..., None], *arguments: object) -> bool:
        """Send a frame, and return False if it was dropped. `deliver(pid, *arguments)` is called when the frame
        arrives."""
        if stream is None or stream.broken:
            return False
        link = stream.link
        if len(stream.in_flight) >= FRAMES_MAX or (link.loss and self.world.chance(link.loss)):
            self._count("frames dropped")
            return False
        frame = _Frame(size, deliver, arguments)
        stream.in_flight.append(frame)
        if not link.closed:
            self._schedule_frame_arrival(stream, frame)
        return True

    def _schedule_frame_arrival(self, stream: Stream, frame: _Frame) -> None:
        link, world = stream.link, self.world
        frame.scheduled = True
        begin = max(world.now, stream.last_arrival - link.delay_s)
        stream.last_arrival = max(
            stream.last_arrival,
            begin + link.delay_s + link.jitter_s * world.random.random() + frame.size / link.bytes_per_s,
        )
        world.schedule(stream.last_arrival - world.now, self._on_frame_arrival, stream, frame)

    def _on_frame_arrival(self, stream: Stream, frame: _Frame) -> None:
        if frame.lost:
            return
        if not stream.broken:
            assert stream.in_flight[0] is frame, "the frames of a connection must arrive in order"
            stream.in_flight.popleft()
            stream.arrived.append(frame)
        channel = stream.channel
        if stream is channel.outgoing and channel.to.pid and stream.pid != channel.to.last_pid:
            self.break_connection(channel, "the remote process has restarted")
            return
        self._deliver_frame(stream, frame)

    # ---- faults

    def set_latency_between_hosts(self, hosts: Iterable[int], delay_s: float, jitter_s: float) -> None:
        """Set the latency between these hosts."""
        for sender, to in permutations(hosts, 2):
            link = self.links[sender, to]
            link.delay_s, link.jitter_s = delay_s, jitter_s

    def close(self, sender: int, to: int, *, immediately: bool) -> None:
        """Block traffic in one direction, and break the connections that use it.

        They break immediately with `immediately`, and otherwise when their endpoints detect the outage.
        """
        link = self.links[sender, to]
        if link.closed:
            return
        link.closed = True
        self.world.schedule(
            0.0 if immediately else self.world.random_delay(DETECTION_S), self._detect_closed_link, link
        )

    def hold_frames(self, sender: int, to: int) -> None:
        """Hold back the frames in one direction, without breaking connections."""
        self.links[sender, to].closed = True

    def _detect_closed_link(self, link: Link) -> None:
        if link.closed:
            for channel in [channel for channel in self.channels if link in channel.links]:
                self.break_connection(channel, "the link is blocked")

    def undo_network_faults(self) -> None:
        """Undo all network faults: open all links and make them fast, also for the frames in flight."""
        self.duplicate_probability = 0.0
        self.open_all_links()
        for link in self.links.values():
            link.reset()
            for stream in link.streams:
                stream.last_arrival = self.world.now
                late, stream.in_flight = stream.in_flight, deque()
                for frame in late:
                    frame.lost = True
                    self.send(stream, frame.size, frame.deliver, *frame.arguments)

    def open_all_links(self) -> None:
        """Open all links."""
        for sender, to in self.links:
            self.open(sender, to)

    def open(self, sender: int, to: int) -> None:
        """Unblock one direction, and deliver the frames that were held back, in order."""
        link = self.links[sender, to]
        if not link.closed:
            return
        link.closed = False
        for stream in link.streams:
            for frame in stream.in_flight:
                if not frame.scheduled:
                    self._schedule_frame_arrival(stream, frame)


def _host_name(host: int) -> str:
    return f"S{host}" if host < FIRST_CLIENT else f"C{host - FIRST_CLIENT}"
