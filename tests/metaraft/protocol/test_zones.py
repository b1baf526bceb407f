"""The rule of durability, by a table and against the loss of each zone in turn."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from metaraft.protocol.model import Replicated
from metaraft.protocol.zones import Zones
from tests.metaraft.protocol.named_disks import disk, ids, zones

THREE = "a1 a2 a3 b1 b2 c1"
TWO = "a1 a2 b1"


@pytest.mark.parametrize(
    ("cluster", "copies", "holders", "durable"),
    [
        (THREE, 3, "a1 b1", True),
        (THREE, 3, "a1 a2 c1", True),
        (THREE, 3, "a1 a2", False),
        (THREE, 3, "a1 a2 a3", False),
        (THREE, 3, "a1 a1", False),
        (THREE, 3, "a1 a2 unknown", False),
        (THREE, 2, "a1 a2", False),
        (THREE, 2, "a1 b1", True),
        (THREE, 5, "a1 b1", False),
        (THREE, 5, "a1 a2 a3", False),
        (THREE, 5, "a1 a2 b1", True),
        (THREE, 1, "a1", True),
        (THREE, 1, "", False),
        (TWO, 3, "a1 a2", True),
        (TWO, 3, "a1", False),
    ],
)
def test_a_chunk_is_durable_on_a_quorum_that_survives_a_zone(cluster, copies, holders, durable):
    assert zones(cluster).is_durable(Replicated(copies), ids(holders)) is durable


@pytest.mark.parametrize(
    ("third", "counts"),
    [({"state": "draining"}, True), ({"weight": 0}, True), ({"down_since_ms": 1}, True), ({"state": "removed"}, False)],
)
def test_only_the_removal_of_its_disks_takes_a_zone_out_of_the_count(third, counts):
    cluster = Zones.from_disks([*map(disk, TWO.split()), disk("c1", **third)])
    assert cluster.is_durable(Replicated(3), ids("a1 a2")) is not counts


@given(st.sets(st.sampled_from(THREE.split())))
def test_holders_survive_if_the_loss_of_each_zone_leaves_one(holders):
    expected = all(any(name[0] != lost for name in holders) for lost in "abc")
    assert zones(THREE).survives_zone_loss(name.encode() for name in holders) is expected


@pytest.mark.parametrize(
    ("cluster", "copies", "holders", "crowded"),
    [
        (THREE, 3, "a1 b1 c1", False),
        (THREE, 3, "a1 a2 b1", True),
        (THREE, 3, "a1 b1", False),
        (THREE, 3, "a1 a2 b1 c1", False),
        (THREE, 2, "a1 a2 b1", False),
        (THREE, 5, "a1 a2 b1 b2 c1", False),
        (TWO, 3, "a1 a2 b1", False),
        (TWO, 2, "a1 a2", True),
        (THREE, 3, "a1 a2", True),
        (THREE, 5, "a1 a2 b1", False),  # the last replicas of a new chunk are on their way
        (TWO, 3, "a1 a2", False),
    ],
)
def test_replicas_are_crowded_only_if_they_could_be_in_more_zones(cluster, copies, holders, crowded):
    assert zones(cluster).has_avoidable_zone_sharing(Replicated(copies), ids(holders)) is crowded
