"""An object of one small chunk needs no task and no download, and survives the same faults as a large one."""

from contextlib import asynccontextmanager

import pytest
import trio
from structlog.testing import capture_logs

from api.core.data.direct_download import DirectDownload
from chunkd.protocol.client import ChunkClient
from chunkd.transfers import Transfers
from cluster.errors import Corrupt, Unavailable
from tests.api.chunk_daemons import all_returned, running_daemons
from tests.polling import until
from tests.seeded import random_bytes

SIZE = 150_000


@asynccontextmanager
async def with_one_object(root, **options):
    """Daemons with packs, an object on three of them, and its bytes. Later puts to those three need no task."""
    async with running_daemons(root, **options) as w:
        await until(lambda: len(w.nodes._introduced) == len(w.clients))
        found = await w.store(data := random_bytes(SIZE))
        await all_returned(w)
        yield w, w.found_now(found), data


def prefer_the_first_disk(w):
    w.nodes.candidate_daemons_for_read = lambda holders, _cached_at=None: [
        one for one in w.clients if one.disk_id in holders
    ]


class Spawns(trio.abc.Instrument):
    def __init__(self):
        self.names = []

    def task_spawned(self, task):
        self.names.append(task.name)


async def test_a_write_and_a_read_start_no_task(tmp_path):
    async with with_one_object(tmp_path) as (w, _, _):
        trio.lowlevel.add_instrument(spawns := Spawns())
        found = await w.store(data := random_bytes(50_000))
        async with w.reader.open(found, 7, 40_000, trace_id="") as pieces:
            assert isinstance(pieces, DirectDownload)
            assert [bytes(piece) async for piece in pieces] == [data[7:40_000]]
        assert not [name for name in spawns.names if name.startswith("api.")]


async def test_a_write_through_shared_memory_starts_no_task(tmp_path):
    async with with_one_object(tmp_path) as (w, _, _):
        trio.lowlevel.add_instrument(spawns := Spawns())
        found = await w.store(data := random_bytes(2_000_000))
        assert not [name for name in spawns.names if name.startswith("api.")]
        assert await w.fetch(found) == data


async def test_daemons_that_take_no_shared_memory_get_the_bytes_and_do_not_count_as_failing(tmp_path, monkeypatch):
    def refuse(*_):
        raise Unavailable("FileNotTaken", "not here")

    monkeypatch.setattr(Transfers, "put_shared_nowait", refuse)
    async with with_one_object(tmp_path) as (w, _, _):
        with capture_logs() as logs:
            for _ in range(2):
                found = await w.store(data := random_bytes(500_000))
                await all_returned(w)
                assert await w.fetch(found) == data
                await until(lambda found=found: [*map(len, w.found_now(found).holders.values())] == [3])
        assert "put_failed" not in [line["event"] for line in logs]


@pytest.mark.parametrize("fault", ["bad", "missing", "slow", "unreachable"])
async def test_a_read_passes_over_a_faulty_replica(tmp_path, monkeypatch, fault):
    asked, original = [], ChunkClient.get

    def get(self, *span, **options):
        asked.append(self.name)
        return original(self, *span, **options)

    monkeypatch.setattr(ChunkClient, "get", get)
    async with with_one_object(tmp_path, slow_replica_s=0.05 if fault == "slow" else 30) as (w, found, data):
        replica = w.chunk_file(0, *found.holders)
        prefer_the_first_disk(w)
        match fault:
            case "bad":
                replica.flip(SIZE - 1)
            case "missing":
                replica.unlink()
            case "slow":
                w.files[0].gate.clear()
            case "unreachable":
                await w.stop(0)
        with capture_logs() as logs:
            assert await w.fetch(found) == data
        assert next((entry["node"], entry["fault"]) for entry in logs if "fault" in entry) == ("n1", fault)
        assert asked[0] == "n2" or fault == "unreachable"  # a daemon without a connection gets no small call
        assert [entry["node"] for entry in logs if "fault" in entry].count("n1") == 1
        assert not w.budget.lent_bytes


async def test_a_corrupt_replica_still_serves_its_good_blocks_and_is_logged_once(tmp_path, monkeypatch):
    monkeypatch.setattr("api.core.data.reader._REPORTS_MAX", 0)
    async with with_one_object(tmp_path, slow_replica_s=30) as (w, found, data):
        prefer_the_first_disk(w)
        for number, at in enumerate((SIZE - 1, 0, 0)):
            w.flip(number, *found.holders, at)
        with capture_logs() as logs:
            assert await w.fetch(found) == data
        assert [entry["node"] for entry in logs if entry["event"] == "bad_copy"] == ["n1", "n2", "n3"]


async def test_no_byte_of_a_corrupt_block_is_returned(tmp_path):
    async with with_one_object(tmp_path) as (w, found, data):
        for number in range(3):
            w.flip(number, *found.holders, SIZE - 1)
        assert await w.fetch(found, 70_000, 80_000) == data[70_000:80_000]
        with pytest.raises(Corrupt, match="no replica"):
            await w.fetch(found, 140_000, 141_000)


@pytest.mark.parametrize("sent", [60_000, SIZE])
async def test_a_stalled_client_holds_no_memory_and_gets_every_byte(tmp_path, sent):
    async with with_one_object(tmp_path) as (w, found, data):
        read = bytearray()
        async with w.reader.open(found, 9, SIZE, trace_id="") as pieces:
            async for piece in pieces:
                read += piece[:sent]
                assert w.budget.lent_bytes
                pieces.undo_progress(max(0, len(piece) - sent))
                assert not w.budget.lent_bytes
                with pytest.raises(ValueError, match="released"):
                    bytes(piece)
        assert read == data[9:]


async def test_cancelled_requests_return_their_memory_while_the_disks_hang(tmp_path):
    async with with_one_object(tmp_path, slow_replica_s=30, transfer_idle_s=100) as (w, found, _):
        for files in w.files:
            files.gate.clear()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(w.store, random_bytes(50_000))
            nursery.start_soon(w.fetch, found)
            await until(lambda: sum(one._pool.slots.taken for one in w.clients) == 4)
            nursery.cancel_scope.cancel()
        assert not w.budget.lent_bytes
        for files in w.files:
            files.gate.set()
        await until(lambda: not any(one._pool.slots.taken for one in w.clients))


async def test_a_slow_replica_is_reported_after_the_commit(tmp_path):
    async with with_one_object(tmp_path) as (w, _, _):
        w.files[0].gate.clear()
        ((chunk_id, holders),) = (await w.store(random_bytes(SIZE))).holders.items()
        assert set(holders) == {one.disk_id for one in w.clients[1:]}
        w.files[0].gate.set()
        await until(lambda: len(w.meta.chunks[chunk_id].holders) == 3)


async def test_other_disks_replace_those_that_fail(tmp_path):
    async with with_one_object(tmp_path, nodes=5) as (w, found, data):
        (holders,) = found.holders.values()
        for files, client in zip(w.files, w.clients, strict=True):
            files.fail = client.disk_id in holders
        w.nodes.candidate_daemons_for_write = lambda *_: sorted(w.clients, key=lambda one: one.disk_id not in holders)
        second = await w.store(data[1:])
        assert set(*second.holders.values()).isdisjoint(holders)
        assert await w.fetch(second) == data[1:]


@pytest.mark.parametrize("is_dying", [True, False])
async def test_a_write_fails_if_two_daemons_never_answer(tmp_path, is_dying, monkeypatch):
    monkeypatch.setattr("api.core.data.nodes.DRIVE_WAIT_S", 0)
    async with with_one_object(tmp_path) as (w, _, _):

        async def end_calls():
            await until(lambda: all(one._pool.slots.taken for one in w.clients[:2]))
            for number in (0, 1):
                if is_dying:
                    w.nursery.start_soon(w.stop, number)
                else:
                    w.clients[number]._channel.expire_calls()

        for files in w.files[:2]:
            files.gate.clear()
        w.nursery.start_soon(end_calls)
        with pytest.raises(Unavailable, match="of the 2 disks it needs"):
            await w.store(random_bytes(SIZE))
        await all_returned(w)
