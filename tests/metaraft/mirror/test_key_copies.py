"""The cluster key of a single machine survives its system drive, and one of several data drives does not reveal it."""

import errno
import itertools
import os
import shutil

import pytest
import trio

from cluster.config import FILE_NAME, load
from cluster.identity import make_cluster_key, read_cluster_keys
from cluster.local.sections import edit_config
from cluster.local.settings import change_settings
from cluster.master_key import MasterKey, wrap_content
from metaraft.mirror import key_copies
from metaraft.mirror.key_copies import rebuild_key_file, restore_missing_key_file, wait_for_key_copies
from tests.metaraft.mirror.drives import Drives, label
from tests.metaraft.mirror.hosts import host_with
from tests.polling import until


@pytest.fixture(autouse=True)
def drives(monkeypatch):
    return Drives(monkeypatch)


def key_file(host):
    if not (file := host.config.path("cluster.key")).exists():
        make_cluster_key(file)
    return file


def config_with_disks(host):
    return load(host.config.path(FILE_NAME))


def rebuilt(host, *numbers):
    return rebuild_key_file((host.disk(number), host.config.cluster_id) for number in numbers)


def copies(host, number):
    return [*host.disk(number).glob("mirrors/*.key")]


async def test_any_two_drives_give_the_key_and_one_gives_nothing():
    async with host_with(3) as host:
        content = key_file(host).read_bytes()
        await until(lambda: all(rebuilt(host, *two) == content for two in itertools.combinations((1, 2, 3), 2)))
        assert [rebuilt(host, number, number) for number in (1, 2, 3)] == [b""] * 3
        assert read_cluster_keys(key_file(host)).current.hex().encode() not in copies(host, 1)[0].read_bytes()


async def test_the_only_other_drive_has_the_key_until_there_is_a_second_one():
    async with host_with(1) as host:
        content = key_file(host).read_bytes()
        await until(lambda: rebuilt(host, 1) == content)
        host.add_disk(2)
        await until(lambda: (rebuilt(host, 1), rebuilt(host, 2), rebuilt(host, 1, 2)) == (b"", b"", content))


async def test_a_drive_that_is_missing_does_not_put_the_whole_key_on_the_other():
    async with host_with(2) as host:
        key_file(host)
        await until(lambda: rebuilt(host, 1, 2))
        await host.members.stop(1)
        host.disk(2).rename(host.config.path("away"))
        await host.members.start(1)
        await host.mirrored()
        assert (rebuilt(host, 1), len(copies(host, 1))) == (b"", 1)


async def test_the_share_of_a_removed_disk_fits_no_later_share():
    async with host_with(3) as host:
        content = key_file(host).read_bytes()
        await until(lambda: rebuilt(host, 1, 2) and rebuilt(host, 2, 3))
        host.disk(3).rename(host.disk(4))
        edit_config(host.config.base, lambda document: document["chunkd"].pop(2))
        await until(lambda: (rebuilt(host, 1, 2), rebuilt(host, 1, 4), rebuilt(host, 2, 4)) == (content, b"", b""))


async def test_the_share_of_a_replaced_disk_fits_no_later_share():
    async with host_with(2) as host:
        content = key_file(host).read_bytes()
        await until(lambda: rebuilt(host, 1, 2))
        shutil.copytree(host.disk(2) / "mirrors", host.disk(4) / "mirrors", ignore=shutil.ignore_patterns("*.1.*"))
        label(host.disk(2), 5, host.config.cluster_id)
        await until(lambda: (rebuilt(host, 1, 2), rebuilt(host, 1, 4), rebuilt(host, 2, 4)) == (content, b"", b""))


async def test_a_key_behind_a_link_to_another_folder_is_neither_copied_nor_restored(tmp_path):
    async with host_with(1) as host:
        file = key_file(host)
        await until(lambda: copies(host, 1))
        await host.members.stop(1)
        file.move(tmp_path / "key")
        file.symlink_to(tmp_path / "missing")
        assert not restore_missing_key_file(config_with_disks(host))
        (tmp_path / "key").rename(tmp_path / "missing")
        await host.members.start(1)
        await until(lambda: not copies(host, 1))


async def test_a_master_key_wraps_the_copy_while_another_drive_is_missing():
    async with host_with(1) as host:
        file = key_file(host)
        await until(lambda: copies(host, 1))
        await host.members.stop(1)
        host.add_disk(2)
        shutil.rmtree(host.disk(2))
        file.write_bytes(wrapped := wrap_content(file.read_bytes(), MasterKey(bytes(32))))
        await host.members.start(1)
        await until(lambda: rebuilt(host, 1) == wrapped)


async def test_a_full_drive_keeps_no_plain_copy_of_a_wrapped_key(monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    async with host_with(1) as host:
        file = key_file(host)
        await until(lambda: copies(host, 1))
        monkeypatch.setattr(key_copies, "write_file", fail)
        file.write_bytes(wrap_content(file.read_bytes(), MasterKey(bytes(32))))
        await until(lambda: not copies(host, 1))


async def test_a_rotation_does_not_wait_for_a_hanging_drive(monkeypatch):
    monkeypatch.setattr(key_copies, "UPDATE_TIMEOUT_S", 0.1)
    async with host_with(1) as host:
        await host.members.stop(1)
        key_file(host)
        (host.disk(1) / "mirrors").mkdir(exist_ok=True)
        os.mkfifo(pipe := host.disk(1) / "mirrors" / f"{host.config.cluster_id}.key")
        with trio.move_on_after(20) as waiting:
            await trio.to_thread.run_sync(wait_for_key_copies, config_with_disks(host), abandon_on_cancel=True)
        os.close(os.open(pipe, os.O_RDWR))  # ends the read
        assert not waiting.cancelled_caught


async def test_the_copies_follow_a_master_key_outlast_a_lost_file_and_go_with_the_mirrors():
    async with host_with(2) as host:
        file = key_file(host)
        await until(lambda: copies(host, 1))
        file.write_bytes(wrapped := wrap_content(file.read_bytes(), MasterKey(bytes(32))))
        await until(lambda: rebuilt(host, 1) == rebuilt(host, 2) == wrapped)
        file.unlink()
        await until(lambda: host.member.mirror._key_copies._plan is None)
        assert restore_missing_key_file(host.member.mirror._host.config)
        assert file.read_bytes() == wrapped
        change_settings(host.config, {"mirror.enabled": False}, write=True)
        await until(lambda: not copies(host, 1) and not copies(host, 2))
