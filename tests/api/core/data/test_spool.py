"""Slow uploads collect their chunks in temporary files while transfer memory is scarce."""

import errno
import math
import os
from contextlib import asynccontextmanager

import pytest
import trio

from api.core.data import receiver, spool
from api.core.data.buffers import SMALL_BYTES, Buffer
from cluster.errors import Unavailable
from cluster.fairness import drive_stalled_at
from cluster.limits import CHUNK_BYTES, DRIVE_WAIT_S, MIB, Limits
from tests.api.chunk_daemons import all_returned, packets, running_daemons
from tests.polling import until
from tests.seeded import random_bytes


@pytest.fixture(autouse=True)
def _every_client_is_slow(monkeypatch):
    monkeypatch.setattr(receiver, "SLOW_UPLOAD_BYTES_PER_S", math.inf)


@asynccontextmanager
async def scarce_memory(root):
    limits = Limits(transfer_memory_bytes_max=24 * MIB, disk_reserve_bytes=0, free_bytes_min=0, free_percent_min=0)
    async with running_daemons(root, limits=limits) as w:
        w.spools.failed_at, w.held = -math.inf, await w.budget.acquire(CHUNK_BYTES)
        yield w
        w.held.release()
        await all_returned(w)


def chunk_lengths(found):
    return [chunk.length for chunk in found.version.body.parts[0].chunks]


@pytest.mark.parametrize("size", [20_000, None])
async def test_paused_uploads_hold_no_memory_and_write_no_plaintext(tmp_path, monkeypatch, size):
    data, go_on, written, write = random_bytes(20_000), trio.Event(), [], spool._UnnamedFile.write
    monkeypatch.setattr(spool._UnnamedFile, "write", lambda *call: written.append(call[1]) or write(*call))

    async def body():
        yield data[:10_000]
        await go_on.wait()
        yield data[10_000:]

    async def upload():
        found = await w.store_body(body(), size)
        assert (chunk_lengths(found), await w.fetch(found)) == ([20_000], data)

    async with scarce_memory(tmp_path) as w, trio.open_nursery() as nursery:
        for _ in range(25):
            nursery.start_soon(upload)
        await until(lambda: len(written) == 25)
        assert (w.budget.lent_bytes, w.budget.total_waiting_tasks) == (CHUNK_BYTES, 0)
        assert len({data[:10_000], *written}) == 26
        go_on.set()


async def test_a_slow_upload_leaves_its_buffer_and_still_gets_full_chunks(tmp_path):
    data = random_bytes(CHUNK_BYTES + 5)

    async def body():
        w.held.release()
        yield data[:100]
        assert w.budget.lent_bytes == SMALL_BYTES
        w.held = await w.budget.acquire(CHUNK_BYTES)
        yield data[100:MIB]
        assert w.budget.lent_bytes == CHUNK_BYTES
        yield data[MIB:]

    async with scarce_memory(tmp_path) as w:
        found = await w.store_body(body(), len(data))
        assert (chunk_lengths(found), await w.fetch(found)) == ([CHUNK_BYTES, 5], data)


@pytest.mark.parametrize("reason", ["fast client", "full drive"])
async def test_an_upload_returns_to_memory(tmp_path, monkeypatch, reason):
    data, offsets, write = random_bytes(MIB), [], spool._UnnamedFile.write

    def write_until_full(file, piece, offset):
        offsets.append(offset)
        if reason == "full drive" and offset == SMALL_BYTES:
            raise OSError(errno.ENOSPC, "No space left on device")
        return write(file, piece, offset)

    monkeypatch.setattr(spool._UnnamedFile, "write", write_until_full)
    if reason == "fast client":
        monkeypatch.setattr(receiver, "SLOW_UPLOAD_BYTES_PER_S", 0)
    async with scarce_memory(tmp_path) as w:
        assert await w.fetch(await w.store(data)) == data
        assert offsets == [*range(0, SMALL_BYTES + 1, 65536)]


async def test_a_corrupt_spool_fails_the_upload(tmp_path, monkeypatch):
    read = spool._UnnamedFile.read
    monkeypatch.setattr(spool._UnnamedFile, "read", lambda *call: os.pwrite(call[0]._fd, bytes(16), 7) and read(*call))
    async with scarce_memory(tmp_path) as w:
        with pytest.raises(Unavailable, match="the file is corrupt"):
            await w.store_body(packets(random_bytes(100_000)), 100_000)


async def test_a_stalled_drive_sends_an_upload_to_memory_soon_and_is_awaited_for_reading(tmp_path, monkeypatch):
    data, timeouts_s, run = random_bytes(100_000), {}, spool.SpoolFolder.run_in_thread

    def record_timeout(folder, timeout_s, work, *arguments):
        timeouts_s[work.__name__] = timeout_s
        return run(folder, timeout_s, work, *arguments)

    monkeypatch.setattr(spool.SpoolFolder, "run_in_thread", record_timeout)
    async with scarce_memory(tmp_path) as w:
        drive_stalled_at.set(math.inf)
        assert await w.fetch(await w.store(data)) == data
        assert timeouts_s == {"_write": w.config.timings.slow_replica_s, "read": DRIVE_WAIT_S}


async def test_a_spool_that_is_read_slowly_makes_no_empty_chunk(tmp_path, monkeypatch):
    data, take = random_bytes(100_000), spool.Spool.take

    def take_after_memory_was_requested(self, most):
        with monkeypatch.context() as patch:
            patch.setattr(receiver, "HOLD_S_MAX", 0.0)
            patch.setattr(Buffer, "has_waiters", True)
            w.writer._free_buffers_for_waiting_transfers()
        return take(self, most)

    monkeypatch.setattr(spool.Spool, "take", take_after_memory_was_requested)
    async with scarce_memory(tmp_path) as w:
        found = await w.store_body(packets(data), len(data))
        assert (chunk_lengths(found), await w.fetch(found)) == ([len(data)], data)
