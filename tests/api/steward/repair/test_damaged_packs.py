"""Any damaged block of a pack, and a lost pack, are repaired from other disks, and no wrong byte is served."""

import os

import pytest

from chunkd.store.pack_format import PAGE_BYTES
from cluster.limits import BLOCK_BYTES
from tests.api.local_operations import running_operations
from tests.api.operator.admin.local_admin import compare, read_and_compare
from tests.api.steward.local_steward import stop_daemon, stored
from tests.chunkd.chunk_files import as_chunk
from tests.polling import until
from tests.replicas import OPEN_STORES, overwrite, replicas_on
from tests.seeded import random_bytes

SIZES = (4097, BLOCK_BYTES + 1, 5000, 4500, 8108)
PAGES = 22


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch):
    monkeypatch.setattr("api.operator.admin.check.replicas.SETTLE_S", 0)


async def fill(o):
    """Returns the contents by key, and the first disk's pack. That has two batches, so records share blocks."""
    contents = {str(size): random_bytes(size) for size in SIZES}
    disk, chunks = o.disks.config.path("n1"), [*map(as_chunk, contents.values())]
    for batch in (chunks[:4], chunks[4:]):
        assert not any(OPEN_STORES[disk].put_many(batch, 1))
    for key, data in contents.items():
        await stored(o, key, data)
    [pack] = disk.glob("packs/*.pack")
    assert pack.stat().st_size == PAGES * PAGE_BYTES
    return contents, pack


async def assert_served_by_the_first_disk_alone(o, contents):
    assert (await read_and_compare(o)).has_no_differences
    for number in (1, 2):
        await stop_daemon(o, number)
    assert {key: await o.get(key) for key in contents} == contents


@pytest.mark.sample(every=19)
@pytest.mark.parametrize("state", ["open", "indexed", "unindexed"])
@pytest.mark.parametrize("filling", [bytes, random_bytes])
@pytest.mark.parametrize("page", range(PAGES))
async def test_a_damaged_block_costs_only_its_records_and_they_are_repaired(tmp_path, page, filling, state):
    async with running_operations(tmp_path) as o:
        contents, pack = await fill(o)
        places, at = [one.locate() for one in replicas_on(pack.parents[1])], page * PAGE_BYTES
        hit = sum(one.start < at + PAGE_BYTES and at < one.offset + one.length for one in places)
        if state != "open":
            await stop_daemon(o, 0)
        overwrite(pack, at, filling(PAGE_BYTES))
        if state == "unindexed":
            pack.with_suffix(".index").unlink()
        if state != "open":
            await o.disks.start(0)
            await until(lambda: len(o.disks.nodes.up()) == 3)
        for key, data in contents.items():
            for other in o.disks.clients[1:]:  # so that the reader tries the damaged disk first
                o.disks.nodes.back_off_from_daemon(other)
            assert await o.get(key) == data
        assert (await read_and_compare(o, repair=True)).made == hit > 0
        await assert_served_by_the_first_disk_alone(o, contents)


@pytest.mark.parametrize(("lose", "lost"), [(os.unlink, 5), (lambda pack: os.truncate(pack, 2 * PAGE_BYTES), 4)])
async def test_a_check_notices_a_deleted_or_cut_pack_without_reading_it(tmp_path, lose, lost):
    async with running_operations(tmp_path) as o:
        contents, pack = await fill(o)
        lose(pack)
        assert (await compare(o)).report.faulty == lost
        assert (await compare(o, repair=True)).report.made == lost
        await assert_served_by_the_first_disk_alone(o, contents)
