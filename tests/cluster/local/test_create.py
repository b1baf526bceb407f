"""Creation of a cluster: completely or not at all, never over existing data, with private keys."""

import os
import stat
import sys
from functools import partial
from pathlib import Path

import pytest

from chunkd.store import layout
from cluster.config import FILE_NAME, TcpAddress, load, parse_address
from cluster.disk import Disk
from cluster.errors import Refused
from cluster.identity import load_identity, read_cluster_key, read_credentials
from cluster.limits import UNIX_PATH_BYTES_MAX
from cluster.local.create import ClusterOptions, _build_config, ensure_private_folder, initialize_cluster, socket_folder
from tests.folders import short_folder
from tests.ports import own_address

SMALL = ClusterOptions(members=1, chunkds=1)
DRAFT = f".{FILE_NAME}.draft"


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


class DyingDisk(Disk):
    """Ends the process before the change with the number `last`."""

    def __init__(self, last):
        super().__init__()
        self.changes = 0
        for name in ("make_new_directory", "create", "write", "rename"):
            setattr(self, name, partial(self._change, last, getattr(self, name)))

    def _change(self, last, change, *given):
        if self.changes == last:
            raise SystemExit
        self.changes += 1
        return change(*given)


@pytest.mark.probe
def test_cluster_between_hosts_has_keys_for_each_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    made = initialize_cluster(
        Path("a b/c ü"), ClusterOptions(members=1, chunkds=1, apis=2, transport="tcp", port=1, admin_port=2)
    )
    folder = tmp_path / "a b" / "c ü"
    assert made == load(folder / FILE_NAME)
    assert [node.name for node in made.nodes] == ["meta-1", "chunk-1", "api-1", "api-2", "steward-1"]
    places = [parse_address(text, made.base) for text in (made.member[0].listen, made.chunkd[0].listen)]
    assert all(isinstance(place, TcpAddress) and place.host == "127.0.0.1" for place in places)
    for node in made.nodes:
        assert load_identity(made, node.name).server_context is not None
        assert mode(folder / "tls" / f"{node.name}.key") == 0o600
    assert mode(folder / "tls" / "ca.key") == 0o600
    assert mode(folder / "credentials.json") == mode(folder / "cluster.key") == 0o600
    assert read_credentials(folder / "credentials.json").secret_key not in (folder / FILE_NAME).read_text()
    assert {api.object_listen for api in made.api} == {"127.0.0.1:1"}
    with pytest.raises(Refused, match="already has a cluster"):
        initialize_cluster(folder, SMALL)


@pytest.mark.probe
def test_interrupted_init_is_repeated_from_scratch() -> None:
    with short_folder() as folder:
        first = initialize_cluster(folder, SMALL)
        (folder / FILE_NAME).rename(folder / DRAFT)  # the state just before the end of `initialize_cluster`
        (folder / "meta-1" / "half").write_text("")
        keys = read_credentials(folder / "credentials.json")
        cluster_key = read_cluster_key(folder / "cluster.key")
        second = initialize_cluster(folder, SMALL)
        assert second.cluster_id != first.cluster_id
        assert not (folder / "meta-1" / "half").exists()
        assert not (folder / DRAFT).exists()
        assert read_credentials(folder / "credentials.json") == keys
        assert read_cluster_key(folder / "cluster.key") == cluster_key
        assert second.member[0].listen == "unix:run/meta-1.sock"  # so the folder can be moved


def test_failed_init_leaves_nothing_that_stops_the_next(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "executable", "/bin/false")  # so every role fails
    for _ in range(2):
        with pytest.raises(Refused) as raised:
            initialize_cluster(tmp_path, SMALL)
        assert raised.value.code == "PrepareFailed"
        assert sorted(path.name for path in tmp_path.iterdir()) == ["cluster.key", "credentials.json"]


def test_interrupted_start_on_several_drives_leaves_only_the_files_of_others(tmp_path, monkeypatch) -> None:
    disks = [tmp_path / drive / f"chunk-{number}" for number, drive in enumerate("abc", 1)]
    shape = ClusterOptions(members=1, disks=tuple(map(str, disks)))

    def interrupted(_draft, config, *_, **__):
        for disk, node in zip(disks, config.chunkd, strict=True):
            layout.format_disk(disk, config.cluster_id, node.disk_id)
        (disks[1] / "format").rename(disks[1] / "temp" / "format")
        (disks[2] / "trash" / "foreign").touch()
        raise SystemExit

    monkeypatch.setattr("cluster.local.create._prepare_node_folders", interrupted)
    for _ in range(2):
        with pytest.raises(SystemExit):
            initialize_cluster(tmp_path / "a", shape)
        assert [file.name for disk in disks for file in disk.rglob("*")] == ["trash", "foreign"]


def test_a_disk_is_empty_again_wherever_its_preparation_was_interrupted(tmp_path, monkeypatch) -> None:
    disk = tmp_path / "chunk-1"
    layout.format_disk(tmp_path / "counted", "cluster", "disk", disk=(counted := DyingDisk(-1)))

    def interrupted(last, _draft, config, *_, **__):
        layout.format_disk(disk, config.cluster_id, config.chunkd[0].disk_id, disk=DyingDisk(last))

    for last in (*range(8), *range(counted.changes - 12, counted.changes)):  # between them are 256 equal steps
        monkeypatch.setattr("cluster.local.create._prepare_node_folders", partial(interrupted, last))
        with pytest.raises(SystemExit):
            initialize_cluster(tmp_path / "cluster", ClusterOptions(members=1, chunkds=1, disks=(str(disk),)))
        assert [*disk.iterdir()] == []


def test_data_without_a_configuration_is_not_overwritten(tmp_path: Path) -> None:
    (tmp_path / "chunk-1").mkdir()
    (tmp_path / "chunk-1" / "kept").write_text("data")
    with pytest.raises(Refused) as raised:
        initialize_cluster(tmp_path, SMALL)
    assert raised.value.code == "FolderNotEmpty"
    assert (tmp_path / "chunk-1" / "kept").read_text() == "data"


@pytest.mark.parametrize("listen", ["0.0.0.0", "::", "192.0.2.1", "", "127.0.0.1:9000", "store.example"])
def test_keys_cross_no_network_unencrypted_by_default(tmp_path: Path, listen: str) -> None:
    with pytest.raises(Refused) as raised:
        initialize_cluster(tmp_path, ClusterOptions(listen=listen))
    assert raised.value.code in ("InsecureListen", "BadAddress")
    assert list(tmp_path.iterdir()) == []


def test_path_that_is_not_utf8_is_refused(tmp_path: Path) -> None:
    with pytest.raises(Refused) as raised:
        initialize_cluster(tmp_path / os.fsdecode(b"caf\xe9"), SMALL)
    assert raised.value.code == "BadFolder"
    assert list(tmp_path.iterdir()) == []


def test_sockets_of_a_folder_with_a_long_path_are_in_a_short_one() -> None:
    assert socket_folder(Path("/srv/data"), "0123456789abcdef") == "run"
    far = socket_folder(Path("/" + "d" * 90), "0123456789abcdef")
    assert far.endswith(f"trilith-{os.getuid()}-0123456789ab")
    for length in range(40, 120):
        folder = Path("/" + "d" * length)
        listen = parse_address(f"unix:{socket_folder(folder, 'ab' * 16)}/chunk-64.sock", str(folder))
        assert len(str(listen).removeprefix("unix:")) <= UNIX_PATH_BYTES_MAX


def test_a_new_node_of_a_work_folder_listens_where_its_supervisor_puts_it() -> None:
    assert socket_folder(Path("/" + "d" * 50, "trilith-run-1000", "94mmoic0"), "ab" * 16) == "run"


def test_private_folder_is_only_for_this_user(tmp_path: Path) -> None:
    ensure_private_folder(tmp_path / "new" / "run")
    assert mode(tmp_path / "new" / "run") == 0o700
    (tmp_path / "open").mkdir(mode=0o755)
    ensure_private_folder(tmp_path / "open")
    assert mode(tmp_path / "open") == 0o700
    (tmp_path / "link").symlink_to(tmp_path / "open")
    with pytest.raises(Refused, match="not a directory that the current user owns"):
        ensure_private_folder(tmp_path / "link")


def test_nodes_that_other_hosts_reach_have_an_address_and_a_zone_of_their_host(tmp_path: Path) -> None:
    made = _build_config(tmp_path, ClusterOptions(chunkds=1, transport="tcp", address=own_address(1)), None)
    places = [parse_address(node.listen) for node in (*made.member, *made.chunkd)]
    assert {place.host for place in places if isinstance(place, TcpAddress)} == {own_address(1)}
    assert len({place.port for place in places if isinstance(place, TcpAddress)}) == 4
    assert [(node.zone, made.copies) for node in made.chunkd] == [(own_address(1), 3)]
