"""Spreads the pages of a long search for chunks over all members, because the leader alone would limit the rate of a
repair.

A member answers only if it has applied everything that was committed `STALENESS_S_MAX` ago. Otherwise the leader
answers instead.
"""

import math
from collections.abc import Awaitable, Callable, Mapping

import trio

from cluster.errors import TrilithError
from cluster.rpc.server import Channel
from metaraft.protocol.messages import Method, encode

STALENESS_S_MAX = 1.0
TIMEOUT_S = 1.0

MEMBER_SKIP_S = 60.0
"""How long a member is skipped after it has failed a read."""


class RoundRobinReads:
    """Sends reads to the members in rotation. `read_index` accepts a deadline, and returns the log index of the
    committed entries."""

    def __init__(self, channels: Mapping[int, Channel], read_index: Callable[[float], Awaitable[int]]) -> None:
        self._channels = channels
        self._read_index = read_index
        self._index, self._index_at = 0, -math.inf
        self._next_at: dict[int, float] = {}

    async def read_from_next_member(self, request: bytes, deadline: float) -> bytes:
        """Send an encoded `QueryRequest` to the next member, and return the encoded result. Returns empty bytes if the
        leader must answer instead. Errors of `read_index` are passed on."""
        if (now := trio.current_time()) > self._index_at + STALENESS_S_MAX:
            self._index, self._index_at = await self._read_index(deadline), now
        slot = min(self._channels, key=lambda slot: self._next_at.setdefault(slot, -math.inf))
        if self._next_at[slot] > now:
            return b""
        self._next_at[slot] = now
        try:
            body = encode((self._index, request))
            return await self._channels[slot].call(Method.READ_AT, body, deadline=min(deadline, now + TIMEOUT_S))
        except TrilithError:
            self._next_at[slot] = now + MEMBER_SKIP_S
            return b""
