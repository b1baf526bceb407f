"""The steward restores, moves and deletes fragments on real daemons."""

from itertools import combinations

import pytest
import trio

from api.steward.orphans import OrphanSweep
from api.steward.repair import progress, repair, scanner
from api.steward.repair.decoding import decode_fragments
from api.steward.repair.located import LocatedChunk
from cluster.limits import BLOCK_BYTES
from metaraft.protocol.commands.chunks import AddHolders
from metaraft.protocol.commands.disks import ChangeDisk, RecordDiskDown
from metaraft.protocol.queries.chunks import ListChunks
from metaraft.rows.schema import Kind
from tests.api.steward.local_steward import delete, replicas, stop_daemon
from tests.api.steward.local_stripes import coded
from tests.polling import TIMEOUT_S, until


async def start_daemons(c, *numbers):
    for number in numbers:
        await c.o.disks.start(number)
    await until(lambda: all(state.status and state.liveness != "down" for state in c.o.disks.nodes.status()))


async def sweep(c):
    await c.steward.rounds(3)
    for node in c.o.disks.clients:
        await OrphanSweep(c.o.meta, c.o.disks.nodes, c.o.disks.config.timings).delete_orphans_on_disk(node)


@pytest.mark.exhaustive
async def test_any_two_fragments_are_decoded_from_the_others(tmp_path):
    async with coded(tmp_path) as c:
        stripe = await c.put("k")
        disks = {node.disk_id: node for node in c.o.disks.clients}
        for lost in combinations(range(6), 2):
            silent = {stripe.fragments[index].holders[0] for index in lost}
            made = await decode_fragments(LocatedChunk.of(stripe, {}), disks, c.o.disks.config.timings, silent, lost)
            for index in lost:
                assert c.file(stripe, index).read_bytes().endswith(bytes(made[index].blocks) + made[index].tail)


@pytest.mark.parametrize("remembered", [pytest.param(1, marks=pytest.mark.exhaustive), 100])
@pytest.mark.exhaustive
async def test_the_stripes_closest_to_loss_are_restored_first(tmp_path, monkeypatch, remembered):
    monkeypatch.setattr(scanner, "REMEMBERED_IDS_MAX", remembered)
    async with coded(tmp_path) as c:
        stripes = [await c.put(key) for key in "abcde"]
        lost = {0: [1], 1: [0, 5], 2: [4], 3: [2, 3], 4: [0, 1, 2]}
        for number, indexes in lost.items():
            for index in indexes:
                c.file(stripes[number], index).unlink()
        numbers = {file.chunk_id: number for number, stripe in enumerate(stripes) for file in stripe.files}
        order = []

        async def note(command):
            if isinstance(command, AddHolders):
                order.extend(numbers[chunk.chunk_id] for chunk in command.chunks)

        c.o.meta.after = note
        await c.repair()
        assert (sorted(order[:4]), sorted(order[4:])) == ([1, 1, 3, 3], [0, 2])
        counted = (await c.o.disks.nodes.space.read(since=trio.current_time())).under_replicated
        assert (counted.chunks, counted.lost) == (1, 1)
        del c.contents["e"]
        await c.assert_whole()


@pytest.mark.parametrize("corrupt", [(4,), (0, 1, 3, 5)])
@pytest.mark.exhaustive
async def test_fragments_in_quarantine_are_made_again_from_all_valid_blocks(tmp_path, corrupt):
    async with coded(tmp_path) as c:
        stripe = await c.put("k")
        good = [c.file(stripe, index).read_bytes() for index in range(6)]
        for index in corrupt:
            c.flip(stripe, index, index // 2 * BLOCK_BYTES)
            node = c.o.disks.nodes.node(stripe.fragments[index].holders[0])
            assert (
                await node.report_corrupt_replica(
                    stripe.fragments[index].chunk_id, deadline=trio.current_time() + TIMEOUT_S
                )
                == "bad"
            )
        await until(lambda: sum(state.status.bad_count for state in c.o.disks.nodes.status()) == len(corrupt))
        await c.reconciler().repair_reported()
        assert [c.file(stripe, index).read_bytes() for index in range(6)] == good


@pytest.mark.exhaustive
async def test_a_source_that_turns_out_corrupt_is_restored_too(tmp_path):
    async with coded(tmp_path) as c:
        stripe = await c.put("k")
        good = [c.file(stripe, index).read_bytes() for index in range(6)]
        c.file(stripe, 0).unlink()
        c.flip(stripe, 1, BLOCK_BYTES)
        await c.repair()
        assert [c.file(stripe, index).read_bytes() for index in range(6)] == good


@pytest.mark.exhaustive
async def test_what_was_written_without_a_zone_takes_the_usual_space_after_its_return(tmp_path):
    async with coded(tmp_path) as c:
        for number in (2, 5):
            await stop_daemon(c.o, number)
        await c.put("k", files=8)
        await c.repair()
        assert replicas(c.o).total() == 8
        await start_daemons(c, 2, 5)
        await c.repair()
        await sweep(c)
        assert replicas(c.o).total() == 6
        await c.assert_whole()


async def test_a_second_zone_may_be_lost_once_the_first_is_absent(tmp_path):
    async with coded(tmp_path) as c:
        await c.put("k")
        for number in (2, 5):
            await stop_daemon(c.o, number)
            await c.commit(RecordDiskDown(c.ids[number], c.o.meta.state.now_ms))
        c.o.meta.state.now_ms += 901_000
        assert (await c.reconciler().scan_replicas(c.steward.epoch)).fragile == 1
        await c.repair()
        assert (await c.o.disks.nodes.space.read(since=trio.current_time())).repair.fragile == 0
        for number in (0, 3):
            await stop_daemon(c.o, number)
        assert await c.o.get("k") == c.contents["k"]


async def test_fragile_stripes_stay_known_during_the_next_count(tmp_path, monkeypatch):
    async with coded(tmp_path) as c:
        for key in "ab":
            await c.put(key)
        for disk_id in c.ids[:3]:
            await c.commit(ChangeDisk(disk_id, zone="crowded"))
        assert (await c.reconciler().scan_replicas(c.steward.epoch)).fragile == 2
        stored, report = [], progress.ReportRepair
        monkeypatch.setattr(progress, "ReportRepair", lambda now, epoch: stored.append(now) or report(now, epoch))
        monkeypatch.setattr(scanner, "PAGE_MAX", 1)
        await c.reconciler().scan_replicas(c.steward.epoch)
        assert len(stored) > 1
        assert {one.fragile for one in stored} == {2}


@pytest.mark.exhaustive
async def test_a_drain_only_copies(tmp_path, monkeypatch):
    monkeypatch.setattr(repair, "decode_fragments", None)
    async with coded(tmp_path, "abcabca") as c:
        await c.commit(ChangeDisk(c.ids[6], weight=0))
        await c.o.disks.nodes.space.read(since=trio.current_time())
        await c.put("k")
        before = await c.layout("k")
        await c.commit(ChangeDisk(c.ids[6], weight=100))
        await c.commit(ChangeDisk(c.ids[0], state="draining"))
        await c.repair()
        assert await c.layout("k") == [[6] if disks == [0] else disks for disks in before]
        await c.assert_whole()


@pytest.mark.exhaustive
async def test_a_fragment_is_not_dropped_for_a_corrupt_one(tmp_path):
    async with coded(tmp_path) as c:
        for number in (2, 5):
            await stop_daemon(c.o, number)
        await c.put("k", files=8)
        await start_daemons(c, 2, 5)
        found = c.reconciler()
        await found._restore_chunks_by_id([(await c.stripe("k")).chunk_id])
        stripe = await c.stripe("k")
        moved = [(file, disk) for file in stripe.files for disk in (2, 5) if c.ids[disk] in file.holders]
        good = [c.o.disks.chunk_file(disk, file.chunk_id).read_bytes() for file, disk in moved]
        for file, disk in moved:
            c.o.disks.flip(disk, file.chunk_id, 0)
        await c.repair()
        await c.repair()
        assert [c.o.disks.chunk_file(disk, file.chunk_id).read_bytes() for file, disk in moved] == good
        await c.assert_whole()


@pytest.mark.exhaustive
async def test_the_sweep_keeps_fragments_and_garbage_collection_leaves_nothing(tmp_path):
    async with coded(tmp_path) as c:
        stripe = await c.put("k")
        await sweep(c)
        await c.assert_whole()
        await delete(c.o, "k")
        await c.steward.round()
        assert (await c.reconciler().scan_replicas(c.steward.epoch)).garbage_bytes == stripe.size
        await sweep(c)
        assert not replicas(c.o)
        assert not [key for key, _ in c.o.meta.state.rows.items() if key[0] in (Kind.CHUNK, Kind.STRIPE, Kind.ZERO)]


async def test_a_search_lists_a_stripe_once_although_it_lacks_two_fragments(tmp_path):
    async with coded(tmp_path) as c:
        stripe = await c.put("k")
        absent = (stripe.holders[2], stripe.holders[5])
        for lacking, expected in ((1, [stripe]), (2, [stripe]), (3, [])):
            queries = (ListChunks(slice_number=number, lacking=lacking, absent=absent) for number in range(64))
            assert [chunk for query in queries for chunk in c.o.meta.state.ask(query).chunks] == expected
