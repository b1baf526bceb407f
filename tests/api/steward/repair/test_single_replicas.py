"""Chunks with a single replica are restored before all others, however many they are."""

from pathlib import Path

import pytest

from api.steward.repair import progress, scanner
from api.steward.repair.reconciler import Reconciler
from cluster.errors import Unavailable
from metaraft.protocol.commands.chunks import AddHolders
from tests.api.steward.local_steward import replicas, rows, steward, stored


@pytest.mark.sample(every=2)
@pytest.mark.parametrize("interrupted", [False, True])
@pytest.mark.slow
async def test_single_replicas_come_first_if_they_are_too_many_to_remember(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, interrupted: bool
) -> None:
    monkeypatch.setattr(progress, "SAVE_INTERVAL_S", 0.0)
    monkeypatch.setattr(scanner, "PAGE_MAX", 2)
    monkeypatch.setattr(scanner, "REMEMBERED_IDS_MAX", 1)
    async with steward(tmp_path) as (o, s):
        for key in "abcdefg":
            await stored(o, key)
        chunk_ids = sorted(map(bytes.fromhex, rows(o)))
        single = chunk_ids[3:]
        for chunk_id in chunk_ids:
            for number in range(1 + (chunk_id in single)):
                o.disks.chunk_file(number, chunk_id).unlink()
        order: list[bytes] = []

        async def note(command: object) -> None:
            if isinstance(command, AddHolders):
                order.extend(chunk.chunk_id for chunk in command.chunks)
                if interrupted and len(order) == 1:
                    raise Unavailable("NoQuorum", "the steward's process ends here")

        o.meta.after = note
        if interrupted:
            with pytest.raises(Unavailable):
                await Reconciler(o.meta, o.disks.nodes, o.disks.config.timings).repair_all(s.epoch)
        await Reconciler(o.meta, o.disks.nodes, o.disks.config.timings).repair_all(s.epoch)
        assert sorted(order[:4]) == single
        assert {*replicas(o).values()} == {3}
