"""Tasks share a commit, and its result."""

import pytest
import trio

from api.steward.replication.batches import BATCH_ITEMS_MAX, BATCH_WAIT_S, CommitBatcher
from cluster.errors import Refused


async def test_a_batch_is_committed_when_it_is_full_or_no_item_follows(autojump_clock):
    step_s, committed, steps = BATCH_WAIT_S / 2, [], []

    async def commit(items):
        committed.append(items)

    async def add(number):
        await trio.sleep(number * step_s)
        await batches.add(number)
        steps.append(round(trio.current_time() / step_s))

    batches = CommitBatcher(commit)
    async with trio.open_nursery() as nursery:
        for number in range(1, BATCH_ITEMS_MAX + 3):
            nursery.start_soon(add, number)
    assert steps == [BATCH_ITEMS_MAX] * BATCH_ITEMS_MAX + [BATCH_ITEMS_MAX + 4] * 2
    assert committed == [tuple(range(1, BATCH_ITEMS_MAX + 1)), (BATCH_ITEMS_MAX + 1, BATCH_ITEMS_MAX + 2)]


async def test_each_task_gets_the_error_of_its_own_batch(autojump_clock):
    async def refuse(items):
        await trio.sleep(10)
        raise Refused("StaleSteward", "".join(sorted(items)))

    async def add(item, after_s, batch):
        await trio.sleep(after_s)
        with pytest.raises(Refused) as raised:
            await batches.add(item)
        assert raised.value.message == batch

    batches = CommitBatcher(refuse)
    async with trio.open_nursery() as nursery:
        for case in (("a", 0, "ab"), ("b", 0, "ab"), ("c", 5, "c")):
            nursery.start_soon(add, *case)
