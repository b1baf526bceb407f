"""The check of timestamps allows the correction of a clock that was far ahead, and no other step back."""

from datetime import UTC, datetime, timedelta

import pytest

from chaos.faults.clocks import find_timestamp_order_violations
from trilith._protocol.schema import ObjectEntry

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
    first, second = (
        ObjectEntry(key=key, size=0, etag="", created=str(BEGAN + timedelta(seconds=seconds)), revision=revision)
        for key, seconds, revision in (("z", first_s, 1), ("a", second_s, 2))
    )
    assert len(find_timestamp_order_violations([second, first], BEGAN)) == violations
