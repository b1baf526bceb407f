"""Adds and removes members, and changes a member's address. Each function can be repeated after an interruption.

The leader promotes joining members automatically, within seconds. A command promotes them too, so that it can report
the result.
"""

from collections.abc import Callable, Collection
from itertools import count

import trio

from cluster.config import Config
from cluster.errors import TrilithError
from metaraft.members.operator import (
    LEADER_TIMEOUT_DURING_COPY_S,
    POLL_INTERVAL_S,
    MembershipClient,
    is_retryable_change_error,
)
from metaraft.protocol.addresses import added_member_config
from metaraft.protocol.messages import MembersResponse
from metaraft.raft.membership import (
    LAG_ENTRIES_MAX,
    AddLearner,
    Change,
    ChangeAddress,
    Membership,
    RemoveSlot,
    next_learner_promotion,
)

CHANGE_RETRY_TIMEOUT_S = 15.0
"""How long a membership change is retried. It may have to wait for another change, and for an election."""

NEW_MEMBER_TIMEOUT_S = 60.0
"""How long to wait for a response from a new member. Its host first has to notice the addition, create its folder and
start it."""


def next_member_name(config: Config, membership: Membership, reserved: Collection[str] = ()) -> str:
    """Return an unused name for a new member. `reserved` has the names that are already promised to other new
    members."""
    slots = {
        *membership.assignments,
        *membership.removed,
        *config.founding_member_incarnations,
        *(m.slot for m in config.member),
    }
    names = {*reserved, *(node.name for node in config.nodes)}
    return next(
        name for slot in count(1) if slot not in slots and (name := added_member_config(slot, "").name) not in names
    )


async def add_learner(operator: MembershipClient, change: AddLearner) -> Membership:
    """Add a member as a learner, wait until that is committed, and return the membership.

    Raises the same errors as `promote_joining_members`.
    """
    return await _apply_changes_until_done(
        operator, lambda leader: None if leader.in_force.is_assigned(change.slot, change.incarnation) else change
    )


async def wait_until_member_caught_up(operator: MembershipClient, slot: int) -> bool:
    """Wait until the member in `slot` has nearly the entire log. Return False if it does not respond for
    `NEW_MEMBER_TIMEOUT_S`."""
    deadline = trio.current_time() + NEW_MEMBER_TIMEOUT_S
    while True:
        asked_at = trio.current_time()
        leader = await operator.wait_for_leader(LEADER_TIMEOUT_DURING_COPY_S)
        # Time without a leader does not count toward the timeout, because only a leader can tell whether the member
        # responds.
        deadline += trio.current_time() - asked_at
        if slot in leader.lacking:
            if leader.lacking[slot] <= LAG_ENTRIES_MAX and await _member_knows_its_assignment(operator, slot):
                return True
            deadline = trio.current_time() + NEW_MEMBER_TIMEOUT_S
        elif trio.current_time() >= deadline:
            return False
        await trio.sleep(POLL_INTERVAL_S)


async def _member_knows_its_assignment(operator: MembershipClient, slot: int) -> bool:
    view = await operator.fetch_membership_view(slot)
    return view is not None and view.in_force.is_assigned(slot, view.incarnation)


async def promote_joining_members(operator: MembershipClient) -> Membership:
    """Promote the joining members that have caught up, if that leads to an odd number of voters. Return the membership.

    Raises Refused if a change is invalid, and Unavailable or OutcomeUnknown if it keeps failing until the timeout.
    """
    return await _apply_changes_until_done(
        operator, lambda leader: next_learner_promotion(leader.in_force, leader.lacking)
    )


async def remove_member_slot(operator: MembershipClient, slot: int) -> Membership:
    """Remove the member in `slot`, promoting a joining member instead if one is ready, and return the membership.

    Raises the same errors as `promote_joining_members`.
    """
    await _apply_changes_until_done(operator, lambda leader: _next_change_for_removal(leader, slot))
    return await promote_joining_members(operator)


def _next_change_for_removal(leader: MembersResponse, slot: int) -> Change | None:
    membership = leader.in_force
    if slot not in membership.assignments:
        return None
    # Promote joining members before removing a member. Otherwise the only voter could not leave, and a group of three
    # voters would briefly have two.
    after = membership.with_change(RemoveSlot(slot), membership.index)
    return next_learner_promotion(after, leader.lacking) or RemoveSlot(slot)


async def commit_member_address(operator: MembershipClient, slot: int, address: str) -> Membership:
    """Set the address at which the other members reach the member in `slot`, and return the membership.

    Raises the same errors as `promote_joining_members`.
    """

    def next_change(leader: MembersResponse) -> Change | None:
        assigned = leader.in_force.assignments.get(slot)
        if assigned is not None and assigned.address == address:
            return None
        return ChangeAddress(slot, "" if assigned is None else assigned.incarnation, address)

    return await _apply_changes_until_done(operator, next_change)


async def _apply_changes_until_done(
    operator: MembershipClient, next_change: Callable[[MembersResponse], Change | None]
) -> Membership:
    """Keep requesting the membership change that `next_change` derives from the leader's status, until it returns None
    and all changes are committed."""
    deadline = trio.current_time() + CHANGE_RETRY_TIMEOUT_S
    while True:
        leader = await operator.wait_for_leader()
        change = next_change(leader)
        if change is None and leader.committed:
            return leader.in_force
        try:
            if change == RemoveSlot(leader.slot) and len(leader.in_force.quorum_slots) > 1:
                await operator.transfer_leadership_away(leader)
            elif change is not None:
                await operator.change_membership(change)
        except TrilithError as error:
            if not is_retryable_change_error(error) or trio.current_time() > deadline:
                raise
        await trio.sleep(POLL_INTERVAL_S)
