"""A write to full disks waits for the space of deleted objects, and running transfers keep their chunks."""

from contextlib import asynccontextmanager

import pytest
import trio

from api.core.data.chunks_in_use import SPACE_WAIT_S_MAX, report_chunks_in_use
from api.runtime.workers.worker import run_workers
from api.steward.early_collection import EarlyCollection
from api.steward.garbage_collector import GarbageCollector
from api.steward.orphans import OrphanSweep
from cluster.errors import Unavailable
from cluster.limits import CHUNK_BYTES, GIB, MIB
from metaraft.protocol.commands.chunks import AddHolders, MarkGarbage
from metaraft.protocol.commands.objects import PutObject
from metaraft.protocol.model import ErasureCoded, Replicated
from tests.api.chunk_daemons import packets
from tests.api.steward.local_steward import delete, once, replicas, steward, stored
from tests.polling import until
from tests.seeded import random_bytes

pytestmark = pytest.mark.slow
LARGE = CHUNK_BYTES


@asynccontextmanager
async def collecting(root, *, has_steward=True):
    async with steward(root) as (o, s), trio.open_nursery() as nursery:
        w = o.disks
        s.early = EarlyCollection(o.meta, w.nodes, s.horizon, w.config)
        s.collector = GarbageCollector(o.meta, w.nodes, s.horizon, w.config.timings, s.early.chunks_to_keep)
        nursery.start_soon(report_chunks_in_use, w.nodes, w.reader.downloads.values(), w.writer.uncommitted)
        if has_steward:
            nursery.start_soon(run_workers, [s.early.worker(s.epoch)], w.config.timings)
        yield o, s
        nursery.cancel_scope.cancel()


def fill(o, free=0):
    """Leave each disk `free` bytes until one of its chunks is deleted."""
    for number, store in o.disks.stores.items():
        o.disks.files[number].total_and_free_bytes = lambda _, store=store, count=store.count: (
            GIB,
            free if store.count >= count else 2 * CHUNK_BYTES,
        )


async def until_full(o):
    await until(lambda: all(one.status.state == "full" for one in o.disks.nodes.status()))


@pytest.mark.sample(every=3)
@pytest.mark.parametrize("refused", ["request", "chunk", "commit"])
async def test_a_refused_write_waits_for_the_space_of_an_overwritten_object(tmp_path, refused):
    async def refuse():
        fill(o)
        raise Unavailable("NoSpace", "the drive of the member is low on space")

    async with collecting(tmp_path) as (o, _):
        await stored(o, "a", random_bytes(LARGE))
        (old,) = replicas(o)
        await stored(o, "a")
        if refused == "commit":
            o.meta.before = once(PutObject, refuse)
        else:
            fill(o)
        if refused == "request":
            await until_full(o)
        await o.put("a", data := random_bytes(LARGE))
        assert await o.get("a") == data
        await until(lambda: old not in replicas(o))


@pytest.mark.exhaustive
@pytest.mark.parametrize("scheme", [Replicated(3), ErasureCoded(2, 1)])
async def test_a_write_gets_the_space_of_an_upload_that_was_too_large(tmp_path, scheme):
    async with collecting(tmp_path) as (o, _):
        await o.do.buckets.create("films", o.call(), scheme)
        await o.put("kept", kept := random_bytes(LARGE), "films")
        needed = set(replicas(o))
        for number, store in o.disks.stores.items():
            o.disks.files[number].total_and_free_bytes = lambda _, store=store: (GIB, 2 * LARGE * (store.count < 3))
        with pytest.raises(Unavailable) as raised:
            await o.put("long", kept + random_bytes(8 * LARGE), "films")
        assert raised.value.code == "NoSpace"
        orphans = set(replicas(o)) - needed
        await o.put("short", data := random_bytes(LARGE), "films")
        assert (await o.get("short", "films"), await o.get("kept", "films")) == (data, kept)
        await until(lambda: orphans and not orphans & set(replicas(o)))


async def test_full_disks_take_small_writes_and_wait_only_for_garbage(tmp_path, monkeypatch):
    monkeypatch.setattr("api.core.data.chunks_in_use.SPACE_WAIT_S_MAX", wait_s := SPACE_WAIT_S_MAX / 10)
    async with collecting(tmp_path, has_steward=False) as (o, _):
        fill(o, 4 * MIB)
        await until_full(o)
        await o.put("index", random_bytes(3 * MIB))
        for has_garbage in (False, True):
            began = trio.current_time()
            with pytest.raises(Unavailable) as raised:
                await o.put("pack", random_bytes(LARGE))
            assert (raised.value.code, trio.current_time() >= began + wait_s) == ("NoSpace", has_garbage)
            await delete(o, "index")


@pytest.mark.sample(every=2)
@pytest.mark.parametrize("scheme", [Replicated(3), ErasureCoded(2, 1)])
async def test_a_running_download_keeps_its_chunks_and_no_others(tmp_path, scheme):
    async with collecting(tmp_path, has_steward=False) as (o, s):
        await o.do.buckets.create("films", o.call(), scheme)
        await o.put("read", data := random_bytes(CHUNK_BYTES + 1), "films")
        needed = set(replicas(o))
        await o.put("unread", random_bytes(20_000), "films")
        async with o.disks.reader.open(await o.find("read", "films"), 0, len(data), trace_id="") as pieces:
            for key in ("read", "unread"):
                await o.put(key, b"new", "films")
            await s.collector.run_early_round(s.epoch)
            await s.round()
            assert set(replicas(o)) == needed
            assert b"".join([bytes(piece) async for piece in pieces]) == data
        await s.collector.run_early_round(s.epoch)
        assert not replicas(o)


async def test_the_chunks_of_a_running_upload_are_no_orphans_after_an_early_round(tmp_path):
    async with collecting(tmp_path, has_steward=False) as (o, s):
        sweep = OrphanSweep(o.meta, o.disks.nodes, o.disks.config.timings, s.early.chunks_to_keep)
        async with o.disks.storing(packets(random_bytes(20_000)), 20_000):
            await until(lambda: replicas(o).total() == 3)
            await s.collector.run_early_round(s.epoch)
            assert await sweep.delete_orphans_on_disk(o.disks.clients[0]) == 0
        assert await sweep.delete_orphans_on_disk(o.disks.clients[0]) == 1


async def test_a_late_acknowledgement_below_the_horizon_is_reported_for_repair(tmp_path):
    async def raise_horizon():
        await o.meta.commit(MarkGarbage(o.meta.state.machine.revision(), 1, b"", s.epoch), deadline=o.call().deadline)

    async with steward(tmp_path) as (o, s):
        o.meta.before = once(AddHolders, raise_horizon)
        o.disks.files[0].gate.clear()
        await o.put("a", random_bytes(20_000))
        o.disks.files[0].gate.set()
        await until(lambda: any(one.status.short for one in o.disks.nodes.status()))
