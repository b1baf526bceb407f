"""When the disks of a host or of a drive become one zone."""

import pytest

from api.core.data.layout import DiskInWrongZone
from api.steward.host_zones import disks_merged_by_drive, disks_with_merged_zones, merge_would_stop_writes
from metaraft.protocol.model import Disk, ErasureCoded, Replicated, Scheme
from tests.driver import Site, wait
from tests.replicas import replicas_below


def grown(first: int, *others: int, pool: int = 0) -> list[Disk]:
    """The disks of a machine that began alone, and those of additional hosts. `pool` is that of the first host's disks
    after its third."""
    hosts = [f"10.0.0.{host}" for host, count in enumerate((first, *others), 1) for _ in range(count)]
    return [
        Disk(
            bytes([n]) * 16,
            f"chunk-{n}",
            f"zone-{n}" if n <= first else host,
            100,
            address=f"tcp:{host}:{9000 + n}",
            pool=pool if 3 < n <= first else 0,
        )
        for n, host in enumerate(hosts, 1)
    ]


def zones(disks: list[Disk]) -> dict[str, str]:
    return {disk.node: disk.zone for disk in disks_with_merged_zones(disks)}


def test_the_zones_of_one_machine_merge_when_it_gets_a_second_host() -> None:
    assert zones(grown(3)) == {}
    assert zones(grown(3, 1)) == dict.fromkeys(("chunk-1", "chunk-2", "chunk-3"), "10.0.0.1")
    assert zones(grown(1, 1, 1)) == {}


def test_an_interrupted_merge_is_completed() -> None:
    disks = grown(3, 1)
    disks[:2] = disks_with_merged_zones(disks)[:2]
    assert zones(disks) == {"chunk-3": "10.0.0.1"}


def test_a_zone_that_an_operator_has_named_stays() -> None:
    disks = [*grown(2, 1), Disk(b"x" * 16, "chunk-9", "shelf", 100, address="tcp:10.0.0.1:1")]
    assert zones(disks).keys() == {"chunk-1", "chunk-2"}


@pytest.mark.parametrize(
    ("scheme", "disks", "stops"),
    [
        (Replicated(3), grown(3, 1), False),
        (Replicated(5), grown(6, 1, 1), False),
        (ErasureCoded(2, 1), grown(3, 1), False),
        (ErasureCoded(4, 2), grown(6, 1), True),  # it could be written until the third host joins
        (ErasureCoded(4, 2), grown(6, 2, 1), True),
        (ErasureCoded(4, 2), grown(6, 2, 2), False),
        (Replicated(3, pool=1), grown(6, 1, 1, pool=1), True),
    ],
)
def test_zones_are_not_merged_while_that_would_stop_writes(scheme: Scheme, disks: list[Disk], stops: bool) -> None:
    assert merge_would_stop_writes([scheme], disks, disks_with_merged_zones(disks)) == stops


def test_only_default_zones_merge_on_a_drive_and_then_merge_with_their_host() -> None:
    disks = [*grown(4), Disk(b"x" * 16, "chunk-9", "shelf", 100, address="tcp:10.0.0.1:1")]
    wrong = [
        DiskInWrongZone("chunk-2", "chunk-1", "drive", "zone-1"),
        DiskInWrongZone("chunk-9", "chunk-1", "drive", "zone-1"),
        DiskInWrongZone("chunk-3", "chunk-9", "drive", "shelf"),
    ]
    [merged] = disks_merged_by_drive(disks, wrong)
    assert (merged.node, merged.zone) == ("chunk-2", "zone-1")
    assert zones([merged if one.node == "chunk-2" else one for one in grown(4, 1)])["chunk-2"] == "10.0.0.1"


@pytest.mark.simulated
def test_a_second_disk_on_a_drive_gets_no_second_replica_of_a_chunk() -> None:
    (site := Site()).start(command="up", drives=3)
    site.run("disk", "add")  # in the cluster folder, which is on the drive of chunk-1
    wait(lambda: [one["zone"] for one in site.status()["chunkds"]] == ["zone-1", "zone-2", "zone-3", "zone-1"])
    for number in range(12):
        site.put(f"k{number}")
    site.wait_ok()
    assert [len(replicas_below(drive.folder)) for drive in site.servers[0].drives] == [12] * 3
