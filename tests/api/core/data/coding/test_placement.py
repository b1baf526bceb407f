"""The disks for the fragments of a stripe, and the schemes that a layout carries."""

from collections import Counter
from random import Random

import pytest

from api.core.data.coding.placement import (
    choose_automatic_erasure_coding,
    plan_fragment_puts,
    preferred_disks_for_stripe,
    supported_erasure_codings,
    unsupported_coding_reason,
)
from cluster.placement import Placement
from metaraft.protocol.model import Disk, ErasureCoded
from metaraft.protocol.zones import Zones


def layout(zones):
    return [Disk(bytes([number]), f"n{number}", zone, 100) for number, zone in enumerate(zones)]


@pytest.mark.slow
def test_every_carried_scheme_is_durable_at_home_and_can_be_written_without_any_zone():
    draw = Random(1)
    for _ in range(40):
        disks = layout(draw.choices("abcde"[: draw.randint(1, 5)], k=draw.randint(3, 16)))
        zones = Zones.from_disks(disks)
        for scheme in supported_erasure_codings(disks):
            at_home = preferred_disks_for_stripe(draw.randbytes(32), scheme, Placement(disks))
            assert plan_fragment_puts(zones, scheme, [[disk_id] for disk_id in at_home], []) == []
            down = zones.failure_domain(draw.choice(at_home))
            up = [disk.disk_id for disk in disks if zones.failure_domain(disk.disk_id) != down]
            holders = [[disk_id] if disk_id in up else [] for disk_id in at_home]
            for index, disk_id in plan_fragment_puts(zones, scheme, holders, up):
                assert disk_id in up
                holders[index].append(disk_id)
            assert all(holders)
            for lost in {*map(zones.failure_domain, up)}:
                assert sum(any(zones.failure_domain(one) != lost for one in some) for some in holders) >= scheme.k


@pytest.mark.parametrize(
    ("up", "files_by_disk"),
    [([0, 1, 2, 3], [2, 2, 2, 2]), ([0, 1, 2, 3, 4], [1, 1, 1, 1, 2]), ([0, 2], [4, 4]), ([0, 1], None), ([], None)],
)
def test_fragments_are_doubled_only_as_far_as_needed(up, files_by_disk):
    holders = [[bytes([number])] * (number in up) for number in range(6)]
    added = plan_fragment_puts(
        Zones.from_disks(layout("aabbcc")), ErasureCoded(4, 2), holders, [bytes([number]) for number in up]
    )
    counts = added and Counter(up) + Counter(disk_id[0] for _, disk_id in added)
    assert (counts and [counts[number] for number in up]) == files_by_disk


def test_a_seventh_disk_takes_at_most_one_fragment_of_a_stripe():
    before, after, draw = layout("aabbcc"), layout("aabbcca"), Random(1)
    ids = [draw.randbytes(32) for _ in range(300)]
    moved = Counter(
        len(
            {*preferred_disks_for_stripe(one, ErasureCoded(4, 2), Placement(after))}
            - {*preferred_disks_for_stripe(one, ErasureCoded(4, 2), Placement(before))}
        )
        for one in ids
    )
    assert moved.keys() == {0, 1}


@pytest.mark.parametrize(
    ("zones", "scheme"),
    [
        ("ab", None),
        ("abc", ErasureCoded(2, 1)),
        ("abcd", ErasureCoded(2, 2)),
        ("aabbcc", ErasureCoded(4, 2)),
        ("aaaaaa", ErasureCoded(4, 2)),
        ("aaaabc", ErasureCoded(2, 2)),
        ("aaabbbccc", ErasureCoded(6, 3)),
        ("aaaabbbbcccc", ErasureCoded(8, 4)),
        ("aaabbbcccddd", ErasureCoded(8, 3)),
    ],
)
def test_auto_chooses_by_the_layout(zones, scheme):
    assert choose_automatic_erasure_coding(layout(zones)) == scheme


@pytest.mark.parametrize(
    ("zones", "scheme", "reason"),
    [
        ("aabbcc", ErasureCoded(4, 2), None),
        (
            "aabbcc",
            ErasureCoded(5, 1),
            "5+1 needs 6 disks, at most 1 of them in a zone; 6 disks in 3 zones can support 2+1, 2+2 to 4+2, 3+3",
        ),
        ("aaa", ErasureCoded(4, 2), "4+2 needs 6 disks; 3 disks in 1 zone can support 2+1"),
        ("ab", None, "2+1 needs 3 disks; 2 disks in 2 zones can support no erasure coding"),
    ],
)
def test_a_refusal_names_the_schemes_that_fit(zones, scheme, reason):
    assert unsupported_coding_reason(scheme, layout(zones)) == reason
