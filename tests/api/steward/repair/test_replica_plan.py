"""Where the replicas of a chunk belong, which ones are missing, and which are surplus."""

from collections import Counter
from random import Random

import msgspec
import pytest

from api.steward.repair.replica_plan import DiskSet, ReplicaPlan, plan_replicas
from cluster.placement import rank_disks
from metaraft.protocol.model import Disk, Replicated
from metaraft.protocol.queries.chunks import ListedChunk

HOUR_MS = 3_600_000


def disk(name: str, zone: str = "", **changes: object) -> Disk:
    return msgspec.structs.replace(Disk(name.encode(), name, zone or name, 100), **changes)


def disks_of(*disks: Disk) -> DiskSet:
    return DiskSet.of(disks, HOUR_MS, 900)


FIVE = [disk(name) for name in "abcde"]


def chunk(number: int, *holders: str, copies: int = 3) -> ListedChunk:
    return ListedChunk(Replicated(copies), number.to_bytes(32, "big"), 1000, tuple(name.encode() for name in holders))


def home(one: ListedChunk, disks: DiskSet) -> list[str]:
    """The names of the disks to which a chunk belongs."""
    return [found.node for found in rank_disks(one.chunk_id, disks.placeable)][: one.scheme.disks]


def plan(one: ListedChunk, there: str, disks: DiskSet, able: str = "abcde") -> ReplicaPlan:
    return plan_replicas(one, {name.encode() for name in there}, disks, {name.encode() for name in able})


def names(ids: tuple[bytes, ...]) -> str:
    return "".join(disk_id.decode() for disk_id in ids)


def test_a_chunk_where_it_belongs_needs_nothing() -> None:
    disks = disks_of(*FIVE)
    for number in range(50):
        here = "".join(home(chunk(number), disks))
        found = plan(chunk(number, *here), here, disks)
        assert (found.lacking, found.missing, found.surplus) == (0, 0, ())


def test_a_missing_replica_is_made_on_its_own_disk_again() -> None:
    disks = disks_of(*FIVE)
    found = plan(chunk(1, "a", "b", "c"), "ab", disks)
    assert (found.lacking, found.missing, found.surplus) == (1, 1, ())
    assert names(found.targets)[0] == "c"
    assert sorted(names(found.targets)) == ["c", "d", "e"]


def test_a_zone_without_a_replica_is_preferred() -> None:
    disks = disks_of(disk("a", "1"), disk("b", "1"), disk("c", "2"), disk("d", "2"), disk("e", "3"))
    for number in range(30):
        assert names(plan(chunk(number, "a", "c"), "ac", disks).targets)[0] == "e"


def test_a_disk_that_cannot_take_a_replica_gets_none() -> None:
    disks = disks_of(*FIVE)
    found = plan(chunk(1, "a", "b", "c"), "ab", disks, able="abd")
    assert names(found.targets) == "d"
    assert plan(chunk(1, "a", "b", "c"), "ab", disks, able="ab") == ReplicaPlan(lacking=1)


def test_a_replica_moves_to_where_it_belongs_before_another_one_is_dropped() -> None:
    disks = disks_of(*FIVE)
    one = chunk(3)
    first, second, third = home(one, disks)
    other = next(name for name in "abcde" if name not in (first, second, third))
    found = plan(one, first + second + other, disks)
    assert (found.lacking, found.missing, names(found.targets), found.surplus) == (0, 1, third, ())
    found = plan(one, first + second + third + other, disks)
    assert (found.missing, names(found.surplus)) == (0, other)
    assert sorted(names(found.kept)) == sorted((first, second, third))


@pytest.mark.parametrize("since_ms", [0, HOUR_MS - 900_001])
def test_replicas_of_an_absent_disk_are_made_elsewhere_and_count_again_when_it_returns(since_ms: int) -> None:
    one = chunk(5)
    everywhere = disks_of(*FIVE)
    first, second, third = home(one, everywhere)
    gone = disks_of(*(msgspec.structs.replace(d, down_since_ms=since_ms) if d.node == third else d for d in FIVE))
    found = plan(one, first + second + third, gone)
    assert (found.lacking, found.missing) == (1, 1)
    new = names(found.targets)[0]
    assert new not in (first, second, third)
    found = plan(one, first + second + third + new, gone)
    assert (found.lacking, found.missing, found.surplus) == (0, 0, ())
    assert names(plan(one, first + second + third + new, everywhere).surplus) == new


def test_a_disk_that_is_down_for_a_short_time_keeps_its_replicas() -> None:
    disks = disks_of(*(msgspec.structs.replace(d, down_since_ms=HOUR_MS - 899_000) for d in FIVE))
    assert disks.absent == frozenset()
    assert len(disks.placeable) == 5


def test_all_replicas_leave_a_draining_disk() -> None:
    draining = disks_of(disk("a", state="draining"), *FIVE[1:])
    for number in range(30):
        found = plan(chunk(number, "a", "b", "c"), "abc", draining)
        assert found.lacking == 0
        assert found.missing >= 1
        assert b"a" not in found.targets
        here = "a" + "".join(home(chunk(number), draining))
        assert names(plan(chunk(number, *here), here, draining).surplus) == "a"


def test_with_fewer_disks_than_copies_nothing_is_dropped() -> None:
    disks = disks_of(disk("a"), disk("b", state="draining"))
    found = plan(chunk(1, "a", "b"), "ab", disks)
    assert (found.lacking, found.missing, found.targets, found.surplus) == (1, 0, (), ())


def test_surplus_replicas_go_when_a_bucket_keeps_fewer_copies() -> None:
    disks = disks_of(*FIVE)
    one = chunk(9, copies=1)
    here = "".join(home(chunk(9), disks))
    found = plan(one, here, disks)
    assert names(found.kept) == here[0]
    assert sorted(names(found.surplus)) == sorted(here[1:])


def test_a_new_disk_gets_no_more_than_its_share() -> None:
    before, after = disks_of(*FIVE[:4]), disks_of(*FIVE)
    moved: Counter[str] = Counter()
    for number in range(3000):
        here = "".join(home(chunk(number), before))
        moved.update(names(plan(chunk(number, *here), here, after).targets))
    assert list(moved) == ["e"]
    assert 0.9 < moved["e"] / (3000 * 3 / 5) < 1.1


def test_the_identity_changes_with_what_decides_the_places() -> None:
    shuffled = Random(1).sample(FIVE, 5)
    known = disks_of(*FIVE).identity
    assert disks_of(*shuffled).identity == known
    assert disks_of(*FIVE, disk("x", state="removed")).identity == known
    assert disks_of(msgspec.structs.replace(FIVE[0], down_since_ms=HOUR_MS - 1), *FIVE[1:]).identity == known
    for changes in ({"weight": 1}, {"zone": "z"}, {"state": "draining"}, {"down_since_ms": 1}, {"state": "removed"}):
        assert disks_of(msgspec.structs.replace(FIVE[0], **changes), *FIVE[1:]).identity != known


HOSTS = [disk("a", "1"), disk("b", "1"), disk("c", "2"), disk("d", "2"), disk("e", "3")]


def test_a_replica_does_not_leave_its_zone_because_another_disk_there_is_full() -> None:
    for number in range(30):
        found = plan(chunk(number, *"abd", copies=2), "abd", disks_of(*HOSTS), able="ab")
        assert (found.missing, len(found.kept)) == (0, 2)
        assert b"d" in found.kept


@pytest.mark.parametrize("leaving", [{"state": "draining"}, {"weight": 0}])
def test_the_last_replica_outside_a_zone_stays_until_another_zone_has_one(leaving: dict[str, object]) -> None:
    disks = disks_of(*HOSTS[:2], disk("c", "2", **leaving), HOSTS[4])
    found = plan(chunk(1, *"abc", copies=2), "abc", disks, able="ab")
    assert (found.lacking, found.missing, found.surplus) == (0, 0, ())
    assert names(plan(chunk(1, *"abc", copies=2), "abc", disks).targets) == "e"
    assert b"c" in plan(chunk(1, *"abce", copies=2), "abce", disks).surplus


def test_the_second_replica_is_restored_in_another_zone_than_the_first() -> None:
    for number in range(30):
        assert names(plan(chunk(number, *"ab", copies=2), "a", disks_of(*HOSTS)).targets)[0] in "cde"
