"""A disk is replaced only if no chunk loses its last replica, also if the steward drops one meanwhile."""

from pathlib import Path

import pytest
import trio

from api.operator.admin.check.consistency import Report
from api.operator.admin.disks.last_replicas import removed_disks
from api.operator.admin.disks.replace import (
    DiskReplacementPlan,
    apply_disk_replacement,
    finish_interrupted_replacement,
    plan_disk_replacement,
)
from cluster.errors import Refused
from metaraft.protocol.commands.chunks import Ack, AddHolders, DropHolder, StoredChunk
from metaraft.protocol.model import Replicated
from tests.api.local_operations import LocalOperations, running_operations
from tests.api.operator.admin.local_admin import admin_of, disks_of, leave_on, space_of
from tests.api.steward.local_steward import rows, steward, stop_daemon, stored

NEW = b"new disk".ljust(16)


async def name_holder(o: LocalOperations, chunk: str, disk_id: bytes) -> None:
    """Add a disk to the row of a chunk."""
    row = rows(o)[chunk]
    acks = (Ack(disk_id, (await space_of(o)).revision),)
    added = AddHolders(Replicated(3), (StoredChunk(bytes.fromhex(chunk), row.size, acks),))
    await o.meta.commit(added, deadline=trio.current_time() + 5)


async def test_a_replaced_disk_counts_again_if_it_has_the_last_replica(tmp_path: Path) -> None:
    async with steward(tmp_path) as (o, s):
        await stored(o, "k")
        (chunk,) = rows(o)
        await leave_on(o, 0, chunk)
        old, other, _ = await disks_of(o)
        await name_holder(o, chunk, other.disk_id)
        plan = DiskReplacementPlan(
            "n1", old, None, Report(), (other.disk_id,)
        )  # the check has found the chunk on the other disk

        drop = DropHolder(Replicated(3), bytes.fromhex(chunk), other.disk_id, epoch=s.epoch)
        await o.meta.commit(drop, deadline=trio.current_time() + 5)
        for _ in range(2):
            with pytest.raises(Refused, match=f"only the old disk of n1, {old.disk_id.hex()}") as raised:
                await apply_disk_replacement(admin_of(o), plan, NEW, lose_chunks=False)
            assert raised.value.code == "LastCopies"
            states = {disk.disk_id: disk.state for disk in await disks_of(o)}
            assert (states[old.disk_id], states[NEW]) == ("draining", "active")

        await name_holder(o, chunk, other.disk_id)
        await apply_disk_replacement(admin_of(o), plan, NEW, lose_chunks=False)
        states = {disk.disk_id: disk.state for disk in await disks_of(o)}
        assert (states[old.disk_id], states[NEW]) == ("removed", "active")


async def test_an_interrupted_replacement_is_completed(tmp_path: Path) -> None:
    async with steward(tmp_path) as (o, _):
        await stored(o, "k")
        (chunk,) = rows(o)
        await leave_on(o, 0, chunk)
        old = (await disks_of(o))[0]
        await apply_disk_replacement(
            admin_of(o), DiskReplacementPlan("n1", old, None, Report(), ()), NEW, lose_chunks=True
        )
        replaced = removed_disks(await space_of(o), "n1", old.disk_id)
        assert replaced == [old.disk_id]
        with pytest.raises(Refused, match="is registered again"):
            await finish_interrupted_replacement(admin_of(o), o.disks.config.chunkd[0])


async def test_a_replacement_is_refused_for_a_disk_in_use_and_for_the_last_replica(tmp_path: Path) -> None:
    async with running_operations(tmp_path) as o:
        await stored(o, "k")
        admin, node, before = admin_of(o), o.disks.config.chunkd[0], await disks_of(o)
        await o.disks.nodes.wait_for_first_status()
        plan = await plan_disk_replacement(admin, node)
        with pytest.raises(Refused, match="n1 is still using its registered disk"):
            await apply_disk_replacement(admin, plan, plan.found)
        await stop_daemon(o, 0)
        plan = await plan_disk_replacement(admin, node)
        assert (plan.found, plan.risk, plan.report.chunks, len(plan.others)) == (None, None, 1, 2)
        await leave_on(o, 0, *rows(o))
        await stop_daemon(o, 1)
        plan = await plan_disk_replacement(admin, node)
        assert plan.risk.refusal_code == "LastCopies"
        with pytest.raises(Refused, match=rf"on the old disk of n1, {node.disk_id}\. n2 did not respond"):
            await apply_disk_replacement(admin, plan, NEW)
        assert await disks_of(o) == before
