"""The leader, found from the members' statuses."""

from chaos.harness.members import find_majority_leader
from metaraft.protocol.messages import MemberStatus, Role


def status(slot: int, role: Role, term: int, leader: int | None) -> MemberStatus:
    return MemberStatus(slot=slot, name=f"meta-{slot}", role=role, term=term, leader=leader)


def test_a_leader_needs_a_majority_that_follows_it_in_its_term() -> None:
    leader, follower = status(1, "leader", 3, 1), status(2, "follower", 3, 1)
    assert find_majority_leader([leader, follower], 3) == leader
    assert find_majority_leader([leader], 3) is None
    assert find_majority_leader([leader, status(2, "candidate", 4, None), status(3, "follower", 2, 1)], 3) is None


def test_of_two_leaders_the_one_with_a_majority_counts() -> None:
    old, new = status(1, "leader", 3, 1), status(2, "leader", 4, 2)
    assert find_majority_leader([old, new, status(3, "follower", 4, 2)], 3) == new


def test_without_a_leader_in_the_statuses_there_is_none() -> None:
    assert find_majority_leader([status(1, "follower", 3, 2), status(3, "follower", 3, 2)], 3) is None
    assert find_majority_leader([], 3) is None
