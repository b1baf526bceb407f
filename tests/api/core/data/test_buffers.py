"""The buffer pool: bounded, served in order, no deadlock, every byte returned."""

import os
from contextlib import suppress

import pytest
import trio
import trio.testing

from api.core.data.buffers import PIECE_BYTES, SMALL_BYTES, Buffer, BufferPool
from cluster.errors import Refused, Unavailable
from cluster.fairness import current_caller
from cluster.limits import CHUNK_BYTES, MIB, Limits
from tests.seeded import random_bytes

LIMITS = Limits(transfer_memory_bytes_max=4 * CHUNK_BYTES)


async def test_the_pool_never_lends_more_than_its_limit() -> None:
    pool = BufferPool(LIMITS, wait_s=1)
    held = [await pool.acquire(CHUNK_BYTES) for _ in range(4)]
    assert pool.lent_bytes == 4 * CHUNK_BYTES
    assert pool.maybe_acquire_nowait(CHUNK_BYTES) is None
    assert pool.maybe_acquire_nowait(SMALL_BYTES) is None
    held.pop().release()
    assert pool.maybe_acquire_nowait(SMALL_BYTES) is not None


@pytest.mark.parametrize("mib", [24, 32, 256])
async def test_downloads_leave_capacity_for_uploads_and_both_for_a_stripe(mib, autojump_clock):
    pool = BufferPool(Limits(transfer_memory_bytes_max=mib * MIB), wait_s=1)
    current_caller.set("one caller")
    for size in (PIECE_BYTES, SMALL_BYTES):
        while pool.maybe_acquire_nowait(size) is not None:
            pass
    await pool.acquire_for_upload(SMALL_BYTES)
    with suppress(Unavailable):
        while True:
            await pool.acquire_for_upload(SMALL_BYTES)
    await pool.acquire(2 * CHUNK_BYTES)


async def test_a_task_waits_longer_while_its_queue_advances_but_not_without_end(autojump_clock):
    pool, refused_at = BufferPool(LIMITS, wait_s=5), []

    async def use():
        try:
            buffer = await pool.acquire(3 * CHUNK_BYTES)
        except Unavailable:
            refused_at.append(trio.current_time())
        else:
            await trio.sleep(3)
            buffer.release()

    async with trio.open_nursery() as nursery:
        for _ in range(16):
            nursery.start_soon(use)
    assert refused_at == [40, 40]


async def test_memory_that_is_set_aside_is_not_mapped():
    pool = BufferPool(LIMITS, wait_s=1)
    buffer = await pool.acquire(CHUNK_BYTES)
    buffer.view[0] = 1
    buffer.release()
    async with pool.reserve_memory(64 * MIB):
        assert (pool.lent_bytes, pool._unused_mapped_bytes()) == (16 * MIB, 0)
    assert pool.lent_bytes == 0


async def test_a_wait_for_memory_is_bounded(autojump_clock: trio.testing.MockClock) -> None:
    pool = BufferPool(LIMITS, wait_s=5)
    held = [await pool.acquire(CHUNK_BYTES) for _ in range(4)]
    began = trio.current_time()
    with pytest.raises(Unavailable) as caught:
        await pool.acquire(CHUNK_BYTES)
    assert (caught.value.code, trio.current_time() - began) == ("SlowDown", 5)
    assert caught.value.limit == {"transfer_memory_bytes_max": 32 * MIB}
    assert pool.chunk_buffer_waiters == 0
    for buffer in held:
        buffer.release()
    assert pool.lent_bytes == 0


async def test_waiting_tasks_are_served_in_order_and_cancelled_ones_are_skipped(nursery: trio.Nursery) -> None:
    pool = BufferPool(LIMITS, wait_s=60)
    held = [await pool.acquire(CHUNK_BYTES) for _ in range(4)]
    order: list[int] = []
    scopes = [trio.CancelScope() for _ in range(4)]
    shortages: list[int] = []
    pool.on_shortage = lambda: shortages.append(1)

    async def wait(number: int) -> None:
        with scopes[number]:
            await pool.acquire(CHUNK_BYTES)
            order.append(number)

    for number in range(4):
        nursery.start_soon(wait, number)
        await trio.testing.wait_all_tasks_blocked()
    assert (pool.chunk_buffer_waiters, len(shortages)) == (4, 4)
    scopes[1].cancel()
    for buffer in held:
        buffer.release()
        await trio.testing.wait_all_tasks_blocked()
    assert order == [0, 2, 3]
    assert pool.lent_bytes == 3 * CHUNK_BYTES


async def test_memory_returns_when_its_last_user_has_released_it() -> None:
    pool = BufferPool(LIMITS, wait_s=1)
    buffer = await pool.acquire(CHUNK_BYTES)
    again = buffer.retain()
    buffer.view[:3] = b"abc"
    buffer.release()
    assert bytes(again.view[:3]) == b"abc"
    assert pool.lent_bytes == CHUNK_BYTES
    again.release()
    assert pool.lent_bytes == 0
    with pytest.raises(AssertionError):
        buffer.release()


async def test_memory_is_reused_and_spare_buffers_count_as_used() -> None:
    pool = BufferPool(LIMITS, wait_s=1)
    first = await pool.acquire(CHUNK_BYTES)
    memory = first.view.obj
    first.release()
    second = await pool.acquire(CHUNK_BYTES)
    assert second.view.obj is memory
    held: list[Buffer] = [second]
    for _ in range(3):
        held.append(await pool.acquire(CHUNK_BYTES))
        assert len(held[-1].view) == CHUNK_BYTES
    for buffer in held:
        buffer.release()
    small = []
    while (one := pool.maybe_acquire_nowait(SMALL_BYTES)) is not None:
        one.view[0] = 1
        small.append(one)
        assert pool.lent_bytes + pool._unused_mapped_bytes() <= 4 * CHUNK_BYTES


def test_a_pool_too_small_for_two_chunks_is_refused() -> None:
    with pytest.raises(Refused, match="two chunks"):
        BufferPool(Limits(transfer_memory_bytes_max=CHUNK_BYTES), wait_s=1)


async def test_memory_is_reused_unless_its_contents_are_kept() -> None:
    pool = BufferPool(LIMITS, wait_s=1)
    for kept in (False, True):
        buffer = await pool.acquire(CHUNK_BYTES)
        buffer.view[:5] = b"first"
        if kept:
            buffer.prevent_reuse()
        buffer.release()
        again = await pool.acquire(CHUNK_BYTES)
        assert (again.view[:5] == b"first") is not kept
        again.release()
        assert pool.lent_bytes == 0


async def test_a_system_without_shared_memory_has_buffers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cluster.rpc.shared_memory.libc", object())
    buffer = await BufferPool(LIMITS, wait_s=1).acquire(CHUNK_BYTES)
    assert (len(buffer.view), buffer.file) == (CHUNK_BYTES, None)
    buffer.release()


async def test_memory_that_was_not_needed_between_two_trims_is_returned() -> None:
    pool = BufferPool(LIMITS, wait_s=1)

    async def use(count: int) -> None:
        held = [await pool.acquire(CHUNK_BYTES) for _ in range(count)]
        for buffer in held:
            await buffer.allocate_huge_pages()
        for buffer in held:
            buffer.release()

    for count, kept in ((3, 3), (1, 1), (2, 2), (0, 0)):
        await use(count)
        await pool.unmap_idle_buffers()
        assert pool._unused_mapped_bytes() == kept * CHUNK_BYTES


async def test_spare_memory_of_another_size_makes_way() -> None:
    pool = BufferPool(LIMITS, wait_s=1)
    for size, count in ((SMALL_BYTES, 32), (CHUNK_BYTES, 4), (PIECE_BYTES, 4)):
        held = [await pool.acquire(size) for _ in range(count)]
        for buffer in held:
            buffer.view[0] = 1
        assert pool.lent_bytes + pool._unused_mapped_bytes() <= pool.bytes_max
        for buffer in held:
            buffer.release()


async def test_a_prepared_buffer_is_the_memory_of_its_file() -> None:
    buffer = await BufferPool(LIMITS, wait_s=1).acquire(CHUNK_BYTES)
    await buffer.allocate_huge_pages()
    buffer.view[:] = data = random_bytes(CHUNK_BYTES)
    assert os.pread(buffer.file, CHUNK_BYTES, 0) == data


async def test_memory_that_a_shortage_frees_at_once_is_lent_also_during_a_cancel():
    pool = BufferPool(LIMITS, wait_s=60)
    for size in (CHUNK_BYTES, CHUNK_BYTES, CHUNK_BYTES, SMALL_BYTES):
        pool.on_shortage = (await pool.acquire(size)).release
    with trio.CancelScope() as scope:
        scope.cancel()
        (await pool.acquire(CHUNK_BYTES)).release()
    assert (pool.lent_bytes, pool.chunk_buffer_waiters) == (3 * CHUNK_BYTES, 0)
