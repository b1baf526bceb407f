"""What the upkeep of a store does while its drive sleeps."""

import pytest
import trio

from chunkd.budget import DiskBudget
from chunkd.store import packs
from chunkd.threads import StoreThreads
from chunkd.upkeep import MAINTENANCE_INTERVAL_S, StoreMaintenance
from tests.chunkd.chunk_files import as_chunk, set_revision
from tests.chunkd.daemon import open_disk
from tests.seeded import random_bytes


@pytest.mark.parametrize(("changes", "turns"), [(2, 0), (3, 1)])
async def test_a_sleeping_drive_gets_a_turn_only_to_save_its_table(
    tmp_path, monkeypatch, autojump_clock, changes, turns
):
    async def without_thread(_threads, call):
        calls.append(call.__name__)
        return call()

    monkeypatch.setattr(packs, "SAVE_CHANGES_MIN", 3)
    monkeypatch.setattr(DiskBudget, "is_drive_asleep", True)
    for name in ("read", "write", "run_background"):
        monkeypatch.setattr(StoreThreads, name, without_thread)
    store, calls = open_disk(tmp_path, packs=True), []
    set_revision(store, 1)
    store.put_many([as_chunk(random_bytes(5000)) for _ in range(changes)], 1)
    with trio.move_on_after(10 * MAINTENANCE_INTERVAL_S):
        await StoreMaintenance(store, StoreThreads(), lambda: None).run()
    assert (calls.count("run_maintenance"), store.packs.is_pack_table_save_due) == (turns, False)
    store.close()
