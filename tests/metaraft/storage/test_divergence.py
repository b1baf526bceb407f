"""Which members stop when their rows differ, as tables; and points do not depend on how the log is sliced."""

import itertools
from pathlib import Path

import pytest

from metaraft.protocol.messages import Divergence, SetHashAtIndex
from metaraft.storage.divergence import (
    DISPUTE_TIMEOUT_S,
    HASH_POINT_INTERVAL_MS,
    HASH_POINTS_KEPT,
    HASH_POINTS_PER_REPORT,
    DivergenceDetector,
)
from tests.metaraft.databases import Twin, new_store, run
from tests.metaraft.metadata import LogEntry

A, B, C = (bytes([letter]) * 16 for letter in b"abc")


def leader_of(slots: int, told: dict[int, bytes], *, leader: int = 1, index: int = 7) -> DivergenceDetector:
    """A leader that received these hashes at time 0."""
    comparing = DivergenceDetector(leader, range(1, slots + 1))
    for slot, found in told.items():
        comparing.add_row_checksums(slot, [SetHashAtIndex(index, found)], 0.0)
    return comparing


def stops(slots: int, told: dict[int, bytes], now: float, *, leader: int = 1) -> set[int]:
    """The members that stop after the leader has sent its dispute, each by its own point."""
    dispute = leader_of(slots, told, leader=leader).resolve_checksum_mismatch(now)
    ending = set()
    for slot, found in told.items():
        member = leader_of(slots, {slot: found}, leader=slot)
        member.set_checksum_mismatch(dispute, leader)
        if member.find_own_row_difference() is not None:
            ending.add(slot)
    return ending


@pytest.mark.parametrize(
    ("slots", "told", "at_once", "later"),
    [
        (3, {1: A, 2: A, 3: A}, set(), set()),
        (3, {1: A, 2: A, 3: B}, {3}, {3}),
        (3, {1: B, 2: A, 3: A}, {1}, {1}),  # the leader may be the one that differs
        (3, {1: A, 2: B}, set(), {2}),  # the third may still decide which is right
        (3, {1: A, 2: B, 3: C}, {2, 3}, {2, 3}),
        (3, {2: A, 3: B}, set(), set()),  # the leader's hash is unknown: undecidable
        (3, {1: A}, set(), set()),
        (5, {1: A, 2: A, 3: A, 4: B, 5: C}, {4, 5}, {4, 5}),
        (5, {1: B, 2: A, 3: A, 4: A}, {1}, {1}),
        (5, {1: A, 2: A, 3: B, 4: B}, set(), {3, 4}),
        (5, {1: A, 2: A, 3: B, 4: B, 5: B}, {1, 2}, {1, 2}),
        (1, {1: A}, set(), set()),
    ],
)
def test_members_that_differ_from_the_majority_or_else_from_the_leader_stop(
    slots: int, told: dict[int, bytes], at_once: set[int], later: set[int]
) -> None:
    assert stops(slots, told, 0.0) == at_once
    assert stops(slots, told, DISPUTE_TIMEOUT_S) == later


def test_the_verdict_has_the_index_both_hashes_and_whether_it_is_certain() -> None:
    certain = leader_of(3, {1: B, 2: A, 3: A}, index=41)
    certain.resolve_checksum_mismatch(0.0)
    verdict = certain.find_own_row_difference()
    assert verdict is not None
    assert verdict.certain
    assert all(part in verdict.text for part in ("member 1", "index 41", A.hex(), B.hex(), "members 2 and 3"))
    assert "majority" not in verdict.text
    doubtful = leader_of(3, {1: A, 2: B})
    doubtful.resolve_checksum_mismatch(DISPUTE_TIMEOUT_S)
    assert "no majority" in doubtful.describe_differing_members()[2]


def test_only_a_members_own_point_decides_about_it() -> None:
    member = leader_of(3, {3: A}, leader=3)
    member.set_checksum_mismatch(Divergence(7, {1: A, 2: A, 3: B}), 1)
    assert member.find_own_row_difference() is None
    member.set_checksum_mismatch(Divergence(8, {1: A, 2: A, 3: B}), 1)  # it has no point there
    assert member.find_own_row_difference() is None


def test_a_dispute_without_hashes_has_no_effect() -> None:
    member = leader_of(3, {3: A}, leader=3)
    member.set_checksum_mismatch(Divergence(7, {}), 1)
    member.set_checksum_mismatch(None, 1)
    assert member.find_own_row_difference() is None


def test_two_equal_members_overrule_the_leader_once_the_third_has_reported() -> None:
    leader = leader_of(3, {1: A, 2: B})
    leader.resolve_checksum_mismatch(DISPUTE_TIMEOUT_S)
    assert leader.find_own_row_difference() is None
    assert list(leader.describe_differing_members()) == [2]
    leader.add_row_checksums(3, [SetHashAtIndex(7, B)], 2 * DISPUTE_TIMEOUT_S)
    leader.resolve_checksum_mismatch(2 * DISPUTE_TIMEOUT_S)
    assert leader.find_own_row_difference() is not None
    assert list(leader.describe_differing_members()) == [1]


def test_a_member_that_agrees_again_is_no_longer_reported() -> None:
    leader = leader_of(3, {1: A, 2: A, 3: B})
    leader.resolve_checksum_mismatch(0.0)
    assert list(leader.describe_differing_members()) == [3]
    leader.add_row_checksums(1, [SetHashAtIndex(9, A)], 1.0)
    leader.add_row_checksums(3, [SetHashAtIndex(9, B)], 1.0)
    assert list(leader.describe_differing_members()) == [3]
    leader.add_row_checksums(1, [SetHashAtIndex(20, C)], 2.0)
    leader.add_row_checksums(3, [SetHashAtIndex(20, C)], 2.0)
    assert leader.describe_differing_members() == {}


def test_compared_is_the_newest_index_with_equal_hashes_of_a_majority() -> None:
    leader = leader_of(3, {1: A, 2: A})
    assert leader.last_agreed_index == 7
    leader.add_row_checksums(1, [SetHashAtIndex(9, B)], 1.0)
    assert leader.last_agreed_index == 7
    leader.add_row_checksums(3, [SetHashAtIndex(9, B)], 1.0)
    assert leader.last_agreed_index == 9


def test_only_the_newest_points_are_kept_up_to_a_limit() -> None:
    leader = DivergenceDetector(1, (1, 2, 3))
    leader.add_row_checksums(1, [SetHashAtIndex(index, A) for index in range(1, 1000)], 0.0)
    leader.add_row_checksums(2, [SetHashAtIndex(1000 - HASH_POINTS_KEPT, B)], 0.0)
    leader.add_row_checksums(3, [SetHashAtIndex(1, B)], 0.0)  # too long ago
    dispute = leader.resolve_checksum_mismatch(DISPUTE_TIMEOUT_S)
    assert dispute is not None
    assert dispute.index == 1000 - HASH_POINTS_KEPT
    leader.add_row_checksums(1, [SetHashAtIndex(index, A) for index in range(1000, 1200)], 0.0)
    assert leader.resolve_checksum_mismatch(DISPUTE_TIMEOUT_S) is None


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_points_are_the_same_however_the_log_is_sliced(tmp_path: Path, seed: int) -> None:
    entries = list(itertools.islice(run(seed), 80))
    wanted = points_of_twin(entries)
    assert len(wanted) > 20
    for number, sizes in enumerate(([1], [80], [3, 11, 2], [40, 1])):
        store = new_store(tmp_path / str(number))
        found: dict[int, SetHashAtIndex] = {}
        left = iter(entries)
        for size in itertools.cycle(sizes):
            some = list(itertools.islice(left, size))
            if not some:
                break
            store.apply(some)
            found |= {point.index: point for point in store.hash_points}
        assert set(found.values()) <= set(wanted)
        assert list(store.hash_points) == wanted[-HASH_POINTS_PER_REPORT:]
        store.close()


def points_of_twin(entries: list[LogEntry]) -> list[SetHashAtIndex]:
    """The points of the twin in memory, which flushes after each entry."""
    twin, second, found = Twin(), 0, []
    for entry in entries:
        twin.apply(entry)
        if twin.machine.state_time_ms // HASH_POINT_INTERVAL_MS != second:
            second = twin.machine.state_time_ms // HASH_POINT_INTERVAL_MS
            found.append(SetHashAtIndex(entry.index, bytes.fromhex(twin.set_hash)))
    return found


@pytest.mark.parametrize("decided_before", [False, True])
def test_the_hash_of_a_removed_member_neither_stops_the_last_voter_nor_is_reported(decided_before):
    leader = leader_of(2, {2: B, 1: A})
    if decided_before:
        assert leader.resolve_checksum_mismatch(DISPUTE_TIMEOUT_S) is not None
    leader.set_majority_slots([1])
    leader.resolve_checksum_mismatch(DISPUTE_TIMEOUT_S)
    assert (leader.find_own_row_difference(), leader.describe_differing_members()) == (None, {})
