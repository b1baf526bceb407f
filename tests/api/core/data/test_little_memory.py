"""Transfers with the smallest memory budget: they wait, take turns and keep their content."""

import pytest
import trio

from api.core.data import download, receiver, writer
from api.core.data.buffers import SMALL_BYTES
from cluster.limits import MIB
from cluster.memory import memory_budget
from tests.api.chunk_daemons import all_returned, running_daemons
from tests.polling import until
from tests.seeded import random_bytes


@pytest.fixture(autouse=True)
def _no_budget(monkeypatch):
    monkeypatch.setattr(memory_budget, "own_bytes", 0)


@pytest.mark.parametrize(("size", "lent"), [(MIB, MIB), (MIB + 1, 2 * MIB)])
async def test_a_buffer_is_sized_by_the_body(tmp_path, size, lent):
    data = random_bytes(size)

    async def body():
        yield data[:-1]
        assert w.budget.lent_bytes == lent
        yield data[-1:]

    async with running_daemons(tmp_path) as w:
        assert await w.fetch(await w.store_body(body(), size)) == data


async def test_unused_buffers_are_returned_without_the_usual_delay(tmp_path, monkeypatch):
    monkeypatch.setattr(writer, "TRIM_S", 3600.0)
    monkeypatch.setattr(writer, "SCARCE_TRIM_S", 0.01)
    async with running_daemons(tmp_path) as w:
        await w.store(random_bytes(2 * MIB))
        await all_returned(w)
        await until(lambda: not w.budget._unused_mapped_bytes())


async def test_more_copies_than_buffers_do_not_wait_for_each_other(tmp_path):
    data = random_bytes(SMALL_BYTES + 1000)

    async def copy(start):
        async with w.reader.open(found, start, len(data), trace_id="") as pieces:
            copied = await w.store_body(pieces, len(data) - start)
        assert await w.fetch(copied) == data[start:]

    async with running_daemons(tmp_path, memory_wait_s=60) as w:
        found = await w.store(data)
        async with trio.open_nursery() as nursery:
            for start in range(30):
                nursery.start_soon(copy, start)
        await all_returned(w)


async def test_silent_uploads_give_up_their_first_buffers(tmp_path, monkeypatch):
    monkeypatch.setattr(receiver, "HOLD_S_MAX", 0.0)
    data, go_on = random_bytes(20_000), trio.Event()

    async def body():
        yield data[:100]
        await go_on.wait()
        yield data[100:]

    async def upload():
        assert await w.fetch(await w.store_body(body(), len(data))) == data

    async with running_daemons(tmp_path, memory_wait_s=60) as w, trio.open_nursery() as nursery:
        for _ in range(25):
            nursery.start_soon(upload)
        await until(lambda: w.budget.lent_bytes > 4 * MIB)
        assert await w.fetch(await w.store(data)) == data
        go_on.set()


async def test_a_slow_upload_gets_smaller_buffers_while_memory_is_short(tmp_path, monkeypatch):
    monkeypatch.setattr(receiver, "HOLD_S_MAX", -1.0)
    data = random_bytes(3 * MIB + 5)
    async with running_daemons(tmp_path) as w:
        await w.budget.acquire(16 * MIB)
        found = await w.store(data)
        assert [chunk.length for chunk in found.version.body.parts[0].chunks] == [MIB, MIB, MIB, 5]
        assert await w.fetch(found) == data


async def test_a_long_download_lets_a_waiting_one_pass(tmp_path, monkeypatch):
    monkeypatch.setattr(download, "HOLD_S_MAX", 0.0)
    data, passed = random_bytes(2 * MIB), []

    async def other():
        passed.append(await w.fetch(found, 0, 10))

    async with running_daemons(tmp_path, memory_wait_s=60) as w, trio.open_nursery() as nursery:
        found = await w.store(data)
        held = [one for size in (MIB, SMALL_BYTES) for _ in range(50) if (one := w.budget.maybe_acquire_nowait(size))]
        held.pop().release()
        async with w.reader.open(found, 0, len(data), trace_id="") as pieces:
            nursery.start_soon(other)
            await until(lambda: w.budget.total_waiting_tasks)
            assert b"".join([bytes(piece) async for piece in pieces]) == data
            assert passed == [data[:10]]
