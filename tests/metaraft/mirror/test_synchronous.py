"""A sole voter commits only what its mirror has synced, and a paired one does so whatever happens to that drive."""

import errno
import shutil
import threading
from contextlib import asynccontextmanager

import pytest
import trio

from cluster.errors import OutcomeUnknown, Unavailable
from metaraft.mirror import drive, keeper, pair, pair_keeper, synchronous
from metaraft.mirror.pair import PairLayout
from metaraft.mirror.pair_records import Partner, find_complete_mirrors, read_partner, write_partner
from metaraft.mirror.reader import find_mirrors
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.queries.chunks import GetSpace
from tests.metaraft.cluster import soon
from tests.metaraft.mirror.drives import Drives, label
from tests.metaraft.mirror.hosts import host_with
from tests.polling import until
from trilith._backoff import Backoff

BROKEN = OSError(errno.EIO, "Input/output error")


@pytest.fixture(autouse=True)
def drives(monkeypatch):
    monkeypatch.setattr(drive, "BACKOFF", Backoff(0.5, 1.0))
    yield (found := Drives(monkeypatch))
    found.heal()


@pytest.fixture
def layouts(monkeypatch):
    """The last item is what the member sees of its server."""
    found = [PairLayout("chunk-0", "chunk-1")]
    monkeypatch.setattr(pair_keeper, "is_work_folder", lambda _base: True)
    monkeypatch.setattr(pair_keeper, "read_pair_layout", lambda *_: found[-1])
    return found


@asynccontextmanager
async def paired_host():
    async with host_with(0) as host:
        host.add_disk(1, folder="other/chunk-1")
        host.disk = lambda _number: host.config.path("other/chunk-1")
        await host.mirrored()
        await until(lambda: find_complete_mirrors(host.disk(1)))
        yield host


async def weight(host):
    """The value that `Host.change` counts up."""
    return (await host.client.read(GetSpace(), deadline=soon())).space.disks[0].weight


def last_mirrored(host):
    return find_mirrors(host.disk(1))[0].read_last_record()[1].index


async def refuses_changes(host):
    await until(lambda: host.member.mirror.pair.problem)
    with pytest.raises(Unavailable, match="needs both drives"):
        await host.commit(Touch())


async def test_a_change_is_neither_answered_nor_read_before_the_mirror_has_it(drives):
    async with host_with(1) as host, trio.open_nursery() as nursery:
        await host.mirrored()
        before, drives.faults["chunk-1"] = await weight(host), threading.Event()
        nursery.start_soon(host.change)
        await until(lambda: drives.hanging and not host.member.journal.dirty)
        assert (await weight(host), len(nursery.child_tasks)) == (before, 1)
        drives.heal()
        await until(lambda: not nursery.child_tasks)
        assert (await weight(host), last_mirrored(host)) == (before + 1, host.member.journal.last_index)


async def test_the_mirror_gets_an_entry_while_the_journal_syncs_it(monkeypatch):
    async with host_with(1) as host, trio.open_nursery() as nursery:
        await host.mirrored()
        journal, before, release = host.member.journal, last_mirrored(host), threading.Event()
        monkeypatch.setattr(journal, "sync", lambda sync=journal.sync: release.wait() and sync())
        try:
            nursery.start_soon(host.change)
            await until(lambda: last_mirrored(host) > before)
            assert host.member.ready_loop.status.commit == before
        finally:
            release.set()


@pytest.mark.slow
async def test_each_change_is_in_the_mirror_while_its_base_is_renewed(layouts, monkeypatch):
    async with paired_host() as host:
        monkeypatch.setattr(keeper, "reason_for_new_base", lambda *_: "outgrown")
        writers = set()
        while len(writers) < 4:
            await host.change()
            assert last_mirrored(host) == host.member.journal.last_index
            assert find_complete_mirrors(host.disk(1))
            writers.add(host.member.mirror._active.current)


async def test_a_complete_mirror_also_has_the_routine_entries_and_a_copy_is_not_complete(layouts, tmp_path):
    async with paired_host() as host:
        await host.commit(Touch())
        assert last_mirrored(host) == host.member.journal.last_index
        assert not find_complete_mirrors(shutil.copytree(host.disk(1), tmp_path / "copy"))


async def test_without_its_partner_a_member_serves_only_reads_also_after_a_restart(layouts):
    async with paired_host() as host:
        before, away = await weight(host), host.disk(1).rename(host.config.path("away"))
        with pytest.raises(OutcomeUnknown):
            await host.change()
        await refuses_changes(host)
        assert await weight(host) == before
        await host.restart()
        await refuses_changes(host)
        assert await weight(host) == before + 1  # the member cannot know whether it has answered that change
        away.rename(host.disk(1))
        await until(lambda: host.member.mirror.pair.is_complete)
        await host.mirrored()


async def test_a_partner_that_hangs_is_never_skipped(layouts, drives, monkeypatch):
    monkeypatch.setattr(synchronous, "WAIT_S_MAX", 0.0)
    async with paired_host() as host, trio.open_nursery() as nursery:
        before, drives.faults["chunk-1"] = await weight(host), threading.Event()
        nursery.start_soon(host.change)
        await until(lambda: host.member.ready_loop.longest_recent_sync_s >= 1)
        assert await weight(host) == before
        drives.heal()


async def test_a_partner_that_cannot_be_unmarked_is_not_released(layouts, drives, monkeypatch):
    def fail(_mirror):
        raise BROKEN

    async with paired_host() as host:
        monkeypatch.setattr(pair, "unmark_complete", fail)
        drives.faults["chunk-1"] = OSError(errno.ENOSPC, "No space left on device")
        with pytest.raises(OutcomeUnknown):
            await host.change()
        await refuses_changes(host)


async def test_a_full_partner_is_unmarked_before_changes_continue(layouts, drives):
    async with paired_host() as host:
        drives.faults["chunk-1"] = OSError(errno.ENOSPC, "No space left on device")
        await host.change()
        assert not find_complete_mirrors(host.disk(1))
        drives.heal()
        await until(lambda: find_complete_mirrors(host.disk(1)))
        assert last_mirrored(host) == host.member.journal.last_index


@pytest.mark.parametrize("step", ["replaced", "removed"])
async def test_changes_resume_when_the_operator_has_given_up_the_partner(layouts, step):
    async with paired_host() as host:
        host.disk(1).rename(host.config.path("away"))
        await refuses_changes(host)
        if step == "replaced":
            host.disk(1).mkdir()
            label(host.disk(1), 2, host.config.cluster_id)
        else:
            layouts.append(PairLayout(leaving=("chunk-1",)))
        await until(lambda: not host.member.mirror.pair.problem)
        await host.change()


@pytest.mark.parametrize("is_replaced", [True, False])
async def test_no_change_is_accepted_while_the_partner_has_a_member(layouts, is_replaced):
    async with paired_host() as host:
        await host.members.stop(1)
        own, other = host.config.path("meta-1"), host.disk(1).with_name("meta-1")
        other.mkdir()
        write_partner(other, Partner("chunk-0", "old"))
        if is_replaced:
            (own / "replaces").write_text('{"mirror": "old", "index": 5}')
        await host.members.start(1)
        if is_replaced:
            await host.change()
        else:
            await refuses_changes(host)
        assert (other.exists(), read_partner(own) is not None) == (not is_replaced, True)


async def test_a_mirror_that_has_only_won_the_race_before_a_crash_stops_nothing(tmp_path):
    async with host_with(1) as host:
        mirror = await host.mirrored()
        await until(lambda: host.member.store.applied == host.member.journal.last_index)
        shutil.copytree(folder := host.config.path("meta-1"), tmp_path / "image")
        await host.change()
        await host.members.stop(1)
        shutil.rmtree(folder)
        shutil.move(tmp_path / "image", folder)
        await host.members.start(1)
        await host.mirrored(instead_of=mirror.folder)
