"""A disk is removed only if no chunk loses its last replica, also if an upload ends meanwhile."""

from pathlib import Path

import msgspec
import pytest
import trio
from msgspec.structs import replace

from api.operator.admin.action import Admin
from api.operator.admin.disks.movement import (
    estimate_drain_movement,
    estimate_rebalancing,
    highest_copy_count,
    why_disk_is_needed,
)
from api.operator.admin.disks.remove import apply_disk_removal, plan_removal
from cluster.errors import Refused
from cluster.limits import MIB, Limits
from metaraft.protocol.commands.disks import ChangeDisk, RemoveDisk
from metaraft.protocol.model import Disk
from tests.api.local_operations import running_operations
from tests.api.operator.admin.local_admin import admin_of, disks_of, leave_on, removal
from tests.api.steward.local_steward import once, rows, stop_daemon, stored
from tests.polling import until


def without_risk(plan):
    """The plan of an empty disk, as if the cluster had enough other disks."""
    assert not plan.report.chunks
    return msgspec.structs.replace(plan, risk=None)


async def test_a_node_that_serves_is_drained_first(tmp_path: Path) -> None:
    async with running_operations(tmp_path) as o:
        await stored(o, "k")
        made = await removal(o)
        with pytest.raises(Refused, match=r"has 1 chunk. `trilith disk drain n1`") as raised:
            await apply_disk_removal(admin_of(o), made)
        assert raised.value.code == "NotDrained"
        assert "must be drained first; 0 of them are not on any other disk" in made.describe()
        await admin_of(o).meta.commit(ChangeDisk(made.disk.disk_id, state="draining"))
        with pytest.raises(Refused, match="It is being drained, and `trilith disk list` shows"):
            await apply_disk_removal(admin_of(o), await removal(o))


async def test_a_lost_node_is_removed_unless_it_has_the_last_replica(tmp_path: Path) -> None:
    async with running_operations(tmp_path) as o:
        await stored(o, "k")
        (chunk,) = rows(o)
        await stop_daemon(o, 0)
        (made := await removal(o)).raise_if_risky()
        assert "until a disk is added: only 2 other disks accept new chunks" in made.warnings[0]
        await leave_on(o, 0, chunk)
        made = await removal(o)
        with pytest.raises(Refused, match="1 object or upload has chunks whose last good replica is on n1") as raised:
            await apply_disk_removal(admin_of(o), made)
        assert raised.value.code == "LastCopies"
        await apply_disk_removal(admin_of(o), made, lose_chunks=True)
        assert [disk.state for disk in await disks_of(o)] == ["removed", "active", "active"]


async def test_a_disk_returns_if_an_upload_ended_while_it_was_removed(tmp_path: Path) -> None:
    async with running_operations(tmp_path) as o:
        made = await removal(o)

        async def end_upload() -> None:
            await stored(o, "late")
            await leave_on(o, 0, *rows(o))

        o.meta.before = once(RemoveDisk, end_upload)
        with pytest.raises(Refused, match="an upload finished during the removal"):
            await apply_disk_removal(admin_of(o), without_risk(made))
        assert (await disks_of(o))[0].state == "draining"


async def test_an_interrupted_removal_is_completed(tmp_path: Path) -> None:
    async with running_operations(tmp_path) as o:
        config, first = o.disks.config, o.disks.clients[0].disk_id
        assert (await removal(o)).disk.disk_id == first
        await stored(o, "late")
        (chunk,) = rows(o)
        await o.meta.commit(RemoveDisk(first), deadline=trio.current_time() + 5)
        assert (await removal(o)).describe() == "n1 has already been removed"
        elsewhere = Admin(msgspec.structs.replace(config, chunkd=()), o.meta, o.disks.nodes)
        assert (await plan_removal(elsewhere, "n1")).disk is None
        with pytest.raises(Refused, match="no disk in use is named n9"):
            await plan_removal(admin_of(o), "n9")
        await apply_disk_removal(admin_of(o), await removal(o))
        assert [disk.state for disk in await disks_of(o)] == ["removed", "active", "active"]
        await o.meta.commit(RemoveDisk(first, restore=True), deadline=trio.current_time() + 5)
        await leave_on(o, 0, chunk)
        await o.meta.commit(RemoveDisk(first), deadline=trio.current_time() + 5)
        with pytest.raises(Refused, match="its chunks are only on n1"):
            await apply_disk_removal(admin_of(o), await removal(o))
        assert [disk.state for disk in await disks_of(o)] == ["draining", "active", "active"]


async def test_chunks_that_were_lost_before_do_not_prevent_a_removal(tmp_path: Path) -> None:
    async with running_operations(tmp_path) as o:
        await stored(o, "k")
        (chunk,) = rows(o)
        await leave_on(o, 1, chunk)
        await o.meta.commit(RemoveDisk(o.disks.clients[1].disk_id), deadline=trio.current_time() + 5)
        await until(lambda: len(o.disks.nodes.status()) <= 2)
        await apply_disk_removal(admin_of(o), without_risk(await removal(o)))
        assert [disk.state for disk in await disks_of(o)] == ["removed", "removed", "active"]


async def test_a_plan_counts_the_replicas_that_move(tmp_path: Path) -> None:
    async with running_operations(tmp_path) as o:
        size = len(await stored(o, "k"))
        first, *others = await disks_of(o)
        admin = admin_of(o)
        config = o.disks.config
        found = await estimate_drain_movement(admin, first.disk_id)
        assert (found.replicas, found.bytes, admin.progress.counts) == (1, size, [1])
        assert found.describe(config) == "1 replica with 19.5 KiB is copied"
        assert "in about 1 minute at" in found.describe(replace(config, limits=Limits(repair_bytes_per_s=MIB)))
        unchanged = await estimate_rebalancing(admin, first, *others)
        assert unchanged.describe(config) == "no replicas are copied"
        added = [Disk(bytes([number]) * 16, f"m{number}", f"z{number}", 10**6) for number in range(100, 103)]
        found = await estimate_rebalancing(admin, *added)
        assert (found.replicas, found.bytes) == (3, 3 * size)
        assert await highest_copy_count(admin) == (3, "bucket")


async def test_an_empty_node_is_not_removed_while_its_copies_are_needed(tmp_path: Path) -> None:
    async with running_operations(tmp_path) as o:
        made = await removal(o)
        assert "no chunks left, but only 2 other disks accept new chunks" in made.describe()
        with pytest.raises(
            Refused, match="n1 is still needed: only 2 other disks accept new chunks, but bucket bucket needs 3 copies"
        ):
            await apply_disk_removal(admin_of(o), made)
        drain = ChangeDisk(o.disks.clients[0].disk_id, state="draining")
        await o.meta.commit(drain, deadline=trio.current_time() + 5)
        (await removal(o)).raise_if_risky()


async def test_a_node_is_needed_while_too_few_others_work(tmp_path: Path) -> None:
    async with running_operations(tmp_path, nodes=4) as o:
        disks = {disk.node: disk for disk in await disks_of(o)}

        async def why(name: str) -> str | None:
            return await why_disk_is_needed(admin_of(o), disks[name], 0)

        await o.disks.nodes.wait_for_first_status()
        await stop_daemon(o, 3)
        assert await why("n1") is None
        await stop_daemon(o, 2)
        assert (
            await why("n1")
            == "a write to bucket bucket needs 2 disks, and 1 other works: n3, n4 cannot store new chunks"
        )
        assert await why("n3") is None


async def test_a_node_is_needed_as_the_third_zone_or_as_the_second_that_works(tmp_path: Path) -> None:
    async with running_operations(tmp_path, nodes=5, zones="aabbc") as o:
        disks = {disk.node: disk for disk in await disks_of(o)}

        async def why(name: str) -> str:
            return await why_disk_is_needed(admin_of(o), disks[name], 0) or ""

        await o.disks.nodes.wait_for_first_status()
        assert await why("n3") == ""
        assert "no other disk in zone c accepts new chunks" in await why("n5")
        await stop_daemon(o, 3)
        await stop_daemon(o, 4)
        assert (
            await why("n3")
            == "a write to bucket bucket needs disks in more than one zone: n4, n5 cannot store new chunks"
        )


async def test_a_disk_returns_if_an_upload_that_ended_meanwhile_has_no_other_second_zone(tmp_path: Path) -> None:
    async with running_operations(tmp_path, nodes=5, zones="aabbc") as o:
        await stop_daemon(o, 3)
        await stop_daemon(o, 4)
        await o.disks.nodes.wait_for_first_status("n3")
        made = await removal(o, 2)
        o.meta.before = once(RemoveDisk, lambda: stored(o, "late"))
        with pytest.raises(Refused, match="an upload finished during the removal"):
            await apply_disk_removal(admin_of(o), without_risk(made))
        assert {disk.node for disk in await disks_of(o) if disk.state == "draining"} == {"n3"}
