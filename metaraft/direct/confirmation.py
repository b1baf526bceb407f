"""Fetches the notices of members on other hosts, so that the database of a member on this host can be read.

Reads wait for a **round** that begins after they have arrived, and all that wait share it. A round takes the notices of
this host, and asks the leader and as many other members as make a majority. With three members that is one call.

A round that confirms no leader only delays its reads. So rounds pause then, and other members are asked afterwards.
"""

import mmap
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

import lmdb
import trio

from cluster.errors import Refused, TrilithError
from cluster.rpc.server import Channel
from metaraft.direct.notices import NO_VOTE, NOT_OFFERED, Notice, decode_notice, leader_of_majority
from metaraft.protocol.messages import Method, encode

PAUSE_S = 1.0
"""How long reads go to the leader after a round has failed (chosen)."""


class LocalMember(NamedTuple):
    """A member on this host."""

    channel: Channel
    notice: mmap.mmap
    database: lmdb.Environment


@dataclass
class Round:
    """`members` are those of this host. `notices` begins with theirs, and is empty if the round has failed."""

    ended: trio.Event = field(default_factory=trio.Event)
    members: Sequence[LocalMember] = ()
    notices: Sequence[Notice | None] = ()


class Confirmation:
    """The rounds of one process. `channels` lead to all members; `run` must be running."""

    def __init__(
        self,
        local: Callable[[], tuple[Sequence[LocalMember], list[Notice | None]]],
        timeout_s: float,
        clock: Callable[[], float],
    ) -> None:
        """`local` returns the members on this host with their present notices. A notice that is older than `timeout_s`
        by the `clock` does not count."""
        self.channels: list[Channel] = []
        self._local = local
        self._timeout_s = timeout_s
        self._clock = clock
        self._leader: Channel | None = None
        self._next: Round | None = None
        self._wanted = trio.Event()
        self._paused_until = -inf

    async def next_round(self, leader: Channel | None) -> Round:
        """Wait for a round that begins after this call. `leader` is the member that is believed to lead."""
        if leader is None or trio.current_time() < self._paused_until:
            return Round()
        self._leader = leader
        awaited = self._next = self._next or Round()
        self._wanted.set()
        await awaited.ended.wait()
        return awaited

    async def run(self) -> None:
        """Run one round after the other while reads wait, until cancelled."""
        try:
            while True:
                await self._wanted.wait()
                current, self._next, self._wanted = self._next or Round(), None, trio.Event()
                try:
                    if trio.current_time() >= self._paused_until:
                        await self._fill(current)
                finally:
                    current.ended.set()
        finally:
            self._paused_until = inf
            if self._next is not None:
                self._next.ended.set()

    async def _fill(self, current: Round) -> None:
        members, notices = self._local()
        best = max(filter(None, notices), key=lambda notice: notice.applied, default=None)
        if best is None or best.applied == NOT_OFFERED:
            return
        counted = [member.channel for member in members]
        others = [channel for channel in self.channels if channel.connected and channel not in counted]
        others.sort(key=lambda channel: channel is not self._leader)
        deadline = trio.current_time() + self._timeout_s
        voters = sum(notice.membership != NO_VOTE for notice in filter(None, notices))
        asked = others[: max(0, best.majority - voters)]
        for channel in asked:
            try:
                notices.append(
                    decode_notice(await channel.call(Method.NOTICE, encode(best.applied), deadline=deadline))
                )
            except TrilithError as error:  # Refused: the member runs a program without this method
                self._ask_last(channel)
                if isinstance(error, Refused) or channel is self._leader or len(others) == 1:
                    self._paused_until = trio.current_time() + PAUSE_S
                return
        if leader_of_majority(notices, self._clock() - self._timeout_s) is not None:
            current.members, current.notices = members, notices
            return
        self._paused_until = trio.current_time() + PAUSE_S
        if followers := [channel for channel in asked if channel is not self._leader]:
            self._ask_last(followers[0])

    def _ask_last(self, channel: Channel) -> None:
        if channel in self.channels:  # its slot may have been removed during the call
            self.channels.append(self.channels.pop(self.channels.index(channel)))
