"""An operator's connection to the members: reads the slot assignments, and changes members or the leader.

Only the leader's slot assignments are authoritative. A change is sent to the current leader, until a deadline. After a
change with an unknown outcome, the caller must read the assignments before it does anything else.
"""

from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager

import msgspec
import trio

from cluster.config import Config, MemberConfig, address
from cluster.errors import UNDECODABLE, OutcomeUnknown, Refused, TrilithError, Unavailable
from cluster.identity import NodeIdentity
from cluster.local.hints import recover
from cluster.ports import host_of
from metaraft.protocol.client import MetaClient
from metaraft.protocol.messages import MembersResponse, MemberStatus, Method, MoveLeader, decode_members, encode
from metaraft.raft.membership import Change

CHANGE_S = 5.0
"""Timeout of a change, which takes one commit."""

LEADER_S = 10.0
"""How long there may be no leader before the command fails (an election takes a second or two)."""

COPYING_LEADER_S = 300.0
"""The same while a member copies the metadata. That may take an hour and loads the disks, and during a replacement one
stalled voter leaves three members without a leader."""

PAUSE_S = 0.1


class Member(msgspec.Struct, frozen=True):
    """One slot as `trilith member list` shows it. `state`: voter, learner (no vote yet), joining (added, and not
    counted yet), or stranger (the slot is assigned to another incarnation than the one that responds)."""

    name: str
    slot: int
    state: str
    role: str
    incarnation: str
    address: str
    lacks: int | None
    version: str
    level: int
    error: str


class Operator:
    """A connected operator."""

    def __init__(self, client: MetaClient) -> None:
        self.client = client

    @property
    def config(self) -> Config:
        """The configuration with the members that the cluster has."""
        return self.client.config

    async def view_of(self, slot: int) -> MembersResponse | None:
        """The membership as one member knows it. None if the member does not respond, or its response is invalid."""
        try:
            deadline = trio.current_time() + self.client.status_timeout_s
            return decode_members(await self._call(slot, Method.MEMBERS, b"", deadline))
        except (TrilithError, *UNDECODABLE):
            return None

    async def views(self) -> dict[int, MembersResponse]:
        """The responses of all members that respond."""
        found: dict[int, MembersResponse] = {}

        async def ask(slot: int) -> None:
            if (answer := await self.view_of(slot)) is not None:
                found[slot] = answer

        async with trio.open_nursery() as nursery:
            for member in self.config.member:
                nursery.start_soon(ask, member.slot)
        for answer in (one for one in found.values() if not one.may_be_fork):
            await self.client.learn(answer.in_force if answer.committed else answer.applied)
        return found

    async def leader(self, patience_s: float = LEADER_S) -> MembersResponse:
        """The leader's response. Raises Unavailable (NoQuorum)."""
        deadline = trio.current_time() + patience_s
        while True:
            found = await self.views()
            for slot, answer in found.items():
                if answer.leader == slot:
                    return answer
            if trio.current_time() >= deadline:
                there = ", ".join(member.name for member in self.config.member if member.slot in found) or "none"
                raise Unavailable(
                    "NoQuorum",
                    f"no leader in {patience_s:.0f} s; of {len(self.config.member)} members these respond: {there}. "
                    f"{describe_silent(self.config, {one.slot for one in self.config.member} - found.keys())}"
                    "Start those that still have their disks; if a majority has lost theirs, run "
                    f"{recover(self.config.base)}",
                )
            await trio.sleep(PAUSE_S)

    async def change(self, change: Change) -> None:
        """Request a change. Raises Refused, Unavailable, OutcomeUnknown; read the assignments again after that."""
        leader = await self.leader()
        await self._ask_leader(leader.slot, Method.CHANGE, encode(change))

    async def move(self, slot: int) -> None:
        """Transfer leadership to a slot. Raises Refused, Unavailable, OutcomeUnknown."""
        leader = await self.leader()
        if leader.slot != slot:
            await self._ask_leader(leader.slot, Method.MOVE_LEADER, encode(MoveLeader(slot)))

    async def move_away(self, leader: MembersResponse) -> None:
        """Transfer leadership to the voter with the smallest replication lag. Raises as `move`."""
        lags = {slot: lacks for slot, lacks in leader.lacking.items() if slot in leader.in_force.voters}
        if not lags:
            raise Refused("CostsQuorum", f"slot {leader.slot} leads, and no other voter responds to it")
        await self.move(min(lags, key=lambda slot: lags[slot]))

    async def _ask_leader(self, slot: int, method: Method, body: bytes) -> None:
        await self._call(slot, method, body, trio.current_time() + CHANGE_S)

    async def _call(self, slot: int, method: Method, body: bytes, deadline: float) -> bytes:
        if all(member.slot != slot for member in self.config.member):
            raise Unavailable("NotConnected", f"the member in slot {slot} is not known yet, or was removed")
        return await self.client.channel(slot).call(method, body, deadline=deadline)

    async def members(self) -> list[Member]:
        """All slots, by the newest assignments that any member has."""
        views, stati = await self.views(), {status.slot: status for status in await self.client.status()}
        leading = next((answer for slot, answer in views.items() if answer.leader == slot), None)
        newest = leading or max(views.values(), key=lambda answer: answer.in_force.index, default=None)
        return [
            self._member(member, stati[member.slot], views.get(member.slot), newest)
            for member in sorted(self.config.member, key=lambda member: member.slot)
            if member.slot in stati
        ]

    def _member(
        self, node: MemberConfig, status: MemberStatus, there: MembersResponse | None, newest: MembersResponse | None
    ) -> Member:
        assigned = None if newest is None else newest.in_force.assignments.get(node.slot)
        known, state = assigned or there, "unknown"
        if assigned is not None:
            state = "voter" if assigned.voter else "joining" if assigned.joining else "learner"
            if there is not None and there.incarnation != assigned.incarnation:
                state = "stranger"
        return Member(
            name=node.name,
            slot=node.slot,
            state=state,
            role=status.role,
            incarnation=known.incarnation if known is not None else "",
            address=(assigned.address if assigned is not None else "") or node.dial or node.listen,
            lacks=None if newest is None else newest.lacking.get(node.slot),
            version=status.version,
            level=status.level,
            error=status.error,
        )


@asynccontextmanager
async def connected(config: Config, me: NodeIdentity) -> AsyncIterator[Operator]:
    """An operator, connected to all available members."""
    client = MetaClient(config, me)
    async with trio.open_nursery() as nursery:
        await nursery.start(client.run)
        await client.refresh()
        yield Operator(client)
        nursery.cancel_scope.cancel()


def member_of(config: Config, name: str) -> MemberConfig:
    """The member with this name. Raises Refused (UnknownNode, WrongRole)."""
    node = config.role(name)
    if not isinstance(node, MemberConfig):
        raise Refused(
            "WrongRole",
            f"{name} is not a metadata member; the members are {', '.join(member.name for member in config.member)}",
        )
    return node


def may_be_done(error: TrilithError) -> bool:
    """Whether a failed change may have happened, or may succeed if it is repeated."""
    return isinstance(error, OutcomeUnknown | Unavailable)


def describe_silent(config: Config, slots: Collection[int]) -> str:
    """A sentence and a space that name the members in these slots with their hosts. Empty if there are none."""
    hosts = {
        one.name: host_of(address(one.dial or one.listen, config.base)) for one in config.member if one.slot in slots
    }
    names = ", ".join(f"{name} on {host}" if host else name for name, host in hosts.items())
    return names and f"There is no response from {names}. "
