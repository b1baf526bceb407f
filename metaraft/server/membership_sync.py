"""Keeps a member's process in line with the membership. It connects to the other members at their current addresses,
and stops the process if this member was replaced or removed.

* The address in a slot assignment, if any, takes precedence over the configured one, even before it is committed.
* A member stays connected until its removal is applied, because that member may be the leader if the removal is undone.
* Once a second, each member requests the membership from another member. If applied entries there have replaced its own
  incarnation, it exits (`MemberRetired`), because its disk is an old one whose data must not count.
* Once a second, each member sends its own address to the others. Otherwise a member that has missed the addition or the
  move of the leader could never respond to the leader, and so would never receive the entry with that address. A member
  whose host has a new address sends that address too, because the majority that commits it may need this member.
* A slot is identified by its member's name, which comes from the peer's certificate.
* Only operators may request a membership change or a leadership transfer (`metaraft.protocol.authorization`), and the
  operator's name is logged.
"""

from collections.abc import Callable

import trio
from msgspec.structs import replace

from cluster.config import Config, MemberConfig, parse_address
from cluster.errors import UNDECODABLE, Refused, TrilithError, Unavailable
from cluster.feature_level import LEVEL_MIN
from cluster.idle import is_avoiding_drive_access, is_idle, sleep_while_idle
from cluster.limits import LARGE_DATABASE_BYTES_MIN
from cluster.local.hosts import moved_member_address, pending_address_change
from cluster.log import get_logger
from cluster.rpc.server import Reply, Request
from metaraft.protocol.addresses import added_member_config, config_with_membership, dial_address, parse_member_address
from metaraft.protocol.authorization import PeerAuthorizer
from metaraft.protocol.channels import MemberChannels
from metaraft.protocol.messages import (
    AddressAnnouncement,
    MembersResponse,
    Method,
    decode_address_announcement,
    decode_change,
    decode_members,
    decode_move_leader,
    encode,
)
from metaraft.raft.membership import (
    NO_MEMBERS,
    AddLearner,
    Change,
    ChangeAddress,
    Membership,
    RemoveSlot,
    ReplaceVoter,
    is_incarnation,
)
from metaraft.server.peer_histories import PeerHistories
from metaraft.server.ready_loop import ReadyLoop
from metaraft.storage.database import Store

MEMBERSHIP_POLL_S = 1.0
"""How often a member requests the membership from another member. This is also the timeout of each request."""

_UNLOGGED_ADDRESS_INDEX = 1 << 62

_log = get_logger("membership")


class MemberRetired(Exception):
    """Raised when this member was replaced or removed. The process must exit and must not be restarted."""


class MemberRemoved(MemberRetired):
    """Raised when this member was removed from the cluster without a replacement."""


class MembershipSync:
    """Connects a member to its peers as the membership changes, and serves the RPC methods for membership."""

    def __init__(
        self,
        config: Config,
        node: MemberConfig,
        incarnation: str,
        store: Store,
        channels: MemberChannels,
        *,
        callers: PeerAuthorizer,
        histories: PeerHistories,
    ) -> None:
        self._histories = histories
        self._callers = callers
        self._config = config
        self._node = node
        self._incarnation = incarnation
        self._store = store
        self._channels = channels
        self._in_force = NO_MEMBERS
        self._removed: tuple[int, ...] = ()  # slots whose removal has been applied
        self._introduced: dict[int, AddressAnnouncement] = {}
        self._calls = 0
        self._new_address = (
            (moved_member_address(config, node) or node.dial or node.listen) if pending_address_change(config) else ""
        )

    def check_replaced_or_removed(self, membership: Membership) -> MemberRetired | None:
        """Return the error to exit with if `membership` has replaced or removed this member, otherwise None."""
        if not membership.is_replaced_or_removed(self._node.slot, self._incarnation):
            return None
        if (assigned := membership.assignments.get(self._node.slot)) is None:
            return MemberRemoved(f"{self._node.name} was removed from the cluster")
        return MemberRetired(
            f"{self._node.name} has moved or was replaced, so this folder is no longer a member (member "
            f"{self._node.slot} had the id {self._incarnation}, and its replacement has the id {assigned.incarnation})"
        )

    def update_connections(self, membership: Membership) -> None:
        """Connect to the other members at their current addresses, after the membership has changed."""
        self._in_force = membership
        config = config_with_membership(self._config, replace(membership, removed=self._removed))
        members = {member.slot: member for member in config.member}
        addresses = {slot: dial_address(self._config, member, membership) for slot, member in members.items()}
        for slot, introduction in self._introduced.items():
            if slot in membership.assignments and membership.is_replaced_or_removed(slot, introduction.incarnation):
                continue
            if introduction.index > membership.index or slot not in membership.assignments:
                members.setdefault(slot, added_member_config(slot, introduction.address))
                addresses[slot] = parse_address(introduction.address, self._config.base)
        for slot, member in members.items():
            if slot not in (self._node.slot, *self._removed):
                self._channels.connect(slot, member.name, addresses[slot])

    def handle_address_announcement(self, slot: int, body: bytes) -> None:
        """Handle an INTRODUCE message, in which another member announces its address.

        Raises Refused (BadAddress) if the address is invalid, and a decoding error if the body is malformed.
        """
        introduction = decode_address_announcement(body)
        parse_address(introduction.address, self._config.base)
        if self._introduced.get(slot) != introduction:
            self._introduced[slot] = introduction
            self.update_connections(self._in_force)

    def _announce_address(self) -> None:
        membership, slot = self._in_force, self._node.slot
        if not membership.is_assigned(slot, self._incarnation):
            return
        logged = membership.assignments[slot].address
        if own := self._new_address or logged:
            body = encode(
                AddressAnnouncement(
                    own, membership.index if own == logged else _UNLOGGED_ADDRESS_INDEX, self._incarnation
                )
            )
            for channel in self._channels.by_slot.values():
                channel.send_one_way_nowait(Method.INTRODUCE, body)

    async def run(self) -> None:
        """Keep checking, with a different member each time, that this member is still in the cluster. Runs until
        cancelled.

        Raises MemberRetired if this member was replaced or removed.
        """
        while True:
            applied = self._store.membership
            self._removed = applied.removed
            for slot in self._removed:
                self._channels.close(slot)
            self._announce_address()
            found = self.check_replaced_or_removed(applied)
            if found is None:
                found = await self._ask_peer_if_replaced_or_removed()
            if found is not None:
                raise found
            await sleep_while_idle(MEMBERSHIP_POLL_S)

    async def _ask_peer_if_replaced_or_removed(self) -> MemberRetired | None:
        connected = [
            one for slot, one in sorted(self._channels.by_slot.items()) if self._histories.has_matching_history(slot)
        ]
        if not connected:
            return None
        self._calls += 1
        channel = connected[self._calls % len(connected)]
        try:
            body = await channel.call(Method.MEMBERS, b"", deadline=trio.current_time() + MEMBERSHIP_POLL_S)
            return self.check_replaced_or_removed(decode_members(body).applied)
        except (TrilithError, *UNDECODABLE):  # the next poll tries another member
            return None

    # ---- requests

    def rpc_handlers(self, ready_loop: ReadyLoop) -> dict[int, Callable[[Request, Reply], None]]:
        """Return the RPC handlers for reading the membership, changing it and transferring leadership, keyed by
        method."""

        def handle_members(_request: Request, reply: Reply) -> None:
            status = ready_loop.status
            answer = MembersResponse(
                slot=self._node.slot,
                incarnation=self._incarnation,
                leader=status.leader,
                applied=self._store.membership,
                in_force=status.membership,
                committed=status.membership.index <= status.commit,
                lacking=ready_loop.replication_lag(),
                slow_sync_s=max(ready_loop.longest_recent_sync_s, self._store.readers.stalled_s),
                is_idle=is_idle(),
                is_large=self._store.pages.is_large and self._store.tree_bytes > LARGE_DATABASE_BYTES_MIN,
                may_be_fork=self._histories.may_belong_to_forked_cluster,
                is_asleep=is_avoiding_drive_access(),
            )
            reply.ok(encode(answer))

        def handle_change(request: Request, reply: Reply) -> None:
            self._callers.require_operator(request)
            requested = request.decode_body(decode_change)
            self._validate_change(requested)
            _log.info("change_asked", by=request.peer.name, change=str(requested))
            ready_loop.change_members(requested, reply)

        def handle_move_leader(request: Request, reply: Reply) -> None:
            self._callers.require_operator(request)
            slot = request.decode_body(decode_move_leader).slot
            _log.info("move_asked", by=request.peer.name, to=slot)
            ready_loop.move_leader(slot, reply)

        return {Method.MEMBERS: handle_members, Method.CHANGE: handle_change, Method.MOVE_LEADER: handle_move_leader}

    def _validate_change(self, requested: Change) -> None:
        """Check that a requested membership change is valid.

        Raises Refused if its incarnation or address is malformed, and Unavailable (Upgrading) if the change must wait
        until the store has raised its feature level.
        """
        # Until then a member of an older release may be running, which cannot read these entries.
        if isinstance(requested, AddLearner | RemoveSlot | ChangeAddress) and self._store.level < LEVEL_MIN:
            raise Unavailable(
                "Upgrading", "the members cannot be changed until the metadata is upgraded; see `trilith status`"
            )
        match requested:
            case ReplaceVoter(_, incarnation, _) | AddLearner(_, incarnation, _) if not is_incarnation(incarnation):
                raise Refused("BadIncarnation", f"{incarnation!r} is not a valid member id; it must have 32 hex digits")
            case ReplaceVoter(address=""):
                pass
            case ReplaceVoter() | AddLearner() | ChangeAddress():
                parse_member_address(self._config, requested.address)
