"""The check of timestamps allows the correction of a clock that was far ahead, and no other step back."""

from datetime import UTC, datetime, timedelta

import pytest

from chaos.faults.clocks import Dated, wrong_order

BEGAN = datetime(2026, 1, 1, tzinfo=UTC)


@pytest.mark.parametrize(
    ("first_s", "second_s", "violations"),
    [
        pytest.param(1, 2, 0, id="forwards"),
        pytest.param(2, 2, 0, id="equal"),
        pytest.param(901, 2, 0, id="a clock that was ahead is corrected"),
        pytest.param(2, 1.999, 1, id="a small step back"),
        pytest.param(3601, 3600, 1, id="a small step back of a clock that is ahead"),
        pytest.param(1, -898, 1, id="the date of a clock that is behind"),
    ],
)
def test_a_later_write_has_no_earlier_timestamp(first_s, second_s, violations):
    first = Dated("z", BEGAN + timedelta(seconds=first_s), revision=1)
    second = Dated("a", BEGAN + timedelta(seconds=second_s), revision=2)
    assert len(wrong_order([second, first], BEGAN)) == violations
