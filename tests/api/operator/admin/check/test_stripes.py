"""`trilith check` and `trilith backup check` on erasure-coded objects."""

import msgspec
import pytest

from api.core.data.coding import fragments
from api.core.data.nodes import NodeState
from api.operator.admin.check.lost import apply_deletion, plan_lost_object_deletion
from cluster.limits import BLOCK_BYTES
from metaraft.check import references
from metaraft.protocol.check import WrongCounters
from metaraft.protocol.commands.disks import ChangeDisk
from metaraft.rows.encoding import encode_row
from metaraft.rows.lookups import decode_stripe
from metaraft.rows.schema import Kind
from tests.api.operator.admin.check.printed import print_report
from tests.api.operator.admin.local_admin import admin_of, check, compare, read_and_compare
from tests.api.steward.local_steward import delete
from tests.api.steward.local_stripes import coded
from trilith._client.names import Name


def printed(report, capsys):
    capsys.readouterr()
    print_report(report, "")
    return capsys.readouterr().out


@pytest.mark.exhaustive
async def test_short_stripes_are_repaired_and_lost_objects_are_named_and_deleted(tmp_path, capsys):
    async with coded(tmp_path) as c:
        for key, count in {"fine": 0, "lost": 3, "short": 1, "thin": 2}.items():
            stripe = await c.put(key)
            for index in range(count):
                c.file(stripe, index).unlink()
        found = await check(c.o, disks=6)
        assert (found.chunks, found.missing, found.thin, found.under_replicated) == (4, 1, 1, 1)
        report = (await compare(c.o)).report
        assert [(one.key, one.lost) for one in report.objects] == [("lost", 1), ("short", 0), ("thin", 0)]
        text = printed(report, capsys)
        assert "lost (has 3 of 6 fragments, and needs 4): missing on n" in text
        assert "has 5 of 6 fragments: missing on n" in text
        comparison = await compare(c.o, repair=True)
        assert (comparison.report.made, comparison.report.faulty, comparison.report.lost) == (3, 1, 1)
        deleted, o = [], c.o
        await apply_deletion(admin_of(o), plan_lost_object_deletion(comparison), deleted.append, None)
        assert [one.key for one in deleted] == ["lost"]
        del c.contents["lost"]
        assert (await compare(o)).report.has_no_differences
        await c.assert_whole()


@pytest.mark.exhaustive
async def test_reading_finds_corrupt_fragments_and_their_valid_blocks_count(tmp_path, capsys):
    async with coded(tmp_path) as c:
        stripe = await c.put("k")
        await c.put("other")
        assert printed(await read_and_compare(c.o), capsys).endswith(
            "none corrupt; decoded 2 stripes: none inconsistent\n2 chunks: no differences\n"
        )
        for index in range(3):
            c.flip(stripe, index, index * BLOCK_BYTES)
        report = await read_and_compare(c.o, Name("bucket", "k"))
        assert (report.read.replicas, report.read.corrupt, report.faulty, report.lost) == (6, 3, 1, 0)
        assert "has 3 of 6 fragments, but can be read: corrupt on n" in printed(report, capsys)
        assert (await read_and_compare(c.o, repair=True)).has_no_differences
        await c.assert_whole()


async def test_reading_finds_parity_that_was_computed_wrongly(tmp_path, monkeypatch, capsys):
    async with coded(tmp_path) as c:
        with monkeypatch.context() as patched:
            patched.setattr(fragments, "compute_fragments", lambda *_: None)
            await c.put("k")
        assert (await compare(c.o)).report.has_no_differences
        report = await read_and_compare(c.o)
        assert not report.has_no_differences
        assert "bucket/k version null" in printed(report, capsys)
        assert "has inconsistent fragments" in printed(report, capsys)


@pytest.mark.exhaustive
async def test_fragments_that_have_moved_since_a_backup_are_found(tmp_path):
    async with coded(tmp_path) as c:
        stripe = await c.put("k")
        for index in range(3):
            target = c.ids.index(stripe.fragments[(index + 1) % 3].holders[0])
            moved = c.file(stripe, index)
            c.o.disks.chunk_file(target, stripe.fragments[index].chunk_id).write_bytes(moved.read_bytes())
            moved.unlink()
        report = (await compare(c.o)).report
        assert (report.faulty, report.lost) == (1, 0)
        found = await check(c.o, repair=True, disks=6)
        assert (found.told, found.made, found.chunks_lacking_replicas) == (3, 0, 0)
        assert (await compare(c.o, repair=True)).report.has_no_differences
        await c.assert_whole()


@pytest.mark.exhaustive
async def test_a_repair_doubles_no_fragments_on_nearly_full_disks(tmp_path, monkeypatch):
    async with coded(tmp_path) as c:
        await c.put("k")
        for number in (2, 5):  # a whole zone
            await c.commit(ChangeDisk(c.ids[number], weight=0))
            c.file(await c.stripe("k"), (await c.layout("k")).index([number])).unlink()
        with monkeypatch.context() as patch:
            patch.setattr(NodeState, "nearly_full", True)
            assert (await compare(c.o, repair=True)).report.made == 0
        assert (await compare(c.o, repair=True)).report.made == 4


async def test_the_counts_of_stripes_and_fragments_are_compared(tmp_path):
    async with coded(tmp_path) as c:
        await c.put("deleted")
        await delete(c.o, "deleted")
        await c.steward.round()
        stripe, rows = await c.put("k"), c.o.meta.state.rows
        assert references.find_wrong_counters(rows) == WrongCounters()
        [(key, row)] = [item for item in rows.items() if item[0][0] == Kind.STRIPE and stripe.chunk_id in item[0]]
        rows.put(key, encode_row(msgspec.structs.replace(decode_stripe(row), count=0)))
        wrong = {one.chunk_id: (one.found, one.stored) for one in references.find_wrong_counters(rows).chunks}
        assert wrong == {stripe.chunk_id.hex(): (1, 0)} | {file.chunk_id.hex(): (0, 1) for file in stripe.files}
