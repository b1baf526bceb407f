"""The status, the check and the steward know the mirrors of the metadata."""

import errno
import threading
import time
from pathlib import Path

import pytest
import trio

from api.operator.admin.check.mirrors import check_mirrors
from api.operator.status import mirrors
from api.steward import stale_mirrors
from cluster.errors import OutcomeUnknown
from cluster.mirror_folders import MirrorFolder
from metaraft.mirror import builder, inventory, keeper
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.messages import Mended
from metaraft.protocol.model import Replicated
from tests.api.operator.scraping import scrape, value
from tests.api.operator.status.watched import watched
from tests.metaraft.cluster import client_of, soon
from tests.metaraft.mirror.drives import Drives
from tests.polling import until


def only_first_disk_apart(folder):
    return "other" if folder.name == "chunk-1" else "system"


async def mirror_folder(w):
    facts = await until(w.facts, lambda facts: facts["members"][0]["mirror"]["state"] == "current")
    return Path(facts["members"][0]["mirror"]["folder"])


async def shows_fact(w, text):
    await until(lambda: w.status("--all", "--strict"), lambda shown: shown[0] == 0 and text in shown[1])


async def test_a_cluster_on_one_drive_is_ok_and_says_what_follows():
    async with watched(members=1) as w:
        await shows_fact(w, "no mirror of the metadata (there is no disk on another drive): only a backup")


async def test_a_mirror_on_the_own_drive_promises_no_more_than_it_keeps_and_a_repair_is_shown(monkeypatch):
    run, repaired = keeper.MirrorKeeper.run, Mended(int(1000 * time.time()), "a bad row", ("its journal",))
    monkeypatch.setattr(keeper.MirrorKeeper, "run", lambda self: self.enable_repair_support(repaired) or run(self))
    async with watched(members=1) as w:
        _, shown = await until(
            lambda: w.status("--all"), lambda shown: "only a backup survives the loss of that drive" in shown[1]
        )
        assert "meta-1 repaired its metadata from its journal (a bad row); no change was lost; check its drive" in shown


async def test_a_mirror_is_shown_and_so_is_its_hanging_drive(monkeypatch):
    drives = Drives(monkeypatch)
    # With another drive, the mirror would move.
    monkeypatch.setattr("metaraft.mirror.drive.device_id_of", only_first_disk_apart)
    copy, may_copy = drives._copy_database_to_mirror, trio.Event()

    async def copy_later(_keeper, *arguments):
        await may_copy.wait()
        return await copy(*arguments)

    monkeypatch.setattr(builder.MirrorBuilder, "_copy_database_to_mirror", copy_later)
    async with watched(members=1) as w:
        await w.shows("degraded", 0, "meta-1 has no mirror of the metadata yet")
        may_copy.set()
        await shows_fact(w, "mirrors of the metadata: meta-1 on chunk-1")
        monkeypatch.setattr(mirrors, "FAILING_S", 0.3)
        drives.faults["chunk-1"] = threading.Event()
        await w.fill(1)
        await w.shows("degraded", 0, "the drive of chunk-1 is slow or hangs")
        assert value(await scrape(w.cluster), "trilith_mirror_lag_seconds", member="meta-1") >= 0.3
        drives.heal()


async def test_a_cluster_whose_mirror_has_no_space_says_that_only_deletes_work(monkeypatch):
    drives = Drives(monkeypatch)
    monkeypatch.setattr("metaraft.mirror.drive.device_id_of", only_first_disk_apart)
    async with watched(members=1) as w, client_of(w.cluster.config, "operator") as meta:
        await mirror_folder(w)
        drives.faults["chunk-1"] = OSError(errno.ENOSPC, "No space left on device")
        with pytest.raises(OutcomeUnknown):
            await meta.commit(CreateBucket("more", "owner", Replicated(1)), deadline=soon())
        facts = await until(w.facts, lambda facts: facts["state"] == "unavailable")
        assert "only reads and deletes work" in str(facts["findings"])


async def test_a_check_that_reads_finds_a_damaged_mirror(monkeypatch):
    Drives(monkeypatch)
    async with watched(members=1) as w, client_of(w.cluster.config, "operator") as meta:
        folder = await mirror_folder(w)
        assert await check_mirrors(meta, read=True) == ([], [])
        with (folder / "base").open("r+b") as base:  # the member's next write would notice another size
            base.write(bytes(4096))
        [fault], unchecked = await check_mirrors(meta, read=True)
        assert (fault.startswith(f"meta-1 is replacing its corrupt metadata mirror: {folder}"), unchecked) == (True, [])


async def test_the_steward_removes_unused_mirrors_only_from_a_host_without_a_member(monkeypatch):
    Drives(monkeypatch)
    monkeypatch.setattr(inventory.MirrorInventory, "_should_delete_mirror", lambda *_, **__: False)
    monkeypatch.setattr(stale_mirrors, "reload_config", lambda config: config)
    async with watched(members=1) as w:
        used, config, apps = await mirror_folder(w), w.cluster.config, w.cluster.apps
        (stale := MirrorFolder(used.parents[1], config.cluster_id, 2, "0" * 16, is_partial=False).path).mkdir()
        await stale_mirrors.remove_stale_mirrors_once(config, apps.meta, apps.nodes)
        assert stale.exists()
        monkeypatch.setattr(stale_mirrors, "local_member_slots", lambda *_: set())
        await stale_mirrors.remove_stale_mirrors_once(config, apps.meta, apps.nodes)
        assert (stale.exists(), used.exists()) == (False, True)
