"""Storage classes: which layouts are accepted, what their disks inherit, and their counts."""

import pytest
from msgspec.structs import replace

from metaraft.check.references import find_wrong_counters
from metaraft.protocol.check import WrongCounters
from metaraft.protocol.commands.classes import AddClass, RemoveClass, SetClassDisks
from metaraft.protocol.commands.disks import RegisterDisk, ReplaceDisk
from metaraft.protocol.commands.objects import CopyObject, DeleteObject
from metaraft.protocol.commands.uploads import AbortUpload, CreateUpload
from metaraft.protocol.model import POOLS, ErasureCoded, Replicated, parse_scheme
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.protocol.zones import Zones
from metaraft.rows.classes import storage_class_key
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import scheme_bytes
from tests.metaraft.metadata import disk_id, put, with_bucket
from tests.metaraft.state.cold_disks import disk

COLD = tuple(map(disk_id, range(10, 16)))


@pytest.fixture
def metadata():
    """Three disks of STANDARD in three zones, and six additional disks in three other zones."""
    found = with_bucket(disks=3)
    for number in range(10, 16):
        found.do(RegisterDisk(disk(number)))
    return found


def pools(metadata):
    return {
        one.disk_id: one.pool for one in metadata.ask(GetSpace()).space.disks if one.state != "removed" and one.pool
    }


def test_pool_0_keeps_its_key_bytes_and_all_pools_differ():
    assert (scheme_bytes(Replicated(3)), scheme_bytes(ErasureCoded(4, 2))) == (b"\1\3\0", b"\2\4\2")
    for pool in POOLS:
        for scheme in (Replicated(3, pool), ErasureCoded(4, 2, pool)):
            assert parse_scheme(scheme_bytes(scheme)) == scheme


@pytest.mark.parametrize(
    ("command", "code"),
    [
        (AddClass("STANDARD", Replicated(2)), "InvalidStorageClass"),
        (AddClass("GLACIER", Replicated(2)), "ClassExists"),
        (AddClass("GLACIER_IR", Replicated(1)), "InvalidScheme"),
        (AddClass("GLACIER_IR", ErasureCoded(1, 1)), "InvalidScheme"),
        (AddClass("GLACIER_IR", Replicated(2), (disk_id(99),)), "NoSuchDisk"),
        (AddClass("GLACIER_IR", Replicated(3), COLD[2:]), "DiskInClass"),
        (AddClass("GLACIER_IR", ErasureCoded(4, 2), COLD[3:]), "LayoutTooSmall"),
        (SetClassDisks("GLACIER", (COLD[0], COLD[1], COLD[3])), "LayoutTooSmall"),  # two zones
        (SetClassDisks("GLACIER", (*COLD, disk_id(1))), "LayoutTooSmall"),  # two disks for the bucket's three copies
        (SetClassDisks("GLACIER_IR", ()), "NoSuchClass"),
        (RemoveClass("STANDARD"), "NoSuchClass"),
        (replace(put("k"), storage_class="GLACIER_IR"), "InvalidStorageClass"),
    ],
)
def test_a_refused_command_changes_no_class(metadata, command, code):
    metadata.do(AddClass("GLACIER", Replicated(3), COLD[:3]))
    before = metadata.ask(GetSpace()).space
    assert metadata.do(command).code == code
    after = metadata.ask(GetSpace()).space
    assert (after.disks, after.classes) == (before.disks, before.classes)


def test_a_disk_keeps_its_class_and_its_replacement_inherits_it(metadata):
    metadata.do(AddClass("STANDARD_IA", ErasureCoded(4, 2), COLD))
    metadata.do(RegisterDisk(replace(disk(10), weight=5)))
    metadata.do(ReplaceDisk(disk_id(11), disk(20), ()))
    assert pools(metadata) == dict.fromkeys({*COLD, disk_id(20)} - {disk_id(11)}, 1)
    metadata.do(RemoveClass("STANDARD_IA"))
    metadata.do(ReplaceDisk(disk_id(20), disk(11), ()))
    assert pools(metadata) == {}


def test_replicas_are_crowded_only_if_their_pool_has_an_additional_zone(metadata):
    metadata.do(AddClass("STANDARD_IA", Replicated(4), COLD))
    zones = Zones.from_disks(metadata.ask(GetSpace()).space.disks)
    assert not zones.has_avoidable_zone_sharing(Replicated(4, 1), COLD[:4])
    assert zones.has_avoidable_zone_sharing(Replicated(4, 1), COLD[:2] + COLD[3:5])


def test_a_class_counts_its_versions_and_uploads_and_stays_while_it_has_any(metadata):
    metadata.do(AddClass("GLACIER", Replicated(3), COLD))
    first = replace(put("a"), storage_class="GLACIER")
    for command in (first, first, CopyObject("b", "a", "b", "c", storage_class="GLACIER"), put("d")):
        metadata.do(command)
    upload = metadata.do(CreateUpload("b", "u", bytes(8), "t/p", storage_class="GLACIER")).upload
    counted = metadata.ask(GetSpace()).space.classes["GLACIER"]
    assert (counted.bytes, counted.objects, counted.uploads) == (2 * first.size, 2, 1)
    assert find_wrong_counters(metadata.rows) == WrongCounters()
    metadata.rows.put(storage_class_key("GLACIER"), encode_row(replace(counted, objects=3)))
    assert len(find_wrong_counters(metadata.rows).classes) == 1
    metadata.rows.put(storage_class_key("GLACIER"), encode_row(counted))
    for command in (DeleteObject("b", "a"), put("c"), AbortUpload("b", "u", upload.upload_id)):
        assert metadata.do(RemoveClass("GLACIER")).code == "ClassInUse"
        metadata.do(command)
    metadata.do(RemoveClass("GLACIER"))
    assert metadata.ask(GetSpace()).space.classes == {}
