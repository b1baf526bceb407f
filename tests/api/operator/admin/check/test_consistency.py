"""The consistency check: missing chunks are traced to the objects that reference them, and repaired."""

from pathlib import Path

import msgspec
import pytest
import trio

from api.operator.admin.check import consistency
from api.operator.admin.check.consistency import ObjectLackingReplicas, Report, check_consistency
from metaraft.protocol.commands.chunks import Ack, AddHolders, DropHolder, StoredChunk
from metaraft.protocol.commands.disks import RegisterDisk, ReplaceDisk
from metaraft.protocol.model import Disk, Replicated
from metaraft.protocol.queries.chunks import GetSpace, ListChunks, SpaceFound
from tests.api.local_operations import LocalOperations, running_operations
from tests.api.operator.admin.local_admin import admin_of, check, files_of, leave_on, space_of
from tests.api.steward.local_steward import delete, once, replicas, rows, settled, stop_daemon, stored
from tests.polling import until
from tests.seeded import random_bytes


async def test_an_intact_store_has_an_empty_report(o: LocalOperations) -> None:
    assert await check(o) == Report()
    await stored(o, "one")
    await o.put("small", b"inline")
    assert await check(o) == Report(chunks=1)
    assert (await check(o)).is_intact


async def test_missing_and_thin_chunks_are_reported_with_their_objects_and_repaired(o: LocalOperations) -> None:
    data = {key: await stored(o, key) for key in ("lost", "thin", "fine", "whole")}
    of = {key: next(iter((await o.find(key)).holders)).hex() for key in ("lost", "thin", "fine")}
    for chunk, count in ((of["lost"], 3), (of["thin"], 2), (of["fine"], 1)):
        for file in files_of(o, chunk)[:count]:
            file.unlink()
    found = await check(o)
    assert (found.chunks, found.missing, found.thin) == (4, 1, 1)
    assert found.objects == [
        ObjectLackingReplicas("bucket", "lost", "null", "", missing=1, thin=0),
        ObjectLackingReplicas("bucket", "thin", "null", "", missing=0, thin=1),
    ]
    assert (found.objects_missing, found.objects_thin, found.is_intact) == (1, 1, False)
    assert (found.under_replicated, found.chunks_lacking_replicas, found.made) == (1, 3, 0)

    found = await check(o, repair=True)
    assert (found.missing, found.thin, found.under_replicated, found.made) == (1, 0, 0, 3)
    assert [len(files_of(o, chunk)) for chunk in of.values()] == [0, 3, 3]
    assert await o.get("thin") == data["thin"]


async def test_a_missing_chunk_of_deleted_versions_only_is_no_loss(o: LocalOperations) -> None:
    await stored(o, "gone")
    for file in files_of(o, next(iter(replicas(o)))):
        file.unlink()
    await delete(o, "gone")
    found = await check(o)
    assert (found.missing, found.objects, found.is_intact) == (1, [], True)


@pytest.mark.exhaustive
async def test_parts_of_one_object_are_summed_over_pages(o: LocalOperations) -> None:
    data = random_bytes(3 * 8 * 1024 * 1024)
    await o.put("large", data)
    await settled(o)
    for chunk in replicas(o):
        for file in files_of(o, chunk):
            file.unlink()
    (found,) = (await check(o)).objects
    assert (found.key, found.missing) == ("large", 3)


async def test_unknown_replicas_are_added_to_the_metadata_only_by_a_repair(o: LocalOperations) -> None:
    data = await stored(o, "k")
    (chunk,) = rows(o)
    holders = rows(o)[chunk].holders
    for disk in holders[:2]:
        await o.meta.commit(DropHolder(Replicated(3), bytes.fromhex(chunk), disk), deadline=trio.current_time() + 5)
    assert len(rows(o)[chunk].holders) == 1
    found = await check(o)
    assert (found.thin, found.untold, found.told, found.objects_thin) == (1, 2, 0, 1)
    assert len(rows(o)[chunk].holders) == 1
    found = await check(o, repair=True)
    assert (found.thin, found.untold, found.told, found.is_intact) == (0, 0, 2, True)
    assert set(rows(o)[chunk].holders) == set(holders)
    assert await check(o) == Report(chunks=1)
    assert await o.get("k") == data


async def test_surplus_replicas_are_not_added_to_the_metadata(tmp_path: Path) -> None:
    async with running_operations(tmp_path, nodes=4) as o:
        await stored(o, "k")
        (chunk,) = rows(o)
        holders = rows(o)[chunk].holders
        (spare,) = (number for number, client in enumerate(o.disks.clients) if client.disk_id not in holders)
        o.disks.chunk_file(spare, bytes.fromhex(chunk)).write_bytes(files_of(o, chunk)[0].read_bytes())
        assert await check(o, repair=True, disks=4) == Report(chunks=1)
        assert rows(o)[chunk].holders == holders


async def test_no_replica_is_made_for_a_disk_that_is_down(tmp_path: Path) -> None:
    async with running_operations(tmp_path, nodes=4) as o:
        await stored(o, "k")
        ((chunk, row),) = rows(o).items()
        await stop_daemon(o, next(n for n, client in enumerate(o.disks.clients) if client.disk_id in row.holders))
        found = await check(o, repair=True, disks=3)
        assert (found.under_replicated, found.made) == (1, 0)
        assert len(files_of(o, chunk)) == 3


async def test_replicas_are_made_for_disks_that_are_missing_since_a_restore(o: LocalOperations) -> None:
    data, meta = await stored(o, "k"), admin_of(o).meta
    (chunk,) = rows(o)
    for name in ("lost-1", "lost-2"):
        disk = Disk(name.encode().ljust(16), name, name, 100)
        await meta.commit(RegisterDisk(disk))
        ack = Ack(disk.disk_id, (await space_of(o)).revision)
        await meta.commit(AddHolders(Replicated(3), (StoredChunk(bytes.fromhex(chunk), len(data), (ack,)),)))
    await leave_on(o, 0, chunk)
    assert len(rows(o)[chunk].holders) == 3
    found = await check(o, repair=True)
    assert (found.made, found.is_intact, found.silent) == (2, True, ["lost-1", "lost-2"])
    assert len(files_of(o, chunk)) == 3


async def test_a_check_of_one_disk_finds_the_chunks_without_replicas_elsewhere(o: LocalOperations) -> None:
    for key in ("elsewhere", "lost with it", "on all"):
        await stored(o, key)
    of = {key: next(iter((await o.find(key)).holders)) for key in ("elsewhere", "lost with it")}
    disk = o.disks.clients[0]
    drop = DropHolder(Replicated(3), of["elsewhere"], disk.disk_id)
    await o.meta.commit(drop, deadline=trio.current_time() + 5)
    for file in files_of(o, of["lost with it"].hex()):
        if file.disk.name != disk.name:
            file.unlink()
    found = await check_consistency(admin_of(o), without=disk.disk_id)
    assert (found.chunks, found.missing, [one.key for one in found.objects]) == (2, 1, ["lost with it"])


async def test_the_number_of_under_replicated_chunks_is_reported(tmp_path: Path) -> None:
    async with running_operations(tmp_path, nodes=4) as o:
        await stored(o, "k")
        old = next(iter(rows(o).values())).holders[0]
        new = Disk(b"an empty disk...", "n9", "z", 1)
        await o.meta.commit(ReplaceDisk(old, new, ()), deadline=trio.current_time() + 5)
        await until(lambda: o.disks.nodes.node(old) is None)  # the daemon of a removed disk is dropped
        for repair, left in ((False, 1), (True, None)):
            found = await check(o, repair=repair, disks=3)
            assert found.made == repair
            space = o.meta.state.ask(GetSpace())
            assert isinstance(space, SpaceFound)
            counted = space.space.under_replicated
            assert (None if counted is None else counted.chunks) == left


async def test_a_replica_is_made_on_another_disk_if_one_is_full(tmp_path: Path) -> None:
    async with running_operations(tmp_path, nodes=5) as o:
        await stored(o, "k")
        (row,) = rows(o).values()
        ((chunk, _),) = rows(o).items()
        files_of(o, chunk)[0].unlink()
        spare = [n for n, client in enumerate(o.disks.clients) if client.disk_id not in row.holders]
        o.disks.files[spare[0]].full = True
        missing = next(
            n for n in range(5) if n not in spare and not o.disks.chunk_file(n, bytes.fromhex(chunk)).exists()
        )
        o.disks.files[missing].full = True
        found = await check(o, repair=True, disks=5)
        assert (found.under_replicated, found.made) == (0, 1)
        assert o.disks.chunk_file(spare[1], bytes.fromhex(chunk)).exists()


async def test_a_silent_daemon_is_reported_and_its_replicas_do_not_count(o: LocalOperations) -> None:
    await stored(o, "k")
    await stop_daemon(o, 0)
    found = await check(o, disks=2)
    assert (found.silent, found.is_intact) == ([o.disks.clients[0].name], True)
    await stop_daemon(o, 1)
    found = await check(o, disks=1)
    assert (found.thin, found.is_intact) == (1, False)


async def test_a_daemon_that_stops_during_the_check_counts_as_silent(o: LocalOperations) -> None:
    await stored(o, "k")
    clients = o.disks.clients
    o.meta.before = once(ListChunks, lambda: stop_daemon(o, 2))
    found = await check(o, repair=True)
    assert (found.silent, found.chunks, found.is_intact) == ([clients[2].name], 1, True)


async def test_reported_objects_and_traced_chunks_are_bounded_and_all_are_counted(
    o: LocalOperations, monkeypatch
) -> None:
    for number in range(4):
        await stored(o, f"k{number}")
    for chunk in replicas(o):
        for file in files_of(o, chunk):
            file.unlink()
    monkeypatch.setattr(consistency, "LISTED_MAX", 3)
    found = await check(o)
    assert (len(found.objects), found.objects_missing) == (3, 4)
    assert msgspec.json.decode(msgspec.json.encode(found), type=Report) == found

    monkeypatch.setattr(consistency, "TRACED_CHUNKS_MAX", 3)
    found = await check(o)
    assert (found.missing, found.objects_missing, found.untraced, found.is_intact) == (4, 3, 1, False)
