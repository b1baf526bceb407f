"""The commands on disks keep erasure-coded objects readable and protected."""

import msgspec
import pytest

from api.host.admin import processes as process
from api.operator.admin.disks.change import plan_disk_change
from api.operator.admin.disks.last_replicas import undo_disk_removal_if_unsafe
from api.operator.admin.disks.movement import estimate_drain_movement, why_disk_is_needed, why_disks_cannot_hold_schemes
from api.operator.admin.disks.remove import apply_disk_removal
from api.operator.schema import CodingFacts, RepairFacts
from cluster.errors import Refused
from metaraft.protocol.commands.buckets import SetScheme
from metaraft.protocol.commands.disks import RemoveDisk
from metaraft.protocol.model import Replicated
from tests.api.cli.local.host_facts import three_hosts
from tests.api.cli.status_facts import facts_of
from tests.api.operator.admin.local_admin import admin_of, disks_of, removal
from tests.api.steward.local_steward import stop_daemon
from tests.api.steward.local_stripes import coded
from tests.cluster.local.supervised import config


@pytest.mark.parametrize(("down", "is_refused"), [((), False), ((4,), False), ((2,), False), ((2, 4), True)])
def test_a_disk_is_not_stopped_if_coded_objects_could_not_be_read(tmp_path, down, is_refused):
    facts = three_hosts(*down)
    assert process._outage_reason(config(tmp_path), "chunk-1", facts) is None
    facts.codings = [CodingFacts(4, 2, 1, True, None)]
    why = "without chunk-1, chunk-2, chunk-4, some objects with erasure coding 4+2 could not be read"
    assert process._outage_reason(config(tmp_path), "chunk-1", facts) == (why if is_refused else None)


def test_only_a_disk_that_is_down_is_stopped_while_stripes_are_fragile(tmp_path):
    facts = three_hosts(2)
    facts.repair = facts_of(RepairFacts, seconds_left=None, fragile=3)
    assert "3 chunks may need this disk" in process._outage_reason(config(tmp_path), "chunk-1", facts)
    assert process._outage_reason(config(tmp_path), "chunk-2", facts) is None


async def test_a_change_is_refused_after_which_the_disks_do_not_carry_a_coding(tmp_path):
    async with coded(tmp_path, "abcabca") as c:
        o, disks = c.o, await disks_of(c.o)
        first, second = (next(disk for disk in disks if disk.zone.endswith(zone)) for zone in "ab")
        assert await why_disk_is_needed(admin_of(o), first, 0) is None
        assert await why_disk_is_needed(admin_of(o), second, 0) == (
            "bucket bucket would lose its protection: 4+2 needs 6 disks, at most 2 of them in a zone; "
            "6 disks in 3 zones can support 2+1, 2+2 to 3+2, 3+3"
        )
        assert await why_disks_cannot_hold_schemes(admin_of(o), disks, msgspec.structs.replace(second, zone=first.zone))
        assert not await why_disks_cannot_hold_schemes(
            admin_of(o), disks, msgspec.structs.replace(first, zone=second.zone)
        )
        assert (
            await plan_disk_change(admin_of(o), second.node, zone=first.zone)
        ).risk.refusal_code == "CodingNotCarried"
        await c.put("k")
        await c.commit(SetScheme("bucket", Replicated(3)))
        assert "are waiting to be rewritten" in await why_disk_is_needed(admin_of(o), second, 0)


async def test_a_lost_disk_is_removed_unless_a_stripe_needs_its_fragment(tmp_path):
    async with coded(tmp_path) as c:
        o, stripe = c.o, await c.put("k")
        assert (await estimate_drain_movement(admin_of(o), c.ids[0])).bytes == stripe.fragments[0].size
        for number in (0, 1):
            await stop_daemon(o, number)
            made = await removal(o, number)
            made.raise_if_risky()
            await apply_disk_removal(admin_of(o), made, lose_chunks=False)
        await stop_daemon(o, 2)
        with pytest.raises(Refused, match="1 object or upload has chunks"):
            (await removal(o, 2)).raise_if_risky()
        await c.commit(RemoveDisk(c.ids[2]))
        assert await undo_disk_removal_if_unsafe(admin_of(o).meta, [c.ids[2]]) == c.ids[2]
