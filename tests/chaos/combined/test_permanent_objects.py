"""When the disks count as having equal shares of the permanent objects."""

import pytest

from chaos.combined.permanent_objects import COPIES, OBJECTS, is_evenly_distributed

MEAN = OBJECTS * COPIES // 4


@pytest.mark.parametrize(
    ("shares", "equal"),
    [
        ((MEAN, MEAN, MEAN, MEAN), True),
        ((MEAN + 50, MEAN - 50, MEAN, MEAN), True),
        ((MEAN + MEAN // 9, MEAN - MEAN // 9, MEAN, MEAN), False),
        ((MEAN, MEAN, MEAN, MEAN - 1), False),
        ((MEAN, MEAN, MEAN, MEAN, 0), False),
    ],
)
def test_all_replicas_and_equal_shares_are_needed(shares: tuple[int, ...], equal: bool) -> None:
    assert is_evenly_distributed({str(number): share for number, share in enumerate(shares)}) is equal
