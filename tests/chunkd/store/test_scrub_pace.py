"""The pace of the scrub on a full disk of 20 TB."""

import pytest

from chunkd.store.scrub_pace import ScrubPace

REPLICAS = 24_000_000
DAY_S = 86_400
STEP_S = 600


def scrub(rates_per_s):
    """Scrub for a day at each of these highest rates. Returns the pace, and the number of verified replicas."""
    pace, verified = ScrubPace(14 * DAY_S, 0), 0
    for now in range(0, len(rates_per_s) * DAY_S, STEP_S):
        pace.advance(now + STEP_S, REPLICAS)
        count = min(int(pace.seconds_behind_schedule * REPLICAS / (14 * DAY_S)) + 1, rates_per_s[now // DAY_S] * STEP_S)
        pace.record_verified_replicas(count)
        verified += count
    return pace, verified


def test_a_scrub_catches_up_after_busy_days_and_keeps_its_period():
    pace, verified = scrub([0, 0, 5, *[40] * 11])
    assert verified == pytest.approx(REPLICAS, abs=2)
    assert pace.seconds_behind_schedule <= 0
    assert pace.measured_rate_per_s is None


def test_a_scrub_that_is_too_slow_reports_its_delay_and_its_rate():
    pace, _ = scrub([40, *[10] * 4])
    assert (pace.seconds_behind_schedule, pace.measured_rate_per_s) == pytest.approx((2 * DAY_S, 10), rel=0.01)
