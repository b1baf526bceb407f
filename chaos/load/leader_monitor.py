"""Polls all members to measure how long the cluster had a working leader, and to check that no term has two leaders.

A leader counts as working while it can commit, that is, while a majority including itself follows it over links that
work in both directions. A leader may take a while to notice a broken link, and still report itself as the leader.
Periods in which no majority could communicate in both directions are not counted at all, because no member could have
been the leader.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from itertools import pairwise

import trio

from chaos.harness.members import MemberConnections
from chaos.load.history import History
from metaraft.protocol.messages import MemberStatus

POLL_S = 0.03

type ConnectivityCheck = Callable[[str, str], bool]
"""A function that returns whether two named members can communicate in both directions."""


class LeaderMonitor:
    """Polls all members for their Raft role. Records a violation in the history if one term has two leaders."""

    def __init__(self, members: MemberConnections, history: History, connected: ConnectivityCheck) -> None:
        self._members = members
        self._history = history
        self._connected = connected
        self._times: list[float] = []
        self._samples: list[bool | None] = []
        self._leaders: dict[int, int] = {}

    async def run(self) -> None:
        """Poll the members and record whether there is a working leader, until cancelled."""
        names = tuple(self._members.names.values())
        while True:
            statuses = await self._members.statuses()
            self._times.append(trio.current_time())
            self._samples.append(
                has_working_leader(statuses, self._connected, len(names))
                if could_have_leader(names, self._connected)
                else None
            )
            for status in statuses:
                if status.role == "leader" and self._leaders.setdefault(status.term, status.slot) != status.slot:
                    self._history.violations.append(f"Raft term {status.term} has two leaders")
            await trio.sleep(POLL_S)

    def seconds_with_and_without_leader(self, start: float, stop: float) -> tuple[float, float]:
        """Return the seconds with and without a working leader between the times `start` and `stop`.

        Each sample counts until the next sample.
        """
        first, last = bisect_left(self._times, start), bisect_right(self._times, stop)
        sums = {True: 0.0, False: 0.0, None: 0.0}
        for index, (sampled, following) in enumerate(pairwise([*self._times[first:last], stop]), first):
            sums[self._samples[index]] += following - sampled
        return sums[True], sums[False]


def has_working_leader(statuses: Sequence[MemberStatus], connected: ConnectivityCheck, members: int) -> bool:
    """Return whether there is a leader that a majority follows in its term and can communicate with."""
    return any(
        sum(
            (other.term, other.leader) == (leader.term, leader.slot)
            and (other.slot == leader.slot or connected(leader.name, other.name))
            for other in statuses
        )
        > members // 2
        for leader in statuses
        if leader.role == "leader"
    )


def could_have_leader(names: Sequence[str], connected: ConnectivityCheck) -> bool:
    """Return whether any member can communicate with a majority, counting itself."""
    return any(1 + sum(connected(one, other) for other in names if other != one) > len(names) // 2 for one in names)
