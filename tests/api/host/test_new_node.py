"""A new chunk daemon is set up like the others of its host."""

from functools import partial
from pathlib import Path

import msgspec
import pytest

from api.host.new_node import add_node, plan_chunk_daemon
from cluster import ports
from cluster.config import FILE_NAME, TcpAddress, parse_address
from cluster.errors import Refused
from cluster.identity import load_identity
from cluster.local.create import ClusterOptions, initialize_cluster
from cluster.local.hosts import LISTEN_FILE
from tests.api.cli.created import copy_of
from tests.ports import own_address

HOST = own_address(2)


@pytest.fixture
def made(tmp_path_factory: pytest.TempPathFactory):
    """Creates a small cluster in a folder."""
    small = partial(ClusterOptions, members=1, chunkds=2, port=0, admin_port=0)
    return lambda folder, **shape: copy_of(small(**shape), folder, tmp_path_factory)


@pytest.mark.exhaustive
def test_a_node_gets_a_name_a_zone_and_an_address_of_its_own(tmp_path: Path) -> None:
    # Not a copy: the addresses depend on the folder.
    config = initialize_cluster(tmp_path, ClusterOptions(members=1, chunkds=2))
    node = plan_chunk_daemon(config)
    assert (node.name, node.zone, node.directory, node.weight) == ("chunk-3", "zone-3", "chunk-3", 100)
    assert node.listen == config.chunkd[0].listen.replace("chunk-1", "chunk-3")
    assert plan_chunk_daemon(config, taken=["chunk-3"]).name == "chunk-4"
    for name, code in (("chunk-2", "NameTaken"), ("a b", "BadConfig"), ("supervisor", "BadConfig")):
        with pytest.raises(Refused) as raised:
            plan_chunk_daemon(config, name)
        assert raised.value.code == code
    for listen in ("chunk-9", "tcp:127.0.0.1:7000"):
        with pytest.raises(Refused):
            plan_chunk_daemon(config, listen=listen)


@pytest.mark.exhaustive
def test_a_node_is_in_the_zone_of_its_host_if_there_are_several(tmp_path: Path, made) -> None:
    config = made(tmp_path, transport="tcp")
    first, second = config.chunkd
    far = msgspec.structs.replace(second, listen="tcp:192.0.2.1:7000", zone="far")
    near = msgspec.structs.replace(first, listen="tcp:0.0.0.0:7001", dial="tcp:127.0.0.1:7001", zone="near")
    node = plan_chunk_daemon(msgspec.structs.replace(config, chunkd=(far, near)))
    assert node.zone == "near"
    listen, dialled = parse_address(node.listen), parse_address(node.dial)
    assert isinstance(listen, TcpAddress)
    assert (listen.host, dialled) == ("0.0.0.0", TcpAddress("127.0.0.1", listen.port))


def test_a_node_is_added_with_its_keys_and_disk_and_after_an_interruption_with_the_same_one(
    tmp_path: Path, made
) -> None:
    config = made(tmp_path, transport="tcp")
    node = plan_chunk_daemon(config)
    file = tmp_path / FILE_NAME
    before = file.read_bytes()
    added, first = add_node(config, node)
    assert added.chunkd == (*config.chunkd, first)
    assert load_identity(added, node.name).server_context is not None
    file.write_bytes(before)  # as if the section had not been written
    assert add_node(config, plan_chunk_daemon(config, listen=node.listen, taken=[])) == (added, first)
    file.write_bytes(before)
    with pytest.raises(Refused, match="disk of chunk-9"):
        add_node(config, plan_chunk_daemon(config, taken=[]), {first.disk_id: "chunk-9"})


@pytest.mark.exhaustive
def test_the_disk_of_another_node_is_refused(tmp_path: Path, made) -> None:
    config = made(tmp_path)
    with pytest.raises(Refused, match="folder of chunk-1"):
        add_node(config, plan_chunk_daemon(config, directory="chunk-1"))
    (tmp_path / "link").symlink_to(tmp_path / "chunk-1")
    with pytest.raises(Refused, match="folder of chunk-1"):
        add_node(config, plan_chunk_daemon(config, directory="link"))
    (tmp_path / "full").mkdir()
    (tmp_path / "full" / "letter").touch()
    with pytest.raises(Refused, match="DiskNotEmpty"):
        add_node(config, plan_chunk_daemon(config, directory="full"))
    assert not (tmp_path / "full" / "format").exists()


@pytest.fixture
def on_host(tmp_path: Path, made, monkeypatch: pytest.MonkeyPatch):
    """The configuration of a host that others reach, with only its own nodes. A loopback address stands for its own."""
    monkeypatch.setattr(ports, "is_loopback", lambda host: host != HOST)
    config = made(tmp_path, transport="tcp")
    member = msgspec.structs.replace(config.member[0], listen=f"tcp:{HOST}:9010")
    chunkd = msgspec.structs.replace(config.chunkd[1], listen=f"tcp:{HOST}:9011", zone="rack")
    return msgspec.structs.replace(config, member=(member,), chunkd=(chunkd,))


def test_a_node_of_a_first_or_joined_host_has_its_zone_and_the_next_documented_port(on_host) -> None:
    node = plan_chunk_daemon(on_host)
    assert (node.zone, node.listen) == ("rack", f"tcp:{HOST}:9012")
    assert plan_chunk_daemon(on_host, zones={"chunk-2": "renamed"}).zone == "renamed"
    assert plan_chunk_daemon(on_host, zone="other").zone == "other"


def test_the_only_disk_of_a_host_is_at_the_address_to_which_its_member_has_moved(on_host) -> None:
    member = msgspec.structs.replace(on_host.member[0], listen="tcp:192.0.2.1:9011")
    (on_host.path(member.directory) / LISTEN_FILE).write_text(f"tcp:{HOST}:9010")
    node = plan_chunk_daemon(msgspec.structs.replace(on_host, member=(member,), chunkd=()))
    assert (node.zone, node.listen) == (HOST, f"tcp:{HOST}:9011")
