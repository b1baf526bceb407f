"""Hosts, drives and file systems, compared with zones, replicas and capacities."""

from copy import replace

import pytest

from api.core.data.layout import (
    DiskInWrongZone,
    DiskLocation,
    HardwareLayout,
    capacity,
    natural_sort_key,
    usable_bytes,
    usable_erasure_coded_bytes,
)
from chunkd.protocol.messages import NodeStatus
from cluster.limits import Limits
from cluster.volumes import Capacity, Volume
from metaraft.protocol.model import Disk, ErasureCoded, Replicated


def layout(disks: str) -> HardwareLayout:
    """Each word is a disk: the letter of its host, the digit of its drive, and its zone."""
    words = enumerate(disks.split(), 1)
    return HardwareLayout(DiskLocation(f"chunk-{n}", bytes([n]), word[2], word[0], word[1]) for n, word in words)


def crowding(found: HardwareLayout, *holders: int):
    return found.find_shared_hardware(Replicated(3), [bytes([number]) for number in holders])


def test_replicas_are_crowded_only_if_the_cluster_has_an_additional_host_or_drive() -> None:
    hosts = layout("a1a b2b c3c b4z")
    assert crowding(hosts, 4, 2, 1) == ("host", ("chunk-2", "chunk-4"))
    assert crowding(hosts, 1, 3, 4) is crowding(hosts, 1, 2) is crowding(hosts, 1, 2, 3, 4) is None
    assert crowding(layout("a1x a1y a2z a3w"), 1, 2, 3) == ("drive", ("chunk-1", "chunk-2"))
    assert not layout("a1x a1y a1z a1w").may_replicas_share_hardware
    assert not layout("a1a b1b c1c d2d").may_replicas_share_hardware  # containers of one machine
    assert crowding(layout("a1a a2a b3b"), 1, 2, 3) is None


def test_replicas_on_both_of_two_hosts_may_share_a_drive() -> None:
    found = layout("a1a a2a b3b b3b b3b")
    assert crowding(found, 1, 3, 4) is None
    assert crowding(found, 3, 4, 5) == ("host", ("chunk-3", "chunk-4", "chunk-5"))
    assert crowding(layout("a1a a2a b3b b3b"), 3, 4) == ("drive", ("chunk-3", "chunk-4"))


def test_a_disk_belongs_into_the_zone_of_its_host_or_drive() -> None:
    assert [*layout("b4z a1a b2b c3c").wrong_zones(3)] == [DiskInWrongZone("chunk-1", "chunk-3", "host", "b")]
    assert [*layout("a1x a1y a2z a3w").wrong_zones(3)] == [DiskInWrongZone("chunk-2", "chunk-1", "drive", "x")]
    for harmless in ("a1a b2b c3c b4b", "a1x a2y a3z a4w", "a1x a1y a1z a1w", "a1x a1y a2z", "a1r b2r c3s d4t"):
        assert not [*layout(harmless).wrong_zones(3)]


def test_a_missing_disk_is_no_second_drive() -> None:
    missing = DiskLocation("chunk-5", b"\5", "v", "a")
    found = HardwareLayout([*layout("a1x a1y a1z a1w").sites, missing])
    assert not [*found.wrong_zones(3)]
    assert crowding(found, 1, 2, 3) is None
    found = HardwareLayout([*layout("a1x a1y a2z a3w").sites, missing])
    assert [*found.wrong_zones(3)] == [DiskInWrongZone("chunk-2", "chunk-1", "drive", "x")]


def test_each_file_system_counts_once() -> None:
    def disk(number: int, file_system: str, total: int = 100, free: int = 40) -> NodeStatus:
        volume = {"volume": Volume(file_system), "volume_total": 100, "volume_free": 40} if file_system else {}
        return NodeStatus("", bytes([number]), b"", "ok", "", total, free, 0, 0, **volume)

    assert capacity([disk(1, "a"), disk(2, "a"), disk(3, "a")]) == Capacity(100, 40, 1)
    assert capacity([disk(1, "a"), disk(2, "a"), disk(3, "b")]) == Capacity(200, 80, 2)
    assert capacity([disk(1, "a", 30, 10), disk(2, "a", 30, 25)]) == Capacity(60, 35, 1)  # with capacities
    assert capacity([disk(1, "a", 60, 30), disk(2, "a", 60, 30)]) == Capacity(100, 40, 1)
    assert capacity([disk(1, ""), disk(2, "")]) == Capacity(200, 80, 2)  # the file systems are unknown


def test_names_are_sorted_by_their_numbers() -> None:
    assert sorted(["chunk-10", "ssd", "chunk-2", "chunk-1"], key=natural_sort_key) == [
        "chunk-1",
        "chunk-2",
        "chunk-10",
        "ssd",
    ]


def with_free_space(words: str) -> tuple[list[Disk], list[NodeStatus]]:
    """Each word is a disk: its zone, its file system, and its free bytes."""
    disks, statuses = [], []
    for number, word in enumerate(words.split()):
        disks.append(Disk(bytes([number]), f"chunk-{number}", word[0], 100))
        free = int(word[2:])
        statuses.append(NodeStatus("", bytes([number]), b"", "ok", "", free, free, 0, 0, volume=Volume(word[1])))
    return disks, statuses


def reserves(for_disks: int, percent: float = 0) -> Limits:
    return Limits(disk_reserve_bytes=for_disks, free_bytes_min=0, free_percent_min=percent)


@pytest.mark.parametrize(("disk_free", "volume_free", "usable"), [(400, 400, 350), (100, 400, 99), (40, 40, 0)])
def test_usable_space_ends_where_a_member_refuses_writes(disk_free, volume_free, usable) -> None:
    disks, [status] = with_free_space(f"aa{disk_free}")
    status = replace(status, volume_total=1000, volume_free=volume_free)
    assert usable_bytes(disks, [status], 1, reserves(1, percent=5)) == usable


def test_usable_space_is_limited_by_the_zones_and_by_shared_file_systems() -> None:
    def usable(words: str, copies: int = 3, reserve: int = 0) -> int | None:
        return usable_bytes(*with_free_space(words), copies, reserves(reserve))

    assert usable("aa90 bb90 cc90") == usable("aa900 ad900 bb900 cc90") == 90
    assert usable("aa90 bb90 cc90", reserve=10) == 80
    assert usable("aa90 bb90 cc90 dd90") == 120
    assert usable("aa90 ba90 ca90") == usable("aa90 bb10 cc20", copies=2) == 30
    assert usable("aa90 ab90 ac90") == 90
    assert usable("aa90 bb90") is None


def test_usable_space_of_a_coding_is_limited_by_the_fullest_zone_and_disk() -> None:
    def usable(words: str) -> int | None:
        return usable_erasure_coded_bytes(*with_free_space(words), ErasureCoded(4, 2), reserves(0))

    assert usable("aa90 ab90 bc90 bd90 ce90 cf90") == usable("aa90 ab90 ag90 bc90 bd90 ce90 cf90") == 360
    assert usable("aa90 ab90 bc90 bd90 ce90 cf90 dg90") == 420
    assert usable("aa90 ab10 bc90 bd90 ce90 cf90") == 40
    assert usable("aa90 aa90 bb90 bb90 cc90 cc90") == 180
    assert usable("aa90 aa90 ba90 ba90 ca90 ca90") == 60
    assert usable("aa90 ab90 ac90 bd90 be90 cf90") is None


def test_a_stripe_is_crowded_if_it_would_be_lost_with_one_host() -> None:
    layout = HardwareLayout(DiskLocation(f"d{n}", bytes([n]), f"zone-{n}", host) for n, host in enumerate("aaabbcc"))
    assert layout.find_shared_hardware(ErasureCoded(4, 2), *([bytes([n])] for n in range(6))) == (
        "host",
        ("d0", "d1", "d2"),
    )
    assert layout.find_shared_hardware(ErasureCoded(4, 2), *([bytes([n])] for n in range(1, 7))) is None
