"""The records of standbys, their hold on garbage, and the fence."""

import pytest
from msgspec.structs import replace

from cluster.feature_level import LEVEL
from metaraft.backup.restore import reset_rows_for_restore
from metaraft.protocol.commands.buckets import SetScheme
from metaraft.protocol.commands.chunks import AddHolders, ConvertChunks, MarkGarbage, ReleaseChunkReferences
from metaraft.protocol.commands.disks import RemoveDisk
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.commands.standbys import (
    AddStandby,
    EnrollStandby,
    FenceCluster,
    LiftFence,
    RemoveStandby,
    ReportStandby,
)
from metaraft.protocol.commands.steward import RaiseLevel
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.protocol.results import Failed
from metaraft.protocol.standbys import HOLD_MS, STANDBYS_MAX, StandbyReport
from tests.metaraft.metadata import acks, disk_id, put_chunks, with_bucket


@pytest.fixture
def meta():
    meta = with_bucket(disks=3)
    meta.do(AddStandby("s", b"token"))
    meta.do(EnrollStandby("s", b"token", b"own", b"public"))
    meta.do(ReportStandby("s", StandbyReport(revision=meta.machine.revision(), level=LEVEL)))
    return meta


def test_a_token_enrolls_once_and_names_are_checked(meta):
    assert {meta.code(EnrollStandby("s", one, b"x", b"y")) for one in (b"token", b"own")} == {"InvalidStandbyToken"}
    assert [meta.code(AddStandby(name, b"")) for name in ("s", "a:b")] == ["StandbyExists", "InvalidArgument"]
    for number in range(1, STANDBYS_MAX):
        meta.do(AddStandby(str(number), b""))
    assert meta.code(AddStandby("more", b"")) == "TooManyStandbys"


@pytest.mark.parametrize("cause", ["report", "removal", "silence", "full disk"])
def test_garbage_is_kept_until_the_hold_ends(meta, cause):
    for command in (put_chunks("k", [1], acks(1, 2, 3)), DeleteObject("b", "k"), ReleaseChunkReferences(100)):
        meta.do(command)
    for _ in range(2):
        assert not meta.do(MarkGarbage(meta.machine.revision(), 100)).chunks
    if cause == "report":
        meta.do(ReportStandby("s", StandbyReport(revision=meta.machine.revision())))
    elif cause == "removal":
        meta.do(RemoveStandby("s"))
    meta.now_ms += HOLD_MS * (cause == "silence")
    assert len(meta.do(MarkGarbage(meta.machine.revision(), 100, ignores_standbys=cause == "full disk")).chunks) == 1


def test_a_fenced_cluster_refuses_clients_and_a_second_promotion_until_it_is_unfenced(meta):
    meta.do(FenceCluster("s"))
    assert meta.code(DeleteObject("b", "k")) == meta.code(AddStandby("other", b"")) == "NotPrimary"
    assert meta.code(FenceCluster("other")) == meta.code(RemoveStandby("s")) == "StandbyPromoted"
    meta.do(RemoveStandby("s", unfences=True))
    assert not isinstance(meta.do(DeleteObject("b", "k")), Failed)


@pytest.mark.parametrize(
    ("commands", "is_fenced", "is_handing_over"),
    [
        ([FenceCluster("s", 1), FenceCluster("s", 1)], True, True),
        ([FenceCluster("s", 1), LiftFence("s", 1), LiftFence("s", 1)], False, False),
        ([LiftFence("s", 1), FenceCluster("s", 1)], False, False),
        ([FenceCluster("s", 2), FenceCluster("s", 1), LiftFence("s", 1)], True, True),
        ([FenceCluster("s", 1), LiftFence("s", 2), FenceCluster("s", 2)], False, False),
        ([FenceCluster("s", 1), FenceCluster("s"), FenceCluster("s", 2), LiftFence("s", 2)], True, False),
        ([FenceCluster("other"), LiftFence("s", 1)], True, False),
    ],
)
def test_late_and_repeated_calls_of_a_handover_change_no_fence(meta, commands, is_fenced, is_handing_over):
    for command in commands:
        meta.do(command)
    space = meta.ask(GetSpace()).space
    assert (bool(space.fenced_by), space.is_handing_over) == (is_fenced, is_handing_over)


def test_a_restored_cluster_has_no_standby_and_no_fence(meta):
    meta.do(FenceCluster("s"))
    reset_rows_for_restore(meta.rows)
    space = meta.ask(GetSpace()).space
    assert (space.standbys, space.fenced_by) == (0, "")


def test_the_level_is_not_raised_above_that_of_a_standby(meta):
    assert meta.code(RaiseLevel(LEVEL + 1)) == "StandbyTooOld"


def test_a_file_that_a_scan_has_added_only_to_the_row_of_the_previous_scheme_is_not_deleted():
    meta = with_bucket(disks=4)
    meta.do(put := put_chunks("k", [1], acks(1, 2, 3)))
    for number in (1, 2, 3):
        meta.do(RemoveDisk(disk_id(number)))
    meta.do(SetScheme("b", Replicated(1)))
    assert meta.do(ConvertChunks(100)).references == 1
    before = meta.machine.revision()
    assert meta.do(AddHolders(Replicated(3), (replace(put.chunks[0], acks=acks(4)),))).revision > before
    assert [meta.do(MarkGarbage(meta.machine.revision(), 100)).chunks for _ in range(2)] == [(), ()]
