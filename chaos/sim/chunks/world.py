"""The state that all parts of a chunk simulation share: random source, transcript, configuration, and delayed messages.

Trio's clock is virtual: it jumps to the next deadline as soon as no task can run. The product's timings are shortened
in proportion, so that a few virtual minutes cover many rounds of garbage collection. No guarantee depends on the
timings.
"""

import math
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from random import Random

import trio

from chaos.sim.chunks.clock import VirtualClock
from chaos.sim.chunks.contents import Stripes
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.cluster.world import EPOCH_MS
from cluster.config import ChunkdConfig, Config
from cluster.errors import TrilithError
from cluster.limits import MIB, Limits, Timings

TIMINGS = Timings(
    request_deadline_s=2.0,
    metadata_deadline_s=1.5,
    reconnect_s=2.0,
    renew_s=2.0,
    horizon_s=12.0,
    horizon_full_s=6.0,
    upload_abandoned_s=15.0,
    absent_after_s=15.0,
    memory_wait_s=1.0,
)
"""The timings of the simulated cluster. Defaults of minutes or more are shortened to about a hundredth."""

LIMITS = Limits(transfer_memory_bytes_max=16 * MIB, repair_bytes_per_s=MIB)


def node_config(number: int, disk_id: bytes, zone: str) -> ChunkdConfig:
    """Return the configuration of a simulated chunk daemon."""
    name = f"node{number}"
    return ChunkdConfig(
        name=name, disk_id=disk_id.hex(), listen=f"tcp:127.0.0.1:{20_000 + number}", directory=name, zone=zone
    )


class World:
    """The state that all parts of a chunk simulation share.

    While `is_faulty` is set, messages are lost, delayed and duplicated. `stripes` is set if the buckets use erasure
    coding.
    """

    def __init__(self, seed: int, transcript: Transcript, clock: VirtualClock, stripes: Stripes | None = None) -> None:
        self.seed = seed
        self.stripes = stripes
        self.clock = clock
        self.random = Random(seed)
        self.transcript = transcript
        self.counts: Counter[str] = Counter()
        self.config = Config(format=1, cluster_id="simulated", timings=TIMINGS, limits=LIMITS)
        self.operations_left = 0
        """The number of client operations that have yet to start in this simulation run."""
        self.is_faulty = False
        self.late_messages = 0
        """The number of messages in flight whose senders have stopped waiting for a response."""
        self.violation = ""
        """The description of the first invariant violation, which stops the run. Empty if there was none."""
        self._nursery: trio.Nursery

    def start(self, nursery: trio.Nursery) -> None:
        """Set the nursery that delivers delayed messages. The first invariant violation cancels this nursery."""
        self._nursery = nursery

    @property
    def now_ms(self) -> int:
        """The virtual time in milliseconds since the Unix epoch, which is also the time of the metadata state
        machine."""
        return EPOCH_MS + int(trio.current_time() * 1000)

    def try_start_operation(self) -> bool:
        """Count one more client operation as started. Return False if the run has no operations left."""
        if not self.operations_left:
            return False
        self.operations_left -= 1
        self.counts["operations"] += 1
        return True

    def chance(self, probability: float) -> bool:
        """Return True with the given probability."""
        return self.random.random() < probability

    def should_inject_fault(self, probability: float) -> bool:
        """Return True with the given probability while faults are injected, and False at other times."""
        return self.is_faulty and self.random.random() < probability

    def random_message_delay(self) -> float:
        """Return a random message delay in seconds: usually a few milliseconds, and rarely up to half of the garbage
        collection delay `horizon_s`."""
        draw = self.random.random()
        if self.is_faulty and draw < 0.01:
            return self.random.random() * (TIMINGS.horizon_s / 2 if draw < 0.001 else 1.0)
        return 0.001 + 0.02 * draw * draw

    def deliver_message_later(self, at: float, message: Callable[[], object]) -> None:
        """Deliver a message whose sender does not wait for the result."""
        self.late_messages += 1
        self._nursery.start_soon(self._deliver_message, at, message)

    async def _deliver_message(self, at: float, message: Callable[[], object]) -> None:
        await self.clock.sleep_until(at)
        self.late_messages -= 1
        with suppress(TrilithError):
            message()

    def fail(self, invariant: str, what: str) -> None:
        """Record an invariant violation, and stop the run.

        It does not raise an exception, because the product's code might catch it.
        """
        if not self.violation:
            self.violation = f"{invariant}: {what}"
            self.trace("!!", "{}", self.violation)
            self._nursery.cancel_scope.cancel()

    def trace(self, actor: str, text: str, *arguments: object) -> None:
        """Add a line to the transcript."""
        self.transcript.record(self.clock.current_time(), actor, text, arguments)


class Process:
    """A simulated API process or steward, which can be paused, disconnected and killed. While it is paused, its
    messages are delayed."""

    def __init__(self, world: World, name: str) -> None:
        self.name = name
        self.paused_until = -math.inf
        self._cut_off: dict[str, float] = {}  # for each disconnected daemon, the time at which it is reachable again
        self._cuts: Counter[str] = Counter()
        self._world = world
        self._scope = trio.CancelScope()

    def disconnect(self, daemon: str, until: float) -> None:
        """Cut the connection to a daemon."""
        self._cut_off[daemon] = until
        self._cuts[daemon] += 1

    def can_reach_daemon(self, daemon: str) -> bool:
        """Return whether the process can currently connect to the daemon."""
        return self._cut_off.get(daemon, -math.inf) <= trio.current_time()

    def disconnect_count(self, daemon: str) -> int:
        """Return how often the connection to the daemon has been cut."""
        return self._cuts[daemon]

    async def run(self, main: Callable[[Process], Awaitable[None]]) -> None:
        """Run `main`, and restart it each time that the process is killed, until cancelled."""
        while True:
            with trio.CancelScope() as self._scope:
                await main(self)
            self._world.trace(self.name, "process exited")
            await self._world.clock.sleep(5 * self._world.random.random())

    async def wait_until_resumed(self) -> None:
        """Wait until the process is not paused, so that a paused process handles a response late."""
        if self.paused_until > trio.current_time():
            await self._world.clock.sleep_until(self.paused_until)

    def kill(self) -> None:
        """Kill the process by cancelling whatever it is waiting for."""
        self._scope.cancel()
