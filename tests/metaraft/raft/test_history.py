"""Landmarks tell a fork from an older state, however much of the logs was cut."""

from random import Random

import pytest

from metaraft.raft.history import (
    Landmark,
    find_copies_with_minority_history,
    fingerprint_log_entry,
    histories_conflict,
    update_entry_fingerprints,
)
from metaraft.raft.log import Entry


def continued(log, draw, name):
    """A start elects a leader, whose first entry is empty. Each term gets some commands."""
    for _ in range(draw.randint(1, 3)):
        term = log[-1].term + draw.randint(1, 2)
        for data in [b"", *(b"%s %d" % (name, number) for number in range(draw.randint(1, 4)))]:
            log = [*log, Entry(len(log) + 1, term, data)]
    return log


def stored(log):
    """What a database knows that has applied the log."""
    landmarks, term = (), 0
    for entry in log:
        landmarks, term = update_entry_fingerprints(landmarks, term, entry), entry.term
    return [*landmarks, fingerprint_log_entry(log[-1])]


def test_two_copies_that_have_run_contradict_each_other_and_neither_contradicts_its_own_past():
    for draw in map(Random, range(300)):
        common = continued([Entry(1, 0, b"")], draw, b"common")
        original, fork = continued(common, draw, b"original"), continued(common, draw, b"fork")
        assert histories_conflict(stored(original), stored(fork))
        assert not histories_conflict(stored(original), stored(original[: draw.randint(1, len(original))]))


def test_an_original_that_goes_on_in_its_term_contradicts_a_copy_that_has_elected():
    common = continued([Entry(1, 0, b"")], Random(1), b"common")
    original = [*common, Entry(len(common) + 1, common[-1].term, b"later")]
    assert histories_conflict(stored(original), stored(continued(common, Random(2), b"fork")))


def test_an_entry_of_unknown_term_or_data_contradicts_nothing():
    assert not histories_conflict([Landmark(9, 0), Landmark(5, 2)], [Landmark(5, 2, b"data"), Landmark(9, 3)])


@pytest.mark.parametrize(
    ("copies", "losers", "is_decided"),
    [("aa-", "", True), ("aab", "b", True), ("b-aa", "b", True), ("a-b", "ab", False), ("abc", "abc", False)],
)
def test_the_largest_side_wins_and_an_older_state_takes_no_side(copies, losers, is_decided):
    found = find_copies_with_minority_history(
        [[one] for one in copies], lambda one, other: one != other and ["-"] not in (one, other)
    )
    assert found == ([[one] for one in losers], is_decided)
