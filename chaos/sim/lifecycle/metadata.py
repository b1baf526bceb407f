"""The metadata of the lifecycle simulator. It runs the product's clocks on top of a wall clock that faults set to a
wrong time."""

import math
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack

import msgspec
import trio

from chaos.sim.chunks.clock import VirtualClock
from chaos.sim.chunks.metadata import SimulatedMetadata
from chaos.sim.chunks.world import World
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.cluster.world import EPOCH_MS
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.envelope import Batch
from metaraft.protocol.results import Result
from metaraft.server.state_clock import StateClock

TEN_YEARS_MS = 3653 * 86_400_000

_decode_result: msgspec.msgpack.Decoder[Result] = msgspec.msgpack.Decoder(Result)


class SkewedClockWorld(World):
    """A simulation in which the leader's wall clock is `ahead_ms` ahead of the true time."""

    def __init__(self, seed: int, transcript: Transcript, clock: VirtualClock) -> None:
        super().__init__(seed, transcript, clock)
        self.ahead_ms = 0
        self.leader = StateClock()
        self.leader.start_leading(0, clock.current_time(), self.wall_ms)

    @property
    def true_ms(self) -> int:
        """The true time in milliseconds since the Unix epoch. Only the simulator uses it; the product sees the leader's
        clock."""
        return EPOCH_MS + math.ceil(self.clock.current_time() * 1000)

    @property
    def wall_ms(self) -> int:
        """The leader's wall clock."""
        return self.true_ms + self.ahead_ms

    @property
    def now_ms(self) -> int:
        """The time of the metadata state machine, as the leader would stamp it on a command now."""
        return self.leader.advance_state_time_ms(trio.current_time(), self.wall_ms)

    def restart_members(self) -> None:
        """Simulate a restart of all members, after which the leader derives the time only from its log and its wall
        clock."""
        floor_ms, self.leader = self.now_ms, StateClock()
        self.leader.start_leading(floor_ms, trio.current_time(), self.wall_ms)


class SkewedClockMetadata(SimulatedMetadata):
    """The simulated metadata with the leader's clock. Each of the `watchers` wraps the application of every command in
    a context manager."""

    def __init__(self, world: SkewedClockWorld) -> None:
        super().__init__(world, lambda _keys, _command: None)
        self._clocked = world
        self.watchers: list[Callable[[AnyCommand], AbstractContextManager[None]]] = []

    def apply(self, command: AnyCommand, envelope: bytes) -> Result:
        """Apply one command, which is encoded in `envelope`."""
        world = self._clocked
        batch = Batch(
            world.now_ms, (msgspec.Raw(envelope),), world.leader.take_reading(trio.current_time(), world.wall_ms)
        )
        with ExitStack() as stack:
            for watch in self.watchers:
                stack.enter_context(watch(command))
            [result] = self._machine.apply(msgspec.msgpack.encode(batch))
            self._machine.flush()
        return _decode_result.decode(result)
