"""One channel to each member, for a client or another member. Channels come and go with the slots.

While this host changes its address, the log may have only addresses that are gone. A member that does not respond is
then also looked for at its port of this host and of the given peers. Its certificate tells whether it was found.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import trio

from cluster.config import Address, Config, TcpAddress
from cluster.errors import TrilithError
from cluster.identity import NodeIdentity
from cluster.local.hosts import pending_change
from cluster.rpc.handshake import connect
from cluster.rpc.server import Channel
from metaraft.protocol.messages import SERVICE


class MemberChannels:
    """The channels by slot, maintained by `run`.

    `on_change` gets the slot and whether it is connected. `beside` runs for each slot as long as its channel exists.
    """

    def __init__(
        self,
        config: Config,
        me: NodeIdentity,
        on_change: Callable[[int, bool], None],
        beside: Callable[[int, Channel], Awaitable[None]] | None = None,
    ) -> None:
        self.by_slot: dict[int, Channel] = {}
        self._config = config
        self._me = me
        self._on_change = on_change
        self._beside = beside
        self._given: dict[str, Address] = {}  # by name
        self._hosts = {change.address, *change.peers} - {""} if (change := pending_change(config)) else set()
        self._scopes: dict[int, trio.CancelScope] = {}
        self._nursery: trio.Nursery | None = None

    def connect(self, slot: int, name: str, dial: Address) -> None:
        """Keep a connection to the member in a slot, at this address from now on."""
        before, self._given[name] = self._given.get(name), dial
        if slot in self.by_slot:
            if dial != before:  # otherwise the member stays where it was found
                self.by_slot[slot].redial(dial)
            return
        limits, timings = self._config.limits, self._config.timings
        self.by_slot[slot] = Channel(dial, name, SERVICE, self._me, limits, timings, partial(self._on_change, slot))
        self._start(slot)

    def close(self, slot: int) -> None:
        """Close the channel of a slot, if it has one. The calls on the channel fail."""
        self.by_slot.pop(slot, None)
        if (scope := self._scopes.pop(slot, None)) is not None:
            scope.cancel()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Maintain the connections until cancelled. The task reports itself started before any connection is open."""
        try:
            async with trio.open_nursery() as self._nursery:
                for slot in self.by_slot:
                    self._start(slot)
                task_status.started()
                await trio.sleep_forever()
        finally:
            self._nursery = None

    def _start(self, slot: int) -> None:
        if self._nursery is not None:
            self._scopes[slot] = trio.CancelScope()
            self._nursery.start_soon(self._maintain, slot, self.by_slot[slot], self._scopes[slot])

    async def _maintain(self, slot: int, channel: Channel, scope: trio.CancelScope) -> None:
        with scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(channel.run)
                for host in (*self._hosts, "") if self._hosts else ():
                    nursery.start_soon(self._search, channel, host)
                if self._beside is not None:
                    nursery.start_soon(self._beside, slot, channel)

    async def _search(self, channel: Channel, host: str) -> None:
        """Whenever a channel is down, look for its member at a host; without one, at the given address."""
        timings = self._config.timings
        while True:
            if not channel.connected and isinstance(given := self._given[channel.peer], TcpAddress):
                place = TcpAddress(host or given.host, given.port)
                with suppress(TrilithError):
                    (await connect(place, SERVICE, "transfer", channel.peer, self._me, timings.connect_s)).close()
                    channel.redial(place)
            await trio.sleep(timings.reconnect_s)
