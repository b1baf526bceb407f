"""Replicas move away from absent and drained disks."""

from pathlib import Path

import pytest
import trio

from api.steward.orphans import OrphanSweep
from api.steward.repair.reconciler import Reconciler
from cluster.errors import Unavailable
from metaraft.protocol.commands.chunks import DropSurplusReplicas
from metaraft.protocol.commands.disks import ChangeDisk, RecordDiskDown
from tests.api.local_operations import LocalOperations
from tests.api.steward.local_steward import (
    assert_whole,
    replicas,
    rows,
    steward,
    stored,
)
from tests.polling import until


def holders(o: LocalOperations) -> dict[str, set[bytes]]:
    """The disks that each row names."""
    return {chunk_id: {*row.holders} for chunk_id, row in rows(o).items()}


@pytest.mark.exhaustive
async def test_the_replicas_of_an_absent_disk_are_made_elsewhere_until_it_returns(tmp_path: Path) -> None:
    async with steward(tmp_path, nodes=4) as (o, s):
        for key in "abcdefgh":
            await stored(o, key)
        before, gone = holders(o), o.disks.clients[0].disk_id
        deadline = trio.current_time() + 50
        repair = Reconciler(o.meta, o.disks.nodes, o.disks.config.timings)
        await o.disks.stop(0)
        await o.meta.commit(RecordDiskDown(gone, o.meta.state.now_ms), deadline=deadline)
        assert await repair.repair_all(s.epoch)
        assert holders(o) == before  # it may come back
        o.meta.state.now_ms += 901_000
        assert await repair.repair_all(s.epoch)
        affected = {chunk_id for chunk_id, disks in before.items() if gone in disks}
        assert affected
        for chunk_id, disks in holders(o).items():
            assert disks >= before[chunk_id]
            assert len(disks) == 3 + (chunk_id in affected)
        surplus = []
        repair = Reconciler(o.meta, o.disks.nodes, o.disks.config.timings, on_surplus=surplus.extend)
        await o.disks.start(0)
        await until(lambda: o.disks.nodes.status()[0].status is not None)
        await o.meta.commit(RecordDiskDown(gone, None), deadline=deadline)
        assert await repair.repair_all(s.epoch)
        assert holders(o) == before
        assert len({one.chunk_id for one in surplus}) == len(affected)
        found = (await o.disks.nodes.space.read(since=trio.current_time())).repair
        assert found is not None
        assert (found.step, found.made, found.left) == ("done", 0, 0)
        for node in o.disks.clients:
            await s.rounds(2)
            await OrphanSweep(o.meta, o.disks.nodes, o.disks.config.timings).delete_orphans_on_disk(node)
        assert set(replicas(o).values()) == {3}


async def test_a_drained_disk_has_no_replicas_left_and_another_steward_continues(tmp_path: Path) -> None:
    async with steward(tmp_path, nodes=4) as (o, s):
        data = {key: await stored(o, key) for key in "abcdefgh"}
        drained = o.disks.clients[1].disk_id
        await o.meta.commit(ChangeDisk(drained, state="draining"), deadline=trio.current_time() + 50)

        async def fail(command: object) -> None:
            if isinstance(command, DropSurplusReplicas):
                raise Unavailable("NoQuorum", "the steward's process ends here")

        o.meta.before = fail
        with pytest.raises(Unavailable):
            await Reconciler(o.meta, o.disks.nodes, o.disks.config.timings).repair_all(s.epoch)
        o.meta.before = None
        found = (await o.disks.nodes.space.read(since=trio.current_time())).repair
        assert found is not None
        assert found.step == "moving"
        assert found.draining[drained] > 0
        assert await Reconciler(o.meta, o.disks.nodes, o.disks.config.timings).repair_all(s.epoch)
        found = (await o.disks.nodes.space.read(since=trio.current_time())).repair
        assert found is not None
        assert (found.step, found.draining) == ("done", {drained: 0})
        assert all(drained not in disks and len(disks) == 3 for disks in holders(o).values())
        for key, body in data.items():
            await assert_whole(o, key, body)
