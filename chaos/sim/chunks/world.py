"""What all parts of a simulation share: random source, transcript, configuration, and messages that arrive late.

Trio's clock is virtual: it jumps to the next deadline as soon as no task can run. The product's timings are shortened
in proportion, so that a few virtual minutes have many rounds of garbage collection. No guarantee rests on them.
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
"""About a hundredth of the defaults, where these are minutes or longer."""

LIMITS = Limits(transfer_memory_bytes_max=16 * MIB, repair_bytes_per_s=MIB)


def node_config(number: int, disk_id: bytes, zone: str) -> ChunkdConfig:
    """The configuration of a chunk daemon."""
    name = f"node{number}"
    return ChunkdConfig(
        name=name, disk_id=disk_id.hex(), listen=f"tcp:127.0.0.1:{20_000 + number}", directory=name, zone=zone
    )


class World:
    """`is_faulty`: messages are lost, delayed and repeated. `stripes` is set if the buckets are coded."""

    def __init__(self, seed: int, transcript: Transcript, clock: VirtualClock, stripes: Stripes | None = None) -> None:
        self.seed = seed
        self.stripes = stripes
        self.clock = clock
        self.random = Random(seed)
        self.transcript = transcript
        self.counts: Counter[str] = Counter()
        self.config = Config(format=1, cluster_id="simulated", timings=TIMINGS, limits=LIMITS)
        self.operations = 0
        """Operations that clients have yet to begin."""
        self.is_faulty = False
        self.late = 0
        """Messages on their way whose senders no longer wait."""
        self.broken = ""
        """The first violation of an invariant, which ends the run."""
        self._nursery: trio.Nursery

    def start(self, nursery: trio.Nursery) -> None:
        """Run late messages in this nursery; the first violation cancels it."""
        self._nursery = nursery

    @property
    def now_ms(self) -> int:
        """State time."""
        return EPOCH_MS + int(trio.current_time() * 1000)

    def take_operation(self) -> bool:
        """Begin one more operation, if one is left."""
        if not self.operations:
            return False
        self.operations -= 1
        self.counts["operations"] += 1
        return True

    def chance(self, probability: float) -> bool:
        """True with this probability."""
        return self.random.random() < probability

    def disturbed(self, probability: float) -> bool:
        """True with this probability while there are faults."""
        return self.is_faulty and self.random.random() < probability

    def delay(self) -> float:
        """How long a message takes: some milliseconds, and rarely up to half a horizon."""
        draw = self.random.random()
        if self.is_faulty and draw < 0.01:
            return self.random.random() * (TIMINGS.horizon_s / 2 if draw < 0.001 else 1.0)
        return 0.001 + 0.02 * draw * draw

    def arrive_late(self, at: float, message: Callable[[], object]) -> None:
        """Deliver a message whose sender does not wait for the result."""
        self.late += 1
        self._nursery.start_soon(self._deliver, at, message)

    async def _deliver(self, at: float, message: Callable[[], object]) -> None:
        await self.clock.sleep_until(at)
        self.late -= 1
        with suppress(TrilithError):
            message()

    def fail(self, invariant: str, what: str) -> None:
        """An invariant was violated. This is no exception, because the product handles some."""
        if not self.broken:
            self.broken = f"{invariant}: {what}"
            self.trace("!!", "{}", self.broken)
            self._nursery.cancel_scope.cancel()

    def trace(self, actor: str, text: str, *arguments: object) -> None:
        """Add a line to the transcript."""
        self.transcript.record(self.clock.current_time(), actor, text, arguments)


class Process:
    """One API process or steward, as its peers see it. While it is paused, its messages wait."""

    def __init__(self, world: World, name: str) -> None:
        self.name = name
        self.paused_until = -math.inf
        self._cut_off: dict[str, float] = {}  # daemons that it cannot reach, and until when
        self._cuts: Counter[str] = Counter()
        self._world = world
        self._scope = trio.CancelScope()

    def disconnect(self, daemon: str, until: float) -> None:
        """Cut the connection to a daemon."""
        self._cut_off[daemon] = until
        self._cuts[daemon] += 1

    def reaches(self, daemon: str) -> bool:
        """Whether it can connect to a daemon."""
        return self._cut_off.get(daemon, -math.inf) <= trio.current_time()

    def cuts(self, daemon: str) -> int:
        """How often that connection was cut."""
        return self._cuts[daemon]

    async def run(self, main: Callable[["Process"], Awaitable[None]]) -> None:
        """Run the program, and start it again each time that it was killed, until cancelled."""
        while True:
            with trio.CancelScope() as self._scope:
                await main(self)
            self._world.trace(self.name, "has ended")
            await self._world.clock.sleep(5 * self._world.random.random())

    async def resumed(self) -> None:
        """Wait until the process is not paused: it has received a response, and acts on it later."""
        if self.paused_until > trio.current_time():
            await self._world.clock.sleep_until(self.paused_until)

    def kill(self) -> None:
        """End the process, whatever it waits for."""
        self._scope.cancel()
