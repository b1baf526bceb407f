"""What a member still accepts on a full disk, and what the last preallocated space is reserved for."""

import pytest

from metaraft.journal.preallocation import (
    SMALL_APPEND_BYTES_MAX,
    Preallocation,
    can_preallocate,
    filter_messages_that_fit,
)
from metaraft.journal.records import RECORD_BYTES
from metaraft.raft.messages import AppendEntries, Message, RequestVote

PIECE = 1 << 20
PLENTY = Preallocation(PIECE, PIECE)


def append(*sizes: int) -> Message:
    """An append message with entries of these sizes."""
    return AppendEntries(2, 1, 1, 1, 1, tuple((2, bytes(size)) for size in sizes))


def accepted(
    messages: list[Message], journal: Preallocation = PLENTY, database: Preallocation = PLENTY
) -> list[Message]:
    """The messages that are accepted."""
    return [
        message
        for _, _, message in filter_messages_that_fit([(2, "2.1", message) for message in messages], journal, database)
    ]


def test_below_half_a_piece_the_next_is_allocated_and_below_a_quarter_commands_are_refused() -> None:
    assert [Preallocation(left, 400).needs_next_piece for left in (200, 199)] == [False, True]
    assert [Preallocation(left, 400).is_used_up for left in (100, 99)] == [False, True]


def test_preallocation_leaves_as_much_space_free_as_it_takes() -> None:
    assert can_preallocate(2 * PIECE, PIECE)
    assert not can_preallocate(2 * PIECE - 1, PIECE)


def test_messages_that_do_not_fit_are_dropped_and_the_reserve_is_kept() -> None:
    journal = Preallocation(PIECE // 16 + 1000 + RECORD_BYTES, PIECE)
    assert accepted([append(1000)], journal) == [append(1000)]
    assert accepted([append(1001)], journal) == []
    assert accepted([append(600), append(600), append(200)], journal) == [append(600), append(200)]


@pytest.mark.parametrize("left", [0, PIECE // 16 - 1])
def test_votes_and_heartbeats_are_accepted_with_any_space(left: int) -> None:
    others: list[Message] = [append(), RequestVote(3, 1, 1)]
    assert accepted([*others, append(1)], Preallocation(left, PIECE), Preallocation(left, PIECE)) == others


def test_a_used_up_database_accepts_membership_changes_and_nothing_larger() -> None:
    used_up = Preallocation(PIECE // 16, PIECE)
    small = append(200)
    assert accepted([small, append(SMALL_APPEND_BYTES_MAX)], PLENTY, used_up) == [small]
    assert accepted([small], PLENTY, Preallocation(PIECE // 16 - 1, PIECE)) == []
