"""Maintains one RPC channel to each member, for a client or for another member. Channels are opened and closed as
members are added and removed.

While this host changes its address, the addresses in the Raft log may all be obsolete. If a member does not respond
during that time, its port is also tried on this host and on the peers that were specified for the change. The member's
certificate confirms its identity.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import trio

from cluster.config import Address, Config, TcpAddress
from cluster.errors import TrilithError
from cluster.identity import NodeIdentity
from cluster.local.hosts import pending_address_change
from cluster.rpc.handshake import connect
from cluster.rpc.server import Channel
from metaraft.protocol.messages import SERVICE


class MemberChannels:
    """The RPC channels to the members, by slot. `run` keeps them connected.

    `on_change` is called with the slot and the new connection state. `channel_task` is a task that runs for each slot
    as long as its channel exists.
    """

    def __init__(
        self,
        config: Config,
        me: NodeIdentity,
        on_change: Callable[[int, bool], None],
        channel_task: Callable[[int, Channel], Awaitable[None]] | None = None,
    ) -> None:
        self.by_slot: dict[int, Channel] = {}
        self._config = config
        self._me = me
        self._on_change = on_change
        self._channel_task = channel_task
        self._configured_addresses: dict[str, Address] = {}  # configured addresses, keyed by member name
        self._alternate_hosts = (
            {change.address, *change.peers} - {""} if (change := pending_address_change(config)) else set()
        )
        self._scopes: dict[int, trio.CancelScope] = {}
        self._nursery: trio.Nursery | None = None

    def connect(self, slot: int, name: str, dial: Address) -> None:
        """Open and maintain a channel to the member in `slot`, or switch its existing channel to the address `dial`."""
        before, self._configured_addresses[name] = self._configured_addresses.get(name), dial
        if slot in self.by_slot:
            if dial != before:  # if `dial` is unchanged, keep any address that `_probe_alternate_host` has found
                self.by_slot[slot].change_address(dial)
            return
        limits, timings = self._config.limits, self._config.timings
        self.by_slot[slot] = Channel(dial, name, SERVICE, self._me, limits, timings, partial(self._on_change, slot))
        self._start_channel(slot)

    def close(self, slot: int) -> None:
        """Close the channel of a slot, if it has one. Pending calls on the channel fail."""
        self.by_slot.pop(slot, None)
        if (scope := self._scopes.pop(slot, None)) is not None:
            scope.cancel()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Maintain the connections until cancelled. The task reports itself started before any connection is open."""
        try:
            async with trio.open_nursery() as self._nursery:
                for slot in self.by_slot:
                    self._start_channel(slot)
                task_status.started()
                await trio.sleep_forever()
        finally:
            self._nursery = None

    def _start_channel(self, slot: int) -> None:
        if self._nursery is not None:
            self._scopes[slot] = trio.CancelScope()
            self._nursery.start_soon(self._maintain_channel, slot, self.by_slot[slot], self._scopes[slot])

    async def _maintain_channel(self, slot: int, channel: Channel, scope: trio.CancelScope) -> None:
        with scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(channel.run)
                for host in (*self._alternate_hosts, "") if self._alternate_hosts else ():
                    nursery.start_soon(self._probe_alternate_host, channel, host)
                if self._channel_task is not None:
                    nursery.start_soon(self._channel_task, slot, channel)

    async def _probe_alternate_host(self, channel: Channel, host: str) -> None:
        """While the channel is down, try to reach its member on `host`, and redirect the channel on success. An empty
        `host` means the member's configured address."""
        timings = self._config.timings
        while True:
            if not channel.connected and isinstance(given := self._configured_addresses[channel.peer], TcpAddress):
                candidate = TcpAddress(host or given.host, given.port)
                with suppress(TrilithError):
                    (await connect(candidate, SERVICE, "transfer", channel.peer, self._me, timings.connect_s)).close()
                    channel.change_address(candidate)
            await trio.sleep(timings.reconnect_s)
