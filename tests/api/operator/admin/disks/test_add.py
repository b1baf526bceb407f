"""A disk is registered once, with a warning if its zone costs protection."""

from contextlib import suppress
from math import inf

import msgspec
import pytest

from api.operator.admin.disks.add import DiskAdditionPlan, apply_disk_addition, plan_disk_addition
from api.operator.admin.disks.movement import zone_warnings
from cluster.config import Config
from cluster.errors import Refused, Unavailable
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.disks import RegisterDisk, RemoveDisk
from metaraft.protocol.model import Disk, SpaceInfo
from metaraft.protocol.queries.chunks import GetSpace
from tests.api.local_metadata import FakeMetadata

CONFIG = Config(format=1, cluster_id="c")


@pytest.mark.parametrize("commands", [0, 1, 2])
async def test_a_removed_disk_returns_even_if_the_command_is_interrupted(commands: int) -> None:
    """Interrupted after this many commands of the metadata, and repeated."""
    meta, disk = FakeMetadata(), Disk(b"d" * 16, "chunk-1", "z", 1)

    async def read() -> SpaceInfo:
        return (await meta.read(GetSpace(), deadline=inf)).space

    await meta.commit(RegisterDisk(disk), deadline=inf)
    await meta.commit(RemoveDisk(disk.disk_id), deadline=inf)
    wanted, info, before = msgspec.structs.replace(disk, zone="new", weight=5), await read(), len(meta.commits)

    async def interrupt(_call: object) -> None:
        meta.gone = len(meta.commits) - before >= commands

    meta.before = interrupt
    with suppress(Unavailable):
        await apply_disk_addition(MetaCalls(meta, CONFIG.timings), plan_disk_addition(CONFIG, info.disks, wanted))
    meta.before, meta.gone = None, False
    await apply_disk_addition(MetaCalls(meta, CONFIG.timings), plan_disk_addition(CONFIG, (await read()).disks, wanted))
    assert (await read()).disks == (wanted,)


@pytest.mark.parametrize(
    ("number", "host", "zone", "warning"),
    [
        (7, 1, "z1", ""),
        (7, 4, "rack-9", ""),
        (7, 1, "rack-9", "n7 is on the host of n1 but in another zone"),
        (3, 3, "rack-9", ""),
        (3, 3, "z2", "this leaves fewer than 3 zones"),
    ],
)
def test_a_zone_that_costs_protection_gets_a_warning(number: int, host: int, zone: str, warning: str) -> None:
    def disk(number: int, host: int, zone: str) -> Disk:
        return Disk(bytes([number]), f"n{number}", zone, 100, address=f"tcp:10.0.0.{host}:{9010 + number}")

    found = [*zone_warnings(CONFIG, [disk(each, each, f"z{each}") for each in (1, 2, 3)], disk(number, host, zone))]
    assert [one.startswith(warning) for one in found] == [True] * bool(warning)


def test_a_zone_that_the_steward_changes_gets_a_warning() -> None:
    disks = [Disk(bytes([n]), f"chunk-{n}", f"z{n}", 100, address=f"tcp:10.0.0.{n}:9010") for n in (1, 2, 3)]
    added = Disk(b"7", "chunk-7", "zone-7", 100, address="tcp:10.0.0.2:9011")
    assert "so the steward may change it to 10.0.0.2" in [*zone_warnings(CONFIG, disks, added)][-1]


def test_a_known_disk_keeps_its_values_and_its_name() -> None:
    known = Disk(b"d" * 16, "chunk-1", "set", 7)
    assert plan_disk_addition(CONFIG, [known], Disk(known.disk_id, "chunk-1", "configured", 100)) == DiskAdditionPlan(
        known
    )
    with pytest.raises(Refused, match="chunk-1 is registered with a different disk"):
        plan_disk_addition(CONFIG, [known], Disk(b"e" * 16, "chunk-1", "set", 7))
