"""From level 3 on, no command leaves a chunk in one zone of three."""

import pytest

from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.chunks import DropSurplusReplicas, SurplusReplica
from metaraft.protocol.commands.disks import ChangeDisk, RemoveDisk
from metaraft.protocol.commands.objects import CopyObject
from metaraft.protocol.commands.uploads import CreateUpload, PutPart
from metaraft.protocol.model import Replicated
from metaraft.protocol.results import Failed, ObjectDone
from metaraft.state import references
from tests.metaraft.metadata import COPIES, Metadata, acks, chunk_id, disk_id, put_chunks, with_bucket
from tests.metaraft.state.chunk_rows import holders

LEVELS = pytest.mark.parametrize(("level", "checked"), [(2, False), (3, True)])


def cluster(level=3):
    """Disks 1 to 3 in one zone, and disks 4 and 5 in a zone each."""
    metadata = with_bucket(Metadata(level), disks=5)
    for number in (2, 3):
        metadata.do(ChangeDisk(disk_id(number), zone="zone1"))
    return metadata


def code(result):
    return result.code if isinstance(result, Failed) else None


@LEVELS
def test_an_object_or_a_part_needs_acknowledgements_from_two_zones(level, checked):
    metadata = cluster(level)
    put = put_chunks("k", ["x"], acks(1, 2, 3))
    upload_id = metadata.do(CreateUpload("b", "k", b"u" * 8, "")).upload.upload_id
    part = PutPart("b", 1, "k", upload_id, 1, "", put.body.parts[0], put.chunks)
    assert isinstance(metadata.do(put_chunks("other", ["x"], acks(1, 4))), ObjectDone)  # earlier holders do not count
    assert {code(metadata.do(command)) for command in (put, part)} == {"PutAgain" if checked else None}


def test_the_zones_are_those_at_the_commit():
    metadata, put = cluster(), put_chunks("k", ["x"], acks(1, 2))
    metadata.restart()
    assert metadata.code(put) == "PutAgain"
    metadata.do(RemoveDisk(disk_id(5)))
    assert isinstance(metadata.do(put), ObjectDone)


@LEVELS
def test_a_copy_shares_only_chunks_that_survive_a_zone(level, checked):
    metadata = cluster(level)
    metadata.do(CreateBucket("single", "owner", Replicated(1)))
    metadata.do(put_chunks("k", ["x"], acks(1, 4)))
    assert isinstance(metadata.do(CopyObject("b", "k", "b", "safe")), ObjectDone)
    metadata.do(ChangeDisk(disk_id(3), zone="zone3"))
    metadata.do(ChangeDisk(disk_id(4), zone="zone1"))
    assert code(metadata.do(CopyObject("b", "k", "b", "unsafe"))) == ("NotDurable" if checked else None)
    assert isinstance(metadata.do(CopyObject("b", "k", "single", "k")), ObjectDone)


@LEVELS
def test_the_last_replica_outside_a_zone_is_not_surplus(level, checked):
    metadata = cluster(level)
    metadata.do(put_chunks("k", ["x"], acks(1, 2, 3, 4, 5)))

    def drop(disk, *kept):
        metadata.do(
            DropSurplusReplicas(COPIES, (SurplusReplica(chunk_id("x"), disk_id(disk), tuple(map(disk_id, kept))),))
        )
        return holders(metadata, "x")

    assert drop(5, 1, 2, 4) == {1, 2, 3, 4}
    assert drop(4, 1, 2, 3) == ({1, 2, 3, 4} if checked else {1, 2, 3})


@pytest.mark.parametrize(("level", "refusal"), [(3, None), (4, "NotDurable")])
def test_a_copy_checks_its_last_reference_too(level, refusal, monkeypatch):
    monkeypatch.setattr(references, "SHARED_REFERENCES_CHECKED_MAX", 1)
    metadata = cluster(level)
    metadata.do(put_chunks("k", ["x", "y"], acks(1, 4)))
    metadata.do(put_chunks("other", ["x"], acks(1, 5)))
    metadata.do(ChangeDisk(disk_id(3), zone="zone3"))
    metadata.do(ChangeDisk(disk_id(4), zone="zone1"))
    assert code(metadata.do(CopyObject("b", "k", "b", "copy"))) == refusal
