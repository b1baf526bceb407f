"""Commands at the leader: all waiting ones share an entry, and each client gets the true outcome."""

import msgspec
import pytest
from msgspec.structs import replace

from cluster.errors import Unavailable
from cluster.limits import MIB, Limits
from metaraft.protocol.clock import ClockReading
from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.commands.buckets import CreateBucket, SetBucketSetting
from metaraft.protocol.commands.chunks import StoredChunk
from metaraft.protocol.commands.objects import SetAcl
from metaraft.protocol.commands.steward import RaiseLevel, ResumeCluster
from metaraft.protocol.commands.uploads import PutPart
from metaraft.protocol.envelope import Envelope
from metaraft.protocol.iam.commands import (
    AttachPolicy,
    ChangeAccessKey,
    SetInlinePolicy,
    SetMembership,
)
from metaraft.protocol.iam.model import Entity, Grant
from metaraft.protocol.messages import NOT_AFTER_AHEAD_MS_MAX, decode_commit_response, encode
from metaraft.protocol.model import Part, Replicated
from metaraft.server.proposals import LOW_SPACE_COMMANDS_MAX, REENCODE_BYTES_MIN, ProposalQueue
from metaraft.state.machine import decode_batch
from metaraft.storage.applier import ExecutedEntry
from tests.metaraft.server.replies import Kept, batch_of, envelope

FAR = 1e9
IN_EUROPE = CreateBucket("b", "o", Replicated(3), region="eu-west-1")


def add(
    commits: ProposalQueue,
    body: bytes,
    *,
    deadline: float = FAR,
    level_max: int | None = 1,
    refusal: Unavailable | None = None,
) -> Kept:
    reply = Kept()
    commits.add(body, reply, deadline=deadline, state_time_ms=500, level=1, level_max=level_max, refusal=refusal)
    return reply


def result(revision: int) -> bytes:
    return encode(Done(revision))


def test_all_waiting_commands_become_one_entry_and_each_gets_its_own_result() -> None:
    commits = ProposalQueue(Limits())
    bodies = [envelope(number) for number in range(3)]
    replies = [add(commits, body) for body in bodies]
    (data,) = commits.take_batches(777, 0.0, 9)
    assert batch_of(data) == (777, bodies)
    commits.record_proposed_batches([(5, 2)], 1)
    assert commits.entries_in_flight == 1
    assert [commits.has_waiters_up_to(index) for index in (4, 5, 6)] == [False, True, True]
    commits.handle_executed_entry(ExecutedEntry(5, 2, [result(10), result(11), result(12)]))
    assert [reply.result for reply in replies] == [Done(10), Done(11), Done(12)]
    assert [decode_commit_response(reply.body or b"").state_time_ms for reply in replies] == [777] * 3
    assert commits.pending == commits.entries_in_flight == 0


def test_an_entry_has_a_maximum_size_and_the_rest_goes_into_the_next() -> None:
    commits = ProposalQueue(Limits(entry_bytes_max=10_000))
    for number in range(25):
        add(commits, envelope(number, 1000))
    first, second = commits.take_batches(1, 0.0, 2)
    assert len(first) <= 10_000
    assert len(second) <= 10_000
    commits.record_proposed_batches([(5, 1), (6, 1)], 1)
    (third,) = commits.take_batches(1, 0.0, 9)
    assert sum(len(batch_of(data)[1]) for data in (first, second, third)) == 25


def test_another_leaders_entry_in_its_place_means_that_it_did_not_happen() -> None:
    commits = ProposalQueue(Limits())
    reply = add(commits, envelope())
    commits.take_batches(1, 0.0, 9)
    commits.record_proposed_batches([(5, 2)], 1)
    commits.handle_executed_entry(ExecutedEntry(5, 3, [result(1), result(2)]))
    assert reply.refusal == ("unavailable", "LeadershipLost")


def test_the_outcome_after_lost_leadership_depends_on_the_place_of_a_command() -> None:
    commits = ProposalQueue(Limits())
    committed = add(commits, envelope(1))
    commits.take_batches(1, 0.0, 9)
    commits.record_proposed_batches([(5, 2)], 1)
    in_log = add(commits, envelope(2))
    commits.take_batches(1, 0.0, 9)
    commits.record_proposed_batches([(6, 2)], 1)
    waiting = add(commits, envelope(3))
    commits.handle_leadership_lost(5, leader=3)
    assert in_log.refusal == ("outcome_unknown", "LeadershipLost")
    assert waiting.refusal == ("unavailable", "NotLeader")
    assert waiting.failure is not None
    assert waiting.failure.detail == {"leader": "3"}
    assert committed.open
    commits.handle_executed_entry(ExecutedEntry(5, 2, [result(9)]))
    assert committed.result == Done(9)
    assert commits.pending == 0


def test_a_batch_that_the_core_refused_was_not_logged() -> None:
    commits = ProposalQueue(Limits())
    reply = add(commits, envelope())
    commits.take_batches(1, 0.0, 9)
    commits.record_proposed_batches([None], None)
    assert reply.refusal == ("unavailable", "NotLeader")
    assert reply.failure is not None
    assert reply.failure.detail == {}


def test_commands_past_their_deadline_are_not_proposed() -> None:
    commits = ProposalQueue(Limits())
    late, good = add(commits, envelope(1), deadline=5.0), add(commits, envelope(2), deadline=7.0)
    (data,) = commits.take_batches(1, 6.0, 9)
    assert late.refusal == ("unavailable", "DeadlineExceeded")
    assert batch_of(data)[1] == [envelope(2)]
    commits.record_proposed_batches([(5, 1)], 1)
    assert good.open
    assert commits.pending == 1


def test_the_number_and_size_of_waiting_commands_are_limited() -> None:
    commits = ProposalQueue(Limits(proposals_pending_max=2))
    replies = [add(commits, envelope(number)) for number in range(3)]
    assert [reply.open for reply in replies] == [True, True, False]
    assert replies[2].refusal == ("unavailable", "Overloaded")
    commits = ProposalQueue(Limits(proposals_pending_bytes_max=3000))
    replies = [add(commits, envelope(number, 1000)) for number in range(3)]
    assert [reply.open for reply in replies] == [True, True, False]
    commits.take_batches(1, 0.0, 9)
    commits.record_proposed_batches([(5, 1)], 1)
    assert add(commits, envelope(9, 1000)).open


@pytest.mark.parametrize(
    ("body", "code"),
    [
        (b"", "BadCommand"),
        (b"\xc1", "BadCommand"),
        (encode([1, 1, b"k" * 16, 1, {"type": "no_such"}]), "BadCommand"),
        (encode([1, 1, b"short", 1, {"type": "touch"}]), "BadCommand"),
        (envelope(version=0), "UnknownVersion"),
        (envelope(version=2), "UnknownVersion"),
        (envelope(not_after_ms=501 + NOT_AFTER_AHEAD_MS_MAX), "BadCommand"),
        (envelope(padding=2_000_000), "CommandTooLarge"),
        (encode(Envelope(1, 1, b"k" * 16, 1000, RaiseLevel(2))), "UnknownLevel"),
        (encode(Envelope(1, 1, b"k" * 16, 1000, IN_EUROPE)), "BadCommand"),  # it needs version 2
        (encode(Envelope(2, 1, b"k" * 16, 1000, IN_EUROPE)), "UnknownVersion"),
    ],
)
def test_commands_that_could_not_be_applied_are_never_logged(body: bytes, code: str) -> None:
    commits = ProposalQueue(Limits())
    assert add(commits, body).refusal == ("refused", code)
    assert not commits.waiting_command_count
    assert commits.pending == 0


def test_only_operators_raise_the_level() -> None:
    commits = ProposalQueue(Limits())
    for level in (1, 2):
        body = encode(Envelope(1, 1, b"k" * 16, 1000, RaiseLevel(level)))
        assert add(commits, body, level_max=None).refusal == ("refused", "NotAnOperator")
        assert add(commits, body, level_max=2).open


def test_only_operators_resume() -> None:
    commits, body = ProposalQueue(Limits()), encode(Envelope(1, 1, b"k" * 16, 1000, ResumeCluster()))
    assert add(commits, body, level_max=None).refusal == ("refused", "NotAnOperator")
    assert add(commits, body).open


def test_while_space_is_short_only_commands_that_do_not_grow_are_accepted() -> None:
    commits = ProposalQueue(Limits())
    full = Unavailable("LogFull", "full")
    grows = encode(Envelope(1, 1, b"k" * 16, 1000, CreateBucket("b", "o", Replicated(3))))
    assert add(commits, grows, refusal=full).refusal == ("unavailable", "LogFull")
    assert add(commits, envelope(), refusal=full).open
    assert add(commits, grows).open


@pytest.mark.parametrize(
    ("command", "accepted"),
    [
        (SetMembership("a", "g", "u"), True),
        (SetMembership("a", "g", "u", member=False), True),
        (AttachPolicy(Entity("user", "a", "u"), Entity("policy", "a", "p")), True),
        (AttachPolicy(Entity("user", "a", "u"), Entity("policy", "a", "p"), attached=False), True),
        (SetInlinePolicy(Entity("user", "a", "u"), "p", "{}"), True),
        (SetInlinePolicy(Entity("user", "a", "u"), "p", None), True),
        (SetAcl("b", "k", (Grant("a", "READ"),)), False),
        (SetAcl("b", "k", ()), True),
        (ChangeAccessKey("AK", active=False), True),
    ],
)
def test_while_space_is_short_access_rules_can_be_changed(command: Command, accepted: bool) -> None:
    commits = ProposalQueue(Limits())
    body = encode(Envelope(2, 1, b"k" * 16, 1000, command))
    reply = Kept()
    full = Unavailable("LogFull", "the log is full")
    commits.add(body, reply, deadline=1e9, state_time_ms=500, level=2, level_max=2, refusal=full)
    assert reply.open == accepted


def test_while_space_is_short_an_entry_has_few_commands() -> None:
    commits = ProposalQueue(Limits())
    commits.is_space_low = True
    for number in range(LOW_SPACE_COMMANDS_MAX + 1):
        add(commits, envelope(number))
    first, second = commits.take_batches(1, 0.0, 2)
    assert [len(batch_of(data)[1]) for data in (first, second)] == [LOW_SPACE_COMMANDS_MAX, 1]


def test_commands_that_wait_when_the_space_is_used_up_are_refused_and_did_not_happen() -> None:
    commits = ProposalQueue(Limits())
    replies = [add(commits, envelope(number)) for number in range(3)]
    commits.refuse_waiting_commands(Unavailable("NoSpace", "full"))
    assert [reply.refusal for reply in replies] == [("unavailable", "NoSpace")] * 3
    assert (commits.pending, commits.waiting_bytes, commits.take_batches(1, 0.0, 2)) == (0, 0, [])


def test_while_space_is_short_a_setting_can_be_written_and_removed() -> None:
    commits = ProposalQueue(Limits())
    full = Unavailable("NoSpace", "full")
    writes, removes = (
        encode(Envelope(1, 1, b"k" * 16, 1000, SetBucketSetting("b", "cors", value))) for value in (b"rules", None)
    )
    assert add(commits, writes, refusal=full).open
    assert add(commits, removes, refusal=full).open


def test_envelopes_are_logged_in_the_bytes_in_which_they_came() -> None:
    commits = ProposalQueue(Limits())
    body = msgspec.msgpack.encode([1, 1, b"k" * 16, 1000, {"type": "touch", "padding": b"x", "later": 1}])
    add(commits, body)
    (data,) = commits.take_batches(1, 0.0, 9)
    assert batch_of(data)[1] == [body]


def test_unknown_fields_of_a_long_envelope_are_dropped_because_they_could_be_nested_too_deep() -> None:
    commits = ProposalQueue(Limits())
    known = encode(msgspec.msgpack.decode(envelope(), type=Envelope))
    assert known[0] == 0x9A, "an array of ten"
    nested = b"\x9b" + known[1:] + b"\x91" * REENCODE_BYTES_MIN + b"\xc0"
    assert add(commits, nested).open
    assert add(commits, b"\x9b" + known[1:] + b"\x91" * 1_000_000 + b"\xc0").refusal == ("refused", "BadCommand")
    (data,) = commits.take_batches(1, 0.0, 9)
    assert batch_of(data)[1] == [known]


def test_a_decoded_batch_stands_only_for_the_entry_that_was_proposed():
    queue, checks = ProposalQueue(Limits()), {"level": 1, "level_max": 1, "refusal": None}
    assert queue.add(envelope(1, not_after_ms=5), Kept(), deadline=1.0, state_time_ms=5, **checks)
    (entry,) = queue.take_batches(5, 0.0, 1, ClockReading(6, 1))
    queue.record_proposed_batches([(7, 2)], 1)
    assert queue.batch_at(7, 2) == replace(decode_batch(entry), has_checked_versions=True)
    assert queue.batch_at(7, 3) is None


@pytest.mark.parametrize(
    ("size", "allows_small", "passes"), [(8 * MIB - 1, True, True), (8 * MIB, True, False), (1, False, False)]
)
def test_only_small_writes_use_the_reserve(size, allows_small, passes) -> None:
    command = PutPart(
        "b", 1, "k", bytes(16), 1, "", Part(size, bytes(16), (), Replicated(3)), (StoredChunk(bytes(32), size, ()),)
    )
    body = encode(replace(msgspec.msgpack.decode(envelope(1), type=Envelope), command=command))
    space = {"refusal": Unavailable("NoSpace", "low"), "allows_small": allows_small}
    assert (
        ProposalQueue(Limits()).add(body, Kept(), deadline=FAR, state_time_ms=500, level=1, level_max=1, **space)
        is passes
    )
