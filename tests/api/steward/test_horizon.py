"""The horizon trails the newest revision by one of two times, and keeps no more samples than it needs."""

from hypothesis import given
from hypothesis import strategies as st

from api.steward.horizon import Horizon, round_period_s
from cluster.limits import Timings

HOUR_MS = 3_600_000


def test_the_horizon_is_the_newest_revision_that_is_old_enough() -> None:
    horizon = Horizon(1000)
    for at_ms, revision in ((5000, 10), (5500, 20), (6000, 30)):
        horizon.add_revision_sample(at_ms, revision)
    assert [horizon.horizon_revision_at(now) for now in (5999, 6000, 6499, 6500, 6999, 7000, 10**9)] == [
        0,
        10,
        10,
        20,
        20,
        30,
        30,
    ]


def test_nothing_is_known_before_the_first_sample() -> None:
    assert Horizon(0).horizon_revision_at(10**12) == 0


def test_a_time_estimate_that_runs_back_makes_no_revision_look_older() -> None:
    horizon = Horizon(1000)
    horizon.add_revision_sample(5000, 10)
    horizon.add_revision_sample(4000, 20)
    assert [horizon.horizon_revision_at(now) for now in (5000, 5999, 6000)] == [0, 0, 20]


@given(
    behind_ms=st.integers(0, 50),
    steps=st.lists(st.tuples(st.integers(0, 20), st.integers(0, 5)), max_size=60),
)
def test_dropped_samples_never_change_the_horizon(behind_ms: int, steps: list[tuple[int, int]]) -> None:
    horizon = Horizon(behind_ms)
    samples: list[tuple[int, int]] = []
    now = revision = 1
    for later_ms, more in steps:
        now, revision = now + later_ms, revision + more
        samples.append((now, revision))
        horizon.add_revision_sample(now, revision)
        old = [number for at_ms, number in samples if at_ms <= now - behind_ms]
        assert horizon.horizon_revision_at(now) == (old[-1] if old else 0)


def test_samples_are_bounded() -> None:
    horizon = Horizon(HOUR_MS)
    for minute in range(10_000):
        horizon.add_revision_sample(minute * 60_000, minute)
    assert len(horizon._samples) <= 62


# ---- nearly full disks


def test_the_horizon_trails_by_less_once_a_disk_was_nearly_full_for_that_time() -> None:
    horizon = Horizon(HOUR_MS, 180_000)
    seen = []
    for minute in range(70):
        horizon.add_revision_sample(minute * 60_000, 100 + minute, nearly_full=minute >= 61)
        seen.append(horizon.horizon_revision_at(minute * 60_000))
    assert seen[:60] == [0] * 60
    assert seen[60:] == [100, 101, 102, 103, 161, 162, 163, 164, 165, 166]


def test_the_longer_time_applies_again_when_there_is_space() -> None:
    horizon = Horizon(1000, 100)
    for at_ms, nearly_full in ((0, True), (100, True), (200, True), (300, False), (400, True)):
        horizon.add_revision_sample(at_ms, at_ms + 1, nearly_full=nearly_full)
        assert horizon.nearly_full == nearly_full
        assert horizon.horizon_revision_at(at_ms) == {100: 1, 200: 101}.get(at_ms, 0)


@given(steps=st.lists(st.tuples(st.integers(0, 20), st.integers(0, 5), st.booleans()), max_size=60))
def test_no_revision_from_before_a_disk_was_nearly_full_expires_early(steps: list[tuple[int, int, bool]]) -> None:
    """A writer that renews its chunks within the shorter time after each report of a nearly full disk is safe."""
    horizon = Horizon(50, 10)
    now = revision = 1
    samples: list[tuple[int, int]] = []
    full_since = None
    for later_ms, more, nearly_full in steps:
        now, revision = now + later_ms, revision + more
        samples.append((now, revision))
        full_since = (now if full_since is None else full_since) if nearly_full else None
        horizon.add_revision_sample(now, revision, nearly_full=nearly_full)
        old = [
            number
            for at_ms, number in samples
            if at_ms <= now - 50 or (full_since is not None and full_since <= now - 10 and at_ms <= now - 10)
        ]
        assert horizon.horizon_revision_at(now) == max(old, default=0)


def test_rounds_are_frequent_enough_for_the_time_in_force() -> None:
    assert (round_period_s(Timings(), nearly_full=False), round_period_s(Timings(), nearly_full=True)) == (60, 15)
    assert round_period_s(Timings(horizon_s=120), nearly_full=True) == 2
    assert round_period_s(Timings(horizon_s=1), nearly_full=True) == 1
