"""A member's mirror gives the member's rows again, whatever happens to the member and to the drives."""

import errno
import shutil
import threading
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from msgspec.structs import replace

from cluster.disk import Disk as Files
from cluster.errors import Corrupt, Refused, Unavailable
from cluster.host_files import COPY_FILE
from cluster.limits import KIB, MIB
from cluster.local.sections import edit_config
from cluster.local.settings import change_settings
from cluster.local.setup import decode_host_config_backup
from cluster.mirror_folders import MirrorFolder, mirror_folders
from metaraft.journal.records import HEADER_BYTES
from metaraft.mirror import (
    builder,
    drive,
    keeper,
    newer_state,
    renewal,
    synchronous,
    verification,
)
from metaraft.mirror.reader import find_mirrors
from metaraft.mirror.writer import MirrorMetadata, write_mirror_metadata
from metaraft.protocol.commands.disks import ChangeDisk
from metaraft.protocol.commands.named_keys import RemoveNamedKey
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.snapshot.copier import DatabaseCopy
from tests.metaraft.cluster import SMALL, soon
from tests.metaraft.metadata import disk_id
from tests.metaraft.mirror.drives import COPY_BASE, Drives, label
from tests.metaraft.mirror.hosts import flip, host_with, replayed
from tests.polling import until
from trilith._backoff import Backoff

SHORT_LOG = replace(SMALL, journal_segment_bytes=64 * KIB, journal_tail_bytes=256 * KIB)


@pytest.fixture(autouse=True)
def drives(monkeypatch):
    monkeypatch.setattr(drive, "BACKOFF", Backoff(0.5, 1.0))
    yield (found := Drives(monkeypatch))
    found.heal()


async def test_routine_entries_wait_for_a_change_or_a_stop_and_a_restart_continues(drives):
    async with host_with(1) as host:
        mirror, writes = await host.mirrored(), drives.writes
        await host.commit(Touch())
        await host.status(lambda one: one.behind_s == 0)
        assert (drives.writes, mirror.stopped_cleanly()) == (writes, False)
        await host.member.drain(1)
        assert (mirror.stopped_cleanly(), replayed(mirror)) == (True, host.member.store.summarize().set_hash)
        await host.restart()
        await host.status(lambda one: one.state == "current")
        assert not mirror.stopped_cleanly()
        assert await host.mirrored() == mirror


async def test_a_stop_right_after_the_start_leaves_a_mirror():
    async with host_with(1) as host:
        await host.change()
        await host.member.drain(1)
        assert [one.stopped_cleanly() for one in find_mirrors(host.disk(1))] == [True]


@pytest.mark.slow
async def test_a_torn_end_is_cut_off_and_damage_before_it_is_reported():
    async with host_with(1) as host:
        mirror = await host.mirrored()
        file, good = mirror.base_file, list(mirror.entries())
        size = mirror.locate_log()[1] + mirror.read_last_record()[1].end
        await host.mirrored()
        await host.members.stop(1)
        flip(file, size + 50)
        assert list(mirror.entries()) == good
        await host.members.start(1)
        assert await host.mirrored() == mirror
        await host.mirrored()
        await host.members.stop(1)
        flip(file, size + 50)
        entries = mirror.entries()
        assert [next(entries) for _ in good] == good
        with pytest.raises(Corrupt, match=f"byte {size - mirror.locate_log()[1]}"):
            next(entries)
        await host.members.start(1)
        await host.mirrored(instead_of=mirror.folder)


async def test_a_mirror_with_a_note_of_damage_is_not_continued_after_a_restart():
    async with host_with(1) as host:
        mirror = await host.mirrored()
        await host.members.stop(1)
        write_mirror_metadata(mirror.folder, MirrorMetadata(damage="the scrub has found a bad row"))
        await host.members.start(1)
        assert await host.mirrored(instead_of=mirror.folder) != mirror


@pytest.mark.slow
@pytest.mark.parametrize("name", ["base", "entries"])
async def test_the_scrub_has_a_damaged_mirror_replaced(name):
    async with host_with(1) as host:
        mirror = await host.mirrored()
        flip(mirror.base_file, (name == "entries") * mirror.locate_log()[1] + HEADER_BYTES + 1)
        change_settings(host.config, {"timings.chunk_scrub_s": 0.001}, write=True)
        problem = (await host.status(lambda one: one.state == "failed")).problem
        assert {"base": "base", "entries": "its log"}[name] in problem
        change_settings(host.config, {"timings.chunk_scrub_s": None}, write=True)
        await host.mirrored(instead_of=mirror.folder)


@pytest.mark.slow
async def test_child_processes_copy_and_verify(monkeypatch):
    monkeypatch.setattr(builder.MirrorBuilder, "_copy_database_to_mirror", COPY_BASE)
    monkeypatch.setattr(builder, "verify_mirror_in_child", verification.verify_mirror_in_child)
    async with host_with(1) as host:
        flip((await host.mirrored()).base_file, 9000)
        with pytest.raises(Corrupt, match="BLAKE3"):
            await host.member.mirror.scrub()


@pytest.mark.slow
async def test_a_cut_of_the_log_needs_no_new_base_but_entries_that_outgrow_it_do(monkeypatch):
    async with host_with(1, limits=SHORT_LOG) as host:
        mirror = await host.mirrored()
        for _ in range(3):
            await host.commit(Touch(bytes(70 * KIB)))
            await host.mirrored()
        await until(lambda: host.member.journal.first_index > 1)
        await host.restart()
        assert await host.mirrored() == mirror
        monkeypatch.setattr(renewal, "ENTRIES_BYTES_MIN", 0)
        await until(lambda: mirror.locate_log()[1] + mirror.read_last_record()[1].end < 200 * KIB)
        assert await host.mirrored() == mirror


async def test_a_mirror_with_a_file_of_entries_is_read_and_renewed_under_its_name():
    async with host_with(1) as host:
        rows = replayed(mirror := await host.mirrored())
        await host.members.stop(1)
        content, (_, offset) = mirror.base_file.read_bytes(), mirror.locate_log()
        mirror.base_file.write_bytes(content[:offset])
        (entries := mirror.folder / "entries").write_bytes(content[offset:])
        assert replayed(mirror) == rows
        await host.members.start(1)
        await until(lambda: not entries.exists())
        assert await host.mirrored() == mirror


async def test_a_new_base_follows_an_erasure_also_after_a_restart(monkeypatch):
    async with host_with(1) as host:
        mirror = await host.mirrored()
        with pytest.raises(Refused):
            await host.commit(RemoveNamedKey("unwanted"))
        await host.mirrored()
        await host.restart()
        assert await host.mirrored() == mirror
        monkeypatch.setattr(renewal, "ERASURE_DELAY_S_MAX", 0.0)
        await until(lambda: b"unwanted" not in mirror.base_file.read_bytes()[mirror.locate_log()[1] :])
        assert await host.mirrored() == mirror


@pytest.mark.slow
@pytest.mark.parametrize("erases", [False, True])
async def test_only_an_erasure_during_the_copy_of_a_base_calls_for_another_one(erases, monkeypatch):
    write, reasons = DatabaseCopy.write_to_file, ["outgrown"]

    async def write_beside_a_command(copy, file):
        with suppress(Refused):
            await host.commit(RemoveNamedKey("unwanted") if erases else Touch())
        await until(lambda: host.member.store.applied == host.member.journal.last_index)
        copy.has_changes = True
        return await write(copy, file)

    async with host_with(1) as host:
        await host.mirrored()
        await until(lambda: host.member.store.applied == host.member.journal.last_index)
        old = host.member.mirror._active.current
        monkeypatch.setattr(DatabaseCopy, "write_to_file", write_beside_a_command)
        monkeypatch.setattr(keeper, "reason_for_new_base", lambda *_: reasons.pop() if reasons else "")
        new = await until(lambda: host.member.mirror._active.current, lambda found: found not in (old, None))
        assert (new.metadata.erased_s is not None) == erases


@pytest.mark.slow
@pytest.mark.parametrize(
    "step", ["DatabaseCopy.write_to_file", "verify_mirror_in_child", "MirrorWriter.publish_in_place_of"]
)
async def test_the_old_mirror_stays_current_until_the_new_one_is_whole(step, monkeypatch):
    reached = trio.Event()

    async def stall(*_):
        reached.set()
        await trio.sleep_forever()

    async with host_with(1) as host:
        mirror = await host.mirrored()
        with monkeypatch.context() as patch:
            patch.setattr(f"{builder.__name__}.{step}", stall)
            patch.setattr(keeper, "reason_for_new_base", lambda *_: "outgrown")
            await reached.wait()
            await host.change()
            await host.status(lambda one: one.last_index == host.member.journal.last_index)
            await host.members.stop(1)
        assert (find_mirrors(host.disk(1)), len(mirror_folders(host.disk(1)))) == ([mirror], 2)
        await host.members.start(1)
        assert await host.mirrored() == mirror


@pytest.mark.sample(every=3)
@pytest.mark.slow
@pytest.mark.parametrize("cause", ["fails", "fills", "is drained", "leaves", "is adopted"])
async def test_the_mirror_moves_when_its_disk(cause, drives, monkeypatch):
    async with host_with(1) as host:
        mirror = await host.mirrored()
        host.add_disk(2)
        match cause:
            case "fails":
                drives.faults["chunk-1"] = OSError(errno.EIO, "Input/output error")
                await host.change()
            case "fills":
                monkeypatch.setattr(
                    Files, "total_and_free_bytes", lambda _, path: (1 << 40, MIB if path == host.disk(1) else 1 << 39)
                )
            case "is drained":
                await host.commit(ChangeDisk(disk_id(1), state="draining"))
            case "leaves":
                edit_config(host.config.base, lambda document: document["chunkd"].pop(0))
            case "is adopted":
                label(host.disk(1), 1, "another")
        before = mirror.base_file.read_bytes()
        await host.mirrored(2)
        if cause == "is adopted":
            assert mirror.base_file.read_bytes() == before
        else:
            await until(lambda: not mirror_folders(host.disk(1)))


async def test_a_full_drive_refuses_no_change_of_a_disk_and_its_mirror_continues_later(drives):
    async with host_with(1) as host:
        mirror = await host.mirrored()
        drives.faults["chunk-1"] = OSError(errno.ENOSPC, "No space left on device")
        await host.change()
        assert "No space" in (await host.status(lambda one: one.state == "failed")).problem
        await host.change()
        drives.heal()
        assert await host.mirrored() == mirror


async def test_a_mirror_continues_without_a_backoff_when_its_drive_has_space_again(drives, monkeypatch):
    monkeypatch.setattr(drive, "BACKOFF", Backoff(3600.0, 3600.0))
    monkeypatch.setattr(drive, "FULL_RETRY_S", 3600.0)
    async with host_with(1) as host:
        mirror = await host.mirrored()
        with monkeypatch.context() as full:
            full.setattr(drive, "MirrorDriveScan", lambda _, folders, scan=drive.MirrorDriveScan: scan(0, folders))
            drives.faults["chunk-1"] = OSError(errno.ENOSPC, "No space left on device")
            await host.change()
            await host.status(lambda one: one.state == "failed")
            drives.heal()
        assert await host.mirrored() == mirror


@pytest.mark.slow
@pytest.mark.parametrize("file", ["base", "entries"])
async def test_a_hanging_drive_holds_back_one_request_but_no_log_and_no_stop(file, drives, monkeypatch):
    monkeypatch.setattr(synchronous, "WAIT_S_MAX", 0.0)
    monkeypatch.setattr(drive, "DRIVE_GIVE_UP_S", 3600.0)
    monkeypatch.setattr(keeper, "STOP_TIMEOUT_S", 0.01)
    monkeypatch.setattr("metaraft.server.member.STATUS_EXCHANGE_INTERVAL_S", 0.05)
    monkeypatch.setattr("metaraft.server.member.LOG_COMPACTION_INTERVAL_S", 0.0)
    async with host_with(0, limits=SHORT_LOG) as host:
        host.add_disk(1)
        old = (await host.mirrored()).folder if file == "entries" else None
        drives.only, drives.faults["chunk-1"] = file, threading.Event()
        await host.change()
        await until(lambda: drives.hanging)
        index = host.member.journal.last_index
        for _ in range(8):
            await host.commit(Touch(bytes(70 * KIB)))
        await until(lambda: host.member.journal.first_index > index + 1)
        await host.member.drain(1)
        await host.members.stop(1)
        assert drives.hanging == 1
        drives.heal()
        await host.members.start(1)
        await host.mirrored(instead_of=old)


async def test_a_drive_that_hangs_from_the_start_takes_one_thread_and_is_avoided(drives, monkeypatch, clock):
    read, hung = drive.verified_disk_id, []
    release = drives.faults["chunk-1"] = threading.Event()

    def hang(folder, cluster_id):
        if folder.name == "chunk-1":
            hung.append(folder)
            release.wait()
        return read(folder, cluster_id)

    monkeypatch.setattr(drive, "verified_disk_id", hang)
    async with host_with(2) as host:
        await host.change()
        await until(lambda: hung and clock.threads == 1)
        clock.jump(drive.DRIVE_TIMEOUT_S)
        await host.mirrored(2)
        assert len(hung) == 1


async def test_only_a_disk_of_this_cluster_on_another_drive_is_written(monkeypatch):
    monkeypatch.setattr("metaraft.mirror.host.device_id_of", lambda _folder: "chunk-1")
    async with host_with(1) as host:
        host.add_disk(2, "another")
        host.add_disk(3)
        for file in host.disk(3).glob("format*"):
            file.unlink()
        await host.status(lambda one: one.state == "none")
        host.add_disk(4)
        await host.mirrored(4)
        assert not any((host.disk(number) / "mirrors").exists() for number in (1, 2, 3))


async def test_a_mirror_on_the_own_drive_frees_space_for_its_successor_and_moves_to_another_drive(monkeypatch):
    def space(_, folder):
        return 1 << 30, 10 * MIB - sum(one.stat().st_size for one in folder.glob("mirrors/*[!l]/base"))

    monkeypatch.setattr("metaraft.mirror.host.device_id_of", lambda _folder: "chunk-1")
    async with host_with(1) as host:
        host.member.mirror.enable_repair_support(None)
        mirror = await host.mirrored()
        assert (host.member.mirror.status().shares_drive, mirror.read_host_settings()) == (True, b"")
        for _ in range(3):
            await host.commit(Touch(bytes(800 * KIB)))
        await host.mirrored()
        with monkeypatch.context() as patch:
            patch.setattr(Files, "total_and_free_bytes", space)
            await host.mirrored(instead_of=mirror.folder)
        host.add_disk(2)
        assert (await host.mirrored(2)).read_host_settings()
        await until(lambda: not mirror_folders(host.disk(1)))


@pytest.mark.slow
async def test_members_share_a_drive_until_there_are_more():
    async def disks():
        return sorted(one.mirror.disk for one in await host.client.status() if one.mirror)

    async with host_with(1, members=3) as host:
        await until(disks, lambda found: found == ["chunk-1"] * 3)
        host.add_disk(2)
        host.add_disk(3)
        await until(disks, lambda found: found == ["chunk-1", "chunk-2", "chunk-3"])
        await until(lambda: all(len(mirror_folders(host.disk(number))) == 1 for number in (1, 2, 3)))


@pytest.mark.parametrize(
    ("device", "file", "is_needed"), [("own", COPY_FILE, False), ("own", "x", True), ("other", COPY_FILE, True)]
)
async def test_a_mirror_on_the_own_drive_needs_no_setup_beside_a_copy_of_the_settings(
    tmp_path, device, file, is_needed
):
    (tmp_path / file).touch()
    async with host_with(0) as host:
        host.member.mirror._host.device = "own"
        assert (
            host.member.mirror._host._needs_host_settings(SimpleNamespace(device=device, resolved=tmp_path / "disk"))
            == is_needed
        )


async def test_the_setup_follows_the_settings_and_the_setting_removes_the_mirror():
    async with host_with(1) as host:
        mirror = await host.mirrored()
        change_settings(host.config, {"s3.region": "north"}, write=True)
        await until(lambda: decode_host_config_backup(mirror.read_host_settings()).config.s3.region == "north")
        change_settings(host.config, {"mirror.enabled": False}, write=True)
        await until(lambda: not mirror_folders(host.disk(1)))
        assert host.member.mirror.status().state == "off"
        change_settings(host.config, {"mirror.enabled": None}, write=True)
        await host.mirrored()


async def test_the_mirror_of_a_previous_member_goes_and_that_of_a_previous_cluster_waits_for_the_resume(monkeypatch):
    monkeypatch.setattr("metaraft.mirror.host.is_paused", lambda _rows: True)
    async with host_with(1) as host:
        of_cluster = MirrorFolder(host.disk(1), "0", 1, "0" * 16, is_partial=False)
        of_member = of_cluster._replace(cluster_id=host.config.cluster_id, slot=4)
        for folder in (of_cluster, of_member):
            folder.path.mkdir(parents=True)
        await until(lambda: not of_member.path.exists())
        assert (host.member.mirror.status().state, of_cluster.path.exists()) == ("current", True)
        monkeypatch.setattr("metaraft.mirror.host.is_paused", lambda _rows: False)
        await host.mirrored()


@pytest.mark.slow
async def test_a_mirror_is_not_ahead_once_its_member_has_caught_up_from_the_others(tmp_path):
    async with host_with(1, members=3) as host:
        await host.members.stop(1)
        shutil.copytree(folder := host.config.path("meta-1"), tmp_path / "image")
        await host.members.start(1)
        await host.change()
        await host.status(lambda one: one.last_index == host.member.journal.last_index > 2)
        await host.members.stop(1, 2, 3)
        shutil.rmtree(folder)
        shutil.move(tmp_path / "image", folder)
        await host.members.start(1)
        [ahead] = (await host.status(lambda one: one.ahead)).ahead
        await host.members.start(2, 3)
        await host.status(lambda one: one.state == "current" and not one.ahead)
        await until(lambda: not Path(ahead).exists())


@pytest.mark.parametrize("starts", [1, 2])
async def test_a_member_from_a_fork_neither_continues_nor_removes_the_mirror_of_the_original(tmp_path, starts):
    async with host_with(1) as host:
        await host.mirrored()
        await host.members.stop(1)
        places = {host.config.path("meta-1"): tmp_path / "member", host.disk(1): tmp_path / "disk"}
        for place, copy in places.items():
            shutil.copytree(place, copy)
        await host.members.start(1)
        rows = replayed(mirror := await host.mirrored())
        await host.members.stop(1)
        host.disk(1).rename(host.disk(9))
        shutil.rmtree(host.config.path("meta-1"))
        for place, copy in places.items():
            shutil.move(copy, place)
        for _ in range(starts):  # the fork gets the longer log
            await host.members.start(1)
            for _ in range(5):
                await host.mirrored()
            await host.members.stop(1)
        shutil.rmtree(host.disk(1))
        host.disk(9).rename(host.disk(1))
        await host.members.start(1)
        await host.status(lambda one: one.state == "current" and one.ahead == (str(mirror.folder),))
        assert replayed(mirror) == rows


async def test_a_member_that_was_set_back_serves_nothing_until_the_newer_mirror_is_deleted(tmp_path):
    async with host_with(1, limits=replace(SHORT_LOG, preallocate_bytes=4 * MIB)) as host:
        await host.members.stop(1)
        shutil.copytree(folder := host.config.path("meta-1"), tmp_path / "image")
        await host.members.start(1)
        rows = replayed(mirror := await host.mirrored())
        await host.members.stop(1)
        shutil.rmtree(folder)
        shutil.move(tmp_path / "image", folder)
        for _ in range(2):
            await host.members.start(1)
            for request in (host.change, lambda: host.client.read(GetSpace(), deadline=soon())):
                with pytest.raises(Unavailable, match="older than a mirror"):
                    await request()
            await host.status(lambda one: one.state == "current" and one.ahead == (str(mirror.folder),))
            await host.members.stop(1)
        assert replayed(mirror) == rows
        await host.members.start(1)
        await host.status(lambda one: one.ahead)
        shutil.rmtree(mirror.folder)
        await until(lambda: not host.member._guard.check_command())
        await host.mirrored()


@pytest.mark.slow
@pytest.mark.parametrize("has_mirror", [True, False])
async def test_a_member_that_ends_while_it_notes_a_late_drive_does_not_seem_set_back(has_mirror, monkeypatch):
    async with host_with(1) as host:
        mirror, attempts = await host.mirrored(), []
        await host.members.stop(1)
        if not has_mirror:
            shutil.rmtree(mirror.folder)
        away = host.disk(1).rename(host.disk(9))
        await host.members.start(1)
        await until((host.config.path("meta-1") / newer_state.FILE).exists)
        await host.change()
        with monkeypatch.context() as patch:
            patch.setattr(
                newer_state.NewerMirrorTracker,
                "_write",
                lambda state: attempts.append(state.disks_awaiting_mirror_check),
            )
            away.rename(host.disk(1))
            await until(lambda: attempts.count(()) > 20)
            await host.members.stop(1)
        await host.members.start(1)
        assert (await host.status(lambda one: one.state == "current")).ahead == ()
        await host.mirrored()
