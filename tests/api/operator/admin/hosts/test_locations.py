"""Where members and disks are, and which of them move or are lost."""

from math import inf
from pathlib import Path

import msgspec
import pytest

from api.core.data.nodes import NodeState
from api.host.joining.invite import update_members_in_config
from api.operator.admin.hosts.locations import (
    MemberLocation,
    describe_host_fault_tolerance,
    find_lost_host,
    member_to_move,
    publish_chunk_daemon_addresses,
)
from cluster.config import FILE_NAME, ChunkdConfig, Config, MemberConfig, TcpAddress, dump, load
from cluster.errors import Refused
from metaraft.protocol.commands.disks import RegisterDisk
from metaraft.protocol.model import Disk, SpaceInfo
from metaraft.protocol.queries.chunks import GetSpace
from tests.api.local_metadata import FakeMetadata


def members(*hosts: int, down: int = 0) -> list[MemberLocation]:
    """Members 1, 2, ... on these hosts."""
    return [
        MemberLocation(f"meta-{slot}", TcpAddress(f"10.0.0.{host}", 9010), up=host != down)
        for slot, host in enumerate(hosts, 1)
    ]


def disk(number: int, host: int, zone: str = "") -> Disk:
    return Disk(
        b"%d" % number * 16, f"chunk-{number}", zone or f"10.0.0.{host}", 100, address=f"tcp:10.0.0.{host}:9013"
    )


@pytest.mark.parametrize(
    ("hosts", "moving", "wanted", "moved"),
    [
        ((1, 1, 1), {}, "meta-2", "meta-2"),
        ((1, 1, 1), {"meta-2": "10.0.0.2"}, "meta-2", "meta-3"),
        ((1, 1, 1), {"meta-2": "10.0.0.2", "meta-3": "10.0.0.3"}, "meta-4", None),
        ((1, 2, 1), {}, "meta-3", "meta-3"),
        ((1, 2, 3), {}, "meta-4", None),
        ((1,), {}, "meta-2", None),
        ((1, 2, 2, 1, 1), {}, "meta-3", "meta-5"),
    ],
)
def test_members_move_until_no_host_has_more_than_one(
    hosts: tuple[int, ...], moving: dict[str, str], wanted: str, moved: str | None
) -> None:
    assert member_to_move(members(*hosts), moving, wanted) == moved


@pytest.mark.parametrize(
    ("hosts", "text"),
    [
        ((1, 1, 1), "Without 10.0.0.1 the cluster stops, until 2 more hosts have joined"),
        ((1, 2, 1), "Without 10.0.0.1 the cluster stops, until 1 more host has joined"),
        ((1, 2, 3), "The metadata survives the loss of any one host"),
        ((1, 2, 3, 2, 1), "The metadata survives the loss of any one host"),
        ((1,), "The only metadata member is on 10.0.0.1, without which the cluster stops"),
    ],
)
def test_the_operator_learns_whether_a_host_may_fail(hosts: tuple[int, ...], text: str) -> None:
    assert describe_host_fault_tolerance(members(*hosts)) == text


def test_the_third_host_does_not_ask_for_an_additional_one_while_its_member_lacks_a_vote() -> None:
    first, *added = members(1, 2, 3)
    joining = [msgspec.structs.replace(one, joining=True) for one in added]
    assert describe_host_fault_tolerance([first, *joining]).endswith(
        "until the new members are all up and have caught up"
    )


def test_a_lost_host_is_found_by_its_address_or_the_name_of_its_disks() -> None:
    info = SpaceInfo(1, 1, 0, (disk(1, 1), disk(2, 2, "west"), disk(3, 3), disk(4, 3)))
    for host, name in ((3, "10.0.0.3"), (2, "west")):
        states = [
            NodeState(other.node, other.disk_id, other.zone, f"10.0.0.{host}:" not in other.address, True, False, None)
            for other in info.disks
        ]
        lost = find_lost_host(name, members(1, 2, 3, down=host), info, states)
        assert lost.members == (f"meta-{host}",)
        assert lost.chunkds == (("chunk-3", "chunk-4") if host == 3 else ("chunk-2",))
    for name, code in (("10.0.0.1", "HostResponds"), ("10.0.0.9", "UnknownHost")):
        with pytest.raises(Refused) as refused:
            find_lost_host(name, members(1, 2, 3), info, [])
        assert refused.value.code == code


async def test_disks_of_the_configuration_get_an_address_for_other_hosts() -> None:
    meta = FakeMetadata()
    daemon = ChunkdConfig(name="chunk-1", disk_id="31" * 16, listen="tcp:10.0.0.1:9013", directory="chunk-1")
    config = Config(format=1, cluster_id="c", chunkd=(daemon,))
    known = msgspec.structs.replace(disk(1, 1), address="", weight=7)
    await meta.commit(RegisterDisk(known), deadline=inf)
    for _ in range(2):
        await publish_chunk_daemon_addresses(meta, config, (await meta.read(GetSpace(), deadline=inf)).space)
    assert (await meta.read(GetSpace(), deadline=inf)).space.disks == (
        msgspec.structs.replace(known, address=daemon.listen),
    )
    assert len(meta.commits) == 2


def test_the_configuration_follows_members_that_have_moved(tmp_path: Path) -> None:
    sections = tuple(
        MemberConfig(name=f"meta-{slot}", slot=slot, incarnation="0", listen="tcp:10.0.0.1:9010", directory="m")
        for slot in (1, 2, 3)
    )
    (tmp_path / FILE_NAME).write_text(dump(Config(format=1, cluster_id="c", member=sections)))
    config = load(tmp_path / FILE_NAME)
    assert update_members_in_config(config, members(1, 2, 1)) == [config.member[1]]
    found = load(tmp_path / FILE_NAME)
    assert [member.listen for member in found.member] == [f"tcp:10.0.0.{host}:9010" for host in (1, 2, 1)]
    assert update_members_in_config(found, members(1, 2, 1)) == []
