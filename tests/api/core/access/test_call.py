"""The deadline of a call bounds each step, and not their number."""

import pytest
import trio
from trio.testing import MockClock

from api.core.access.call import DEADLINE_EXTENSION_S_MAX, Call
from api.core.access.principal import ANONYMOUS
from api.core.operations.commits import commit, read
from cluster.errors import Refused, Unavailable
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.queries.buckets import GetBucket
from metaraft.protocol.queries.chunks import GetSpace
from tests.api.local_metadata import FakeMetadata


def slow_metadata() -> FakeMetadata:
    meta = FakeMetadata()

    async def delay(_call: object) -> None:
        await trio.sleep(1)

    meta.before = delay
    return meta


async def test_answered_steps_leave_the_time_for_the_next_up_to_a_limit(autojump_clock: MockClock) -> None:
    meta, call = slow_metadata(), Call(ANONYMOUS, 5, "t")
    for _ in range(10):
        await read(meta, GetSpace(), call)
        await commit(meta, Touch(), call)
        with pytest.raises(Refused):
            await read(meta, GetBucket("missing"), call)
        assert call.deadline - trio.current_time() == 5
    for _ in range(30):
        await read(meta, GetSpace(), call)
    assert call.deadline == 5 + DEADLINE_EXTENSION_S_MAX


async def test_an_unanswered_step_gains_no_time(autojump_clock: MockClock) -> None:
    meta, call = slow_metadata(), Call(ANONYMOUS, 5, "t")
    meta.gone = True
    for step in (read(meta, GetSpace(), call), commit(meta, Touch(), call)):
        with pytest.raises(Unavailable):
            await step
    assert call.deadline == 5
