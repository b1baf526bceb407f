"""The steward keeps capacities and shared drives in the metadata."""

from collections import Counter

import trio
from msgspec.structs import replace

from api.core.data.coding.placement import preferred_disks_for_stripe
from api.steward.disk_attributes import drive_label_changes, sync_disk_attributes
from cluster.limits import GIB
from cluster.placement import Placement
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.disks import RegisterDisk, ReplaceDisk
from metaraft.protocol.model import Disk, ErasureCoded
from tests.api.steward.local_steward import steward, stop_daemon
from tests.api.steward.local_stripes import coded
from tests.polling import until


async def test_a_new_drive_gets_the_capacity_of_the_drive_that_it_replaces(tmp_path):
    async with steward(tmp_path) as (o, _):
        meta, nodes, new = MetaCalls(o.meta, o.disks.config.timings), o.disks.nodes, b"n" * 16

        async def align():
            await sync_disk_attributes(meta, nodes, space := await nodes.space.read(since=trio.current_time()))
            return [disk for disk in space.disks if disk.capacity]

        await o.disks.clients[0].set_capacity(5 * GIB, deadline=meta.deadline())  # an old disk's row lacks it
        await until(align)
        await stop_daemon(o, 0)
        await meta.commit(RegisterDisk(replace((await align())[0], capacity=None, weight=7)))
        [old] = await align()
        o.disks.replace_disk(0, new)
        await o.disks.start(0)
        await meta.commit(ReplaceDisk(old.disk_id, replace(old, disk_id=new), ()))
        await until(
            align, lambda _: (one := nodes.status()[0].status) and (one.disk_id, one.capacity) == (new, 5 * GIB)
        )


async def test_fragments_that_share_a_drive_are_separated(tmp_path):
    async with coded(tmp_path, zones="aaabbbb") as s:
        await s.put("before")
        assert sum(disk < 3 for [disk] in await s.layout("before")) == 3
        view = s.o.disks.nodes.space
        for change in drive_label_changes((await view.read()).disks, dict(zip(s.ids, "xxxpqrs", strict=True))):
            await s.commit(change)
        await view.read(since=trio.current_time())
        await s.put("after")
        assert sum(disk < 3 for [disk] in await s.layout("after")) == 2
        await s.repair()
        await s.assert_whole()
        assert sum(disk < 3 for [disk] in await s.layout("before")) == 2


def test_labels_move_only_crowded_chunks_and_outlast_a_boot_and_a_silent_disk():
    disks = [Disk(bytes([number]), f"n{number}", zone, 100) for number, zone in enumerate("aaaabbbb")]
    drives = {disk.disk_id: drive for disk, drive in zip(disks, "xxxypqrs", strict=True)}
    labels = {change.disk_id: change.drive for change in drive_label_changes(disks, drives)}
    labelled = [replace(disk, drive=labels.get(disk.disk_id, b"")) for disk in disks]
    assert not drive_label_changes(labelled, {disk_id: drive.upper() for disk_id, drive in drives.items()})
    assert not drive_label_changes(labelled, dict([*drives.items()][1:]))
    for number in range(100):
        before, after = (
            preferred_disks_for_stripe(bytes([number]), ErasureCoded(4, 2), Placement(some))
            for some in (disks, labelled)
        )
        assert Counter(map(drives.get, after))["x"] == 2
        assert after == before or Counter(map(drives.get, before))["x"] == 3
        replicas = Placement(labelled).order(bytes([number]))[:3]
        assert (len({one.zone for one in replicas}), len({drives[one.disk_id] for one in replicas})) == (2, 3)
