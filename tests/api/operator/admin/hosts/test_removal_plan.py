"""Which hosts may leave, and where their members go."""

import pytest
from msgspec.structs import replace

from api.operator.admin.hosts.locations import MemberLocation
from api.operator.admin.hosts.removal_plan import plan_removal
from cluster.config import TcpAddress
from cluster.errors import Refused
from cluster.node_keys.registry import KeyEntry, NodeKey, Registry
from metaraft.protocol.model import Disk


def members(*hosts: int, joining: tuple[int, ...] = (), down: tuple[int, ...] = ()) -> list[MemberLocation]:
    return [
        MemberLocation(f"meta-{host}", at(host, 9011), host not in down, host not in joining, host in joining)
        for host in hosts
    ]


def at(host: int, port: int) -> TcpAddress:
    return TcpAddress(f"10.0.0.{host}", port)


def disks(count: int) -> list[Disk]:
    return [
        Disk(bytes([host]) * 16, f"chunk-{host}", f"rack-{host}", 100, address=str(at(host, 9010)))
        for host in range(1, count + 1)
    ]


def plan(host, places, found, down=(), copies=3, keys=()):
    """`keys` has the node and the host of each registered key."""
    registry = Registry(entries=tuple(KeyEntry(NodeKey(name, "", b""), owner, 1, b"", b"") for name, owner in keys))
    working = [disk.disk_id for disk in found if disk.disk_id[0] not in down]
    return plan_removal(host, places, found, working, copies, registry)


@pytest.mark.parametrize("name", ["10.0.0.2", "rack-2"])
def test_a_host_without_a_member_gets_the_successor(name: str) -> None:
    found = plan(name, members(1, 2, 3), disks(4))
    assert (found.host, found.chunkds, found.members) == ("10.0.0.2", ("chunk-2",), {"meta-2": at(4, 9011)})


@pytest.mark.parametrize(
    ("places", "hosts", "successor"),
    [
        (members(1, 2, 3, 5, joining=(5,)), 5, at(5, 9011)),
        (members(1, 2, 3, 4), 5, None),
        (members(1, 2, 3, 4, 5), 5, None),
        (members(1, 3, 4, 2, joining=(2,)), 5, None),
        (members(2), 4, at(1, 9011)),
    ],
    ids=["one is joining", "one was promoted", "four remain", "it is joining", "the only one"],
)
def test_a_member_is_added_only_where_one_is_needed(places, hosts: int, successor) -> None:
    assert plan("10.0.0.2", places, disks(hosts)).members == {"meta-2": successor}


def test_one_of_three_hosts_cannot_leave() -> None:
    with pytest.raises(Refused, match=r"only 2 hosts would store data.*trilith host add"):
        plan("10.0.0.2", members(1, 2, 3), disks(3))
    with pytest.raises(Refused, match=r"trilith host replace 10\.0\.0\.2"):
        plan("10.0.0.2", members(1, 2, 3, down=(2,)), disks(3), down=(2,))


def test_a_host_cannot_leave_if_zones_copies_or_members_would_be_too_few() -> None:
    *three, fourth = disks(4)
    with pytest.raises(Refused, match="fewer than 3 zones"):
        plan("10.0.0.2", members(1, 2, 3), [*three, replace(fourth, zone="rack-1")])
    with pytest.raises(Refused, match="only 2 hosts"):
        plan("10.0.0.2", members(1, 2, 3), [*three, replace(fourth, state="draining")])
    with pytest.raises(Refused, match="a bucket needs 4 copies"):
        plan("10.0.0.2", members(1, 2, 3), disks(4), copies=4)
    with pytest.raises(Refused, match="only 2 members"):
        plan("10.0.0.2", members(1, 2, 3), disks(4), down=(4,))


def test_a_host_whose_disks_are_removed_is_still_found() -> None:
    *three, fourth = disks(4)
    found = plan("10.0.0.4", members(1, 2, 3), [*three, replace(fourth, state="removed")])
    assert (found.disks, found.chunkds, found.members) == ((), ("chunk-4",), {})


@pytest.mark.parametrize("name", ["10.0.0.9", "", "rack-1"])
def test_a_name_must_mean_one_host(name: str) -> None:
    *three, fourth = disks(4)
    with pytest.raises(Refused, match=r"there is no host named .*; the hosts are: 10\.0\.0\.1, "):
        plan(name, members(1, 2, 3), [*three, replace(fourth, zone="rack-1")])


@pytest.mark.parametrize(("node", "host"), [("chunk-4", "10.0.0.4"), ("api-4", "api-4")], ids=["half joined", "API"])
def test_a_host_that_has_only_keys_can_be_removed(node: str, host: str) -> None:
    found = plan(host, members(1, 2, 3), disks(3), keys=[(node, host)])
    assert (found.host, found.disks, found.members) == (host, (), {})


@pytest.mark.parametrize(("node", "host"), [("chunk-2", "second.example"), ("meta-2", "meta-2")])
def test_the_keys_of_a_disk_or_a_member_are_not_revoked_under_another_name(node: str, host: str) -> None:
    with pytest.raises(Refused, match="there is no host named"):
        plan(host, members(1, 2, 3), disks(4), keys=[(node, host)])


def test_a_host_cannot_leave_while_a_member_elsewhere_uses_its_key() -> None:
    copied = [("meta-2", "10.0.0.4")]
    with pytest.raises(Refused, match=r"process cert meta-2 --renew` on 10\.0\.0\.2"):
        plan("10.0.0.4", members(1, 2, 3), disks(4), keys=copied)
    assert plan("10.0.0.4", members(1, 2, 3), disks(4), keys=[*copied, ("meta-2", "10.0.0.2")]).host == "10.0.0.4"
