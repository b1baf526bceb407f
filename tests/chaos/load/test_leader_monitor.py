"""When a cluster has a leader that can commit, and when it could have one."""

import pytest

from chaos.load.leader_monitor import ConnectivityCheck, could_have_leader, has_working_leader
from metaraft.protocol.messages import MemberStatus

NAMES = ("a", "b", "c")


def cut(*pairs: str) -> ConnectivityCheck:
    """All links work except those between these pairs."""
    return lambda one, other: not {one + other, other + one} & set(pairs)


def status(name: str, term: int, leader: str) -> MemberStatus:
    slots = {each: slot for slot, each in enumerate(NAMES, 1)}
    return MemberStatus(slots[name], name, "leader" if name == leader else "follower", term, slots[leader])


ALL_FOLLOW_A = [status(name, 1, "a") for name in NAMES]


@pytest.mark.parametrize(
    ("statuses", "connected", "expected"),
    [
        (ALL_FOLLOW_A, cut(), True),
        (ALL_FOLLOW_A, cut("bc"), True),
        (ALL_FOLLOW_A, cut("ab"), True),
        (ALL_FOLLOW_A, cut("ab", "ac"), False),  # it considers itself the leader, but is isolated
        (ALL_FOLLOW_A[:1], cut(), False),  # the others do not respond
        (ALL_FOLLOW_A[1:], cut(), False),
        ([status("a", 1, "a"), status("b", 2, "b"), status("c", 2, "b")], cut("ab", "ac"), True),
        ([status("a", 1, "a"), status("b", 2, "b"), status("c", 1, "a")], cut("ab", "ac"), False),
    ],
)
def test_a_leader_counts_while_a_majority_that_it_can_reach_follows_it(
    statuses: list[MemberStatus], connected: ConnectivityCheck, expected: bool
) -> None:
    assert has_working_leader(statuses, connected, 3) is expected


@pytest.mark.parametrize(
    ("connected", "possible"),
    [(cut(), True), (cut("ab", "ac"), True), (cut("ab"), True), (cut("ab", "ac", "bc"), False)],
)
def test_no_leader_is_possible_without_a_connected_majority(connected: ConnectivityCheck, possible: bool) -> None:
    assert could_have_leader(NAMES, connected) is possible
