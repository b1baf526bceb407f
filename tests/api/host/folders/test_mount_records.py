"""A start notices that the drive of an earlier start is not mounted. The mount table is made up."""

import os
import shutil
from contextlib import contextmanager
from pathlib import Path

import pytest

from api.host.folders import mount_records, unmounted
from api.host.folders.folder_set import FolderSet
from api.host.folders.mount_records import describe_missing_mount, record_mount
from api.host.owner import start_as_owner
from api.host.spec import HostSpec
from cluster import volumes
from cluster.config import FILE_NAME
from cluster.errors import Refused
from cluster.local.create import ClusterOptions, initialize_cluster

SYSTEM, USB, OTHER = "8:1", "8:17", "8:33"


@pytest.fixture(autouse=True)
def mount(tmp_path, monkeypatch):
    """A function that replaces all mounts except `/`. Each is a device, a path within that device, and a point."""
    lines = {}

    def replace_mounts(*mounts):
        lines.clear()
        for number, (device, root, point) in enumerate([(SYSTEM, "/", "/"), *mounts]):
            lines[str(number)] = f"{number} {max(0, number - 1)} {device} {root} {point} rw - ext4 drive rw"

    def mount_id(folder):
        path = folder.resolve(strict=True)
        return [number for number, line in lines.items() if path.is_relative_to(line.split()[4])][-1]

    def prepare(_draft, config, *_, **__):
        for node in (*config.member, *config.chunkd):
            (config.path(node.directory) / "data").mkdir(parents=True)

    replace_mounts()
    monkeypatch.setattr(volumes, "_read_mounts", lambda: lines)
    monkeypatch.setattr(volumes, "_mount_id", mount_id)
    monkeypatch.setattr(mount_records, "SHARED_FOLDER", tmp_path / "shared")
    monkeypatch.setattr("cluster.local.create._prepare_node_folders", prepare)
    return replace_mounts


@pytest.fixture
def store(tmp_path):
    return tmp_path / "usb/store"


def use(folder):
    (folder / "run").mkdir(parents=True, exist_ok=True)
    (folder / FILE_NAME).touch()
    record_mount(folder)


def start_server(*paths):
    def create():
        disks = tuple(str(path / f"chunk-{n}") for n, path in enumerate(paths, 1))
        initialize_cluster(paths[0], ClusterOptions(members=1, chunkds=len(paths), disks=disks))

    with FolderSet(paths, is_server=True, check=lambda _: None) as folders:
        folders.open(create)


@contextmanager
def hidden(folder):
    """The folder is an empty mount point."""
    away = folder.rename(folder.with_suffix(".away"))
    folder.mkdir()
    yield
    folder.rmdir()
    away.rename(folder)


@pytest.mark.parametrize(
    ("before", "after", "is_refused"),
    [
        pytest.param([(USB, "/", "{usb}")], [], True, id="not mounted"),
        pytest.param([(USB, "/", "{store}")], [], True, id="the folder is the mount point"),
        pytest.param([(USB, "/", "{usb}")], [(USB, "/", "{usb}")], False, id="deleted on its drive"),
        pytest.param([(USB, "/", "{usb}")], [(OTHER, "/", "{usb}")], False, id="a new drive"),
        pytest.param([(USB, "/", "{usb}")], [(OTHER, "/@data", "{store}")], False, id="a nearer drive"),
        pytest.param([], [], False, id="deleted on the system drive"),
        pytest.param([(SYSTEM, "/@data", "{usb}")], [], True, id="a subvolume of the system drive"),
        pytest.param([(USB, "/usb", "{usb}")], [(OTHER, "/", "{top}")], True, id="the same path on the drive above"),
        pytest.param([(USB, "/store", "{store}")], [(OTHER, "/mnt/usb/store", "{store}")], True, id="a container"),
        pytest.param([(USB, "/", "{store}")], [(SYSTEM, "{store}", "{store}")], True, id="a service"),
        pytest.param(
            [(USB, "/", "{usb}"), (USB, "/store", "{store}")],
            [(USB, "/", "{usb}")],
            False,
            id="service and shell",
        ),
    ],
)
def test_an_empty_folder_is_refused_only_if_its_drive_is_missing(store, mount, before, after, is_refused):
    def expand(mounts):
        return ([one.format(store=store, usb=store.parent, top=store.parents[1]) for one in line] for line in mounts)

    mount(*expand(before))
    use(store)
    mount(*expand(after))
    with hidden(store):
        assert bool(describe_missing_mount(store)) == is_refused


def test_no_start_creates_anything_below_the_mount_point(store, mount):
    mount((USB, "/", store.parent))
    start_server(store)
    mount()
    with hidden(store.parent):
        for start in (
            lambda: start_server(store),
            lambda: start_as_owner(HostSpec(folders=(store,))),  # as `up`, `init`, `join`, `autojoin` and `restore` do
            lambda: unmounted.refuse_unmounted_drives([store]),  # as `--plan` and a new standby do
        ):
            with pytest.raises(Refused, match=f"last used on a drive at {store.parent}, which is not mounted"):
                start()


def test_a_server_starts_if_another_folder_has_the_cluster(tmp_path, mount):
    first, second = tmp_path / "a", tmp_path / "b"
    mount((USB, "/", first), (OTHER, "/", second))
    start_server(first, second)
    mount((USB, "/", first))
    with hidden(second):
        start_server(first, second)
        assert describe_missing_mount(second)
        mount()
        with hidden(first), pytest.raises(Refused, match="not mounted"):
            start_server(first, second)


def test_an_old_copy_below_the_mount_point_is_refused_but_a_moved_folder_starts(store, mount, tmp_path):
    mount((USB, "/", store.parent))
    start_server(store)
    shutil.copytree(store, tmp_path / "old")
    start_server(store)
    mount()
    store.rename(tmp_path / "latest")
    (tmp_path / "old").rename(store)
    with pytest.raises(Refused, match="not mounted"):
        start_server(store)
    shutil.rmtree(store)
    (tmp_path / "latest").rename(store)
    start_server(store)
    shutil.rmtree(store)
    start_server(store)


def test_the_copy_of_a_drive_that_has_become_read_only_starts(store, mount):
    mount((USB, "/", store.parent))
    use(store)
    (store / "run/mount-token.new").mkdir()  # makes the next write of the token fail
    use(store)
    mount()
    assert not describe_missing_mount(store)


@pytest.mark.parametrize("home", ["usb/home", "file/home", "home"])
def test_the_record_needs_no_home_folder_and_the_message_names_its_files(store, mount, tmp_path, monkeypatch, home):
    monkeypatch.delenv("XDG_STATE_HOME")
    monkeypatch.setenv("HOME", str(tmp_path / home))
    (tmp_path / "file").touch()
    mount((USB, "/", store.parent))
    use(store)
    mount()
    with hidden(store.parent):
        for file in describe_missing_mount(store).split("delete ")[1].split(" and "):
            Path(file).unlink()
        assert not describe_missing_mount(store)


def test_the_subfolder_of_a_takeover_has_the_record_of_its_drive(store, mount):
    mount((USB, "/", store))
    use(store / ".trilith")
    mount()
    with hidden(store):
        assert describe_missing_mount(store)


def test_the_record_of_a_deleted_cluster_is_dropped_at_the_next_start_on_its_drive(store, mount):
    mount((USB, "/", store.parent))
    use(store)
    shutil.rmtree(store)
    use(store.with_name("next"))
    assert len([*Path(os.environ["XDG_STATE_HOME"]).glob("trilith/drives/*")]) == 1


def test_a_first_start_of_up_needs_the_drives_that_fstab_lists(store, mount, tmp_path, monkeypatch):
    (tmp_path / "fstab").write_text(f"LABEL=usb {store.parent} ext4 nofail\n")
    monkeypatch.setattr(unmounted, "FSTAB", tmp_path / "fstab")
    for spec in (HostSpec(folders=(store,)), HostSpec(folders=(tmp_path / "new",), disks=(str(store),))):
        with pytest.raises(Refused, match="lists a drive"):
            start_as_owner(spec)
    store.parent.mkdir()
    mount((USB, "/", store.parent))
    start_as_owner(HostSpec(folders=(store,)))
