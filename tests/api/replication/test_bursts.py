"""Tasks go on together."""

import trio

from api.replication.bursts import SIZE, WAIT_S, Bursts


async def test_a_burst_begins_when_it_is_full_or_no_task_follows(autojump_clock):
    bursts, step_s, steps = Bursts(), WAIT_S / 2, []

    async def join(number):
        await trio.sleep(number * step_s)
        await bursts.join()
        steps.append(round(trio.current_time() / step_s))

    async with trio.open_nursery() as nursery:
        for number in range(1, SIZE + 3):
            nursery.start_soon(join, number)
    assert steps == [SIZE] * SIZE + [SIZE + 4] * 2
