"""Which nodes of a configuration run on this host."""

import socket
from pathlib import Path

import pytest

from cluster.config import ApiConfig, ChunkdConfig, Config, MemberConfig, StewardConfig
from cluster.local import hosts

ELSEWHERE = "192.0.2.7"  # RFC 5737: no host has it


def member(slot: int, listen: str, *, dial: str = "", host: str = "localhost") -> MemberConfig:
    name = f"meta-{slot}"
    return MemberConfig(name=name, slot=slot, incarnation="0", listen=listen, dial=dial, directory=name, host=host)


def names(config: Config) -> list[str]:
    return [node.name for node in hosts.local_nodes_only(config).nodes]


def config_of(folder: Path, *members: MemberConfig) -> Config:
    daemon = ChunkdConfig(name="chunk-1", disk_id="0", listen="tcp:127.0.0.1:7001", directory="chunk-1")
    return Config(
        format=1,
        cluster_id="c",
        member=members,
        chunkd=(daemon,),
        api=(ApiConfig(name="api-1"), ApiConfig(name="api-2", host=ELSEWHERE)),
        steward=(StewardConfig(name="steward-1"),),
        base=str(folder),
    )


def test_all_nodes_of_a_cluster_on_one_machine_are_local(tmp_path: Path) -> None:
    for listen in ("unix:run/m.sock", "tcp:127.0.0.1:7002", "tcp:[::1]:7002", "tcp:localhost:7002", "tcp:0.0.0.0:7002"):
        config = config_of(tmp_path, member(1, listen))
        assert names(config) == ["meta-1", "chunk-1", "api-1", "steward-1"], listen


def test_a_node_is_on_the_host_that_others_dial(tmp_path: Path) -> None:
    there = member(2, "tcp:0.0.0.0:7002", dial=f"tcp:{ELSEWHERE}:7002")
    unknown = member(3, "tcp:no-such-host.invalid:7002")
    config = config_of(tmp_path, member(1, "tcp:127.0.0.1:7002"), there, unknown)
    assert names(config) == ["meta-1", "chunk-1"]
    (tmp_path / "tls").mkdir()
    (tmp_path / "tls" / "steward-1.key").touch()
    assert names(config) == ["meta-1", "chunk-1", "steward-1"]


@pytest.mark.parametrize("name", [socket.gethostname(), socket.gethostname().upper(), "127.0.0.1"])
def test_a_host_setting_takes_precedence(name: str, tmp_path: Path) -> None:
    behind_a_gateway = member(1, "tcp:0.0.0.0:7002", dial=f"tcp:{ELSEWHERE}:7002", host=name)
    elsewhere = member(2, "tcp:0.0.0.0:7002", host="another-host.invalid")
    assert names(config_of(tmp_path, behind_a_gateway, elsewhere)) == ["meta-1", "chunk-1"]


def test_a_member_that_has_moved_is_where_its_folder_says(tmp_path: Path) -> None:
    moved = member(2, f"tcp:{ELSEWHERE}:7002")
    config = config_of(tmp_path, member(1, "tcp:127.0.0.1:7001"), moved)
    assert "meta-2" not in names(config)
    (tmp_path / "meta-2").mkdir()
    (tmp_path / "meta-2" / hosts.LISTEN_FILE).write_text("tcp:127.0.0.1:7003\n")
    assert names(config) == ["meta-1", "meta-2", "chunk-1", "api-1", "steward-1"]
