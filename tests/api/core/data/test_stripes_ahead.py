"""Fragments are fetched together and ahead, with memory that nobody else needs."""

from collections import Counter
from contextlib import asynccontextmanager
from unittest.mock import Mock

import pytest
import trio
from msgspec.structs import replace

from api.core.data import stripes_ahead
from chunkd.protocol.client import ChunkClient
from chunkd.protocol.pieces import PassedFileSource
from chunkd.transfers import Transfers
from cluster.errors import Corrupt
from cluster.limits import BLOCK_BYTES, CHUNK_BYTES, MIB
from tests.api.chunk_daemons import all_returned
from tests.api.core.data.striped import coded_operations, daemon_of, file_of, put_whole, skipping_as_slow
from tests.polling import until
from tests.seeded import random_bytes

TAIL = 24 * BLOCK_BYTES - 1234


@asynccontextmanager
async def stored(root, size=CHUNK_BYTES + TAIL, **timings):
    """An object whose fragments all count as remote. No memory may stay lent at the end."""
    async with coded_operations(root, **timings or {"slow_replica_s": 600, "transfer_idle_s": 600}) as o:
        data = random_bytes(size)
        found, stripes = await put_whole(o, "k", data)
        await all_returned(o.disks)
        for client in o.disks.clients:
            client.on_this_host, client.cached_files = False, None
        yield o, data, found, stripes
        await all_returned(o.disks)


@pytest.fixture
def gets(monkeypatch):
    """The ids of all gets, and an event that holds them back until it is set."""
    ids, gate, original = [], trio.Event(), ChunkClient.get

    @asynccontextmanager
    async def get(self, chunk_id, *span, **options):
        ids.append(chunk_id)
        await gate.wait()
        async with original(self, chunk_id, *span, **options) as pieces:
            yield pieces

    monkeypatch.setattr(ChunkClient, "get", get)
    return ids, gate


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_two_stripes_are_requested_before_any_fragment_arrives(tmp_path, gets, is_cancelled):
    ids, gate = gets
    async with stored(tmp_path) as (o, data, found, stripes):

        async def read():
            assert await o.content(found) == data

        async with trio.open_nursery() as nursery:
            nursery.start_soon(read)
            await until(lambda: len(ids) == 8)
            nursery.cancel_scope.cancel() if is_cancelled else gate.set()
        assert sorted(ids) == sorted(one.fragment_id for stripe in stripes for one in stripe.fragments[:4])


async def test_local_fragments_are_requested_together_if_the_page_cache_lacks_them(tmp_path, monkeypatch):
    monkeypatch.setattr(PassedFileSource, "_copy_cached", lambda *_: False)
    async with coded_operations(tmp_path, slow_replica_s=600) as o:
        data, asked, original = random_bytes(CHUNK_BYTES + TAIL), set(), Transfers._open_chunk
        found, [_, second] = await put_whole(o, "k", data)
        wanted = {one.fragment_id for one in second.fragments[:4]}

        async def open_with_the_others(self, request, body):
            asked.add(body.chunk_id)
            await until(lambda: body.chunk_id not in wanted or wanted <= asked)
            return await original(self, request, body)

        monkeypatch.setattr(Transfers, "_open_chunk", open_with_the_others)
        assert await o.content(found) == data
        assert wanted <= asked


async def test_the_bytes_of_all_fragments_count_for_the_timeout_of_the_read(tmp_path, monkeypatch):
    counts = Counter()
    monkeypatch.setattr("chunkd.protocol.client.SUPPORTS_CACHE_ONLY_READS", False)
    monkeypatch.setattr(
        "api.core.data.read_timeouts.SharedReadTimeouts.record_received_bytes",
        lambda self, size: counts.update({self: size}),
    )
    async with stored(tmp_path, CHUNK_BYTES) as (o, data, found, _):
        assert await o.content(found) == data
        assert list(counts.values()) == [CHUNK_BYTES]


async def test_nothing_is_fetched_ahead_until_a_congested_holder_is_quick_again(tmp_path, monkeypatch):
    monkeypatch.setattr(stripes_ahead, "Prefetch", prefetch := Mock(wraps=stripes_ahead.Prefetch))
    async with stored(tmp_path, TAIL) as (o, data, found, [stripe]):
        assert await o.content(found) == data
        assert o.disks.nodes.first_piece_s.keys() == {holders[0] for holders in stripe.holders[:4]}
        o.disks.nodes.first_piece_s[stripe.holders[2][0]] = 100
        for count in (1, 2):
            assert await o.content(found) == data
            assert prefetch.call_count == count


async def test_ranges_are_right_also_with_corrupt_and_missing_fragments(tmp_path, monkeypatch):
    monkeypatch.setattr("api.core.data.reader._REPORTS_MAX", 0)
    async with stored(tmp_path) as (o, data, found, stripes):
        for damage in (
            lambda: None,
            file_of(o, stripes[1].fragments[0]).unlink,
            lambda: file_of(o, stripes[0].fragments[2]).flip(MIB + BLOCK_BYTES),
        ):
            damage()
            for start, stop in ((0, len(data)), (2 * MIB - 1, 6 * MIB + 1), (7 * MIB + 5, 9 * MIB - 5)):
                assert await o.content(found, start, stop) == data[start:stop]


async def test_a_daemon_may_hang_during_a_prefetch(tmp_path):
    async with stored(tmp_path, TAIL, slow_replica_s=0.2) as (o, data, found, [stripe]):
        number = daemon_of(o, stripe.holders[2][0])
        o.disks.files[number].gate.clear()
        with skipping_as_slow(o, number):
            assert await o.content(found) == data


async def test_a_daemon_may_stop_during_a_prefetch(tmp_path):
    async with stored(tmp_path, TAIL) as (o, data, found, [stripe]):
        number = daemon_of(o, stripe.holders[2][0])
        o.disks.files[number].gate.clear()
        async with o.disks.reader.open(found, 0, TAIL, trace_id="") as pieces:
            o.disks.files[number].gate.set()  # the daemon waits for its threads, but sends nothing more
            await o.disks.stop(number)
            assert b"".join([bytes(piece) async for piece in pieces]) == data


@pytest.mark.parametrize("at", [0, 3, 8])
async def test_a_client_that_pauses_holds_no_stripe(tmp_path, monkeypatch, at):
    monkeypatch.setattr(stripes_ahead, "LINGER_S", 0.1)
    async with stored(tmp_path) as (o, data, found, _), o.disks.reader.open(found, 0, len(data), trace_id="") as pieces:
        read = bytearray()
        async for piece in pieces:
            if len(read) == at * MIB:
                await until(lambda: o.disks.budget.lent_bytes < CHUNK_BYTES)
            read += piece
        assert read == data


async def test_a_read_leaves_scarce_memory_to_others(tmp_path, monkeypatch):
    monkeypatch.setattr(stripes_ahead, "LINGER_S", 600)
    async with stored(tmp_path) as (o, data, found, _):
        pool, held = o.disks.budget, []

        async def wait_for_memory():
            held.append(await pool.acquire(CHUNK_BYTES))

        async with o.disks.reader.open(found, 0, len(data), trace_id="") as pieces:
            held += iter(lambda: pool.maybe_acquire_nowait(CHUNK_BYTES), None)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(wait_for_memory)
                await until(lambda: pool.chunk_buffer_waiters)
                read = [bytes(await anext(pieces)) for _ in range(3)]
            assert b"".join(read + [bytes(piece) async for piece in pieces]) == data
        while len(held) * CHUNK_BYTES > pool.bytes_max // 2:
            held.pop().release()
        monkeypatch.delattr(stripes_ahead, "Prefetch")
        assert await o.content(found) == data
        for buffer in held:
            buffer.release()


async def test_an_encrypted_part_does_not_rely_on_the_id_of_a_prefetched_fragment(tmp_path, monkeypatch):
    monkeypatch.setattr("api.core.data.segments.SegmentPages.is_encrypted", True)
    async with stored(tmp_path, TAIL) as (o, data, found, [stripe]):
        _, [other] = await put_whole(o, "other", random_bytes(TAIL))
        assert await o.content(found) == data
        forged = replace(stripe, fragments=(stripe.fragments[0], other.fragments[1], *stripe.fragments[2:]))
        with pytest.raises(Corrupt, match="do not belong to that chunk"):
            await o.content(replace(found, stripes=(forged,)))
