"""The listing of an object's chunks names the real files, and reports only states that the disks have verified."""

from pathlib import Path

import pytest

from api.core.data import inspection, read_notices
from cluster.errors import Refused, Unavailable
from cluster.limits import KIB, MIB
from metaraft.protocol.model import ErasureCoded
from tests.api.core.data.striped import coded_operations, put_whole, stop
from tests.api.local_operations import running_operations
from tests.api.steward.local_steward import settled
from tests.polling import until
from tests.replicas import overwrite
from tests.seeded import random_bytes


async def inspect(o, key="k", cursor="", limit=100):
    return await o.do.objects.inspect_chunks(await o.find(key), cursor, limit, o.call())


async def states(o):
    [chunk] = (await inspect(o)).chunks
    return [(replica.disk, replica.state) for replica in chunk.replicas]


def stored_bytes(replica):
    return Path(replica.file).read_bytes()[replica.file_offset :][: replica.size]


def damage(replica):
    overwrite(Path(replica.file), replica.file_offset, bytes([stored_bytes(replica)[0] ^ 1]))


@pytest.mark.parametrize(("size", "is_packed"), [(5 * KIB, True), (300 * KIB, False)])
async def test_each_replica_is_at_the_shown_file_and_offset_and_damage_there_is_found(tmp_path, size, is_packed):
    async with running_operations(tmp_path) as o:
        await o.put("other", random_bytes(6 * KIB))
        await o.put("k", data := random_bytes(size))
        await settled(o)
        [chunk] = (await inspect(o)).chunks
        assert [bytes.fromhex(chunk.id)] == [*(await o.find("k")).holders]
        assert [(one.state, one.packed, stored_bytes(one)) for one in chunk.replicas] == [
            ("intact", is_packed, data)
        ] * 3

        damage(chunk.replicas[1])
        o.disks.chunk_file(2, bytes.fromhex(chunk.id)).unlink()
        assert await states(o) == [("n1", "intact"), ("n2", "corrupt"), ("n3", "missing")]
        _, corrupt, missing = (await inspect(o)).chunks[0].replicas
        assert (stored_bytes(corrupt)[1:], missing.file) == (data[1:], None)
        name = (1, bytes.fromhex(chunk.id))  # both faults are reported to the steward
        assert (o.disks.stores[1].quarantined_chunks(), o.disks.stores[2].missing_chunks()) == ([name], [name])


async def test_a_replica_is_unverified_if_its_disk_is_down_or_does_not_respond(tmp_path, monkeypatch):
    async def refuse(*_, **__):
        raise Unavailable("DeadlineExceeded", "no response in time")

    async with running_operations(tmp_path) as o:
        await o.put("k", random_bytes(5 * KIB))
        await settled(o)
        await stop(o, 1)
        monkeypatch.setattr(o.disks.clients[2], "inspect", refuse)
        [chunk] = (await inspect(o)).chunks
        assert [(one.state, one.reason) for one in chunk.replicas] == [
            ("intact", None),
            ("unverified", "the disk is down"),
            ("unverified", "no response in time"),
        ]


async def test_a_replica_that_the_metadata_lacks_is_missing_unless_a_disk_has_it(tmp_path):
    async with running_operations(tmp_path) as o:
        await stop(o, 2)
        await o.put("k", data := random_bytes(300 * KIB))
        assert await states(o) == [("n1", "intact"), ("n2", "intact"), (None, "missing")]
        [chunk_id] = (await o.find("k")).holders
        o.disks.chunk_file(2, chunk_id).write_bytes(data)
        await o.disks.start(2)
        await until(lambda: len(o.disks.nodes.responding_daemons()) == 3)
        assert await states(o) == [("n1", "intact"), ("n2", "intact"), ("n3", "intact")]


async def test_each_fragment_is_verified_and_a_read_finds_a_corrupt_parity_fragment(tmp_path, monkeypatch):
    monkeypatch.setattr(read_notices, "INTERVAL_S", 0.01)
    async with coded_operations(tmp_path, ErasureCoded(2, 1)) as o:
        o.disks.nursery.start_soon(o.disks.reader.read_notifier.run)
        await put_whole(o, "k", data := random_bytes(MIB))
        [chunk] = (await inspect(o)).chunks
        assert (chunk.coded, [one.fragment for one in chunk.replicas]) == ("2+1", ["data-1", "data-2", "parity-1"])
        assert stored_bytes(chunk.replicas[0]).startswith(data[: 64 * KIB])

        damage(chunk.replicas[2])
        assert await o.get("k") == data
        await until(lambda: any(store.quarantined_chunks() for store in o.disks.stores.values()))
        assert [state for _, state in await states(o)] == ["intact", "intact", "corrupt"]


@pytest.mark.parametrize(("limit", "page_bytes", "lengths"), [(3, MIB, [3, 3, 1]), (100, 10 * KIB, [2, 2, 2, 1])])
async def test_pages_cover_a_multipart_object_once_and_in_order(tmp_path, monkeypatch, limit, page_bytes, lengths):
    monkeypatch.setattr(inspection, "PAGE_BYTES_MAX", page_bytes)
    monkeypatch.setattr(inspection, "_PARTS_PER_QUERY", 2)
    async with running_operations(tmp_path) as o:
        parts = [random_bytes(5 * KIB + number) for number in range(6)]
        await o.upload("k", *parts, parts[5])
        await settled(o)
        pages = [await inspect(o, limit=limit)]
        while pages[-1].cursor:
            pages.append(await inspect(o, cursor=pages[-1].cursor, limit=limit))
        assert [len(page.chunks) for page in pages] == lengths
        content = b""
        for chunk in (chunk for page in pages for chunk in page.chunks):
            assert chunk.offset == len(content)
            content += stored_bytes(chunk.replicas[0])
        assert content == await o.get("k")

        await o.upload("k", *parts)
        for cursor in (pages[0].cursor, "x", f"{(await o.find('k')).version.revision}-99999999"):
            with pytest.raises(Refused, match="the cursor is not from this version"):
                await inspect(o, cursor=cursor)


async def test_an_inline_object_has_no_chunks(tmp_path):
    async with running_operations(tmp_path) as o:
        await o.put("k", b"small")
        page = await inspect(o)
        assert (page.inline, page.size, page.chunks, page.cursor) == (True, 5, [], None)
