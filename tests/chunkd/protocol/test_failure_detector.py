"""States of a daemon by the times of its responses."""

from chunkd.protocol.failure_detector import (
    DOWN_S,
    PROBATION_MAX_S,
    PROBATION_MIN_S,
    PROBATION_RESET_S,
    SUSPECT_S,
    FailureDetector,
)


def test_a_silent_daemon_becomes_suspect_and_then_down() -> None:
    detector = FailureDetector(100.0)
    detector.record_response(101.0)
    times = (0.0, SUSPECT_S - 0.1, SUSPECT_S, DOWN_S - 0.1, DOWN_S, 10_000.0)
    assert [detector.state(101.0 + s) for s in times] == ["up", "up", "suspect", "suspect", "down", "down"]


def test_a_short_silence_needs_no_probation() -> None:
    detector = FailureDetector(0.0)
    detector.record_response(DOWN_S - 0.1)
    assert detector.state(DOWN_S) == "up"


def respond(detector: FailureDetector, since: float, seconds: float) -> float:
    """Respond each second for some time; the time of the last response."""
    for second in range(int(seconds) + 1):
        detector.record_response(since + second)
    return since + int(seconds)


def test_the_probation_doubles_for_a_daemon_that_flaps_and_is_forgotten_later() -> None:
    detector = FailureDetector(0.0)
    now, probations = 0.0, []
    for _ in range(10):
        now += DOWN_S
        detector.record_response(now)
        since = now
        while detector.state(now) == "returned":
            now += 1.0
            detector.record_response(now)
        probations.append(now - since)
    assert probations[:4] == [PROBATION_MIN_S, 2 * PROBATION_MIN_S, 4 * PROBATION_MIN_S, 8 * PROBATION_MIN_S]
    assert max(probations) == probations[-1] == PROBATION_MAX_S
    now = respond(detector, now, PROBATION_RESET_S) + DOWN_S
    detector.record_response(now)
    detector.record_response(now + 2.5)
    assert detector.state(now + PROBATION_MIN_S - 0.1) == "returned"
    detector.record_response(now + PROBATION_MIN_S)
    assert detector.state(now + PROBATION_MIN_S) == "up"
