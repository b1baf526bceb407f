"""`trilith sync --delete` keeps the objects of unmounted drives, the files of clusters, and full backups."""

import json
import shutil
from pathlib import Path

import pytest

from api.cli.objects import sync_safeguards
from tests.api.cli.served import as_root, commands
from tests.api.host.backup.site import running_site
from tests.api.served_cluster import served


@pytest.fixture(autouse=True)
def state(tmp_path_factory, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path_factory.mktemp("state")))


def write(folder, *names):
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(name)


def files_in(folder):
    return sorted(file.relative_to(folder).as_posix() for file in folder.rglob("*") if file.is_file())


async def keys(trilith):
    return [one["key"] for one in json.loads((await trilith("find", "default", "--json")).stdout)["objects"]]


@pytest.mark.parametrize("mount", ["drive/tree/disk", "drive"])
async def test_the_objects_of_an_unmounted_drive_stay_until_forced(tmp_path, monkeypatch, mount):
    tree, mounts = tmp_path / "drive" / "tree", {str(tmp_path / mount)}
    monkeypatch.setattr(sync_safeguards, "_is_mounted", mounts.__contains__)
    write(tree, "a", "disk/b", "disk/c")
    up = ("sync", str(tree), "default", "--delete")
    async with commands() as (trilith, _):
        await trilith(*up)
        (tree / "disk" / "c").unlink()
        await trilith(*up)
        mounts.clear()
        shutil.rmtree(tmp_path / mount)
        write(tree, "a", "disk/stray")  # an application writes into the empty mount point
        for _ in range(2):
            assert f"{tmp_path / mount}: NotMounted" in (await trilith(*up, code=8)).stderr
        assert await keys(trilith) == ["a", "disk/b", "disk/stray"]
        await trilith(*up, "--force")
        (tree / "disk" / "stray").unlink()
        await trilith(*up)
        assert await keys(trilith) == ["a"]


@pytest.mark.exhaustive
async def test_an_empty_folder_is_a_possible_mount_point_if_no_upload_has_seen_its_files(tmp_path):
    write(tmp_path, "a", "disk/b", "removed/c")
    up = ("sync", str(tmp_path), "default")
    async with commands() as (trilith, _):
        await trilith("put", "-r", str(tmp_path), "default")
        (tmp_path / "disk" / "b").unlink()
        shutil.rmtree(tmp_path / "removed")
        await trilith(*up)
        failed = json.loads((await trilith(*up, "--delete", "--json", code=8)).stdout)["failed"]
        assert [one["name"] for one in failed] == [str(tmp_path / "disk")]
        assert await keys(trilith) == ["a", "disk/b", "removed/c"]
        (tmp_path / "disk").rmdir()
        await trilith(*up, "--delete")
        assert await keys(trilith) == ["a"]


@pytest.mark.exhaustive
async def test_a_download_records_which_folders_are_mount_points(tmp_path, monkeypatch):
    copy, mounts = tmp_path / "copy", {str(tmp_path / "copy" / "disk")}
    monkeypatch.setattr(sync_safeguards, "_is_mounted", mounts.__contains__)
    write(tmp_path / "original", "a", "disk/b", "emptied/c")
    up = ("sync", str(copy), "default", "--delete")
    async with commands() as (trilith, _):
        await trilith("sync", str(tmp_path / "original"), "default")
        await trilith("sync", "default", str(copy))
        for name in ("disk/b", "emptied/c"):
            (copy / name).unlink()
        mounts.clear()
        assert f"1 folder prevented --delete:\n  {copy}/disk: NotMounted" in (await trilith(*up, code=8)).stderr
        mounts.add(str(copy / "disk"))
        await trilith(*up)
        assert await keys(trilith) == ["a"]


@pytest.mark.exhaustive
async def test_a_missing_source_folder_is_named(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with commands() as (trilith, _):
        assert "absent does not exist" in (await trilith("sync", "./absent", "default", code=3)).stderr
        assert "'absent' does not exist" in (await trilith("sync", "absent", "default", code=2)).stderr


async def test_an_empty_argument_is_not_the_current_folder(tmp_path, monkeypatch):
    write(tmp_path, "mine")
    monkeypatch.chdir(tmp_path)
    async with commands() as (trilith, cluster):
        await cluster.put("/objects/theirs", b"x")
        await trilith("sync", "--delete", "default", "", code=2)
        await trilith("sync", "--delete", "", "default", code=2)
        assert (files_in(tmp_path), await keys(trilith)) == (["mine"], ["theirs"])


async def test_a_download_keeps_the_cluster_and_the_backup_in_its_target(tmp_path):
    async with running_site(tmp_path) as site, served(site.cluster) as access:
        trilith = as_root("--endpoint", access.endpoint)
        await site.put("a")
        await site.add()
        saved = files_in(tmp_path)
        write(tmp_path, "surplus")
        assert "is a full backup" in (await trilith("sync", "--delete", "default", tmp_path)).stderr
        assert files_in(tmp_path) == ["a", *saved]

        key = (site.base / "cluster.key").read_bytes()
        assert "the files of a cluster" in (await trilith("sync", "--delete", "default", site.base)).stderr
        await site.put("cluster.key")
        assert "ProtectedFolder" in (await trilith("sync", "default", site.base, code=8)).stderr
        assert (site.base / "cluster.key").read_bytes() == key
        protected = sync_safeguards.ProtectedFolders
        for name in (site.config.chunkd[0].directory, site.config.member[0].directory):
            assert protected(folder := Path(site.config.path(name)), (), force=False).find(folder)
        await site.assert_readable("a")


@pytest.mark.exhaustive
async def test_a_backup_is_deleted_only_by_force_or_to_match_a_backup_in_the_source(tmp_path):
    tree, back = tmp_path / "tree", tmp_path / "back"
    write(tree, "a", "x/trilith-backup/runs/1", "x/trilith-backup/runs/2")
    async with commands() as (trilith, _):

        async def mirror(*options):
            await trilith("sync", "--delete", str(tree), "default", *options)
            await trilith("sync", "--delete", "default", str(back), *options)
            assert await keys(trilith) == files_in(back)
            return files_in(back)

        await mirror()
        (tree / "x/trilith-backup/runs/1").unlink()
        assert await mirror() == ["a", "x/trilith-backup/runs/2"]
        shutil.rmtree(tree / "x")
        assert await mirror() == ["a", "x/trilith-backup/runs/2"]
        assert await mirror("--force") == ["a"]


async def test_what_is_excluded_is_neither_transferred_nor_deleted_in_either_direction(tmp_path):
    tree, back = tmp_path / "tree", tmp_path / "back"
    options = ("--delete", "--force", "--exclude", "*.tmp", "--exclude", "/cache/")
    write(tree, "a", "new.tmp", "both.tmp", "cache/new", "x/cache/b")
    write(back, "mine.tmp", "both.tmp", "cache/mine", "old/mine.tmp", "old/surplus", "gone/deep/surplus", "gone/too")
    async with commands() as (trilith, cluster):
        for key in ("both.tmp", "cache/theirs", "surplus"):
            await cluster.put(f"/objects/in/{key}", b"theirs")
        await trilith("sync", tree, "default/in", *options)
        assert await keys(trilith) == ["in/a", "in/both.tmp", "in/cache/theirs", "in/x/cache/b"]
        assert (await cluster.get("/objects/in/both.tmp")).body == b"theirs"
        await trilith("sync", "default/in", back, *options)
        assert files_in(back) == ["a", "both.tmp", "cache/mine", "mine.tmp", "old/mine.tmp", "x/cache/b"]
        assert ((back / "both.tmp").read_text(), (back / "gone").exists()) == ("both.tmp", False)


@pytest.mark.exhaustive
async def test_a_source_that_is_entirely_excluded_counts_as_empty(tmp_path):
    write(tmp_path, "a.tmp")
    async with commands() as (trilith, cluster):
        await cluster.put("/objects/b", b"b")
        up = await trilith("sync", tmp_path, "default", "--delete", "--exclude", "*.tmp", code=1)
        down = await trilith("sync", "default", tmp_path, "--delete", "--exclude", "b", code=3)
        assert "that are not excluded" in up.stderr
        assert "that are not excluded" in down.stderr
        await trilith("sync", "default", tmp_path, "--exclude", "b")
        assert (files_in(tmp_path), await keys(trilith)) == (["a.tmp"], ["b"])


@pytest.mark.exhaustive
async def test_an_excluded_drive_may_be_unmounted_and_stays_known_as_a_drive(tmp_path, monkeypatch):
    mounts = {str(tmp_path / "disk")}
    monkeypatch.setattr(sync_safeguards, "_is_mounted", mounts.__contains__)
    write(tmp_path, "a", "disk/b")
    up = ("sync", tmp_path, "default", "--delete")
    async with commands() as (trilith, _):
        await trilith(*up)
        mounts.clear()
        (tmp_path / "disk" / "b").unlink()
        for options in ((), ("--force",)):
            await trilith(*up, "--exclude", "disk/", *options)
        assert "NotMounted" in (await trilith(*up, code=8)).stderr
        assert await keys(trilith) == ["a", "disk/b"]
