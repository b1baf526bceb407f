"""`trilith recover` on folders of a cluster that does not run: its report, its refusals, and its repetition."""

import json
import os
import shutil
import sys
from copy import replace
from functools import partial
from itertools import count
from pathlib import Path

import pytest
from click.testing import CliRunner

from api.cli.main import main
from api.cli.metadata import recover as command
from api.host.member_dirs import spread_members_over_folders
from chunkd.store.contents import list_replicas
from chunkd.store.layout import Layout, format_disk, read_format, trash_or_quarantine_file_name
from chunkd.store.pack_format import (
    PackId,
    PackLogEntry,
    PackLogEntryKind,
    Record,
    encode_entry,
    encode_index,
    encode_pack_log_entry,
)
from cluster.config import FILE_NAME, load
from cluster.host_files import APPLIED_VARIABLES_FILE, FIRST_LAYOUT_FILE, RETIRED_FILE
from cluster.local import create as creating
from cluster.local.first_layout import record_creating_command, was_created_by_server_command
from cluster.local.hosts import record_cluster_folder_path
from cluster.local.key_files import replace_root_secret
from cluster.local.settings import change_settings
from cluster.local.setup import decode_host_config_backup, encode_host_config_backup
from metaraft.backup.restore import restore_member_from_backup
from metaraft.protocol.commands.disks import RegisterDisk
from metaraft.protocol.model import Disk
from metaraft.storage import member_folder
from tests.metaraft.metadata import acks, chunk_id, disk_id, put, put_chunks
from tests.metaraft.recovery.histories import BUCKET, log_of, write_member

HOLDERS = {"here": (1, 2), "unlisted": (2, 3), "deleted": (1, 2), "elsewhere": (2, 3), "lost": (1, 2)}
LOG = log_of(
    BUCKET,
    *(RegisterDisk(Disk(disk_id(number), f"chunk-{number}", f"zone-{number}", 100)) for number in (1, 2, 3)),
    put("small"),
    *(put_chunks(key, ["here", key], acks(*disks)) for key, disks in HOLDERS.items()),
)


@pytest.fixture(autouse=True)
def no_processes(monkeypatch):
    def prepare_all(_draft, config, origin, **_):
        for node in config.member:
            member_folder.create_member_files(config, node) if origin is None else restore_member_from_backup(
                origin.snapshot, config, node
            )

    monkeypatch.setattr(creating, "_prepare_node_folders", prepare_all)
    monkeypatch.setattr(command, "start_host_and_print_outcome", lambda *_: 0)


def remains(root, members=1):
    """A cluster's folder `c` with this many of its three members, and two of its three disks."""
    config = creating.initialize_cluster(root / "c", creating.ClusterOptions(chunkds=0, port=7001))
    values = {"s3.region": "north", "audit.webhook": "https://user:hidden@localhost/", "limits.free_bytes_min": 0}
    config = change_settings(config, values | {"limits.journal_segment_bytes": 65536}, write=True)
    for slot in (1, 2, 3):
        write_member(config, slot, LOG) if slot <= members else shutil.rmtree(root / "c" / f"meta-{slot}")
    for number in (1, 2):
        format_disk(root / f"d{number}", config.cluster_id, disk_id(number).hex())
    layout = Layout(root / "d1")
    (layout.trash / "1").mkdir()
    for file in (
        *(layout.chunk_path((1, chunk_id(key))) for key in ("here", "unlisted")),
        layout.trash / "1" / trash_or_quarantine_file_name((1, chunk_id("deleted"))),
    ):
        file.touch()
    return config


def run(*words, code, typed=""):
    done = CliRunner().invoke(main, [*map(str, words)], input=typed, catch_exceptions=False)
    assert done.exit_code == code, done.output
    return done


def recover(root, *options, code=8, typed=""):
    return run("recover", root / "c", "--disk", root / "d1", "--disk", root / "d2", *options, code=code, typed=typed)


def files(root):
    return {file: file.read_bytes() for file in root.rglob("*") if file.is_file()}


def check_recovered(root, old, keys):
    new = load(root / "c" / FILE_NAME)
    assert {read_format(root / name).cluster_id for name in ("d1", "d2")} == {new.cluster_id} != {old.cluster_id}
    assert [node.name for node in new.chunkd] == ["chunk-1", "chunk-2"]
    assert (new.s3, new.audit, new.limits, new.api) == (old.s3, old.audit, old.limits, old.api)
    assert key_files(root) == keys
    assert load(root / "c" / "before-recovery-1" / FILE_NAME).cluster_id == old.cluster_id
    assert len([*root.glob("c/meta-1.retired-*/store")]) == 1
    assert not (root / "c" / "recovering").exists()


def key_files(root):
    return [(root / "c" / name).read_bytes() for name in ("cluster.key", "credentials.json")]


@pytest.mark.parametrize("like_minio", [False, True])
@pytest.mark.parametrize("is_server", [False, True])
def test_the_layout_and_not_the_dialect_decides_a_rotation_and_a_recovery(tmp_path, is_server, like_minio):
    config = change_settings(remains(tmp_path), {"s3.like_minio": like_minio}, write=True)
    if is_server:
        (tmp_path / "c" / APPLIED_VARIABLES_FILE).touch()
    replace_root_secret(config, "a-new-secret", lambda: None, revoke=True)
    assert (tmp_path / "c" / RETIRED_FILE).exists() == is_server
    assert decode_host_config_backup(encode_host_config_backup(config)).is_server == is_server
    assert (" server " in recover(tmp_path, "--yes").stdout.partition("Next:")[2]) == is_server
    assert load(tmp_path / "c" / FILE_NAME).is_server == is_server


@pytest.mark.parametrize("like_minio", [False, True])
def test_the_setup_of_an_earlier_release_has_only_the_dialect_to_show_a_server(tmp_path, like_minio):
    setup = decode_host_config_backup(
        encode_host_config_backup(change_settings(remains(tmp_path), {"s3.like_minio": like_minio}, write=True))
    )
    assert replace(setup, nodes=setup.nodes[:-1]).is_server == like_minio


@pytest.mark.parametrize("like_minio", [False, True])
def test_only_a_folder_of_an_earlier_release_takes_its_first_layout_from_the_dialect(tmp_path, like_minio):
    config = change_settings(remains(tmp_path), {"s3.like_minio": like_minio}, write=True)
    config.host_file(FIRST_LAYOUT_FILE).unlink(missing_ok=True)
    assert was_created_by_server_command(config) == like_minio
    record_creating_command(config)
    assert (
        was_created_by_server_command(change_settings(config, {"s3.like_minio": not like_minio}, write=True))
        == like_minio
    )


def move_into_a_pack(layout):
    """Replace the files by the index and the log of a pack, beside a pack that cannot be opened."""
    for replica in [*list_replicas(layout.root)]:
        replica.path.unlink()
    fates = {
        "here": None,
        "unlisted": None,
        "deleted": PackLogEntryKind.TRASHED,
        "elsewhere": PackLogEntryKind.DROPPED,
        "lost": PackLogEntryKind.CORRUPT,
    }
    pack = PackId(2, bytes(8))
    marks = [PackLogEntry(Record(2, 100 * n, 1, (1, chunk_id(key))), fates[key], 0) for n, key in enumerate(fates)]
    layout.packs.mkdir()
    layout.pack_path(PackId(1, bytes(8))).symlink_to(layout.format)
    layout.pack_path(pack).write_bytes(bytes(500))
    layout.pack_path(pack, ".index").write_bytes(
        encode_index(pack, 500, b"".join(encode_entry(one.record) for one in marks))
    )
    layout.pack_path(pack, ".log").write_bytes(
        b"".join(encode_pack_log_entry(pack, mark) for mark in marks if mark.fate)
    )


@pytest.mark.slow
@pytest.mark.parametrize("is_packed", [False, True])
def test_the_report_names_what_cannot_come_back_before_anything_changes(tmp_path, is_packed):
    remains(tmp_path)
    if is_packed:
        move_into_a_pack(Layout(tmp_path / "d1"))
    before = files(tmp_path)
    report = json.loads(recover(tmp_path, "--plan", "--json").stdout)
    assert (report["objects"], report["readable"]) == (6, 4)
    assert {one["key"]: one["content"] for one in report["unreadable_objects"]} == {
        "elsewhere": "other_disks",
        "lost": "nowhere",
    }
    assert [one["node"] for one in report["missing_disks"]] == ["chunk-3"]
    assert "b/lost version null" in recover(tmp_path, code=1, typed="n\n").stdout
    assert files(tmp_path) == before


def test_the_secret_settings_of_a_setup_are_sealed(tmp_path):
    issuer = {"issuer": "https://id.example", "audiences": ["a"], "client_id": "a", "client_secret": "s3cret"}
    values = dict.fromkeys(("alerts.webhook", "audit.webhook", "outbound.proxy"), "http://ann:s3cret@h.example:80")
    values |= {"ldap.urls": ["ldaps://h.example"], "ldap.user_bases": ["dc=a"], "ldap.bind_dn": "cn=a"}
    config = change_settings(
        remains(tmp_path), values | {"ldap.bind_password": "s3cret", "oidc": [issuer | {"roles": ["a"]}]}, write=True
    )
    setup = decode_host_config_backup(packed := encode_host_config_backup(config))
    assert b"s3cret" not in packed
    assert setup.decrypt_secrets(config.path("cluster.key")).apply_to_config(setup.config) == config


def test_damage_and_the_files_of_later_writes_are_among_the_warnings(tmp_path):
    packed = encode_host_config_backup(remains(tmp_path))
    assert decode_host_config_backup(packed).config.s3.region == "north"
    assert decode_host_config_backup(packed.replace(b"north", b"south")) is None
    [segment] = tmp_path.glob("c/meta-1/journal/*.segment")
    segment.write_bytes(segment.read_bytes().replace(b"small", b"large"))
    Layout(tmp_path / "d2").chunk_path((1, chunk_id("later"))).touch()
    damage, later, *_ = json.loads(recover(tmp_path, "--plan", "--json").stdout)["warnings"]
    assert "meta-1 is damaged" in damage
    assert later.startswith("1 file on the disks belongs to no object")


@pytest.mark.slow
def test_settings_and_keys_come_back_and_the_old_files_stay(tmp_path):
    old, keys = remains(tmp_path), key_files(tmp_path)
    assert "disk remove chunk-3" in recover(tmp_path, typed="y\n").stdout
    check_recovered(tmp_path, old, keys)
    assert not any(b"hidden" in content for content in files(tmp_path / "c" / "meta-1").values())


@pytest.mark.slow
def test_a_disk_that_goes_after_the_report_is_named_and_makes_the_recovery_incomplete(tmp_path, monkeypatch):
    format_disk(third := tmp_path / "d3", remains(tmp_path).cluster_id, disk_id(3).hex())
    for key in HOLDERS:
        Layout(third).chunk_path((1, chunk_id(key))).touch()
    recover(tmp_path, "--disk", third, "--plan", code=0)
    monkeypatch.setattr(command, "confirm", lambda: [file.unlink() for file in third.glob("format*")])
    assert f"{third} has disappeared" in recover(tmp_path, "--disk", third, code=8).stderr


@pytest.mark.slow
def test_an_intact_majority_and_the_disk_of_another_cluster_are_refused(tmp_path):
    remains(tmp_path, members=2)
    assert "trilith up" in recover(tmp_path, "--yes", code=1).stderr
    format_disk(tmp_path / "other", "f" * 32, disk_id(9).hex())
    assert "OtherCluster" in recover(tmp_path, "--yes", "--force", "--disk", tmp_path / "other", code=1).stderr


@pytest.mark.slow
@pytest.mark.parametrize("damage", ["row", "gone"])
def test_damaged_members_do_not_look_intact_and_a_whole_journal_brings_all_back(tmp_path, damage):
    remains(tmp_path, members=2)
    for file in tmp_path.glob("c/meta-*/store/data.mdb"):
        file.unlink() if damage == "gone" else file.write_bytes(file.read_bytes().replace(b"text/plain", bytes(10)))
    report = json.loads(recover(tmp_path, "--plan", "--json").stdout)
    assert (report["objects"], report["losses"]["lines"]) == (6, [])


@pytest.mark.slow
def test_a_second_recovery_takes_a_newer_source_and_a_later_disk(tmp_path):
    old = remains(tmp_path)
    member_folder.create_member_files(old, old.member[1])
    format_disk(late := tmp_path / "late", old.cluster_id, disk_id(4).hex())
    write_member(old, 2, log_of(put("newer"), after=LOG))[0].rename(late / "meta-2")
    recover(tmp_path, "--yes")
    refusal = run("disk", "add", late, "--dir", tmp_path / "c", code=1).stderr
    assert "1 change (PutObject b/newer) that the recovered cluster lacks" in refusal
    assert read_format(late).cluster_id == old.cluster_id
    assert "5 of 7" in run(*refusal.split("`")[-2].split()[1:], "--yes", code=8).stdout
    assert sorted(node.name for node in load(tmp_path / "c" / FILE_NAME).chunkd) == ["chunk-1", "chunk-2", "chunk-4"]


@pytest.mark.slow
@pytest.mark.parametrize("state", ["stopped", "interrupted", "recovered"])
def test_a_copy_of_the_folder_does_not_take_the_disks_of_its_original(tmp_path, monkeypatch, state):
    remains(tmp_path)
    recover(tmp_path, "--yes")  # the configuration names the disks from here on
    (tmp_path / "c" / "run").mkdir(exist_ok=True)
    record_cluster_folder_path(load(tmp_path / "c" / FILE_NAME))
    if state == "interrupted":
        with monkeypatch.context() as patch, pytest.raises(ZeroDivisionError):  # noqa: PT012
            patch.setattr(command.steps, "adopt_disk", lambda *_: 1 / 0)
            recover(tmp_path, "--yes", "--force")
    shutil.copytree(tmp_path / "c", tmp_path / "copy")
    if state == "recovered":
        recover(tmp_path, "--yes", "--force")
    before = files(tmp_path)
    assert f"is a copy of {tmp_path / 'c'}" in run("recover", tmp_path / "copy", "--yes", "--force", code=1).stderr
    assert files(tmp_path) == before


def test_no_cluster_is_created_over_a_disk_with_data(tmp_path):
    format_disk(tmp_path / "d", "f" * 32, disk_id(1).hex())
    refusal = run("init", tmp_path / "c", "--disk", tmp_path / "d", code=1).stderr
    assert f"recover {tmp_path / 'c'} --disk {tmp_path / 'd'}`" in refusal
    assert not (tmp_path / "c" / "cluster.key").exists()


def killed_at(rename, function):
    """Run a function in a child process that ends just before its nth rename. Returns whether it got that far."""
    if (pid := os.fork()) == 0:
        counter, own = count(1), os.getpid()

        def hook(event, _arguments):
            if event == "os.rename" and os.getpid() == own and next(counter) == rename:
                os._exit(9)

        sys.addaudithook(hook)
        try:
            function()
            os._exit(0)
        finally:
            os._exit(1)
    code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    assert code in (0, 9)
    return code == 9


@pytest.mark.slow
@pytest.mark.parametrize(
    "step", [pytest.param(9, marks=pytest.mark.slow), pytest.param(1, marks=pytest.mark.exhaustive)]
)
def test_a_recovery_that_is_killed_at_any_step_can_be_repeated(tmp_path, step):
    for rename in count(step, step):
        old, keys = remains(root := tmp_path / str(rename)), key_files(root)
        if not killed_at(rename, partial(recover, root, "--yes")):
            break
        if (root / "c" / "recovering" / "plan.json").exists():
            assert "trilith recover" in run("init", root / "c", code=1).stderr
        recover(root, "--yes")
        check_recovered(root, old, keys)
        shutil.rmtree(root)
    assert rename > 20


@pytest.mark.slow
def test_members_move_to_their_drives_also_after_kills(tmp_path):
    remains(tmp_path, members=3)
    before = [sorted(files(tmp_path / "c" / f"meta-{slot}").values()) for slot in (1, 2, 3)]
    drives = tuple(str(tmp_path / name) for name in ("d1", "d2", "d3"))
    for rename in count(1):
        if not killed_at(rename, lambda: spread_members_over_folders(load(tmp_path / "c" / FILE_NAME), drives)):
            break
    folders = [Path(node.directory) for node in load(tmp_path / "c" / FILE_NAME).member]
    assert tuple(str(one.parent) for one in folders) == drives
    assert [sorted(files(one).values()) for one in folders] == before
