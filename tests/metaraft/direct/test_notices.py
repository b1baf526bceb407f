"""Which notices confirm a leader."""

import pytest

from metaraft.direct.notices import (
    ALL_KEYS,
    NO_VOTE,
    NOT_OFFERED,
    NOTICE_BYTES,
    Notice,
    NoticeEncoder,
    decode_notice,
    encode_key_bitmap,
    encode_notice,
    find_leader_with_all_writes_to_key,
    find_readable_local_member,
    key_to_bitmap,
)
from metaraft.raft.core import CoreStatus
from metaraft.raft.membership import AddLearner, Membership, PromoteLearner, RemoveSlot, SlotAssignment

NONE = encode_key_bitmap(0)
LEADER, FOLLOWER = Notice(5, 2, True, 10.0, NONE, 2, 7), Notice(5, 2, False, 10.0, NONE, 2, 7)

CASES = {
    "all agree": ([FOLLOWER, LEADER, FOLLOWER], 1),
    "a majority is on this host": ([LEADER, FOLLOWER], 0),
    "the third campaigns": ([LEADER, FOLLOWER, Notice(6, 2, False, 10.0, NONE, 2, 7)], 0),
    "alone": ([LEADER], None),
    "the only voter": ([LEADER._replace(majority=1)], 0),
    "two of five": ([LEADER._replace(majority=3), FOLLOWER._replace(majority=3)], None),
    "the others are being written": ([LEADER, None, None], None),
    "its database lacks earlier terms": ([FOLLOWER, FOLLOWER, FOLLOWER], None),
    "it lacks this key": (
        [Notice(5, 2, True, 10.0, encode_key_bitmap(key_to_bitmap("k") | key_to_bitmap("a")), 2, 7), FOLLOWER],
        None,
    ),
    "it lacks another key": ([Notice(5, 2, True, 10.0, encode_key_bitmap(key_to_bitmap("a")), 2, 7), FOLLOWER], 0),
    "it may lack any key": ([Notice(5, 2, True, 10.0, encode_key_bitmap(ALL_KEYS), 2, 7), FOLLOWER], None),
    "deposed": ([LEADER, Notice(6, 2, False, 10.0, NONE, 2, 7), Notice(6, 2, False, 10.0, NONE, 2, 7)], None),
    "deposed, with a successor": (
        [LEADER, Notice(6, 2, True, 10.0, NONE, 2, 7), Notice(6, 2, False, 10.0, NONE, 2, 7)],
        1,
    ),
    "the others are in an earlier term": (
        [LEADER, Notice(4, 2, False, 10.0, NONE, 2, 7), Notice(4, 2, False, 10.0, NONE, 2, 7)],
        None,
    ),
    "a learner does not count": (
        [LEADER, Notice(5, NO_VOTE, False, 10.0, NONE, 2, 7), Notice(6, 2, False, 10.0, NONE, 2, 7)],
        None,
    ),
    "nor does a replaced member": (
        [LEADER, Notice(5, 0, False, 10.0, NONE, 2, 7), Notice(6, 2, False, 10.0, NONE, 2, 7)],
        None,
    ),
    "the membership is changing": (
        [Notice(5, NO_VOTE, True, 10.0, NONE, 2, 7), Notice(5, NO_VOTE, False, 10.0, NONE, 2, 7)],
        None,
    ),
    "the leader hangs": ([Notice(5, 2, True, 8.0, NONE, 2, 7), FOLLOWER, FOLLOWER], None),
    "the others hang": ([LEADER, Notice(5, 2, False, 8.0, NONE, 2, 7), Notice(5, 2, False, 8.0, NONE, 2, 7)], None),
}


@pytest.mark.parametrize("case", CASES)
def test_a_leader_needs_a_majority_of_voters_in_its_term(case: str) -> None:
    notices, leader = CASES[case]
    assert find_leader_with_all_writes_to_key(notices, "k", not_before=9.0) == leader


def test_a_notice_has_the_majority_of_the_membership_in_force() -> None:
    writer, membership, found = NoticeEncoder(1, "a"), Membership({1: SlotAssignment("a")}), []
    for index, change in enumerate((AddLearner(2, "b", ""), PromoteLearner(2, "b"), RemoveSlot(2)), 2):
        membership = membership.with_change(change, index)
        status = CoreStatus("leader", 1, 1, index, index, {}, 0, (), membership, may_read=True)
        found.append(decode_notice(writer.encode(status, index, 0, 10.0, offered=True)).majority)
    assert found == [1, 2, 1]


def test_a_notice_that_is_partly_written_counts_as_none() -> None:
    old, new = encode_notice(LEADER), encode_notice(Notice(6, 3, False, 11.5, NONE, 2, 7))
    assert decode_notice(new) == Notice(6, 3, False, 11.5, NONE, 2, 7)
    assert decode_notice(bytes(NOTICE_BYTES)) is None
    mixed = {first[:at] + second[at:] for first, second in ((old, new), (new, old)) for at in range(NOTICE_BYTES)}
    assert {decode_notice(data) for data in mixed - {old, new}} == {None}


@pytest.mark.parametrize(
    ("notices", "local", "read"),
    [
        ([LEADER, FOLLOWER], 1, 0),
        ([FOLLOWER, LEADER], 2, 1),
        ([FOLLOWER, LEADER], 1, 0),
        ([FOLLOWER._replace(applied=6), FOLLOWER, LEADER], 2, 1),
        ([FOLLOWER._replace(applied=6), LEADER], 1, None),
        ([FOLLOWER._replace(applied=NOT_OFFERED), LEADER], 1, None),
        ([LEADER._replace(applied=NOT_OFFERED), FOLLOWER], 2, None),
        ([FOLLOWER._replace(term=6), LEADER], 1, None),
    ],
)
def test_a_local_database_is_read_if_the_notice_of_the_leader_is_about_it(notices, local, read):
    assert find_readable_local_member(notices, local, "k", not_before=9.0) == read
