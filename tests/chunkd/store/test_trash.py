"""When the trash expires under wrong clocks."""

import pytest

from chunkd.store import trash


@pytest.mark.parametrize("is_synchronized", [False, True])
def test_trash_of_the_future_expires_only_by_a_synchronized_clock(monkeypatch, is_synchronized):
    monkeypatch.setattr(trash, "is_synchronized_time", lambda _now: is_synchronized)
    expired = [trash.is_expired(500_000 + hours, 86_400, 500_000 * trash.HOUR_S) for hours in (-25, -24, 8, 9000)]
    assert expired == [True, False, False, is_synchronized]
