"""While a host has a second drive, no change other than a delete is acknowledged before two drives have it."""

import errno
import shutil
import threading

import pytest
import trio

from cluster.errors import OutcomeUnknown, Unavailable
from metaraft.mirror import builder, drive, synchronous
from metaraft.mirror.reader import find_mirrors
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket, SetVersioning
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.commands.standbys import AddStandby, FenceCluster, LiftFence, RemoveStandby
from metaraft.protocol.commands.transactions import RenameObject, Transact
from metaraft.protocol.model import Replicated
from tests.metaraft.mirror.drives import Drives
from tests.metaraft.mirror.hosts import host_with
from tests.polling import until
from trilith._backoff import Backoff

FULL, BROKEN = OSError(errno.ENOSPC, "No space left on device"), OSError(errno.EIO, "Input/output error")


@pytest.fixture(autouse=True)
def drives(monkeypatch):
    monkeypatch.setattr(drive, "BACKOFF", Backoff(0.5, 1.0))
    yield (found := Drives(monkeypatch))
    found.heal()


async def create(host, name):
    await host.commit(CreateBucket(name, "owner", Replicated(1)))


def is_mirrored(name, *disks):
    return any(name.encode() in entry.data for disk in disks for one in find_mirrors(disk) for entry in one.entries())


async def leader_with_mirror(host):
    """Wait until each member has a mirror on its own disk, and return the leader."""
    members = host.members.running.values()
    disks = sum(host.disk(number).exists() for number in (1, 2, 3))
    await until(lambda: len({one.mirror.status().disk for one in members} - {""}) == disks)
    await until(
        lambda: all(one.mirror.status().state == "current" and not one.mirror.status().building for one in members)
    )
    return await until(lambda: next((one for one in members if one.ready_loop.is_leader), None))


async def test_three_members_on_one_drive_wait_for_the_mirror_of_their_leader(drives):
    async with host_with(1, members=3) as host, trio.open_nursery() as nursery:
        leader = await leader_with_mirror(host)
        await create(host, "first")
        assert is_mirrored("first", host.disk(1))
        before, drives.faults["chunk-1"] = leader.ready_loop.status.commit, threading.Event()
        nursery.start_soon(create, host, "second")
        await until(lambda: drives.hanging and leader.ready_loop.replicated_index > before)
        assert (leader.ready_loop.status.commit, len(nursery.child_tasks)) == (before, 1)
        drives.heal()


async def test_members_on_several_drives_wait_for_no_mirror(drives, monkeypatch):
    monkeypatch.setattr("metaraft.mirror.host.device_id_of", lambda folder: folder.name)
    async with host_with(1, members=3) as host:
        await leader_with_mirror(host)
        drives.faults["chunk-1"] = threading.Event()
        await create(host, "first")
        assert not is_mirrored("first", host.disk(1))
        drives.heal()


async def test_a_mirror_gets_no_entry_that_another_leader_could_replace():
    async with host_with(1, members=3) as host, trio.open_nursery() as nursery:
        leader = await leader_with_mirror(host)
        await create(host, "first")
        leader.ready_loop._send, before = lambda _slot, _message: None, leader.journal.last_index
        nursery.start_soon(create, host, "second")
        await until(lambda: leader.journal.last_index > before)
        await until(lambda: not nursery.child_tasks and not leader.ready_loop.is_leader)
        leader.ready_loop._send = leader._send_raft_message
        await until(lambda: leader.mirror.status().last_index > before + 1)
        [own] = [one for one in find_mirrors(host.disk(1)) if str(one.folder) == leader.mirror.status().folder]
        assert all(one == leader.journal.entry(one.index) for one in own.entries())


async def test_with_a_full_mirror_only_deletes_and_changes_of_disks_pass(drives):
    async with host_with(1) as host:
        await host.mirrored()
        await create(host, "first")
        drives.faults["chunk-1"] = FULL
        with pytest.raises(OutcomeUnknown):
            await create(host, "second")
        for command in (CreateBucket("third", "owner", Replicated(1)), SetVersioning("first", "enabled")):
            with pytest.raises(Unavailable, match="two drives, but chunk-1 has no space"):
                await host.commit(command)
        await host.commit(DeleteBucket("first"))
        await host.change()
        drives.heal()
        await host.status(lambda one: not one.refuses_changes)
        await create(host, "third")
        assert is_mirrored("third", host.disk(1))


@pytest.mark.parametrize("ending", [LiftFence("second", 1), RemoveStandby("second", unfences=True)])
async def test_a_fence_that_was_set_with_a_full_mirror_can_be_ended(drives, ending):
    async with host_with(1) as host:
        await host.mirrored()
        await create(host, "first")
        await host.commit(AddStandby("second", b"secret"))
        drives.faults["chunk-1"] = FULL
        with pytest.raises(OutcomeUnknown):
            await create(host, "second")
        await host.commit(FenceCluster("second", handover=1))
        await host.commit(ending)
        await host.commit(DeleteBucket("first"))


async def test_with_a_full_mirror_a_transaction_passes_if_it_only_deletes(drives):
    async with host_with(1) as host:
        await host.mirrored()
        await create(host, "first")
        drives.faults["chunk-1"] = FULL
        with pytest.raises(OutcomeUnknown):
            await create(host, "second")
        await host.commit(Transact((DeleteObject("first", "a"), DeleteObject("first", "b"))))
        with pytest.raises(Unavailable, match="two drives, but chunk-1 has no space"):
            await host.commit(Transact((DeleteObject("first", "a"), RenameObject("first", "b", "c"))))


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["is deleted", "is damaged before a start", "fails", "fills", "hangs"])
async def test_a_change_waits_for_a_new_mirror_when_the_old_one(cause, drives, monkeypatch):
    async def verify_later(*what, verify=builder.verify_mirror_in_child):
        await may_finish.wait()
        await verify(*what)

    may_finish = trio.Event()
    monkeypatch.setattr(synchronous, "WAIT_S_MAX", 0.0 if cause == "hangs" else 30.0)
    async with host_with(1) as host, trio.open_nursery() as nursery:
        mirror = await host.mirrored()
        monkeypatch.setattr(builder, "verify_mirror_in_child", verify_later)
        if cause == "is deleted":
            shutil.rmtree(mirror.folder)
        elif cause == "is damaged before a start":
            await host.members.stop(1)
            mirror.base_file.write_bytes(b"")
            await host.members.start(1)
        else:
            host.add_disk(2)
            await until(host.member.mirror.second_drive.working_drives, lambda found: len(found) == 2)
            drives.faults["chunk-1"] = {"fails": BROKEN, "fills": FULL, "hangs": threading.Event()}[cause]
        nursery.start_soon(create, host, "first")
        await host.status(lambda one: one.building and one.refuses_changes)
        await host.change()
        assert len(nursery.child_tasks) == 1
        may_finish.set()
        await until(lambda: not nursery.child_tasks)
        assert host.member.mirror.status().last_index == host.member.journal.last_index
        drives.heal()


async def test_changes_continue_when_the_only_other_drive_has_failed(drives):
    async with host_with(1) as host:
        await host.mirrored()
        drives.faults["chunk-1"] = BROKEN
        await create(host, "first")
        assert host.member.mirror.status().state == "failed"


@pytest.mark.slow
async def test_a_leader_without_its_mirror_hands_over_to_a_member_that_has_one(drives, monkeypatch):
    async def hang(*_):
        await trio.sleep_forever()

    async with host_with(3, members=3) as host:
        leader = await leader_with_mirror(host)
        monkeypatch.setattr(builder, "verify_mirror_in_child", hang)
        drives.faults[leader.mirror.status().disk] = BROKEN
        await create(host, "first")
        assert not leader.ready_loop.is_leader
        assert is_mirrored("first", *map(host.disk, (1, 2, 3)))
