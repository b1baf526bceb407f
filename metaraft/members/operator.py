"""An operator's connection to the members, used to read and change the membership and to transfer leadership.

Only the leader's membership is authoritative. A change is sent to the current leader, with a deadline. After a change
with an unknown outcome, the caller must read the membership before it does anything else.
"""

from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager

import msgspec
import trio

from cluster.config import Config, MemberConfig, parse_address
from cluster.errors import UNDECODABLE, OutcomeUnknown, Refused, TrilithError, Unavailable
from cluster.identity import NodeIdentity
from cluster.local.hints import recover_command
from cluster.ports import routable_host_of
from metaraft.protocol.client import MetaClient
from metaraft.protocol.messages import MembersResponse, MemberStatus, Method, MoveLeader, decode_members, encode
from metaraft.raft.membership import Change

CHANGE_TIMEOUT_S = 5.0
"""The timeout of a membership change, which needs only one commit."""

LEADER_TIMEOUT_S = 10.0
"""How long a command waits for a leader before it fails. An election takes a second or two."""

LEADER_TIMEOUT_DURING_COPY_S = 300.0
"""How long a command waits for a leader while a member is copying the metadata.

The copy may take an hour and loads the disks. During a replacement, one stalled voter leaves a group of three members
without a leader.
"""

POLL_INTERVAL_S = 0.1


class MemberListing(msgspec.Struct, frozen=True):
    """One member as `trilith member list` shows it.

    `state` is voter, learner (no vote yet), joining (added, but not counted for the quorum yet) or stranger (the
    process that responds has a different data id, or incarnation, than the membership records for this member).
    """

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


class MembershipClient:
    """A client for the membership operations that the operator's commands need."""

    def __init__(self, client: MetaClient) -> None:
        self.client = client

    @property
    def config(self) -> Config:
        """The cluster configuration, updated with the cluster's current members."""
        return self.client.config

    async def fetch_membership_view(self, slot: int) -> MembersResponse | None:
        """Request one member's view of the membership. Return None if it does not respond or its response is
        invalid."""
        try:
            deadline = trio.current_time() + self.client.status_timeout_s
            return decode_members(await self._call_member(slot, Method.MEMBERS, b"", deadline))
        except (TrilithError, *UNDECODABLE):
            return None

    async def fetch_membership_views(self) -> dict[int, MembersResponse]:
        """Request all members' views of the membership concurrently, and return the responses keyed by slot."""
        found: dict[int, MembersResponse] = {}

        async def fetch_view(slot: int) -> None:
            if (answer := await self.fetch_membership_view(slot)) is not None:
                found[slot] = answer

        async with trio.open_nursery() as nursery:
            for member in self.config.member:
                nursery.start_soon(fetch_view, member.slot)
        for answer in (one for one in found.values() if not one.may_be_fork):
            await self.client.adopt_membership(answer.in_force if answer.committed else answer.applied)
        return found

    async def wait_for_leader(self, timeout_s: float = LEADER_TIMEOUT_S) -> MembersResponse:
        """Wait for a leader, and return its view of the membership. Raises Unavailable (NoQuorum) after the timeout."""
        deadline = trio.current_time() + timeout_s
        while True:
            found = await self.fetch_membership_views()
            for slot, answer in found.items():
                if answer.leader == slot:
                    return answer
            if trio.current_time() >= deadline:
                there = ", ".join(member.name for member in self.config.member if member.slot in found) or "none"
                silent = {one.slot for one in self.config.member} - found.keys()
                raise Unavailable(
                    "NoQuorum",
                    f"no leader was elected within {timeout_s:.0f} s; of the {len(self.config.member)} members, these "
                    f"respond: {there}. "
                    f"{describe_unresponsive_members(self.config, silent)}Start "
                    "the members that still have their disks; if a majority have lost their disks, "
                    f"run {recover_command(self.config.base)}",
                )
            await trio.sleep(POLL_INTERVAL_S)

    async def change_membership(self, change: Change) -> None:
        """Send a membership change to the leader, and wait until it is committed.

        Raises Refused if the change is invalid, Unavailable if it did not happen, and OutcomeUnknown if it may have
        happened. Read the membership again after an error.
        """
        leader = await self.wait_for_leader()
        await self._call_leader(leader.slot, Method.CHANGE, encode(change))

    async def transfer_leadership(self, slot: int) -> None:
        """Transfer leadership to the member in `slot`.

        Raises Refused if that member cannot lead, Unavailable if the transfer did not happen, and OutcomeUnknown if it
        may have.
        """
        leader = await self.wait_for_leader()
        if leader.slot != slot:
            await self._call_leader(leader.slot, Method.MOVE_LEADER, encode(MoveLeader(slot)))

    async def transfer_leadership_away(self, leader: MembersResponse) -> None:
        """Transfer leadership to the voter with the smallest replication lag. Raises the same errors as
        `transfer_leadership`."""
        lags = {slot: lacks for slot, lacks in leader.lacking.items() if slot in leader.in_force.voters}
        if not lags:
            raise Refused(
                "CostsQuorum",
                f"leadership cannot be transferred away from member {leader.slot}, "
                "because no other voter responds to it",
            )
        await self.transfer_leadership(min(lags, key=lambda slot: lags[slot]))

    async def _call_leader(self, slot: int, method: Method, body: bytes) -> None:
        await self._call_member(slot, method, body, trio.current_time() + CHANGE_TIMEOUT_S)

    async def _call_member(self, slot: int, method: Method, body: bytes, deadline: float) -> bytes:
        if all(member.slot != slot for member in self.config.member):
            raise Unavailable("NotConnected", f"member {slot} is not known yet, or was removed")
        return await self.client.channel(slot).call(method, body, deadline=deadline)

    async def list_members(self) -> list[MemberListing]:
        """Return the state of every member, according to the leader's membership or else the newest one that any member
        has."""
        views, stati = (
            await self.fetch_membership_views(),
            {status.slot: status for status in await self.client.status()},
        )
        leading = next((answer for slot, answer in views.items() if answer.leader == slot), None)
        newest = leading or max(views.values(), key=lambda answer: answer.in_force.index, default=None)
        return [
            self._build_member_listing(member, stati[member.slot], views.get(member.slot), newest)
            for member in sorted(self.config.member, key=lambda member: member.slot)
            if member.slot in stati
        ]

    def _build_member_listing(
        self, node: MemberConfig, status: MemberStatus, there: MembersResponse | None, newest: MembersResponse | None
    ) -> MemberListing:
        assigned = None if newest is None else newest.in_force.assignments.get(node.slot)
        known, state = assigned or there, "unknown"
        if assigned is not None:
            state = "voter" if assigned.voter else "joining" if assigned.joining else "learner"
            if there is not None and there.incarnation != assigned.incarnation:
                state = "stranger"
        return MemberListing(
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
async def connect_to_members(config: Config, me: NodeIdentity) -> AsyncIterator[MembershipClient]:
    """Connect to all reachable members, and yield a `MembershipClient` for the duration of the context."""
    client = MetaClient(config, me)
    async with trio.open_nursery() as nursery:
        await nursery.start(client.run)
        await client.refresh_membership()
        yield MembershipClient(client)
        nursery.cancel_scope.cancel()


def find_member_config(config: Config, name: str) -> MemberConfig:
    """Return the configuration of the member with this name.

    Raises Refused if no node has this name (UnknownNode) or the node is not a member (WrongRole).
    """
    node = config.node_named(name)
    if not isinstance(node, MemberConfig):
        raise Refused(
            "WrongRole",
            f"{name} is not a metadata member; the members are {', '.join(member.name for member in config.member)}",
        )
    return node


def is_retryable_change_error(error: TrilithError) -> bool:
    """Return whether a membership change that failed with this error may have happened, or may succeed if it is
    retried."""
    return isinstance(error, OutcomeUnknown | Unavailable)


def describe_unresponsive_members(config: Config, slots: Collection[int]) -> str:
    """Return a sentence, followed by a space, that lists the unresponsive members in `slots` with their hosts.

    The result is empty if `slots` is empty.
    """
    hosts = {
        one.name: routable_host_of(parse_address(one.dial or one.listen, config.base))
        for one in config.member
        if one.slot in slots
    }
    names = ", ".join(f"{name} on {host}" if host else name for name, host in hosts.items())
    return names and f"There is no response from {names}. "
