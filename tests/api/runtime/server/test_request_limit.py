"""The limit of requests in progress follows the time that the metadata takes to respond."""

import trio

from api.runtime.server.request_limit import REQUESTS_MIN, AdaptiveRequestLimit
from cluster.errors import Unavailable
from cluster.limits import Limits, Timings


def limit(**limits: int) -> AdaptiveRequestLimit:
    return AdaptiveRequestLimit(Limits(**limits), Timings(metadata_deadline_s=5))


def test_slow_reads_lower_the_limit_below_the_requests_in_progress() -> None:
    found = limit()
    found.adjust_to_metadata_latency(read_s=0.9, in_flight=500)
    assert found.requests_max == 512
    found.adjust_to_metadata_latency(read_s=1.1, in_flight=400)
    assert found.requests_max == 300
    for _ in range(20):
        found.adjust_to_metadata_latency(read_s=3, in_flight=found.requests_max)
    assert found.requests_max == REQUESTS_MIN


def test_the_limit_rises_to_the_configured_one_within_seconds() -> None:
    found = limit()
    found.adjust_to_metadata_latency(read_s=4, in_flight=0)
    rounds = 0
    while found.requests_max < 512:
        found.adjust_to_metadata_latency(read_s=0.01, in_flight=10)
        rounds += 1
    assert rounds < 25
    found.adjust_to_metadata_latency(read_s=0.01, in_flight=10)
    assert found.requests_max == 512


def test_a_configured_limit_below_the_lowest_one_holds() -> None:
    found = limit(requests_in_flight_max=5)
    found.adjust_to_metadata_latency(read_s=4, in_flight=5)
    assert found.requests_max == 5


async def test_only_reads_that_succeed_count(autojump_clock: trio.testing.MockClock) -> None:
    found = limit()
    outcomes = iter([None, Unavailable("NoQuorum", "no leader"), None])

    async def read() -> None:
        await trio.sleep(3)
        error = next(outcomes)
        if error is not None:
            raise error

    async with trio.open_nursery() as nursery:
        nursery.start_soon(found.run, read, lambda: 200)
        limits = []
        for _ in range(3):
            await trio.sleep(3.6)
            limits.append(found.requests_max)
        nursery.cancel_scope.cancel()
    assert limits == [150, 150, 112]
