"""`trilith backup restore` and `adopt`: the restored cluster, lost keys, and which disks are adopted."""

import os
import shutil
from pathlib import Path
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner, Result

from api.cli.main import main
from chunkd.store.layout import format_disk, read_format
from cluster.config import FILE_NAME, TcpAddress, load, parse_address
from cluster.disk import lock_folder
from cluster.exit_codes import CommandExit
from cluster.identity import make_cluster_key, make_root_key_file, read_cluster_key, read_credentials
from cluster.local.restored import RESTORED_FILE
from cluster.local.supervisor import hold_supervisor_lock
from cluster.sealing import Sealer
from metaraft.backup.backup_file import read_manifest
from metaraft.protocol.iam.commands import AddAccessKey, AddUser
from metaraft.protocol.iam.model import AccessKey, User
from tests.metaraft.metadata import disk_id
from tests.metaraft.snapshot.snapshot_files import some_snapshot

pytestmark = pytest.mark.probe

OLD = "0123456789abcdef"


def run(*arguments: object, code: int = 0) -> Result:
    """`trilith backup ...`"""
    done = CliRunner().invoke(main, ["backup", *map(str, arguments)])
    assert done.exit_code == code, (arguments, done.output, done.exception)
    return done


def as_json(*arguments: object, code: int = 0) -> dict[str, Any]:
    """The same with --json, decoded."""
    return msgspec.json.decode(run(*arguments, "--json", code=code).stdout, type=dict[str, Any])


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with a snapshot `file`, the `cluster.key` of its users' secrets, and the root's `credentials.json`."""
    folder = tmp_path_factory.mktemp("old")
    make_cluster_key(folder / "cluster.key")
    make_root_key_file(folder / "credentials.json")
    sealer = Sealer(read_cluster_key(folder / "cluster.key"))
    good = AccessKey("GOODKEY", "ann", sealer.seal("x", "GOODKEY"))
    bad = AccessKey("BADKEY", "ann", sealer.seal("x", "ANOTHERKEY"))
    some_snapshot(folder, entries=1, last=[AddUser(User("ann", "77", "Ann", ""), good), AddAccessKey(bad)])
    return folder


def restore(old: Path, folder: Path, *options: object, code: int = 0) -> dict[str, Any]:
    """Restore a cluster with one member, which is faster."""
    return as_json("restore", old / "file", folder, "--members", 1, *options, code=code)


def lost(found: dict[str, Any]) -> set[str]:
    """The access keys that a restore reports as lost."""
    return {key["access_key"] for key in found["lost_keys"]}


def test_a_restore_creates_a_new_cluster_and_reports_lost_keys(old: Path, tmp_path: Path) -> None:
    found = restore(old, tmp_path / "new")
    config = load(tmp_path / "new" / FILE_NAME)
    assert config.cluster_id == found["cluster_id"] != OLD
    assert (len(config.member), config.chunkd, config.copies) == (1, (), 3)
    assert found["snapshot"]["index"] == read_manifest(old / "file").index
    assert lost(found) == {"GOODKEY", "BADKEY"}
    assert read_cluster_key(tmp_path / "new" / "cluster.key") != read_cluster_key(old / "cluster.key")
    for file in ("cluster.key", "credentials.json"):
        assert (tmp_path / "new" / file).stat().st_mode & 0o777 == 0o600
    assert "ClusterExists" in run("restore", old / "file", tmp_path / "new", code=CommandExit.REFUSED).stderr

    (tmp_path / "new" / FILE_NAME).rename(tmp_path / "new" / f".{FILE_NAME}.draft")  # as just before the end
    assert restore(old, tmp_path / "new")["cluster_id"] != found["cluster_id"], "an interrupted restore starts again"


def test_with_the_old_key_files_only_undecryptable_keys_are_lost(old: Path, tmp_path: Path) -> None:
    keys = ("--cluster-key-file", old / "cluster.key", "--credentials-file", old / "credentials.json")
    assert lost(restore(old, tmp_path / "new", *keys)) == {"BADKEY"}
    assert read_cluster_key(tmp_path / "new" / "cluster.key") == read_cluster_key(old / "cluster.key")
    assert read_credentials(tmp_path / "new" / "credentials.json") == read_credentials(old / "credentials.json")


def test_existing_key_files_in_the_folder_are_kept(old: Path, tmp_path: Path) -> None:
    (tmp_path / "new").mkdir()
    shutil.copy(old / "cluster.key", tmp_path / "new" / "cluster.key")
    make_root_key_file(tmp_path / "new" / "credentials.json")
    refused = restore(old, tmp_path / "new", "--credentials-file", old / "credentials.json", code=CommandExit.REFUSED)
    assert refused["error"]["code"] == "KeyDiffers"
    assert not (tmp_path / "new" / "meta-1").exists()
    assert lost(restore(old, tmp_path / "new")) == {"BADKEY"}


def test_the_text_output_names_lost_keys_and_the_next_command(old: Path, tmp_path: Path) -> None:
    done = run("restore", old / "file", tmp_path / "new", "--members", 1)
    assert "lost: access key GOODKEY of user ann" in done.stderr
    assert f"from the metadata of cluster {OLD}" in done.stdout
    for disk in (1, 2, 3):
        assert disk_id(disk).hex() in done.stdout
    assert "trilith backup adopt" in done.stdout


@pytest.mark.parametrize("place", [10, 9000, -10])
def test_a_corrupt_snapshot_is_not_restored(old: Path, tmp_path: Path, place: int) -> None:
    data = bytearray((old / "file").read_bytes())
    data[place] ^= 1
    (tmp_path / "file").write_bytes(data)
    refused = as_json("restore", tmp_path / "file", tmp_path / "new", code=CommandExit.CORRUPT)
    assert refused["error"]["code"] == "SnapshotDamaged"
    assert not (tmp_path / "new").exists()


def test_a_file_that_is_no_snapshot_is_refused(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"hello" * 10_000)
    refused = as_json("restore", tmp_path / "file", tmp_path / "new", code=CommandExit.REFUSED)
    assert refused["error"]["code"] == "NotASnapshot"
    as_json("restore", tmp_path / "none", tmp_path / "new", code=CommandExit.NOT_FOUND)


def test_an_adopted_disk_is_added_to_the_configuration_with_its_path(old: Path, tmp_path: Path) -> None:
    restore(old, tmp_path / "new")
    format_disk(tmp_path / "old-1", OLD, disk_id(1).hex())
    format_disk(tmp_path / "new" / "second", OLD, disk_id(2).hex())
    found = as_json("adopt", tmp_path / "old-1", "--dir", tmp_path / "new")
    assert (found["name"], found["cluster_id"]) == ("n", OLD)
    refused = as_json("adopt", tmp_path / "new" / "second", "--dir", tmp_path / "new", code=CommandExit.REFUSED)
    assert refused["error"]["code"] == "BadConfig"  # the node of both disks was named n
    assert read_format(tmp_path / "new" / "second").cluster_id == OLD
    as_json("adopt", tmp_path / "new" / "second", "--dir", tmp_path / "new", "--name", "m")
    config = load(tmp_path / "new" / FILE_NAME)
    assert [(node.name, node.directory, node.zone) for node in config.chunkd] == [
        ("n", str(tmp_path / "old-1"), "z"),
        ("m", "second", "z"),
    ]
    for node in config.chunkd:
        assert read_format(config.path(node.directory)).cluster_id == config.cluster_id
    again = run("adopt", tmp_path / "old-1", "--dir", tmp_path / "new").stdout
    assert "it was already adopted" in again
    assert load(tmp_path / "new" / FILE_NAME) == config

    (tmp_path / "old-1").rename(tmp_path / "moved")
    run("adopt", tmp_path / "moved", "--dir", tmp_path / "new")
    paths = sorted((node.name, node.directory) for node in load(tmp_path / "new" / FILE_NAME).chunkd)
    assert paths == [("m", "second"), ("n", str(tmp_path / "moved"))]


def test_a_disk_unknown_to_the_metadata_is_adopted_only_from_the_old_cluster(old: Path, tmp_path: Path) -> None:
    restore(old, tmp_path / "new")
    format_disk(tmp_path / "unknown", "f" * 16, disk_id(77).hex())
    refused = as_json("adopt", tmp_path / "unknown", "--dir", tmp_path / "new", code=CommandExit.REFUSED)
    assert refused["error"]["code"] == "UnknownDisk"
    assert read_format(tmp_path / "unknown").cluster_id == "f" * 16
    format_disk(tmp_path / "added", OLD, disk_id(78).hex())
    assert as_json("adopt", tmp_path / "added", "--dir", tmp_path / "new")["name"] == "chunk-1"
    assert read_format(tmp_path / "added").cluster_id == load(tmp_path / "new" / FILE_NAME).cluster_id


def test_a_disk_of_another_cluster_is_adopted_only_if_that_cluster_is_named(old: Path, tmp_path: Path) -> None:
    restore(old, tmp_path / "new")
    other = "f" * 16
    format_disk(tmp_path / "disk", other, disk_id(1).hex())
    where = [tmp_path / "disk", "--dir", tmp_path / "new"]
    for options in ([], ["--from", OLD]):
        refused = as_json("adopt", *where, *options, code=CommandExit.REFUSED)
        assert refused["error"]["code"] == "OtherCluster"
        assert f"--from {other}" in refused["error"]["message"]
        assert read_format(tmp_path / "disk").cluster_id == other
    for _ in range(2):
        as_json("adopt", *where, "--from", other)
    assert read_format(tmp_path / "disk").cluster_id == load(tmp_path / "new" / FILE_NAME).cluster_id


def test_a_failed_restore_leaves_no_cluster(old: Path, tmp_path: Path) -> None:
    (tmp_path / "new").mkdir()
    shutil.copy(old / "cluster.key", tmp_path / "new" / "cluster.key")
    (tmp_path / "new" / "tls").write_text("no folder")
    options = ["--transport", "tcp", "--members", 1]
    run("restore", old / "file", tmp_path / "new", *options, code=CommandExit.REFUSED)
    assert sorted(path.name for path in (tmp_path / "new").iterdir()) == [
        "cluster.key",
        "credentials.json",
        "tls",
    ]


def test_a_disk_that_is_in_use_or_absent_is_not_adopted(old: Path, tmp_path: Path) -> None:
    restore(old, tmp_path / "new")
    format_disk(tmp_path / "disk", OLD, disk_id(1).hex())
    lock = lock_folder(tmp_path / "disk")
    in_use = as_json("adopt", tmp_path / "disk", "--dir", tmp_path / "new", code=CommandExit.REFUSED)
    os.close(lock)
    (tmp_path / "empty").mkdir()
    absent = as_json("adopt", tmp_path / "empty", "--dir", tmp_path / "new", code=CommandExit.REFUSED)
    assert (in_use["error"]["code"], absent["error"]["code"]) == ("DiskInUse", "NoDisk")
    assert read_format(tmp_path / "disk").cluster_id == OLD


def test_only_a_stopped_and_restored_cluster_adopts_disks(old: Path, tmp_path: Path) -> None:
    restore(old, tmp_path / "new")
    format_disk(tmp_path / "disk", OLD, disk_id(1).hex())
    with hold_supervisor_lock(tmp_path / "new" / "run"):
        refused = as_json("adopt", tmp_path / "disk", "--dir", tmp_path / "new", code=CommandExit.REFUSED)
    assert refused["error"]["code"] == "AlreadyRunning"
    (tmp_path / "new" / RESTORED_FILE).unlink()
    refused = as_json("adopt", tmp_path / "disk", "--dir", tmp_path / "new", code=CommandExit.REFUSED)
    assert refused["error"]["code"] == "NotRestored"
    assert read_format(tmp_path / "disk").cluster_id == OLD


def test_with_tcp_an_adopted_daemon_gets_a_certificate_and_new_disks_are_kept(old: Path, tmp_path: Path) -> None:
    restore(old, tmp_path / "new", "--transport", "tcp", "--chunkds", 1)
    format_disk(tmp_path / "disk", OLD, disk_id(1).hex())
    run("adopt", tmp_path / "disk", "--dir", tmp_path / "new")
    config = load(tmp_path / "new" / FILE_NAME)
    assert [node.name for node in config.chunkd] == ["chunk-1", "n"]
    assert isinstance(parse_address(config.chunkd[1].listen), TcpAddress)
    assert (tmp_path / "new" / "tls" / "n.key").stat().st_mode & 0o777 == 0o600
