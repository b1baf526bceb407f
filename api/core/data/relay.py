"""Exchanges messages with the other API processes, using one chunk daemon as a relay (`chunkd.relay`).

Each process chooses the first responding daemon in the order of names. So all processes choose the same daemon, except
for a few seconds after that daemon has failed or recovered, and during a network partition.
"""

from collections import deque
from contextlib import suppress

import trio

from api.core.data.nodes import Nodes
from chunkd.protocol.client import ChunkClient
from chunkd.protocol.messages import RelayPage, RelayRequest
from cluster.errors import TrilithError, Unavailable

WAIT_S = 2.0
"""The timeout for a call to the chunk daemon that relays messages between API processes. The daemon answers the call
from memory."""


async def send_relay_request(nodes: Nodes, request: RelayRequest) -> RelayPage:
    """Send a request to the chunk daemon that acts as the relay, and return its response.

    Raises Unavailable if no suitable daemon responds.
    """
    node = min(_relay_candidates(nodes), key=lambda node: node.name, default=None)
    if node is None:
        raise Unavailable("NotConnected", "this API process cannot reach any chunk daemon", retry_after_s=1)
    return await node.relay(request, deadline=trio.current_time() + WAIT_S)


async def broadcast_to_daemons(nodes: Nodes, request: RelayRequest) -> None:
    """Send a request to all daemons, and ignore the responses and errors."""

    async def send(node: ChunkClient) -> None:
        with suppress(TrilithError):
            await node.relay(request, deadline=trio.current_time() + WAIT_S)

    async with trio.open_nursery() as nursery:
        for node in _relay_candidates(nodes):
            nursery.start_soon(send, node)


class RelayTopic:
    """A message topic that all API processes publish to and read from. Messages older than `age_s_max` are skipped."""

    def __init__(self, nodes: Nodes, name: str, age_s_max: float) -> None:
        self._nodes = nodes
        self._name = name
        self._age_s_max = age_s_max
        self._position = b"", 0
        # The messages that this process has sent but not yet read back from the relay. They are recognized by content,
        # because the host's additional API processes use the same sender name.
        self._sent = deque[bytes](maxlen=8)

    async def exchange(self, body: bytes) -> list[bytes]:
        """Publish a message unless it is empty, and return the new messages from other processes.

        Raises Unavailable if no relay responds.
        """
        if body:
            self._sent.append(body)
        page = await send_relay_request(self._nodes, RelayRequest(self._name, body, self._name, *self._position))
        self._position = page.boot, page.last
        found = []
        for one in page.messages:
            if one.sender == self._nodes.me.name and one.body in self._sent:
                self._sent.remove(one.body)
            elif one.age_s <= self._age_s_max:
                found.append(one.body)
        return found


def _relay_candidates(nodes: Nodes) -> list[ChunkClient]:
    return [node for node in nodes.responding_daemons() if nodes.last_status(node) is not None]
