"""A daemon is slow if its puts keep taking far longer than those of the same chunks elsewhere."""

import pytest

from chunkd.protocol.slow_detector import AVOID_SLOW_DAEMON_S, SlowDaemonDetector

SLOW, FAST, CANCELLED = (1.0, 0.01, True), (0.01, 0.01, True), (0.01, 0.01, False)


@pytest.mark.parametrize(
    ("puts", "is_slow"),
    [
        pytest.param([SLOW] * 3, True, id="three slow puts"),
        pytest.param([SLOW] * 2, False, id="two"),
        pytest.param([SLOW, SLOW, FAST, SLOW], False, id="not in a row"),
        pytest.param([SLOW, SLOW, CANCELLED, SLOW], True, id="an early cancel shows nothing"),
        pytest.param([(1.0, 0.01, False)] * 3, True, id="a late cancel counts"),
        pytest.param([(3.0, 1.0, True)] * 9, False, id="all are busy"),
        pytest.param([(0.2, 0.001, True)] * 9, False, id="below the floor"),
    ],
)
def test_puts_one_after_another(puts: list[tuple[float, float, bool]], is_slow: bool) -> None:
    detector, now = SlowDaemonDetector(), 0.0
    for took_s, fastest_s, complete in puts:
        now += 5
        detector.record_put(now, took_s, fastest_s, complete=complete)
    assert detector.is_slow(now) == is_slow


def test_one_stall_counts_once() -> None:
    detector = SlowDaemonDetector()
    for _ in range(20):
        detector.record_put(10.0, 2.0, 0.01, complete=True)
    assert not detector.is_slow(10.0)


def test_a_slow_daemon_is_tried_again_and_one_slow_put_is_enough_then() -> None:
    detector = SlowDaemonDetector()
    for now in (2.0, 4.0, 6.0):
        detector.record_put(now, 1.0, 0.01, complete=True)
    assert not detector.is_slow(6.0 + AVOID_SLOW_DAEMON_S)
    detector.record_put(100.0, 1.0, 0.01, complete=True)
    assert detector.is_slow(100.0)
