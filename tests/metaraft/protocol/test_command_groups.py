"""When a command waits for others, and when it is sent at once."""

import pytest
import trio

from metaraft.protocol.command_groups import COMMANDS_MAX, OVERLAP_S, WAIT_S_MAX, CommandGroups
from metaraft.protocol.commands.steward import Touch
from tests.metaraft.cluster import cluster_folder, members_of, soon

ROUND_S = WAIT_S_MAX / 100


def groups_of(requests):
    groups = CommandGroups()
    groups.requests = lambda: requests
    return groups


@pytest.fixture
async def busy_loop(nursery, mock_clock):
    async def work():
        while True:
            mock_clock.jump(ROUND_S)
            await trio.lowlevel.checkpoint()

    nursery.start_soon(work)


async def rounds_waited(groups, *, overlaps=True):
    began = trio.current_time()
    in_group = await groups.wait(overlaps=overlaps)
    return (trio.current_time() - began) / ROUND_S, in_group


async def test_an_idle_loop_ends_the_wait(mock_clock):
    assert await rounds_waited(groups_of(100)) == (0, False)


async def test_a_process_with_few_requests_does_not_wait(mock_clock, busy_loop):
    assert await rounds_waited(groups_of(3)) == (0, False)


async def test_a_command_waits_only_after_an_overlap_and_only_up_to_the_limit(mock_clock, busy_loop):
    groups = groups_of(100)
    assert await rounds_waited(groups, overlaps=False) == (0, False)
    for overlaps in (True, False):
        assert await rounds_waited(groups, overlaps=overlaps) == (pytest.approx(100, abs=3), False)
    await trio.sleep(OVERLAP_S)
    assert await rounds_waited(groups, overlaps=False) == (0, False)


@pytest.mark.parametrize(("requests", "commands"), [(8, 4), (1000, COMMANDS_MAX)])
async def test_a_full_group_leaves_at_once_and_together(mock_clock, busy_loop, requests, commands):
    groups, sent = groups_of(requests), []

    async def command(number):
        await trio.sleep(3 * number * ROUND_S)
        assert await groups.wait(overlaps=True)
        sent.append(round(trio.current_time() / ROUND_S))

    async with trio.open_nursery() as nursery:
        for number in range(commands):
            nursery.start_soon(command, number)
    assert max(sent) - 1 <= min(sent) < 90


async def test_a_group_leaves_when_its_first_command_is_cancelled(mock_clock, busy_loop, nursery):
    groups = groups_of(100)

    async def first():
        with trio.move_on_after(20 * ROUND_S):
            await groups.wait(overlaps=True)

    nursery.start_soon(first)
    await trio.sleep(10 * ROUND_S)
    assert await rounds_waited(groups) == (pytest.approx(12, abs=5), True)


async def test_a_group_becomes_one_entry(monkeypatch):
    for name in ("OVERLAP_S", "WAIT_S_MAX"):
        monkeypatch.setattr(f"metaraft.protocol.command_groups.{name}", 3600.0)
    monkeypatch.setattr("metaraft.protocol.command_groups.BUSY_ROUND_S", -1.0)
    with cluster_folder(members=1) as config:
        async with members_of(config) as (_, client):

            async def commit_five():
                async with trio.open_nursery() as nursery:
                    for _ in range(5):
                        nursery.start_soon(lambda: client.commit(Touch(), deadline=soon()))
                        await trio.lowlevel.checkpoint()
                return await client.index(deadline=soon())

            before = await commit_five()
            client.groups.requests = lambda: 10
            assert await commit_five() == before + 1
