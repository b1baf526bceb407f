"""The weights of new disks."""

import pytest

from cluster.local.weights import file_system_size_bytes, placement_weight_for_size


@pytest.mark.parametrize(
    ("size", "others", "weight"),
    [
        (20, [], 100),
        (20, [(100, 4)], 500),
        (20, [(4, 4), (8, 8)], 20),  # weights in terabytes
        (4, [(100, 4), (100, 4), (3, 4)], 100),  # an operator spares one disk
        (4, [(0, 4), (0, 4), (7, 0), (50, 4)], 50),
        (1, [(100, 4000)], 1),
        (0, [(7, 4)], 100),
    ],
)
def test_a_weight_follows_the_size_on_the_scale_of_the_other_disks(size, others, weight):
    assert placement_weight_for_size(size, others) == weight


def test_a_folder_that_is_not_made_yet_has_the_size_of_its_drive(tmp_path):
    assert file_system_size_bytes(tmp_path / "a" / "b") == file_system_size_bytes(tmp_path) > 0
