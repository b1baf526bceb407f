"""A plan changes nothing, and its risk is refused without `force`."""

from functools import partial

import pytest

from api.operator.admin.disks.change import apply_disk_change, plan_disk_change, plan_drain
from api.operator.admin.disks.movement import DataMovement
from cluster.errors import Refused, Unavailable
from tests.api.local_operations import running_operations
from tests.api.operator.admin.local_admin import admin_of, disks_of
from tests.api.steward.local_steward import stop_daemon, stored


async def test_a_disk_that_is_needed_is_emptied_only_by_force(tmp_path):
    async with running_operations(tmp_path) as o:
        size, admin = len(await stored(o, "k")), admin_of(o)
        for planning in (plan_drain, partial(plan_disk_change, weight=0)):
            before = await disks_of(o)
            plan = await planning(admin, "n1")
            assert (plan.risk.refusal_code, plan.moved) == ("CannotDrain", DataMovement(1, size))
            with pytest.raises(Refused, match=r"needs 3 copies of each chunk\. Add a disk first, or use --force"):
                await apply_disk_change(admin, plan)
            assert await disks_of(o) == before
            await apply_disk_change(admin, plan, force=True)
            assert (await disks_of(o))[0] == plan.disk != before[0]
        await apply_disk_change(admin, await plan_drain(admin, "n1", cancel=True))
        assert (await disks_of(o))[0].state == "active"


async def test_a_warning_stops_no_change_and_a_capacity_needs_the_daemon(tmp_path):
    async with running_operations(tmp_path, zones="abc") as o:
        admin = admin_of(o)
        plan = await plan_disk_change(admin, "n1", zone="b")
        assert "fewer than 3 zones" in plan.warnings[-1]
        await apply_disk_change(admin, plan)
        assert (await disks_of(o))[0].zone == "b"
        with pytest.raises(Refused, match="the capacity must be at least"):
            await plan_disk_change(admin, "n1", capacity=1)
        await apply_disk_change(admin, await plan_disk_change(admin, "n1", capacity=2**40))
        assert (await disks_of(o))[0].capacity == 2**40
        plan = await plan_disk_change(admin, "n1", capacity=0, weight=7)
        await stop_daemon(o, 0)
        with pytest.raises(Unavailable, match="because its chunk daemon does not respond"):
            await apply_disk_change(admin, plan)
        assert (await disks_of(o))[0].weight != 7
