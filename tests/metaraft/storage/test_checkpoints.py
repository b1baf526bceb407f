"""On a hard drive, many writes share one commit of the database, and queries see each write without waiting for it."""

import errno
import shutil
from contextlib import asynccontextmanager, closing
from random import Random
from types import SimpleNamespace

import pytest
import trio

from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.queries.objects import GetObject
from metaraft.raft.log import Entry
from metaraft.rows.schema import Kind
from metaraft.storage import applier
from metaraft.storage.applier import Applier
from tests.metaraft.cluster import cluster_folder, members_of, soon
from tests.metaraft.databases import new_store
from tests.metaraft.metadata import COPIES, START_MS, batch, envelope, key_of, put
from tests.polling import until


@pytest.fixture(autouse=True)
def _no_timed_checkpoints(monkeypatch):
    for name in ("CHECKPOINT_INTERVAL_S", "CHECKPOINT_IDLE_S", "CHECKPOINT_DURATION_S"):
        monkeypatch.setattr(applier, name, 1000.0)
    monkeypatch.setattr("metaraft.server.member.is_on_spinning_drive", lambda _: True)
    monkeypatch.setattr("cluster.waits.FAST_SYNC_S_MAX", 0)


class Twins:
    """A database on a hard drive with its applier, and a plain database that commits each entry."""

    def __init__(self, store, plain):
        self.store, self.plain, self.log = store, plain, [None]
        journal = SimpleNamespace(entries=lambda start, stop, _: self.log[start:stop])
        self.applier = Applier(journal, store, on_executed=list, on_applied=lambda: None, is_on_hard_drive=lambda: True)

    async def write(self, command):
        index = len(self.log)
        self.log.append(Entry(index, 1, batch(START_MS, [envelope(command, key_of(index), START_MS)])))
        self.plain.apply(self.log[-1:])
        self.applier.advance_commit_index(index)
        await self.applier.wait_until_index_applied(index)

    async def assert_equal_rows(self):
        with self.store.reader() as committed, self.plain.reader() as current:
            keys = sorted({key for rows in (committed, current) for key, _ in rows.scan(b"", b"\xff")})
        keys = [key for key in keys if key[0] != Kind.LOCAL]

        def read_in_every_way(rows):
            ranges = [(key + suffix, bytes([key[0] + 1])) for key in keys for suffix in (b"", b"\0")]
            kinds = sorted({(start[:1], stop) for start, stop in ranges})
            return (
                [rows.get(key) for key in keys],
                [rows.first(*one) for one in ranges],
                [[*rows.scan(*one)] for one in kinds],
            )

        assert await self.store.read(read_in_every_way) == await self.plain.read(read_in_every_way)


@asynccontextmanager
async def running_twins(folder):
    with closing(new_store(folder / "hdd")) as store, closing(new_store(folder / "plain")) as plain:
        twins = Twins(store, plain)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(twins.applier.run)
            await twins.write(CreateBucket("b", "", COPIES))
            yield twins
            nursery.cancel_scope.cancel()
        assert store.summarize().set_hash == plain.summarize().set_hash, "a stop commits the open transaction"


@pytest.mark.parametrize("is_cold", [False, True])
async def test_queries_see_each_write_and_only_administration_commits(tmp_path, is_cold):
    random, committed = Random(1), 1
    async with running_twins(tmp_path) as twins:
        twins.store.pages.faults_until = float("inf" if is_cold else "-inf")
        for index in range(2, 55):
            key = random.choice("abcdef")
            if index % 15:
                await twins.write(random.choice([put(key, random.randbytes(3000)), DeleteObject("b", key)]))
            else:
                await twins.write(CreateBucket(f"b{(committed := index)}", "", COPIES))
            await twins.assert_equal_rows()
            assert twins.store.applied == committed


@pytest.mark.parametrize(
    ("limit", "value"), [("INTERVAL_S", 0.01), ("IDLE_S", 0.01), ("ROWS_MAX", 2), ("BYTES_MAX", 100)]
)
async def test_each_limit_causes_a_checkpoint(tmp_path, monkeypatch, limit, value):
    monkeypatch.setattr(applier, f"CHECKPOINT_{limit}", value)
    async with running_twins(tmp_path) as twins:
        await twins.write(put("a", bytes(100)))
        await until(lambda: twins.store.applied == 2)


async def test_a_query_that_a_checkpoint_overtakes_sees_the_newer_rows(tmp_path, monkeypatch):
    async with running_twins(tmp_path) as twins:
        read_in_thread = twins.store.readers.read_in_thread

        async def read_late(*arguments):
            await twins.write(DeleteObject("b", "a"))
            async with twins.applier.paused():
                return await read_in_thread(*arguments)

        await twins.write(put("a"))
        twins.store.pages.is_large = True
        monkeypatch.setattr(twins.store.readers, "read_in_thread", read_late)
        await twins.assert_equal_rows()


async def test_writes_stay_visible_while_their_checkpoint_does_not_fit(tmp_path, monkeypatch):
    attempts = []

    def fail(*_):
        attempts.append(None)
        raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr(applier, "FULL_DISK_RETRY_S", 0.01)
    async with running_twins(tmp_path) as twins:
        for key in "abc":
            await twins.write(put(key))
        with monkeypatch.context() as full:
            full.setattr("metaraft.storage.database._write_applied_index_row", fail)
            async with twins.applier.paused():
                await twins.assert_equal_rows()
            await until(lambda: len(attempts) > 15)
            await twins.assert_equal_rows()
        await twins.write(DeleteObject("b", "a"))
        await twins.assert_equal_rows()


@pytest.mark.parametrize("count", [1, 3])
async def test_acknowledged_writes_survive_a_crash_before_their_checkpoint(count):
    with cluster_folder(members=count) as config:
        async with members_of(config) as (members, client):
            await until(lambda: all(one.ready_loop.is_on_hard_drive for one in members.running.values()))
            await client.commit(CreateBucket("b", "o", COPIES), deadline=soon())
            for data in (b"1", b"2", b"3"):
                await client.commit(put("k", data), deadline=soon())
                assert (await client.read(GetObject("b", "k"), deadline=soon())).version.body.data == data
            last = await client.read_index(deadline=soon())
            await until(lambda: all(one.ready_loop.applier.readable >= last for one in members.running.values()))
            assert min(one.store.applied for one in members.running.values()) < last
            for node in config.member:
                shutil.copytree(config.path(node.directory), config.path(f"crashed-{node.slot}"))
        for node in config.member:
            shutil.rmtree(config.path(node.directory))
            config.path(f"crashed-{node.slot}").rename(config.path(node.directory))
        async with members_of(config) as (_, client):
            assert (await client.read(GetObject("b", "k"), deadline=soon())).version.body.data == b"3"


async def test_a_fast_drive_that_claims_to_rotate_postpones_no_commit(monkeypatch):
    monkeypatch.setattr("metaraft.storage.latency.LatencyEstimate.is_fast", True)
    with cluster_folder(members=1) as config:
        async with members_of(config) as (members, client):
            (member,) = members.running.values()
            await until(lambda: member.ready_loop.is_on_hard_drive)
            await client.commit(CreateBucket("b", "o", COPIES), deadline=soon())
            await client.commit(put("k"), deadline=soon())
            last = await client.read_index(deadline=soon())
            await until(lambda: member.store.applied >= last)
