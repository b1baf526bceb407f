"""Reads at the leader are answered only after they are confirmed and their index is applied."""

import math
from collections.abc import Callable

import msgspec
import pytest

from cluster import idle
from cluster.errors import Corrupt
from cluster.limits import Limits
from metaraft.protocol.messages import decode_read_response
from metaraft.query.dispatch import QueryAnswer
from metaraft.server.reads import ReadQueue
from tests.metaraft.server.replies import Kept

FAR = 1e9


def run_query(ask: bytes) -> QueryAnswer:
    return QueryAnswer(msgspec.msgpack.encode(ask.decode() + "!"), access_revision=5)


def add(reads: ReadQueue, ask: str, deadline: float = FAR) -> Kept:
    reply = Kept()
    reads.add(ask.encode(), reply, deadline=deadline)
    return reply


def answers(reads: ReadQueue, applied: int, run_query: Callable[[bytes], QueryAnswer] = run_query) -> bool:
    return reads.serve_confirmed_reads(applied, 10.0, 777, run_query, slice_s=math.inf)


def result(reply: Kept) -> object:
    assert reply.body is not None
    answer = decode_read_response(reply.body)
    assert (answer.state_time_ms, answer.access_revision) == (777, 5)
    return msgspec.msgpack.decode(answer.answer)


def test_a_read_is_answered_when_its_round_is_confirmed_and_its_index_applied() -> None:
    reads = ReadQueue(Limits())
    first, second = add(reads, "a"), add(reads, "b")
    reads.assign_to_read_index_round(1)
    third = add(reads, "c")
    reads.assign_to_read_index_round(2)
    assert not answers(reads, 100)
    reads.confirm_read_index_round(1, 7)
    assert not answers(reads, 6)
    assert first.open
    answers(reads, 7)
    assert [result(first), result(second)] == ["a!", "b!"]
    assert third.open


def test_lost_leadership_fails_the_unconfirmed_reads_only() -> None:
    reads = ReadQueue(Limits())
    confirmed = add(reads, "a")
    reads.assign_to_read_index_round(1)
    reads.confirm_read_index_round(1, 7)
    in_round = add(reads, "b")
    reads.assign_to_read_index_round(2)
    waiting = add(reads, "c")
    reads.handle_leadership_lost(leader=2)
    assert in_round.refusal == waiting.refusal == ("unavailable", "NotLeader")
    reads.confirm_read_index_round(2, 9)
    answers(reads, 9)
    assert result(confirmed) == "a!"
    assert in_round.body is None


def test_the_number_of_waiting_reads_is_limited() -> None:
    reads = ReadQueue(Limits(reads_pending_max=1))
    kept, refused = add(reads, "a"), add(reads, "b")
    assert refused.refusal == ("unavailable", "Overloaded")
    reads.assign_to_read_index_round(1)
    reads.confirm_read_index_round(1, 1)
    answers(reads, 1)
    assert result(kept) == "a!"
    assert add(reads, "c").open


def test_a_read_past_its_deadline_runs_no_query() -> None:
    reads = ReadQueue(Limits())
    late = add(reads, "a", deadline=9.0)
    reads.assign_to_read_index_round(1)
    reads.confirm_read_index_round(1, 1)

    def never(_ask: bytes) -> bytes:
        raise AssertionError

    answers(reads, 1, never)
    assert late.refusal == ("unavailable", "DeadlineExceeded")


def test_long_responses_do_not_block_the_event_loop() -> None:
    reads = ReadQueue(Limits())
    replies = [add(reads, "a") for _ in range(3)]
    reads.assign_to_read_index_round(1)
    reads.confirm_read_index_round(1, 1)
    turns = 1
    while reads.serve_confirmed_reads(1, 10.0, 777, run_query, slice_s=-1.0):
        turns += 1
    assert turns == 3
    assert all(not reply.open for reply in replies)


def test_a_corrupt_database_ends_the_member_and_its_readers_can_retry_elsewhere() -> None:
    reads = ReadQueue(Limits())
    reply = add(reads, "a")
    reads.assign_to_read_index_round(1)
    reads.confirm_read_index_round(1, 1)

    def rotten(_ask: bytes) -> bytes:
        raise Corrupt("RowCorrupt", "a row does not match its checksum")

    with pytest.raises(Corrupt):
        answers(reads, 1, rotten)
    assert reply.refusal == ("unavailable", "MemberFailed")


def test_a_read_without_news_is_held_until_news_its_deadline_or_the_end_of_leadership() -> None:
    reads, news = ReadQueue(Limits()), set()

    def run(ask: bytes) -> QueryAnswer:
        return run_query(ask)._replace(can_wait=ask not in news)

    woken, due, left = add(reads, "a"), add(reads, "b", deadline=12.0), add(reads, "c")
    reads.assign_to_read_index_round(1)
    reads.confirm_read_index_round(1, 7)
    answers(reads, 7, run)
    news.add(b"a")
    answers(reads, 8, run)
    assert (result(woken), due.open, left.open) == ("a!", True, True)
    assert 10.0 < reads.held_until < 12.0
    reads.serve_confirmed_reads(8, reads.held_until, 777, run, slice_s=math.inf)
    assert (result(due), left.open) == ("b!", True)
    reads.handle_leadership_lost(None)
    assert (left.open, left.body, reads.has_confirmed_reads) == (False, None, False)


@pytest.mark.parametrize("needs_entry", [False, True])
def test_only_a_read_that_needs_a_later_log_entry_wakes_a_sleeping_member(monkeypatch, needs_entry) -> None:
    monkeypatch.setattr(idle, "_process", idle._IdleState(is_idle=True, is_asleep=True))
    reads = ReadQueue(Limits())
    reply = add(reads, "a")
    reads.assign_to_read_index_round(1)
    reads.confirm_read_index_round(1, 1)
    answers(reads, 1, lambda ask: run_query(ask)._replace(needs_entry=needs_entry))
    assert result(reply) == "a!"
    assert idle.is_idle() == idle.is_avoiding_drive_access() == (not needs_entry)
