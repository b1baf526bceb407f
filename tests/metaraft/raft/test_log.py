"""How a follower appends entries, against a simple model: the logs of leader and follower are lists."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from metaraft.raft.log import AppendAccepted, AppendConflict, BrokenInvariant, append_from_leader, find_conflict_by_term
from metaraft.raft.messages import AppendEntries
from tests.metaraft.raft.journals import journal_of
from tests.metaraft.raft.memory_journal import MemoryJournal


def terms_of(journal: MemoryJournal) -> list[int]:
    return [journal.term_at(index) or 0 for index in range(journal.first_index, journal.last_index + 1)]


def append_of(leader: MemoryJournal, prev: int, stop: int) -> AppendEntries:
    """The leader's append of the entries after `prev`, up to before `stop`."""
    entries = leader.entries(prev + 1, stop, 1 << 20) if stop > prev + 1 else []
    term = leader.term_at(prev)
    assert term is not None
    return AppendEntries(9, 1, 0, prev, term, tuple((entry.term, entry.data) for entry in entries))


@st.composite
def logs(draw: st.DrawFn) -> tuple[MemoryJournal, MemoryJournal, int, AppendEntries]:
    """A leader's log, a follower's log that Raft allows with it, the follower's commit index, and an append."""
    shared = [0, *sorted(draw(st.lists(st.integers(1, 3), max_size=8)))]
    leader = [*shared, *sorted(draw(st.lists(st.sampled_from([shared[-1], 4, 6, 8]), max_size=8)))]
    ours = sorted(draw(st.lists(st.sampled_from([5, 7]), max_size=8)))  # no term has two leaders
    follower = [*shared, *ours] if draw(st.booleans()) else shared
    committed = draw(st.integers(1, len(shared)))
    prev = draw(st.integers(1, len(leader)))
    stop = draw(st.integers(prev + 1, len(leader) + 1))
    kept = journal_of(follower)
    if draw(st.booleans()):
        kept.compact(draw(st.integers(1, committed)))
    whole = journal_of(leader)
    return whole, kept, committed, append_of(whole, prev, stop)


@given(logs())
def test_after_an_append_the_logs_match_and_no_matching_entry_is_lost(
    case: tuple[MemoryJournal, MemoryJournal, int, AppendEntries],
) -> None:
    leader, follower, committed, append = case
    first, before = follower.first_index, terms_of(follower)
    taken = append_from_leader(follower, append, committed)
    after = terms_of(follower)
    ours = terms_of(leader)
    matched = next((n for n, term in enumerate(before) if ours[first - 1 + n : first + n] != [term]), len(before))
    assert after[:matched] == before[:matched]
    match taken:
        case AppendAccepted(index):
            assert index == append.prev_index + len(append.entries)
            assert after[: max(0, index - first + 1)] == ours[first - 1 : index]  # may be before `first`
            if matched == len(before):
                assert len(after) >= len(before)
        case AppendConflict(index, term):
            assert after == before
            assert committed <= index <= follower.last_index
            assert follower.term_at(index) == term
            assert index >= first - 1 + matched or append.prev_index > index


@given(logs())
def test_a_hint_never_skips_the_last_match_which_is_found_in_one_round_per_term(
    case: tuple[MemoryJournal, MemoryJournal, int, AppendEntries],
) -> None:
    leader, follower, committed, append = case
    rounds = 0
    while isinstance(hint := append_from_leader(follower, append, committed), AppendConflict):
        meets = max(n for n in range(1, follower.last_index + 1) if _same(leader, follower, n))
        assert hint.index >= meets or hint.index >= committed
        found = find_conflict_by_term(leader, min(hint.index, append.prev_index), hint.term)
        assert found is not None
        assert meets <= found
        append = append_of(leader, min(found, append.prev_index - 1), leader.last_index + 1)
        rounds += 1
        assert rounds <= len({*terms_of(leader), *terms_of(follower)})


def _same(leader: MemoryJournal, follower: MemoryJournal, index: int) -> bool:
    return index < follower.first_index or leader.term_at(index) == follower.term_at(index)


@given(st.lists(st.integers(0, 4), min_size=1), st.integers(1, 20), st.integers(0, 40), st.integers(0, 5))
def test_last_index_with_finds_the_same_as_a_linear_search(terms: list[int], first: int, index: int, term: int) -> None:
    journal = journal_of(sorted(terms), first)
    found = [n for n in range(first, min(index, journal.last_index) + 1) if (journal.term_at(n) or 0) <= term]
    assert find_conflict_by_term(journal, index, term) == max(found, default=None)


def test_entries_below_the_first_kept_index_count_as_matching() -> None:
    follower = journal_of([0, 1, 1, 1, 1, 2])
    follower.compact(5)
    assert append_from_leader(
        follower, AppendEntries(3, 1, 0, 2, 1, tuple((1, b"x") for _ in range(3))), 5
    ) == AppendAccepted(5)
    assert append_from_leader(follower, AppendEntries(3, 1, 0, 2, 1), 5) == AppendAccepted(2)
    assert terms_of(follower) == [1, 2]


@pytest.mark.parametrize("append", [AppendEntries(9, 1, 0, 1, 0, ((3, b"x"),)), AppendEntries(9, 1, 0, 2, 3)])
def test_committed_entries_are_never_replaced(append: AppendEntries) -> None:
    follower = journal_of([0, 1, 1])
    with pytest.raises(BrokenInvariant, match="committed"):
        append_from_leader(follower, append, 2)
    assert terms_of(follower) == [0, 1, 1]


def test_uncommitted_entries_are_replaced_from_the_first_conflict() -> None:
    follower = journal_of([0, 1, 1, 1])
    assert append_from_leader(follower, AppendEntries(9, 1, 0, 1, 0, ((1, b"2.1"), (9, b"x"))), 2) == AppendAccepted(3)
    assert terms_of(follower) == [0, 1, 9]
    assert follower.entries(3, 4, 1)[0].data == b"x"
