"""Decides when a process polls the status of each daemon.

If every process polled every daemon in each interval, the number of polls would grow with processes times disks. So a
process polls `POLLS_MAX` daemons per interval, round-robin, and skips the others. It never skips a daemon whose health
is in doubt. The steward polls all daemons, and records those that are down in the metadata, which puts their health in
doubt for every process. So in a large cluster, a process that sends no request to a hanging daemon detects the hang
late, at that daemon's turn or from the steward's record.

An idle process polls round-robin even if there are few daemons: at least one daemon every `idle_ticks`, and each daemon
within four ticks.
"""

from collections.abc import Callable

import trio

from cluster.idle import TICK_S, is_idle, record_activity, sleep_until_next_poll, wall_clock_tick_number

POLLS_MAX = 16
"""Maximum number of healthy daemons polled per interval. With 300 disks, each is then polled within 20 s."""

IDLE_POLL_INTERVAL_S = 3.25 * TICK_S
"""Longest interval between an idle process's polls of one daemon, rounded up to the next tick of the idle timer. It
must stay below 10 s, after which a daemon forgets a process that has not polled."""


class PollSchedule[N]:
    """Schedules the status polls of the chunk daemons round-robin.

    `skip` returns whether a daemon's poll may be skipped, and if so counts that poll as answered. A process that is not
    idle skips no poll until `allows_skipping` is set.
    """

    def __init__(self, interval_s: float, skip: Callable[[N], bool]) -> None:
        self.allows_skipping = False
        self.idle_ticks = 1
        self._interval_s = interval_s
        self._skip = skip
        # Each value includes the daemon's last poll time; ordered oldest first.
        self._waiting: dict[N, tuple[trio.Event, float]] = {}
        self._awaited: dict[N, trio.Event] = {}

    async def run(self) -> None:
        """Trigger the polls that are due at each interval, until cancelled."""
        while True:
            await sleep_until_next_poll(self._interval_s)
            if self.allows_skipping and len(self._waiting) > POLLS_MAX * IDLE_POLL_INTERVAL_S:
                record_activity()  # stay active: with this many daemons, the idle schedule would poll more often
            overdue, turns = (
                trio.current_time() - IDLE_POLL_INTERVAL_S,
                int(wall_clock_tick_number() % self.idle_ticks == 0),
            )
            for position, (node, (turn, polled_at)) in enumerate(self._waiting.items()):
                is_due = (position < turns or polled_at < overdue) if is_idle() else position < POLLS_MAX
                if not self._may_skip_poll(node) or is_due:
                    turn.set()

    def _may_skip_poll(self, node: N) -> bool:
        return (self.allows_skipping or is_idle()) and self._skip(node)

    def round_duration_s(self, daemons: int) -> float:
        """Return how long it takes to poll each of `daemons` daemons once."""
        return self._interval_s * (1 + daemons // POLLS_MAX)

    async def wait_until_poll_due(self, node: N, began: float) -> None:
        """Wait until the next poll of a daemon is due. Call this after each poll, with the poll's start time as
        `began`."""
        if node in self._awaited:
            self._awaited.pop(node).set()
        if not (is_skipped := is_idle() and self._skip(node)):
            await sleep_until_next_poll(max(0.0, began + self._interval_s - trio.current_time()))
        if is_skipped or self._may_skip_poll(node):
            self._waiting[node] = (turn := trio.Event()), began
            try:
                await turn.wait()
            finally:
                del self._waiting[node]

    async def poll_skipped_daemons(self) -> None:
        """Poll the skipped daemons now, and wait at most one interval for their responses."""
        for node, (turn, _) in self._waiting.items():
            self._awaited.setdefault(node, trio.Event())
            turn.set()
        with trio.move_on_after(self._interval_s) as waiting:
            for polled in list(self._awaited.values()):
                await polled.wait()
        if waiting.cancelled_caught:
            self._awaited.clear()
