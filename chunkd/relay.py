"""Relays short-lived messages between API processes, which cannot call each other. Does no I/O; the caller passes the
time.

The messages are kept only in memory, and the daemon does not interpret them. A response tells the reader whether it may
have missed some.
"""

from collections import deque
from itertools import takewhile
from typing import NamedTuple

from chunkd.protocol.messages import RELAY_KEPT_S, RelayedMessage, RelayPage, RelayRequest
from cluster.limits import MIB

BYTES_MAX = 16 * MIB
"""Limit on the total size of all relayed messages. It holds about one second of a live request trace at 50,000 requests
per second."""

PAGE_BYTES = 2 * MIB
"""Size limit of a response page. The page ends with the message that exceeds the limit."""

_OVERHEAD_BYTES = 256


class _Message(NamedTuple):
    number: int
    at: float
    topic: str
    sender: str
    body: bytes


class Relay:
    """Keeps the recent messages of all topics, numbered from 1. `boot` distinguishes these numbers from those of
    another daemon or an earlier run."""

    def __init__(self, boot: bytes) -> None:
        self._boot = boot
        self._messages: deque[_Message] = deque()
        self._bytes = 0
        self._last = 0

    def exchange(self, request: RelayRequest, sender: str, now: float) -> RelayPage:
        """Publish the request's message, if it has one, and return the new messages of the topic that the request
        reads."""
        if request.body:
            self._last += 1
            self._messages.append(_Message(self._last, now, request.to, sender, request.body))
            self._bytes += len(request.body) + _OVERHEAD_BYTES
        self._drop_old_messages(now)
        after = request.after if request.boot == self._boot else 0
        has_gap = bool(request.boot) and (request.boot != self._boot or after < self._last - len(self._messages))
        newer = takewhile(lambda one: one.number > after, reversed(self._messages)) if request.topic else ()
        found, size, last = [], 0, self._last
        for one in reversed([one for one in newer if one.topic == request.topic]):
            found.append(RelayedMessage(one.sender, now - one.at, one.body))
            size += len(one.body) + _OVERHEAD_BYTES
            if size > PAGE_BYTES:
                last = one.number
                break
        return RelayPage(self._boot, last, found, has_gap, more=last < self._last)

    def has_messages(self, topic: str, now: float) -> bool:
        """Return whether a topic has a recent message."""
        self._drop_old_messages(now)
        return any(one.topic == topic for one in self._messages)

    def _drop_old_messages(self, now: float) -> None:
        while self._messages and (self._bytes > BYTES_MAX or self._messages[0].at < now - RELAY_KEPT_S):
            self._bytes -= len(self._messages.popleft().body) + _OVERHEAD_BYTES
