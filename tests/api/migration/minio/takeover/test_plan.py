"""How a takeover stores its copies."""

import pytest

from api.migration.minio.takeover.plan import Redundancy, choose_redundancy


@pytest.mark.parametrize(
    ("coding", "disks", "copies", "storage"),
    [
        ((1, 0), 1, None, Redundancy(1)),
        ((1, 1), 2, None, Redundancy(2)),
        ((2, 2), 3, None, Redundancy(2, (2, 1))),
        ((2, 2), 4, 3, Redundancy(3)),
        ((12, 4), 32, None, Redundancy(5, (12, 4))),
    ],
)
def test_the_copies_are_coded_as_far_as_the_disks_allow(coding, disks, copies, storage):
    assert choose_redundancy(coding, disks, copies) == storage
