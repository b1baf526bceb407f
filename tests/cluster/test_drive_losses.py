"""What the loss of drives can take, if drives are unknown or overlap."""

import pytest

from cluster.drive_losses import worst_losses


@pytest.mark.parametrize(
    ("names", "losses"),
    [
        ([], []),
        (["a/sda", "a/sdb", "a/sda"], [2, 1]),
        (["a/sda", "b/sda"], [1, 1]),
        (["a/1?", "a/2?"], [2]),
        (["a/1?", "b/1?"], [1, 1]),
        (["a/sda", "a/sdb", "a/sdc", "a/1?"], [2, 1, 1]),
        (["a/md0 on sda+sdb", "a/md1 on sda+sdb"], [2]),
        (["a/md0 on sda+sdb", "a/md1 on sdc+sdd"], [1, 1]),
        (["a/dm-0 on sda+sdb", "a/sdb", "a/sdc"], [2, 1]),
    ],
)
def test_each_additional_drive_adds_at_most_these_losses(names, losses):
    assert worst_losses(names) == losses
