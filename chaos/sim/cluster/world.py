"""Virtual time: events in order of time, one random source, one transcript.

A seed gives the same history on every machine, to the letter. So nothing in this package uses the real clock, the
system's random source or the order of hashes; it has no threads and no sockets; and it draws durations by arithmetic
alone, because a logarithm may differ in its last bit between two machines' libraries.
"""

import heapq
import random
from collections.abc import Callable

from chaos.sim.cluster.transcript import Transcript

START_S = 1000.0
"""The monotonic clock when a world begins (not 0, which could be taken for an unset field)."""

EPOCH_MS = 1_700_000_000_000
"""The wall clock at that time."""


class World:
    """The event queue. The members share its monotonic clock; each has its own wall clock."""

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
        """The correct time, in milliseconds since the epoch."""
        return EPOCH_MS + int((self.now - START_S) * 1000)

    def at(self, delay_s: float, what: Callable[..., None], *arguments: object) -> None:
        """Schedule a call. Calls due at the same time run in the order in which they were scheduled."""
        self._order += 1
        heapq.heappush(self._queue, (self.now + max(0.0, delay_s), self._order, what, arguments))

    def run(self, seconds: float) -> None:
        """Run the events of the next `seconds`."""
        end = self.now + seconds
        queue = self._queue
        while queue and queue[0][0] <= end:
            self.now, _, what, arguments = heapq.heappop(queue)
            self.events += 1
            what(*arguments)
        self.now = end

    def chance(self, probability: float) -> bool:
        """True with this probability."""
        return self.random.random() < probability

    def random_delay(self, mean_s: float) -> float:
        """A duration from 0 to three times the mean; short ones are more frequent."""
        return 3 * mean_s * self.random.random() ** 2

    def trace(self, actor: str, text: str, *arguments: object) -> None:
        """Add a line to the transcript."""
        self.transcript.record(self.now - START_S, actor, text, arguments)
