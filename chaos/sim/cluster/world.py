"""The core of the Raft simulation: a queue of events in virtual time, one random source and one transcript.

A seed must produce exactly the same run on every machine. Therefore nothing in this package uses the real clock, the
system's random source, hash order, threads or sockets. Random durations are computed with basic arithmetic only,
because a logarithm may differ in its last bit between the libraries of two machines.
"""

import heapq
import random
from collections.abc import Callable

from chaos.sim.cluster.transcript import Transcript

START_S = 1000.0
"""The monotonic clock at the start of a simulation. It is not 0, which could be mistaken for an unset field."""

EPOCH_MS = 1_700_000_000_000
"""The wall clock at the start of a simulation, in milliseconds since the Unix epoch."""


class World:
    """The event queue and virtual clock of a Raft simulation. All members share its monotonic clock, but each has its
    own wall clock."""

    def __init__(self, seed: int, transcript: Transcript) -> None:
        self.seed = seed
        self.random = random.Random(seed)
        self.now = START_S
        self.transcript = transcript
        self.events = 0
        self._queue: list[tuple[float, int, Callable[..., None], tuple[object, ...]]] = []
        self._order = 0

    @property
    def wall_ms(self) -> int:
        """The correct wall-clock time in the simulation, in milliseconds since the epoch."""
        return EPOCH_MS + int((self.now - START_S) * 1000)

    def schedule(self, delay_s: float, callback: Callable[..., None], *arguments: object) -> None:
        """Schedule a call. Calls due at the same time run in the order in which they were scheduled."""
        self._order += 1
        heapq.heappush(self._queue, (self.now + max(0.0, delay_s), self._order, callback, arguments))

    def run(self, seconds: float) -> None:
        """Run the events of the next `seconds`."""
        end = self.now + seconds
        queue = self._queue
        while queue and queue[0][0] <= end:
            self.now, _, callback, arguments = heapq.heappop(queue)
            self.events += 1
            callback(*arguments)
        self.now = end

    def chance(self, probability: float) -> bool:
        """Return True with the given probability."""
        return self.random.random() < probability

    def random_delay(self, mean_s: float) -> float:
        """Return a random duration between 0 and three times `mean_s`. Short durations are more likely."""
        return 3 * mean_s * self.random.random() ** 2

    def trace(self, actor: str, text: str, *arguments: object) -> None:
        """Add a line to the transcript."""
        self.transcript.record(self.now - START_S, actor, text, arguments)
