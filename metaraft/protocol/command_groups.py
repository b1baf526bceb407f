"""Lets a busy process send its commands in groups, each of which becomes one entry of the log.

An entry costs every member a sync and several wake-ups, which is far more than a command in it costs. So a command
waits for others, but only while all of these hold:

* Commands have just overlapped. A single writer never waits.
* The event loop has other work, so the wait costs no throughput.
* The group has less than half of the requests in progress. The others keep the process busy during the commit.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf

import trio

WAIT_S_MAX = 0.02
"""How long a group stays open, apart from the last round of the event loop (chosen)."""

COMMANDS_MAX = 16
"""A group with this many commands waits for no further ones (chosen: they cost more than their entry)."""

OVERLAP_S = 0.1
"""How long further commands are expected after two have overlapped (chosen)."""

BUSY_ROUND_S = 0.0001
"""A round of the event loop that takes longer has run other tasks (chosen)."""


@dataclass(slots=True)
class _Group:
    commands: int = 1
    closed: trio.Event = field(default_factory=trio.Event)


class CommandGroups:
    """The groups of one client."""

    def __init__(self) -> None:
        self.requests: Callable[[], int] = lambda: 0
        """Returns the number of requests that the process is serving."""
        self._open: _Group | None = None
        self._overlapped_at = -inf

    async def wait(self, *, overlaps: bool) -> bool:
        """Wait until a command is to be sent, and return whether others are sent in the same round of the event loop.
        `overlaps` means that an earlier command has no response yet."""
        now = trio.current_time()
        if overlaps:
            self._overlapped_at = now
        if (group := self._open) is None:
            if now > self._overlapped_at + OVERLAP_S:
                return False
            group = self._open = _Group()
            try:
                await self._fill(group, now)
            finally:
                self._open = None
                group.closed.set()
            if group.commands == 1:
                return False
        else:
            group.commands += 1
        await group.closed.wait()
        return True

    async def _fill(self, group: _Group, began: float) -> None:
        """Only the second short round in a row shows an idle loop, because this task may run last and then first."""
        now, short_rounds = began, 0
        while short_rounds < 2 and group.commands < min(self.requests() // 2, COMMANDS_MAX):
            await trio.lowlevel.checkpoint()
            before, now = now, trio.current_time()
            if now >= began + WAIT_S_MAX:
                return
            short_rounds = 0 if now > before + BUSY_ROUND_S else short_rounds + 1
