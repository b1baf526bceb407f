"""The small files of a server, and the places of its nodes. No role is started."""

import errno
import os
import shutil
import subprocess
import sys
from contextlib import contextmanager

import pytest

from api.host.background import stop_cluster
from api.host.folders import folder as folder_module
from api.host.folders.folder import FolderScan
from api.host.folders.folder_set import FolderSet
from api.host.folders.forks import choose_majority_copy, copy_with_next_generation, includes_majority_generation
from api.host.folders.own_files import HostFilesCopy, is_damaged, read_host_files
from cluster.config import FILE_NAME, load
from cluster.errors import Refused, Unavailable
from cluster.host_files import COPY_FILE
from cluster.identity import read_credentials
from cluster.local.create import ClusterOptions, initialize_cluster
from cluster.local.endpoints import Endpoints, read_endpoints, write_endpoints
from cluster.local.hosts import record_cluster_folder_path, refuse_copied_folder
from cluster.local.settings import change_settings
from cluster.local.supervisor import acquire_supervisor_lock
from cluster.process import read_pid, write_pid
from cluster.sealing import ClusterKeys
from cluster.work_folder import work_folder_if_running
from tests.seeded import random_bytes


@contextmanager
def opened(*paths):
    def make():
        disks = tuple(str(path / f"chunk-{n}") for n, path in enumerate(paths, 1))
        initialize_cluster(paths[0], ClusterOptions(members=1, chunkds=len(paths), disks=disks))

    with FolderSet(paths, is_server=True, check=lambda _: None) as folders:
        folders.open(make)
        yield folders


@pytest.fixture(autouse=True)
def _no_roles(monkeypatch):
    def prepare(_draft, config, *_, **__):
        for node in (*config.member, *config.chunkd):
            (config.path(node.directory) / "data").mkdir(parents=True)

    monkeypatch.setattr("cluster.local.create._prepare_node_folders", prepare)


@pytest.fixture
def two(tmp_path):
    with opened(*(paths := (tmp_path / "a", tmp_path / "b"))):
        return paths


@pytest.mark.parametrize("name", [FILE_NAME, "cluster.key", "credentials.json", COPY_FILE])
@pytest.mark.parametrize("count", [1, 2])
def test_a_damaged_file_is_made_again(tmp_path, count, name):
    paths = [tmp_path / one for one in "ab"[:count]]
    with opened(*paths):
        files, good = read_host_files(paths[0]), (file := paths[0] / name).read_bytes()
    at = len(good) // 2 if name != FILE_NAME else good.index(b"disk_id") + 20
    for bad in (good[:at] + bytes([good[at] ^ 1]) + good[at + 1 :], bytes(len(good)), good[:at], b"", None):
        file.unlink() if bad is None else file.write_bytes(bad)
        with opened(*paths) as folders:
            assert name == COPY_FILE or str(file) in folders.findings()[0].text
        assert all(read_host_files(path) == files and (path / COPY_FILE).exists() for path in paths)


def test_no_flipped_bit_of_an_unwritten_file_counts_as_a_change(two):
    for name, good in read_host_files(two[0]).items():
        for at in range(0, len(good), 3):
            bad = good[:at] + bytes([good[at] ^ 1 << at % 8]) + good[at + 1 :]
            assert is_damaged(name, good, bad, was_written=False)


def test_a_change_in_any_folder_reaches_all(two):
    for path, region in zip(two, ("eu-1", "eu-3"), strict=True):  # they differ in one bit
        change_settings(load(path / FILE_NAME), {"s3.region": region}, write=True)
        with opened(*two) as folders:
            assert {load(one / FILE_NAME).s3.region for one in (*two, folders.base)} == {region}
    with opened(*two) as folders:
        assert work_folder_if_running(two[1]) == folders.base
        for path, region in ((folders.base, "north"), (two[1], "south")):
            change_settings(load(path / FILE_NAME), {"s3.region": region}, write=True)
            assert not folders.refresh()
            assert {load(one / FILE_NAME).s3.region for one in (*two, folders.base)} == {region}
    assert not folders.base.exists()


def test_an_old_image_of_a_folder_brings_no_old_password_back(two, tmp_path):
    shutil.copytree(two[0], tmp_path / "image")
    with opened(*two) as folders:
        (folders.base / "credentials.json").write_text('{"access_key": "a", "secret_key": "newer"}')
        folders.refresh()
    shutil.copytree(tmp_path / "image", two[0], dirs_exist_ok=True)
    with opened(*two):
        assert read_credentials(two[0] / "credentials.json").secret_key == "newer"


def test_a_mistake_in_the_configuration_is_named_and_not_undone(two):
    with opened(*two) as folders:
        (file := two[1] / FILE_NAME).write_text(wrong := file.read_text() + "[limitz]\n")
        folders.refresh()
        assert "not valid" in folders.findings()[0].text
    with pytest.raises(Refused, match="limitz"), opened(*two):
        pass
    assert file.read_text() == wrong


def test_a_replaced_key_is_kept_and_a_linked_key_stays_off_the_drives(two, tmp_path):
    previous = (file := two[0] / "cluster.key").read_bytes()
    file.write_text(new := "ab" * 32)
    with opened(*two):
        assert [one.read_bytes() for one in two[1].glob("cluster.key.replaced-*")] == [previous]
    file.symlink_to(file.rename(tmp_path / "secret"))
    with opened(*two) as folders:
        assert (folders.base / "cluster.key").read_text() == new
    stored = [one for path in two for one in path.rglob("*") if one.is_file() and not one.is_symlink()]
    assert not any(new.encode() in one.read_bytes() for one in stored)


def test_a_key_that_has_moved_off_the_drives_leaves_them_all(two, tmp_path):
    moved = (two[1] / "cluster.key").rename(tmp_path / "secret")
    (file := two[1] / FILE_NAME).write_text(file.read_text().replace('"cluster.key"', f'"{moved}"'))
    with opened(*two):
        pass
    assert not any(moved.read_bytes() in one.read_bytes() for path in two for one in path.glob("*.*"))


def test_a_drive_that_leaves_during_a_look_makes_its_mount_point_no_drive(two, tmp_path, monkeypatch):
    def depth_of(path):
        if path == two[1] and not (tmp_path / "unmounted").exists():
            path.rename(tmp_path / "unmounted")
            path.mkdir()
        return 99

    with opened(*two) as folders:
        monkeypatch.setattr(folder_module, "depth_in_file_system", depth_of)
        folders.refresh(), folders.refresh()
        assert "mount point without its drive" in folders.findings()[0].text
    assert not any(two[1].iterdir())


def test_a_change_that_no_drive_takes_is_not_called_stored(two, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left")

    with opened(*two) as folders:
        change_settings(load(folders.base / FILE_NAME), {"s3.region": "eu"}, write=True)
        with monkeypatch.context() as full:
            full.setattr(folder_module, "write_or_delete_file", fail)
            assert "No space left" in folders.refresh()
        assert not folders.refresh()
    assert load(two[0] / FILE_NAME).s3.region == "eu"


def test_folders_of_two_clusters_and_two_copies_of_a_folder_are_refused(two, tmp_path):
    with opened(other := tmp_path / "other"):
        twin = shutil.copytree(two[1], tmp_path / "twin")
    for extra, reason in ((other, "different clusters"), (twin, "both have chunk-2")):
        with pytest.raises(Refused, match=reason), opened(*two, extra):
            pass


def tried_copy(tmp_path, count, replaced, *, rotates):
    """Copy a running server, crash it, and start the copy. Then put the copy's folders in the places `replaced`."""
    live, copy = ([tmp_path / side / str(number) for number in range(count)] for side in ("live", "copy"))
    with opened(*live) as folders:
        shutil.copytree(tmp_path / "live", tmp_path / "copy")
        if rotates:
            (live[0] / "cluster.key").write_bytes(ClusterKeys(random_bytes(32)).encode())
            folders.refresh()
    with opened(*copy):
        pass
    for number in replaced:
        shutil.rmtree(live[number])
        shutil.copytree(copy[number], live[number])
    return live, [read_host_files(one) for one in live]


@pytest.mark.parametrize("rotates", [False, True])
def test_the_folder_of_a_fork_is_named_and_neither_used_nor_changed(tmp_path, rotates):
    live, before = tried_copy(tmp_path, 4, [1], rotates=rotates)
    for _ in range(2):
        with opened(*live) as folders:
            [problem] = [one.text for one in folders.findings() if one.severity == "degraded"]
            assert f"{live[1]} has diverged from the other folders" in problem
            assert load(folders.base / FILE_NAME).chunkd[1].directory == "missing/chunk-2"
    assert (read_host_files(live[0])["cluster.key"], read_host_files(live[1])) == (before[0]["cluster.key"], before[1])
    shutil.rmtree(live[1])
    live[1].mkdir()
    with opened(*live) as folders:
        assert len(folders.used_folders) == 4


@pytest.mark.parametrize(("count", "replaced"), [(2, [1]), (4, [0, 3])])
def test_without_a_majority_for_one_history_nothing_starts_or_changes(tmp_path, count, replaced):
    live, before = tried_copy(tmp_path, count, replaced, rotates=True)
    with pytest.raises(Refused, match="no side has the majority"), opened(*live):
        pass
    assert [read_host_files(one) for one in live] == before


@pytest.mark.parametrize("has_copy", [False, True])
def test_an_older_folder_is_used_and_loses_only_a_key_that_was_removed(two, tmp_path, has_copy):
    with opened(*two) as folders:
        old = shutil.copytree(two[1], tmp_path / "old")
        (folders.base / "cluster.key").write_bytes(ClusterKeys(random_bytes(32)).encode())
        folders.refresh()
    shutil.rmtree(two[1])
    key = (old.rename(two[1]) / "cluster.key").read_bytes()
    if not has_copy:
        (two[1] / COPY_FILE).unlink()
    with opened(*two) as folders:
        assert len(folders.used_folders) == 2
    assert (key in [one.read_bytes() for one in two[0].glob("cluster.key*")]) != has_copy


@pytest.mark.parametrize(
    "older", [HostFilesCopy(5), HostFilesCopy(7, history=(5,), settled=7)], ids=["earlier release", "this release"]
)
def test_a_folder_that_was_absent_is_no_fork_and_does_not_win(older):
    # The second has lost its `cluster.copy`.
    for newer in (
        copy_with_next_generation(older),
        copy_with_next_generation(copy_with_next_generation(HostFilesCopy())),
    ):
        assert choose_majority_copy([FolderScan(copy=older), FolderScan(copy=newer)]) == newer
        assert includes_majority_generation(newer, older)


def test_copied_pid_files_and_endpoints_are_not_believed(tmp_path):
    (original := tmp_path / "original").mkdir()
    write_pid(original / "x.pid", os.getpid())
    write_endpoints(original, Endpoints(object="http://a", operator="http://b"))
    copy, moved = shutil.copytree(original, tmp_path / "copy"), original.rename(tmp_path / "moved")
    assert (read_pid(moved / "x.pid"), read_pid(copy / "x.pid")) == (os.getpid(), None)
    assert read_endpoints(moved).object == "http://a"
    with pytest.raises(Unavailable):
        read_endpoints(copy)


READ_AT_ONCE = """
import sys
from pathlib import Path
from api.host.folders.folder_set import FolderSet
sys.setswitchinterval(1e-6)
with FolderSet([*map(Path, sys.argv[1:])], is_server=True, check=print) as folders:
    folders.open(sys.exit)
"""


def test_a_new_process_reads_all_folders_at_once_without_a_crash(tmp_path):
    with opened(*(paths := [tmp_path / name for name in "abcdefgh"])):
        pass
    subprocess.run([sys.executable, "-P", "-c", READ_AT_ONCE, *paths], check=True)


def test_down_does_not_deny_a_server_whose_process_it_cannot_see(tmp_path, monkeypatch):
    monkeypatch.setattr("api.host.background.HANG_TIMEOUT_S", 0.01)
    (tmp_path / "run").mkdir()
    with open(acquire_supervisor_lock(tmp_path / "run"), "rb"), pytest.raises(Unavailable, match="another container"):
        stop_cluster(tmp_path)
    stop_cluster(tmp_path)


@pytest.mark.parametrize("has_outside_disk", [False, True])
def test_a_copy_of_a_folder_does_not_use_the_disks_of_its_original(tmp_path, has_outside_disk):
    shape = ClusterOptions(members=1, chunkds=1, disks=(str(tmp_path / "disk"),) * has_outside_disk)
    config = initialize_cluster(original := tmp_path / "original", shape)
    (original / "run").mkdir(exist_ok=True)
    record_cluster_folder_path(config)
    copy = load(shutil.copytree(original, tmp_path / "copy") / FILE_NAME)
    refuse_copied_folder(config)
    if has_outside_disk:
        with pytest.raises(Refused, match=f"both use {tmp_path}/disk"):
            refuse_copied_folder(copy)
        original.rename(tmp_path / "aside")
    refuse_copied_folder(copy)
