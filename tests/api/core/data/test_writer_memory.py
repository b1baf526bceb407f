"""The memory of writes: bounded, given up when others wait for it, never used again while a daemon may read it."""

import threading
from collections.abc import AsyncIterator, Buffer, Sequence
from pathlib import Path

import pytest
import trio

from chunkd.protocol.chunk_format import compute_id_and_hashes
from cluster.errors import Unavailable
from cluster.limits import CHUNK_BYTES, MIB, Limits
from tests.api.chunk_daemons import all_returned, packets, running_daemons
from tests.api.local_operations import Body
from tests.polling import until
from tests.seeded import random_bytes
from tests.steady import skip_idle_time

SMALL = Limits(disk_reserve_bytes=0, transfer_memory_bytes_max=32 * MIB)


async def test_memory_that_a_dropped_straggler_still_reads_is_not_used_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reached, proceed = threading.Event(), threading.Event()
    async with running_daemons(tmp_path) as w:
        write = w.files[2].write

        def held(fd: int, buffers: Sequence[Buffer], offset: int) -> int:
            reached.set()  # what is written was verified already
            proceed.wait()
            return write(fd, buffers, offset)

        monkeypatch.setattr(w.files[2], "write", held)
        first = random_bytes(CHUNK_BYTES)
        async with w.storing(packets(first), CHUNK_BYTES):
            await trio.to_thread.run_sync(reached.wait)
        await all_returned(w)
        second = random_bytes(CHUNK_BYTES)
        async with w.storing(packets(second), CHUNK_BYTES):
            proceed.set()
            chunk_id = compute_id_and_hashes(first)[0]
            await until(lambda: w.chunk_file(2, chunk_id).exists())
        assert w.chunk_file(2, chunk_id).read_bytes() == first


@pytest.mark.exhaustive
async def test_stragglers_hold_a_bounded_amount_of_memory(tmp_path: Path) -> None:
    async with running_daemons(tmp_path) as w:
        w.files[1].gate.clear()
        most = 0
        data = random_bytes(12 * CHUNK_BYTES)

        async def body() -> AsyncIterator[bytes]:
            nonlocal most
            async for packet in packets(data, MIB):
                most = max(most, w.budget.lent_bytes)
                yield packet

        async with w.storing(body(), len(data)) as stored:
            found = w.meta.keep(stored)
        limits = w.config.limits
        assert most <= (limits.upload_chunks_in_flight_max + limits.upload_stragglers_max + 1) * CHUNK_BYTES
        w.files[1].gate.set()
        assert await w.fetch(found) == data


@pytest.mark.exhaustive
async def test_many_slow_uploads_leave_memory_for_a_fast_one(tmp_path: Path) -> None:
    async with running_daemons(tmp_path, limits=SMALL, memory_wait_s=30.0) as w:
        stalled = [trio.Event() for _ in range(8)]
        go_on = trio.Event()
        done = []

        async def slow(number: int) -> None:
            data = random_bytes(3 * MIB)

            async def body() -> AsyncIterator[bytes]:
                yield data[:100_000]
                stalled[number].set()
                await go_on.wait()
                async for packet in packets(data[100_000:]):
                    yield packet

            async with w.storing(body(), len(data)) as stored:
                found = w.meta.keep(stored)
            assert await w.fetch(found) == data
            done.append(number)

        async with trio.open_nursery() as nursery:
            for number in range(8):
                nursery.start_soon(slow, number)
            for event in stalled:
                await event.wait()
            data = random_bytes(2 * CHUNK_BYTES)
            assert await w.fetch(await w.store(data)) == data
            assert not done
            go_on.set()
        assert len(done) == 8
        await all_returned(w)


@pytest.mark.exhaustive
async def test_an_upload_gives_up_a_whole_buffer_that_it_holds_for_long(tmp_path: Path) -> None:
    async with running_daemons(tmp_path, limits=SMALL, memory_wait_s=30.0) as w:
        skip_idle_time()
        go_on = trio.Event()
        data = random_bytes(3 * MIB)
        filled = [trio.Event() for _ in range(5)]

        async def hold(number: int) -> None:
            async def body() -> AsyncIterator[bytes]:
                yield data[:MIB]
                filled[number].set()  # more of them than there is memory for
                await go_on.wait()
                yield data[MIB:]

            found = await w.store_body(body(), len(data))
            assert await w.fetch(found) == data

        async with trio.open_nursery() as nursery:
            for number in range(5):
                nursery.start_soon(hold, number)
            for event in filled:
                await event.wait()
            quick = random_bytes(CHUNK_BYTES)
            assert await w.fetch(await w.store(quick)) == quick
            go_on.set()
        await all_returned(w)


async def test_a_long_wait_for_memory_is_refused_with_slow_down(tmp_path: Path) -> None:
    async with running_daemons(tmp_path, limits=SMALL, memory_wait_s=0.05) as w:
        held = [await w.budget.acquire(CHUNK_BYTES) for _ in range(4)]
        with pytest.raises(Unavailable) as caught:
            await w.store_body(Body(random_bytes(MIB)), MIB)
        assert caught.value.code == "SlowDown"
        for buffer in held:
            buffer.release()
        assert await w.fetch(await w.store(b"x" * MIB)) == b"x" * MIB
