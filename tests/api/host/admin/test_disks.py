"""`trilith disk add` without a running cluster, and the nodes that interrupted commands left."""

from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner, Result

from api.cli.main import main
from api.host.admin.disks import find_daemon_being_added
from api.host.run import _add_chunk_daemons
from cluster.config import FILE_NAME, Config, load
from cluster.local.create import ClusterOptions
from cluster.local.sections import remove_chunkd_section
from metaraft.protocol.model import Disk, SpaceInfo
from tests.api.cli.created import copy_of


@pytest.fixture
def config(tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> Config:
    """A small cluster that does not run."""
    return copy_of(ClusterOptions(members=1, chunkds=2), tmp_path, tmp_path_factory)


def run(config: Config, *arguments: str) -> Result:
    return CliRunner().invoke(main, ["disk", "add", *arguments, "--dir", config.base])


@pytest.mark.exhaustive
def test_a_node_of_a_stopped_cluster_joins_at_its_next_start(config: Config) -> None:
    file = Path(config.base, FILE_NAME)
    before = file.read_bytes()
    planned = run(config, "--plan")
    assert "chunk-3 would use" in planned.output
    assert file.read_bytes() == before
    done = run(config, "--weight", "7")
    assert "chunk-3 was added" in done.output
    assert "joins when the cluster starts" in done.output
    assert [(node.name, node.weight) for node in load(file).chunkd] == [
        ("chunk-1", 100),
        ("chunk-2", 100),
        ("chunk-3", 7),
    ]
    again = run(config, "--name", "chunk-3")
    assert (again.exit_code, "NameTaken" in again.output) == (1, True)


def test_a_stopped_cluster_does_not_take_the_disk_of_a_removed_node(config: Config) -> None:
    run(config)
    folder = Path(config.base, "chunk-3")
    disk = (folder / "format").read_bytes()
    remove_chunkd_section(config.base, "chunk-3")
    assert [node.name for node in _add_chunk_daemons(load(Path(config.base, FILE_NAME)), 4).chunkd] == [
        "chunk-1",
        "chunk-2",
        "chunk-4",
        "chunk-5",
    ]
    for arguments in (["--name", "chunk-3"], ["--name", "chunk-9", str(folder)]):
        refused = run(config, *arguments)
        assert "chunk-3 is a disk already, and can only be added back while the cluster" in refused.output
    assert (folder / "format").read_bytes() == disk
    assert len(load(Path(config.base, FILE_NAME)).chunkd) == 4


def test_a_plan_refuses_the_folders_that_the_command_refuses(config: Config) -> None:
    for folder, code in ((FILE_NAME, "PrepareFailed"), (".", "PrepareFailed"), ("meta-1", "DiskInUse")):
        for options in (["--plan"], []):
            done = run(config, str(config.path(folder)), *options)
            assert (done.exit_code, code in done.stderr) == (1, True), done.output
    assert run(config, "--plan").exit_code == 0
    assert not config.path("chunk-3").exists()


def test_an_interrupted_command_is_completed(config: Config) -> None:
    first, second = config.chunkd
    disks = tuple(Disk(bytes.fromhex(node.disk_id), node.name, "z", 1) for node in config.chunkd)
    assert find_daemon_being_added(config, SpaceInfo(1, 1, 0, disks), None) is None
    assert find_daemon_being_added(config, SpaceInfo(1, 1, 0, disks[:1]), None) == second
    assert find_daemon_being_added(config, SpaceInfo(1, 1, 0, disks), "chunk-1") == first
    assert find_daemon_being_added(config, SpaceInfo(1, 1, 0, disks), None, "chunk-2") == second
    assert find_daemon_being_added(config, SpaceInfo(1, 1, 0, disks[:1]), None, "chunk-3") is None
    replaced = msgspec.structs.replace(disks[1], disk_id=b"another")
    assert find_daemon_being_added(config, SpaceInfo(1, 1, 0, (disks[0], replaced)), None) is None
    removed = msgspec.structs.replace(disks[1], state="removed")
    assert find_daemon_being_added(config, SpaceInfo(1, 1, 0, (disks[0], removed)), None) is None
