"""Changes the number of members, and the address of one. Each function can be repeated after an interruption.

The leader promotes joining members by itself, within seconds. A command promotes them too, so that it can report the
result, and because the leaders of earlier releases do not.
"""

from collections.abc import Callable, Collection
from itertools import count

import trio

from cluster.config import Config
from cluster.errors import TrilithError
from metaraft.members.operator import COPYING_LEADER_S, PAUSE_S, Operator, may_be_done
from metaraft.protocol.addresses import added_member
from metaraft.protocol.messages import MembersResponse
from metaraft.raft.membership import LAG_MAX, AddLearner, Change, ChangeAddress, Membership, RemoveSlot, next_promotion

RETRIED_S = 15.0
"""How long a change is retried: it may wait for another change, and for an election."""

SILENT_S = 60.0
"""How long a new member may be silent: its host has to notice it, create its folder and start it."""


def next_name(config: Config, membership: Membership, reserved: Collection[str] = ()) -> str:
    """The name for a new member. `reserved` has the names that are promised to other new members."""
    slots = {*membership.assignments, *membership.removed, *config.first_incarnations, *(m.slot for m in config.member)}
    names = {*reserved, *(node.name for node in config.nodes)}
    return next(name for slot in count(1) if slot not in slots and (name := added_member(slot, "").name) not in names)


async def add_learner(operator: Operator, change: AddLearner) -> Membership:
    """Add a joining slot. Returns and raises as `promote_joining`."""
    return await _change_while(
        operator, lambda leader: None if leader.in_force.is_assigned(change.slot, change.incarnation) else change
    )


async def wait_caught_up(operator: Operator, slot: int) -> bool:
    """Wait until the member in a slot has nearly all of the log. False: it was silent for `SILENT_S`."""
    deadline = trio.current_time() + SILENT_S
    while True:
        asked_at = trio.current_time()
        leader = await operator.leader(COPYING_LEADER_S)
        deadline += trio.current_time() - asked_at  # only a leader knows whether the member responds
        if slot in leader.lacking:
            if leader.lacking[slot] <= LAG_MAX and await _has_its_slot(operator, slot):
                return True
            deadline = trio.current_time() + SILENT_S
        elif trio.current_time() >= deadline:
            return False
        await trio.sleep(PAUSE_S)


async def _has_its_slot(operator: Operator, slot: int) -> bool:
    view = await operator.view_of(slot)
    return view is not None and view.in_force.is_assigned(slot, view.incarnation)


async def promote_joining(operator: Operator) -> Membership:
    """Promote the joining members that have caught up, as far as that gives an odd number of voters. Returns the
    membership. Raises Refused, Unavailable, OutcomeUnknown."""
    return await _change_while(operator, lambda leader: next_promotion(leader.in_force, leader.lacking))


async def remove_slot(operator: Operator, slot: int) -> Membership:
    """Remove a slot. A joining member takes over its vote, if one is ready. Returns and raises as `promote_joining`."""
    await _change_while(operator, lambda leader: _before_removal(leader, slot))
    return await promote_joining(operator)


def _before_removal(leader: MembersResponse, slot: int) -> Change | None:
    membership = leader.in_force
    if slot not in membership.assignments:
        return None
    # The promotion comes first: the only voter cannot leave otherwise, and three voters would pass through two.
    after = membership.changed(RemoveSlot(slot), membership.index)
    return next_promotion(after, leader.lacking) or RemoveSlot(slot)


async def set_address(operator: Operator, slot: int, address: str) -> Membership:
    """Set the address at which the others reach the member in a slot. Returns and raises as `promote_joining`."""

    def due(leader: MembersResponse) -> Change | None:
        assigned = leader.in_force.assignments.get(slot)
        if assigned is not None and assigned.address == address:
            return None
        return ChangeAddress(slot, "" if assigned is None else assigned.incarnation, address)

    return await _change_while(operator, due)


async def _change_while(operator: Operator, due: Callable[[MembersResponse], Change | None]) -> Membership:
    """Request the change that is `due` by the leader's view, until none is due and all are committed."""
    deadline = trio.current_time() + RETRIED_S
    while True:
        leader = await operator.leader()
        change = due(leader)
        if change is None and leader.committed:
            return leader.in_force
        try:
            if change == RemoveSlot(leader.slot) and len(leader.in_force.counted) > 1:
                await operator.move_away(leader)
            elif change is not None:
                await operator.change(change)
        except TrilithError as error:
            if not may_be_done(error) or trio.current_time() > deadline:
                raise
        await trio.sleep(PAUSE_S)
