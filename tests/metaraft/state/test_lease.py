"""The lease of the steward: one holder at a time, and no effect of commands of earlier ones."""

import pytest

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.commands.chunks import DropHolder, MarkGarbage, ReleaseChunkReferences
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.commands.steward import AcquireLease
from metaraft.protocol.commands.uploads import AbortUpload, CreateUpload
from metaraft.protocol.model import STEWARD_LEASE_MS
from metaraft.protocol.results import GarbageMarked, LeaseGranted, ReferencesReleased, UploadDone
from metaraft.state.lease import HOLDER_BYTES_MAX
from tests.metaraft.metadata import COPIES, Metadata, acks, chunk_id, disk_id, put_chunks, with_bucket


def with_steward() -> Metadata:
    """A bucket and two disks; steward `a` holds epoch 1."""
    metadata = with_bucket(disks=2)
    assert metadata.do(AcquireLease("a", 0)) == LeaseGranted(1)
    return metadata


def test_a_free_lease_is_granted_and_its_holder_renews_it() -> None:
    metadata = with_steward()
    for _ in range(5):
        metadata.now_ms += STEWARD_LEASE_MS - 1
        assert metadata.do(AcquireLease("a", 1)) == LeaseGranted(1)


def test_the_holder_keeps_the_lease_until_it_expires() -> None:
    metadata = with_steward()
    metadata.now_ms += STEWARD_LEASE_MS - 1
    assert metadata.code(AcquireLease("b", 0)) == "StewardshipHeld"
    assert metadata.code(AcquireLease("a", 0)) == "StewardshipHeld", "another process of the same name"
    metadata.do(AcquireLease("a", 1))
    metadata.now_ms += 1
    assert metadata.code(AcquireLease("b", 0)) == "StewardshipHeld"
    metadata.now_ms += STEWARD_LEASE_MS - 1
    assert metadata.do(AcquireLease("b", 0)) == LeaseGranted(2)


def test_an_expired_lease_can_be_renewed_until_another_process_has_it() -> None:
    metadata = with_steward()
    metadata.now_ms += 10 * STEWARD_LEASE_MS
    assert metadata.do(AcquireLease("a", 1)) == LeaseGranted(1)
    metadata.now_ms += STEWARD_LEASE_MS
    assert metadata.do(AcquireLease("b", 0)) == LeaseGranted(2)
    assert metadata.code(AcquireLease("a", 1)) == "StewardshipHeld"


@pytest.mark.parametrize(("holder", "epoch"), [("b", 1), ("a", 2), ("a", -1), ("", 1), ("a" * 256, 0)])
def test_only_the_holder_can_renew_and_only_in_its_epoch(holder: str, epoch: int) -> None:
    metadata = with_steward()
    expected = "StewardshipHeld" if 0 < len(holder) <= HOLDER_BYTES_MAX else "BadCommand"
    assert metadata.code(AcquireLease(holder, epoch)) == expected


def test_a_free_lease_cannot_be_renewed() -> None:
    assert Metadata().code(AcquireLease("a", 1)) == "StewardshipHeld"


def test_the_lease_survives_a_restart_of_the_members() -> None:
    metadata = with_steward()
    metadata.restart()
    assert metadata.code(AcquireLease("b", 0)) == "StewardshipHeld"
    assert metadata.do(AcquireLease("a", 1)) == LeaseGranted(1)


def commands(upload_id: bytes, epoch: int) -> list[Command]:
    """One of each command that a steward sends."""
    return [
        ReleaseChunkReferences(1000, epoch),
        MarkGarbage(1, 1000, epoch=epoch),
        DropHolder(COPIES, chunk_id("x"), disk_id(1), epoch=epoch),
        AbortUpload("b", "up", upload_id, epoch=epoch),
    ]


def with_work() -> tuple[Metadata, bytes]:
    """Metadata in which each command of a steward has an effect, and the id of an upload."""
    metadata = with_steward()
    metadata.do(put_chunks("k", ["x"], acks(1, 2)))
    metadata.do(put_chunks("l", ["y"], acks(1, 2)))
    metadata.do(DeleteObject("b", "l"))
    begun = metadata.do(CreateUpload("b", "up", b"n" * 8, "text/plain"))
    assert isinstance(begun, UploadDone)
    return metadata, begun.upload.upload_id


@pytest.mark.parametrize("stale", [1, 3, -1, 2**63])
@pytest.mark.parametrize("number", range(4))
def test_commands_of_another_epoch_have_no_effect(number: int, stale: int) -> None:
    metadata, upload_id = with_work()
    metadata.now_ms += STEWARD_LEASE_MS
    assert metadata.do(AcquireLease("b", 0)) == LeaseGranted(2)
    assert metadata.code(commands(upload_id, stale)[number]) == "StaleSteward"


def test_the_epoch_is_checked_before_anything_else() -> None:
    metadata, upload_id = with_work()
    assert metadata.code(MarkGarbage(10**9, 1, epoch=7)) == "StaleSteward"
    assert metadata.code(AbortUpload("none", "up", upload_id, epoch=7)) == "StaleSteward"
    assert metadata.code(DropHolder(COPIES, b"short", disk_id(1), epoch=7)) == "StaleSteward"


@pytest.mark.parametrize("epoch", [0, 1])
def test_commands_of_the_present_epoch_and_without_one_are_applied(epoch: int) -> None:
    metadata, upload_id = with_work()
    kinds = [type(metadata.do(command)) for command in commands(upload_id, epoch)]
    assert kinds == [ReferencesReleased, GarbageMarked, Done, Done]
