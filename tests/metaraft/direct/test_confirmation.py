"""Which members a round asks, and when reads do without rounds."""

from dataclasses import dataclass
from math import inf

import pytest
import trio
from msgspec.msgpack import decode, encode
from outcome import Error, Value

from cluster.errors import Refused
from metaraft.direct.confirmation import PAUSE_AFTER_FAILURE_S, LeaderConfirmation, LocalMember
from metaraft.direct.notices import (
    ALL_KEYS,
    NO_VOTE,
    QUERIES_MAX,
    FindResponse,
    Notice,
    confirmed_read_index,
    encode_key_bitmap,
    encode_notice,
    find_readable_local_member,
    is_leader_answer_current,
)
from metaraft.protocol.messages import Method

LEADER = Notice(5, 2, True, inf, encode_key_bitmap(0), 2, 7)
FOLLOWER = LEADER._replace(readable=False)


@dataclass(eq=False)
class Member:
    notice: Notice
    connected: bool = True
    calls: int = 0
    error: Exception | None = None

    def call_nowait(self, method, body, take, *, deadline):
        self.calls += 1
        response = encode_notice(self.notice)
        if method is Method.FIND:
            response = encode(FindResponse(response, [(query, 1, ()) for query in decode(body)]))
        outcome = Value(response) if self.error is None else Error(self.error)
        trio.lowlevel.current_trio_token().run_sync_soon(take, outcome)


def confirmation_on(host, others):
    local = [LocalMember(member, None, None, None) for member in host]
    confirmation = LeaderConfirmation(lambda: (local, [member.notice for member in host]), 0.3, lambda: 10.0)
    confirmation.channels += [*host, *others]
    return confirmation


async def reads(here, others, leader, pauses_s):
    """Whether each read is direct. The reads follow each other after these pauses."""
    confirmation, direct = confirmation_on([here], others), []
    for pause_s in pauses_s:
        await trio.sleep(pause_s)
        found, _ = confirmation.join_leader_check_round(leader)
        await found.ended.wait()
        direct.append(find_readable_local_member(found.notices, len(found.members), "k", 9.7) is not None)
    return direct


async def answers(confirmation, leader, queries):
    """The confirmed answer to each of these queries, which arrive together. A member's answer is the query."""
    found = []
    for joined, position in [confirmation.join_leader_check_round(leader, query) for query in queries]:
        await joined.ended.wait()
        holds = is_leader_answer_current(joined.notices, "k", 9.7) and position < len(joined.answers)
        found.append(joined.answers[position][0] if holds else None)
    return found


@pytest.mark.parametrize("useless", [{"membership": NO_VOTE}, {"term": 4}, {"membership": 1}])
async def test_a_member_whose_notice_confirms_nothing_is_asked_last(autojump_clock, useless):
    leader, first = Member(LEADER), Member(FOLLOWER._replace(**useless))
    assert await reads(leader, [first, Member(FOLLOWER)], leader, [0, 2 * PAUSE_AFTER_FAILURE_S, 0]) == [
        False,
        True,
        True,
    ]
    assert first.calls == 1


@pytest.mark.parametrize("useless", [{"at": 1.0}, {"term": 4}])
async def test_a_local_member_that_hangs_or_is_cut_off_does_not_cost_each_read_a_call(autojump_clock, useless):
    leader = Member(LEADER)
    assert not any(await reads(Member(FOLLOWER._replace(**useless)), [leader], leader, [0] * 10))
    assert leader.calls == 1


async def test_a_notice_does_not_expire_while_its_round_runs():
    now, leader = 10.0, Member(LEADER)
    local = [LocalMember(Member(FOLLOWER), None, None, None)]
    confirmation = LeaderConfirmation(lambda: (local, [FOLLOWER._replace(at=9.72)]), 0.3, lambda: now)
    confirmation.channels.append(leader)
    found, _ = confirmation.join_leader_check_round(leader)
    now += 0.1
    await found.ended.wait()
    assert confirmed_read_index(found.notices, found.not_before) == LEADER.commit


async def test_writes_that_the_database_lacks_do_not_pause_the_rounds(autojump_clock):
    leader = Member(LEADER._replace(lacking=encode_key_bitmap(ALL_KEYS)))
    assert not any(await reads(Member(FOLLOWER), [leader], leader, [0] * 3))
    assert leader.calls == 3


@pytest.mark.parametrize(("local", "calls"), [(0, [2, 2, 0]), (1, [2, 0, 0]), (3, [2, 0, 0])])
async def test_queries_that_arrive_during_a_round_share_the_calls_of_the_next(local, calls):
    members = [Member(LEADER), Member(FOLLOWER), Member(FOLLOWER)]
    confirmation = confirmation_on(members[3 - local :], members[: 3 - local])
    queries = [b"%d" % number for number in range(QUERIES_MAX + 2)]
    assert await answers(confirmation, members[0], queries) == [*queries[:-1], None]
    assert [member.calls for member in members] == calls


async def test_a_local_leader_that_is_asked_counts_once():
    leader = Member(LEADER)
    assert await answers(confirmation_on([leader], [Member(FOLLOWER._replace(term=6))]), leader, [b"q"]) == [None]


async def test_the_answer_of_a_deposed_leader_does_not_count():
    deposed, others = Member(LEADER._replace(term=4)), [Member(LEADER), Member(FOLLOWER)]
    assert await answers(confirmation_on(others, [deposed]), deposed, [b"q"]) == [None]


async def test_a_leader_that_fails_is_not_asked_for_each_read(autojump_clock):
    leader = Member(LEADER, error=Refused("BadRequest", "not understood"))
    confirmation = confirmation_on([], [leader, Member(FOLLOWER), Member(FOLLOWER)])
    assert await answers(confirmation, leader, [b"a", b"b"]) + await answers(confirmation, leader, [b"c"]) == [None] * 3
    assert leader.calls == 1
