"""The steward converts a bucket whose number of copies was changed, while objects are written and read."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from math import inf
from pathlib import Path

import pytest
import trio

from api.runtime.workers.worker import run_workers
from api.steward import conversion
from api.steward.conversion import BucketConversion
from api.steward.repair import reconciler
from api.steward.repair.reconciler import Reconciler
from cluster.errors import Refused, Unavailable
from metaraft.protocol.commands.chunks import ConvertChunks
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries.chunks import GetHolders
from metaraft.rows.schema import scheme_bytes
from tests.api.local_operations import LocalOperations
from tests.api.steward.local_steward import DATA_BYTES, Steward, once, replicas, steward
from tests.metaraft.versions import chunk_rows
from tests.polling import until
from tests.seeded import random_bytes


class Converter:
    """The conversion and the repair of one steward."""

    def __init__(self, o: LocalOperations, epoch: int) -> None:
        self._epoch = epoch
        self.repair = Reconciler(o.meta, o.disks.nodes, o.disks.config.timings)
        self.conversion = BucketConversion(
            o.meta, o.disks.nodes, o.disks.config.timings, self.repair.schedule_check_of_all_chunks
        )

    async def settle(self) -> None:
        """Convert everything, and bring all replicas to where they belong."""
        await self.conversion.convert_pending_buckets(self._epoch)
        while not await self.repair.repair_all(self._epoch):
            pass


@pytest.fixture(autouse=True)
def short(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reconciler, "SETTLE_S", 0.0)
    monkeypatch.setattr(conversion, "REFERENCES_PER_COMMAND", 2)


@asynccontextmanager
async def converting(root: Path) -> AsyncGenerator[tuple[LocalOperations, Steward, Converter]]:
    """Operations with a bucket of three copies, and its steward."""
    async with steward(root) as (o, s):
        yield o, s, Converter(o, s.epoch)


async def set_copies(o: LocalOperations, copies: int) -> None:
    await o.do.buckets.set_scheme("bucket", Replicated(copies), o.call())


def holders(o: LocalOperations) -> set[int]:
    """The numbers of holders of the referenced chunks."""
    return {len(row.holders) for row in chunk_rows(o.meta.state).values() if row.count}


def schemes(o: LocalOperations) -> set[bytes]:
    """The schemes of the referenced chunks."""
    return {scheme for (scheme, _), row in chunk_rows(o.meta.state).items() if row.count}


@pytest.mark.exhaustive
async def test_a_bucket_is_converted_to_fewer_and_more_copies(tmp_path: Path) -> None:
    async with converting(tmp_path) as (o, s, converter):
        bodies = {f"k{number}": random_bytes(DATA_BYTES) for number in range(4)}
        for key, data in bodies.items():
            await o.put(key, data)
        bodies["parts"] = random_bytes(3000)
        await o.upload("parts", bodies["parts"][:1000], bodies["parts"][1000:2500], bodies["parts"][2500:])
        for copies in (2, 1, 3):
            await set_copies(o, copies)
            bodies[f"new{copies}"] = random_bytes(DATA_BYTES)
            await o.put(f"new{copies}", bodies[f"new{copies}"])
            await converter.settle()
            assert holders(o) == {copies}
            for key, data in bodies.items():
                assert await o.get(key) == data
            await s.rounds(4)
            assert set(replicas(o).values()) == {copies}, "the disks have deleted the surplus replicas"
        assert (await o.disks.nodes.space.read(since=trio.current_time())).under_replicated is None


@pytest.mark.exhaustive
async def test_an_upload_that_began_before_the_change_succeeds(tmp_path: Path) -> None:
    async with converting(tmp_path) as (o, _, converter):
        for before, after in ((3, 1), (1, 3)):
            row = (await o.do.buckets.find("bucket", o.call())).bucket
            assert row.scheme == Replicated(before)
            data = random_bytes(DATA_BYTES)
            await set_copies(o, after)
            o.do.buckets.cache_bucket_row(row, inf)  # as in the cache of another API process
            await o.put(f"late{after}", data)
            await converter.settle()
            assert await o.get(f"late{after}") == data
            assert holders(o) == {after}


async def test_a_long_read_continues_after_its_chunks_were_converted(tmp_path: Path) -> None:
    """The old row is gone then; what the reader knows of the object names it."""
    async with converting(tmp_path) as (o, s, converter):
        data = random_bytes(DATA_BYTES)
        await o.put("k", data)
        await until(lambda: holders(o) == {3})
        found = await o.find("k")
        await set_copies(o, 2)
        await converter.settle()
        await s.rounds(3)
        ids = tuple(found.holders)
        deadline = trio.current_time() + 5
        assert (await o.meta.read(GetHolders(Replicated(3), ids), deadline=deadline)).chunks == {}
        o.disks.reader._timings = type(o.disks.reader._timings)(renew_s=0.0)
        assert await o.content(found) == data


async def test_a_failed_step_is_repeated_and_a_replaced_steward_stops(tmp_path: Path) -> None:
    async with converting(tmp_path) as (o, s, converter):
        for key in "abcd":
            await o.put(key, random_bytes(DATA_BYTES))
        await set_copies(o, 2)

        async def fail() -> None:
            raise Unavailable("NoQuorum", "no quorum")

        o.meta.after = once(ConvertChunks, fail)
        with pytest.raises(Unavailable):
            await converter.conversion.convert_pending_buckets(s.epoch)
        assert await converter.conversion.convert_pending_buckets(s.epoch) == 3
        with pytest.raises(Refused) as refused:
            await converter.conversion.convert_pending_buckets(s.epoch + 1)
        assert refused.value.code == "StaleSteward"


async def test_the_steward_works_only_when_there_is_something_to_convert(tmp_path: Path) -> None:
    async with converting(tmp_path) as (o, s, converter), trio.open_nursery() as nursery:
        nursery.start_soon(run_workers, [converter.conversion.worker(s.epoch)], o.disks.config.timings)
        await o.put("k", random_bytes(DATA_BYTES))
        await trio.testing.wait_all_tasks_blocked()
        assert not any(isinstance(command, ConvertChunks) for command in o.meta.commits)
        await set_copies(o, 2)
        await until(lambda: schemes(o) == {scheme_bytes(Replicated(2))})
        nursery.cancel_scope.cancel()
