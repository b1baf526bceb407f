"""Which members a round asks, and when reads do without rounds."""

from dataclasses import dataclass
from math import inf

import pytest
import trio

from metaraft.direct.confirmation import PAUSE_S, Confirmation, LocalMember
from metaraft.direct.notices import ALL_KEYS, NO_VOTE, Notice, encode_keys, encode_notice, readable_member

LEADER = Notice(5, 2, True, inf, encode_keys(0), 2, 7)
FOLLOWER = LEADER._replace(readable=False)


@dataclass(eq=False)
class Member:
    notice: Notice
    connected: bool = True
    calls: int = 0

    async def call(self, *_, deadline):
        self.calls += 1
        await trio.lowlevel.checkpoint()
        return encode_notice(self.notice)


async def reads(here, others, leader, pauses_s):
    """Whether each read is direct. The reads follow each other after these pauses."""
    confirmation = Confirmation(lambda: ([LocalMember(here, None, None)], [here.notice]), 0.3, lambda: 10.0)
    confirmation.channels += [here, *others]
    direct = []
    async with trio.open_nursery() as nursery:
        nursery.start_soon(confirmation.run)
        for pause_s in pauses_s:
            await trio.sleep(pause_s)
            found = await confirmation.next_round(leader)
            direct.append(readable_member(found.notices, len(found.members), "k", 9.7) is not None)
        nursery.cancel_scope.cancel()
    return direct


@pytest.mark.parametrize("useless", [{"membership": NO_VOTE}, {"term": 4}, {"membership": 1}])
async def test_a_member_whose_notice_confirms_nothing_is_asked_last(autojump_clock, useless):
    leader, first = Member(LEADER), Member(FOLLOWER._replace(**useless))
    assert await reads(leader, [first, Member(FOLLOWER)], leader, [0, 2 * PAUSE_S, 0]) == [False, True, True]
    assert first.calls == 1


@pytest.mark.parametrize("useless", [{"at": 1.0}, {"term": 4}])
async def test_a_local_member_that_hangs_or_is_cut_off_does_not_cost_each_read_a_call(autojump_clock, useless):
    leader = Member(LEADER)
    assert not any(await reads(Member(FOLLOWER._replace(**useless)), [leader], leader, [0] * 10))
    assert leader.calls == 1


async def test_writes_that_the_database_lacks_do_not_pause_the_rounds(autojump_clock):
    leader = Member(LEADER._replace(lacking=encode_keys(ALL_KEYS)))
    assert not any(await reads(Member(FOLLOWER), [leader], leader, [0] * 3))
    assert leader.calls == 3
