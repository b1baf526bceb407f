"""The removal of a lost host changes nothing while that host has the last replica of a chunk."""

import pytest

from api.operator.admin.hosts import removal_plan
from api.operator.admin.hosts.locations import MemberLocation
from api.operator.admin.hosts.remove import apply_host_removal, plan_host_removal
from cluster.config import TcpAddress
from cluster.errors import Refused
from tests.api.local_operations import running_operations
from tests.api.operator.admin.local_admin import admin_of, disks_of, files_of
from tests.api.steward.local_steward import rows, stop_daemon, stored


async def test_a_lost_host_with_a_last_replica_leaves_only_if_the_loss_is_accepted(tmp_path, monkeypatch):
    monkeypatch.setattr(removal_plan, "host_of_disk", lambda disk: disk.node)
    async with running_operations(tmp_path, nodes=4) as o:
        admin, steps = admin_of(o), []

        async def hand_over(name, _place):
            steps.append(name)

        await stored(o, "k")
        [(chunk, row)] = rows(o).items()
        number = [client.disk_id for client in o.disks.clients].index(row.holders[0])
        for file in files_of(o, chunk):
            file.unlink()
        await o.disks.nodes.wait_for_first_status()
        await stop_daemon(o, number)
        before = await disks_of(o)
        members = [MemberLocation(f"meta-{index}", TcpAddress(disk.node, 9011)) for index, disk in enumerate(before)]
        plan = await plan_host_removal(admin, before[number].node, members)
        assert (plan.disks, plan.members) == ((before[number],), {f"meta-{number}": None})
        with pytest.raises(Refused, match="last good replica"):
            await apply_host_removal(admin, plan, hand_over, steps.append)
        assert (await disks_of(o), steps) == (before, [])
        await apply_host_removal(admin, plan, hand_over, steps.append, lose_chunks=True)
        assert steps == [f"meta-{number}", f"{before[number].node} was removed"]
        assert (await disks_of(o))[number].state == "removed"
