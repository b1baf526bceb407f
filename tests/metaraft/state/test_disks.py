"""Disks: registration, updates, replacement, and which replicas count."""

import msgspec
import pytest

from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.chunks import (
    AddHolders,
    DropSurplusReplicas,
    MarkGarbage,
    ReleaseChunkReferences,
    StoredChunk,
    SurplusReplica,
)
from metaraft.protocol.commands.disks import (
    ChangeDisk,
    RecordDiskDown,
    RegisterDisk,
    RemoveDisk,
    RenameZone,
    ReplaceDisk,
)
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.commands.steward import RecordUnderReplicated, ReportRepair
from metaraft.protocol.model import Disk, RepairProgress, SpaceInfo, UnderReplicated
from metaraft.protocol.queries.chunks import ChunksFound, GetHolders, GetSpace, HoldersFound, ListChunks, SpaceFound
from metaraft.protocol.results import GarbageChunk, GarbageMarked
from metaraft.rows.schema import disk_key
from metaraft.state.disks import DISKS_MAX
from tests.metaraft.metadata import COPIES, Metadata, acks, chunk_id, disk_id, encode, put_chunks, with_bucket


def space(metadata: Metadata) -> SpaceInfo:
    found = metadata.ask(GetSpace())
    assert isinstance(found, SpaceFound)
    return found.space


def holders(metadata: Metadata, name: object) -> set[int]:
    """The disks whose replicas of a chunk count, from both queries that return them."""
    found, listed = metadata.ask(GetHolders(COPIES, (chunk_id(name),))), metadata.ask(ListChunks())
    assert isinstance(found, HoldersFound)
    assert isinstance(listed, ChunksFound)
    known = found.chunks[chunk_id(name)].holders
    if found.chunks[chunk_id(name)].count:
        assert [chunk.holders for chunk in listed.chunks if chunk.chunk_id == chunk_id(name)] == [known]
    return {disk[0] for disk in known}


def replace(metadata: Metadata, old: int, new: int, *others: int) -> int:
    """Replace a disk by another one. Returns the revision."""
    disk = Disk(disk_id(new), f"node{old}", f"zone{old}", 100)
    done = metadata.do(ReplaceDisk(disk_id(old), disk, tuple(map(disk_id, others))))
    assert isinstance(done, Done), done
    return done.revision


def test_a_disk_is_registered_and_updated() -> None:
    metadata = with_bucket(disks=1)
    revision = metadata.machine.revision()
    renewed = Disk(disk_id(1), "moved", "zone9", 50)
    assert metadata.do(RegisterDisk(renewed)) == Done(revision + 1)
    assert metadata.do(RegisterDisk(renewed)) == Done(revision + 1)
    assert space(metadata).disks == (renewed,)
    assert space(metadata).revision == revision + 1


def test_registering_does_not_change_a_disks_state() -> None:
    metadata = with_bucket(disks=1)
    disk = Disk(disk_id(1), "node1", "zone1", 100, "draining")
    metadata.rows.put(disk_key(disk.disk_id), encode(disk))
    metadata.restart()
    metadata.do(RegisterDisk(Disk(disk_id(1), "node1", "zone1", 7)))
    assert space(metadata).disks == (msgspec.structs.replace(disk, weight=7),)


@pytest.mark.parametrize(
    "disk",
    [
        Disk(b"short", "n", "z", 1),
        Disk(disk_id(1), "", "z", 1),
        Disk(disk_id(1), "n", "", 1),
        Disk(disk_id(1), "n" * 256, "z", 1),
        Disk(disk_id(1), "n", "z", -1),
    ],
)
def test_an_invalid_disk_is_refused(disk: Disk) -> None:
    assert Metadata().code(RegisterDisk(disk)) == "InvalidDisk"


def test_the_number_of_disks_is_limited_and_replaced_ones_do_not_count() -> None:
    metadata = Metadata()
    for number in range(DISKS_MAX):
        metadata.do(RegisterDisk(Disk(number.to_bytes(16, "big"), "n", "z", 1)))
    assert metadata.code(RegisterDisk(Disk(b"x" * 16, "n", "z", 1))) == "TooManyDisks"
    assert isinstance(metadata.do(RegisterDisk(Disk(bytes(16), "moved", "z", 1))), Done)
    assert isinstance(metadata.do(ReplaceDisk(bytes(16), Disk(b"x" * 16, "n", "z", 1), ())), Done)
    assert metadata.code(RegisterDisk(Disk(b"y" * 16, "n", "z", 1))) == "TooManyDisks"


# ---- replacement


def test_replicas_on_a_replaced_disk_no_longer_count() -> None:
    metadata = with_bucket(disks=3)
    metadata.do(put_chunks("k", ["c"], acks(1, 2, 3)))
    replace(metadata, 1, 4, 2, 3)
    assert holders(metadata, "c") == {2, 3}
    assert {disk.disk_id[0]: disk.state for disk in space(metadata).disks} == {
        1: "removed",
        2: "active",
        3: "active",
        4: "active",
    }
    assert metadata.code(put_chunks("late", ["d"], acks(1, 2))) == "PutAgain"


def test_rows_drop_a_replaced_disk_when_they_are_written_again() -> None:
    metadata = with_bucket(disks=3)
    metadata.do(put_chunks("k", ["referenced", "told"], acks(1, 2)))
    replace(metadata, 1, 4)
    metadata.do(put_chunks("other", ["referenced"], acks(3, 4)))
    metadata.do(AddHolders(COPIES, (StoredChunk(chunk_id("told"), 100, acks(4)),)))
    metadata.do(ReplaceDisk(disk_id(4), Disk(disk_id(1), "n", "z", 1), ()))
    assert holders(metadata, "referenced") == {2, 3}
    assert holders(metadata, "told") == {2}


def test_garbage_on_a_replaced_disk_needs_no_deletion() -> None:
    metadata = with_bucket(disks=3)
    metadata.do(put_chunks("k", ["on both"], acks(1, 2)))
    metadata.do(put_chunks("l", ["on two that are gone"], acks(1, 3)))
    for key in ("k", "l"):
        metadata.do(DeleteObject("b", key))
    metadata.do(ReleaseChunkReferences(1000))
    revision = replace(metadata, 1, 4)
    replace(metadata, 3, 5)
    done = metadata.do(MarkGarbage(revision, 1000))
    assert isinstance(done, GarbageMarked)
    assert done.chunks == (GarbageChunk(COPIES, chunk_id("on both"), (disk_id(2),)),)


def test_a_replaced_disk_may_return_with_its_replicas() -> None:
    metadata = with_bucket(disks=3)
    metadata.do(put_chunks("k", ["c"], acks(1, 2, 3)))
    replace(metadata, 1, 4)
    replace(metadata, 4, 1)
    assert holders(metadata, "c") == {1, 2, 3}


def test_a_replacement_based_on_outdated_disks_is_refused() -> None:
    metadata = with_bucket(disks=3)
    new = Disk(disk_id(4), "n", "z", 1)
    assert metadata.code(ReplaceDisk(disk_id(9), new, ())) == "NoSuchDisk"
    assert metadata.code(ReplaceDisk(disk_id(1), Disk(disk_id(2), "n", "z", 1), ())) == "DiskExists"
    assert metadata.code(ReplaceDisk(disk_id(1), Disk(b"short", "n", "z", 1), ())) == "InvalidDisk"
    replace(metadata, 2, 5)
    assert metadata.code(ReplaceDisk(disk_id(1), new, (disk_id(2), disk_id(3)))) == "DisksChanged"
    assert metadata.code(ReplaceDisk(disk_id(2), new, ())) == "NoSuchDisk"


# ---- the count of under-replicated chunks


def test_under_replication_is_recorded_from_a_replacement_until_it_is_repaired() -> None:
    metadata = with_bucket(disks=3)
    before = metadata.machine.revision()
    assert space(metadata).under_replicated is None
    assert metadata.do(RecordUnderReplicated(before, 0, 0)) == Done(before)
    metadata.do(RecordUnderReplicated(before, 5, 0))  # as a check finds it, with no disk replaced
    assert space(metadata).under_replicated == UnderReplicated(before, 5, 0)

    since = replace(metadata, 1, 4)
    assert space(metadata).under_replicated == UnderReplicated(since, None)
    assert metadata.code(RecordUnderReplicated(since - 1, 0, 0)) == "DisksChanged"
    assert metadata.do(RecordUnderReplicated(since, 5, 1)) == Done(since + 1)
    assert metadata.do(RecordUnderReplicated(since + 1, 5, 1)) == Done(since + 1)
    assert space(metadata).under_replicated == UnderReplicated(since, 5, 1)
    metadata.do(RecordUnderReplicated(since + 1, 0, 0))
    assert space(metadata).under_replicated is None


def test_the_count_of_a_replaced_steward_is_refused() -> None:
    metadata = with_bucket(disks=3)
    since = replace(metadata, 1, 4)
    assert metadata.code(RecordUnderReplicated(since, 0, 0, epoch=7)) == "StaleSteward"


# ---- changes without a replacement


def test_weight_zone_and_state_of_a_disk_are_changed_on_their_own() -> None:
    metadata = with_bucket(disks=1)
    metadata.do(ChangeDisk(disk_id(1), weight=7))
    metadata.do(ChangeDisk(disk_id(1), zone="rack-2", state="draining"))
    assert space(metadata).disks == (Disk(disk_id(1), "node1", "rack-2", 7, "draining"),)
    assert metadata.code(ChangeDisk(disk_id(1), weight=-1)) == "InvalidDisk"
    assert metadata.code(ChangeDisk(disk_id(2), weight=1)) == "NoSuchDisk"


def test_a_removed_disk_does_not_count_until_it_is_restored() -> None:
    metadata = with_bucket(disks=3)
    metadata.do(put_chunks("k", ["c"], acks(1, 2, 3)))
    revision = metadata.machine.revision()
    assert metadata.do(RemoveDisk(disk_id(1), (disk_id(2), disk_id(3)))) == Done(revision + 1)
    assert holders(metadata, "c") == {2, 3}
    assert space(metadata).under_replicated == UnderReplicated(revision + 1)
    assert metadata.code(ChangeDisk(disk_id(1), weight=1)) == "NoSuchDisk"
    assert metadata.code(RemoveDisk(disk_id(2), (disk_id(1),))) == "DisksChanged"
    metadata.do(RemoveDisk(disk_id(1), restore=True))
    assert holders(metadata, "c") == {1, 2, 3}
    assert space(metadata).disks[0].state == "draining"
    metadata.do(RemoveDisk(disk_id(1)))
    metadata.do(RemoveDisk(disk_id(1), restore=True, active=True))
    assert space(metadata).disks[0].state == "active"


def test_a_disk_is_stored_as_at_level_1_while_it_uses_nothing_newer() -> None:
    metadata = with_bucket(disks=1)
    disk = Disk(disk_id(1), "node1", "zone1", 100)
    before = metadata.rows.get(disk_key(disk.disk_id))
    assert before == encode((disk.disk_id, "node1", "zone1", 100, "active"))
    metadata.do(RecordDiskDown(disk.disk_id, 1234))
    assert space(metadata).disks == (msgspec.structs.replace(disk, down_since_ms=1234),)
    metadata.do(RegisterDisk(msgspec.structs.replace(disk, weight=100)))
    assert space(metadata).disks[0].down_since_ms == 1234
    metadata.do(RecordDiskDown(disk.disk_id, None))
    assert metadata.rows.get(disk_key(disk.disk_id)) == before


def test_the_progress_of_the_repair_is_stored() -> None:
    metadata = with_bucket(disks=1)
    progress = RepairProgress(b"disks", "restoring", 1, 2, cursor=b"c", draining={disk_id(1): 5})
    metadata.do(ReportRepair(progress))
    assert space(metadata).repair == progress


def test_a_surplus_holder_is_dropped_only_while_the_others_keep_the_chunk() -> None:
    metadata = with_bucket(disks=4)
    metadata.do(put_chunks("k", ["c"], acks(1, 2, 3, 4)))

    def drop(disk: int, *kept: int) -> set[int]:
        replica = SurplusReplica(chunk_id("c"), disk_id(disk), tuple(map(disk_id, kept)))
        metadata.do(DropSurplusReplicas(COPIES, (replica,)))
        return holders(metadata, "c")

    assert drop(1) == drop(1, 1, 2) == drop(1, 2, 5) == {1, 2, 3, 4}
    assert drop(1, 2, 3, 4) == {2, 3, 4}
    assert drop(2, 1, 3, 4) == {2, 3, 4}
    replace(metadata, 3, 5)
    assert drop(2, 3, 4) == {2, 4}


def test_a_replaced_disk_keeps_the_seat_of_the_first_one() -> None:
    metadata = with_bucket(disks=1)

    def seats() -> dict[int, bytes]:
        return {disk.disk_id[0]: disk.seat for disk in space(metadata).disks if disk.state != "removed"}

    assert seats() == {1: b""}
    replace(metadata, 1, 4)
    replace(metadata, 4, 5)
    assert seats() == {5: disk_id(1)}
    metadata.do(RegisterDisk(Disk(disk_id(5), "moved", "z", 1)))
    assert seats() == {5: disk_id(1)}
    replace(metadata, 5, 1)
    assert seats() == {1: b""}


def test_disks_that_the_reader_knows_are_left_out() -> None:
    metadata = with_bucket(disks=2)
    for change in (ChangeDisk(disk_id(1), weight=7), RecordDiskDown(disk_id(2), 5), RemoveDisk(disk_id(1))):
        known = metadata.ask(GetSpace(known_disks=0))
        assert known.space == space(metadata)
        assert metadata.ask(GetSpace(known.disks_version)).space == msgspec.structs.replace(known.space, disks=())
        assert isinstance(metadata.do(change), Done)
        assert metadata.ask(GetSpace(known.disks_version)).space == space(metadata) != known.space


def test_a_zone_is_renamed_at_once_and_never_merged():
    metadata = with_bucket(disks=3)
    revision = metadata.do(ChangeDisk(disk_id(2), zone="zone1")).revision
    assert metadata.do(RenameZone("zone1", "zone3")).code == "ZoneExists"
    assert metadata.do(RenameZone("zone1", "x" * 1000)).code == "InvalidDisk"
    assert metadata.do(RenameZone("zone1", "new")) == metadata.do(RenameZone("zone1", "new")) == Done(revision + 1)
    assert [disk.zone for disk in space(metadata).disks] == ["new", "new", "zone3"]
