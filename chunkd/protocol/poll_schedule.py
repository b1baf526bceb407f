"""Decides when a process polls the status of each daemon.

If every process polled every daemon in each interval, the polls would grow with processes times disks. So a process
polls `POLLS_MAX` daemons per interval, in turn, and skips the others. It never skips a daemon that it has a reason to
doubt. The steward polls all daemons, and records those that are down in the metadata, which is such a reason.
"""

from collections.abc import Callable

import trio

from cluster.idle import note_activity, tick

POLLS_MAX = 16
"""Polls per interval of daemons that are in order (chosen: each of 300 disks then has its turn within 20 s)."""


class PollSchedule[N]:
    """The turns of the daemons. `skip` returns whether a daemon's poll may be left out, and then counts that poll as
    answered. No poll is left out until `is_sparing` is set."""

    def __init__(self, interval_s: float, skip: Callable[[N], bool]) -> None:
        self.is_sparing = False
        self._interval_s = interval_s
        self._skip = skip
        self._waiting: dict[N, trio.Event] = {}  # the longest waiting first
        self._awaited: dict[N, trio.Event] = {}

    async def run(self) -> None:
        """Give turns, until cancelled."""
        while True:
            await tick(self._interval_s)
            for position, (node, turn) in enumerate(self._waiting.items()):
                if not (self.is_sparing and self._skip(node)) or position < POLLS_MAX:
                    turn.set()

    def round_s(self, daemons: int) -> float:
        """The time in which each of so many daemons has its turn."""
        return self._interval_s * (1 + daemons // POLLS_MAX)

    async def wait_turn(self, node: N, began: float) -> None:
        """Wait until the next poll of a daemon is due. Its last poll has ended, and began at `began`."""
        if node in self._awaited:
            self._awaited.pop(node).set()
        await tick(max(0.0, began + self._interval_s - trio.current_time()))
        if self.is_sparing and self._skip(node):
            note_activity()  # the turns of many daemons are rare enough already
            self._waiting[node] = turn = trio.Event()
            try:
                await turn.wait()
            finally:
                del self._waiting[node]

    async def poll_all(self) -> None:
        """Poll the skipped daemons now, and wait for their responses, for one interval at most."""
        for node, turn in self._waiting.items():
            self._awaited.setdefault(node, trio.Event())
            turn.set()
        with trio.move_on_after(self._interval_s) as waiting:
            for polled in list(self._awaited.values()):
                await polled.wait()
        if waiting.cancelled_caught:
            self._awaited.clear()
