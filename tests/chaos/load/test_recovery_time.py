"""Silences, gaps and latencies, computed from acknowledged writes."""

import pytest
import trio

from chaos.load.recovery_time import WriteTimeline


def progress_of(*writes: tuple[float, float]) -> WriteTimeline:
    progress = WriteTimeline()
    for begin, end in writes:
        progress.record_write(begin, end)
    return progress


async def test_a_write_that_began_before_the_fault_does_not_end_the_silence(autojump_clock: trio.abc.Clock) -> None:
    progress = WriteTimeline()
    began = trio.current_time()

    async def write() -> None:
        progress.record_write(began - 0.1, trio.current_time())
        await trio.sleep(3)
        progress.record_write(began + 2.5, trio.current_time())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(write)
        await progress.wait_for_write_begun_after(began)
        assert trio.current_time() - began == pytest.approx(3)


def test_a_recovery_that_does_not_last_is_a_gap() -> None:
    progress = progress_of((0, 1), (1, 1.1), (1.2, 1.3), (6, 7), (7, 7.5))
    assert progress.longest_gap_between_writes_s(1.05, 7.6) == pytest.approx(5.7)
    assert progress.longest_gap_between_writes_s(7.1, 9) == pytest.approx(1.5)
    assert progress.longest_gap_between_writes_s(1.4, 5) == pytest.approx(3.6)


def test_latency_includes_writes_that_began_in_the_interval_and_ended_after_it() -> None:
    progress = progress_of((0, 0.5), (1, 1.1), (1.1, 1.2), (1.9, 9.9))
    assert progress.latency_quantile(1, 2, 0.99) == pytest.approx(8)
    assert progress.latency_quantile(1, 2, 0.5) == pytest.approx(0.1)
    assert progress.latency_quantile(2, 3, 0.5) is None


def test_the_served_share_counts_slots_with_an_acknowledgement() -> None:
    progress = progress_of((0, 0.1), (0, 0.2), (0, 0.3), (0.8, 0.9))
    assert progress.share_of_time_with_writes(0, 1) == pytest.approx(0.75)
    assert progress.share_of_time_with_writes(1, 2) == 0
