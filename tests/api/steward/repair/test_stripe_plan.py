"""Which fragments are made and dropped, whatever the disks have."""

from collections import Counter
from hashlib import sha256

import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.core.data.coding.placement import preferred_disks_for_stripe
from api.steward.repair.replica_plan import DiskSet
from api.steward.repair.stripe_plan import plan_stripe_repair
from cluster.placement import Placement
from metaraft.protocol.classes import writable_disks
from metaraft.protocol.model import Disk, ErasureCoded
from metaraft.protocol.queries.chunks import ListedChunk
from metaraft.protocol.redundancy import chunk_redundancy

SCHEME = ErasureCoded(4, 2)
SIX = "a1 a2 b1 b2 c1 c2"


def disks_of(names, absent="", draining=""):
    """A disk's zone is its first letter."""
    return [
        Disk(
            name.encode(),
            name,
            name[0],
            100,
            "draining" if name in draining else "active",
            "",
            0 if name in absent else None,
        )
        for name in names.split()
    ]


def layout_of(text):
    """A word for each fragment, with `+` between its disks."""
    return [{name.encode() for name in word.split("+") if name != "-"} for word in text.split()]


def plan(layout, disks, number=0, holders=None, full="", nearly_full=""):
    fragments = tuple(ListedChunk(SCHEME, bytes([at]), 1, (*some,)) for at, some in enumerate(holders or layout))
    stripe = ListedChunk(SCHEME, sha256(number.to_bytes(4)).digest(), 1, (), fragments)
    used = DiskSet.of(disks, 1000, 1)
    able = {disk.disk_id for disk in disks if disk.node not in full} - used.absent
    return plan_stripe_repair(stripe, layout, used, able, {name.encode() for name in nearly_full.split()})


def settle(layout, disks, number=0, **options):
    """Carry out plans until nothing changes. Returns the layout, and the disks that got a fragment."""
    layout, made, zones = [set(some) for some in layout], [], DiskSet.of(disks, 0, 1).zones
    for _ in range(4):
        found = plan(layout, disks, number, **options)
        if not found.missing and not found.surplus:
            return layout, made
        assert not (found.missing and found.surplus)
        for some, step in zip(layout, found.files, strict=True):
            some |= {*step.targets}
            some -= {*step.surplus}
            made += step.targets
        if found.surplus:
            assert zones.is_stripe_durable(SCHEME, layout)
            assert chunk_redundancy(SCHEME, layout).state == "whole"
    raise AssertionError(f"the plans do not end: {layout}")


def test_fragments_stay_on_their_disks_in_any_order():
    assert not any(plan(layout_of("c2 a1 b2 a2 c1 b1"), disks_of(SIX), number).needs_work for number in range(20))


def test_a_disk_gets_the_fragment_again_that_it_lost():
    found = plan(layout_of("a1 - b1 b2 - c2"), disks_of(SIX), holders=layout_of("a1 c1 b1 b2 a2 c2"))
    assert [(one.lacking, one.targets) for one in found.files if one.missing] == [(1, (b"c1",)), (1, (b"a2",))]


def test_fragments_written_without_a_zone_move_there_and_are_then_dropped():
    layout, made = settle(layout_of("a1 a2 b1 b2 a1+b1 a2+b2"), disks_of(SIX))
    assert sorted(made) == [b"c1", b"c2"]
    assert sorted(disk for some in layout for disk in some) == SIX.encode().split()


@pytest.mark.parametrize(("absent", "files"), [("c1", 6), ("c1 c2", 8)])
def test_a_stripe_becomes_durable_again_without_absent_disks(absent, files):
    disks = disks_of(SIX, absent=absent)
    layout, _ = settle(layout_of(SIX), disks)
    present = [some - {*absent.encode().split()} for some in layout]
    assert DiskSet.of(disks, 0, 1).zones.is_stripe_durable(SCHEME, present)
    assert sum(map(len, present)) == files
    layout, made = settle(layout, disks_of(SIX))
    assert (made, sum(map(len, layout))) == ([], 6)


def test_nearly_full_disks_get_no_doubled_fragments():
    assert not plan(layout_of(SIX), disks_of(SIX, absent="c1 c2"), nearly_full="b1 b2").missing


def test_nothing_is_planned_for_a_lost_stripe():
    found = plan(layout_of("a1 a2 b1 - - -"), disks_of(SIX))
    assert (found.lacking, found.missing, found.surplus) == (3, 0, 0)


@pytest.mark.parametrize("others", ["", "a3"])
def test_a_draining_disk_keeps_the_fragment_that_no_other_disk_of_its_zone_can_take(others):
    layout, _ = settle(layout_of(SIX), disks_of(f"{SIX} {others}", draining="c1"))
    assert any(b"c1" in some for some in layout)


def test_a_disk_that_is_full_keeps_its_fragment():
    assert not plan(layout_of(SIX), disks_of(SIX), full=SIX).needs_work


@pytest.mark.parametrize(("new", "share"), [("a3", 1 / 9), ("d1", 1 / 6)])
@pytest.mark.exhaustive
def test_a_seventh_disk_receives_its_share_and_nothing_else_moves(new, share):
    made, stripes = Counter(), 300
    for number in range(stripes):
        made.update(settle(layout_of(SIX), disks_of(f"{SIX} {new}"), number)[1])
    assert made.keys() == {new.encode()}
    assert made.total() / (6 * stripes) == pytest.approx(share, rel=0.1)


EIGHT = f"{SIX} a3 d1"


@given(
    st.lists(st.sets(st.sampled_from(EIGHT.encode().split()), max_size=3), min_size=6, max_size=6),
    st.integers(0, 100),
    st.sampled_from(["", "a1", "d1"]),
)
def test_every_readable_stripe_ends_with_one_fragment_on_each_disk_of_its_home(layout, number, draining):
    if chunk_redundancy(SCHEME, layout).state != "lost":
        disks = disks_of(EIGHT, draining=draining)
        after, _ = settle(layout, disks, number)
        home = preferred_disks_for_stripe(
            sha256(number.to_bytes(4)).digest(), SCHEME, Placement(writable_disks(disks, 0))
        )
        assert sorted(disk for some in after for disk in some) == sorted(home)
