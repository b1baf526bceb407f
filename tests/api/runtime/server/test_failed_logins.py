"""Clients that guess keys get their answers later, all others at once."""

import trio

from api.runtime.server.failed_logins import ADDRESSES_MAX, HALF_LIFE_S, UNDELAYED_FAILURES, WAITING_MAX, FailedLogins

DELAY_S_MAX = 2.0


def test_only_many_failures_of_one_address_wait() -> None:
    logins = FailedLogins(DELAY_S_MAX)
    assert [logins.record_failure("10.0.0.1", 0) for _ in range(UNDELAYED_FAILURES)] == [0.0] * UNDELAYED_FAILURES
    assert 0 < logins.record_failure("10.0.0.1", 0) < logins.record_failure("10.0.0.1", 0) < DELAY_S_MAX
    assert logins.record_failure("10.0.0.2", 0) == 0
    for _ in range(100):
        assert logins.record_failure("10.0.0.1", 0) <= DELAY_S_MAX
    assert logins.record_failure("10.0.0.1", 10 * HALF_LIFE_S) == 0


def test_addresses_of_one_ipv6_network_count_together() -> None:
    logins = FailedLogins(DELAY_S_MAX)
    for number in range(UNDELAYED_FAILURES):
        logins.record_failure(f"2001:db8::{number + 1:x}", 0)
    assert logins.record_failure("2001:db8::ffff%eth0", 0) > 0
    assert logins.record_failure("2001:db8:0:1::1", 0) == 0


def test_the_number_of_remembered_addresses_is_limited() -> None:
    logins = FailedLogins(DELAY_S_MAX)
    for _ in range(UNDELAYED_FAILURES):
        logins.record_failure("first", 0)
    for number in range(ADDRESSES_MAX):
        logins.record_failure(f"client {number}", 0)
    assert logins.record_failure("first", 0) == 0


async def test_few_responses_wait_at_a_time(autojump_clock: trio.testing.MockClock) -> None:
    logins = FailedLogins(DELAY_S_MAX)
    began, ended = trio.current_time(), list[float]()

    async def send() -> None:
        await logins.delay_response("10.0.0.1")
        ended.append(trio.current_time() - began)

    async with trio.open_nursery() as nursery:
        for _ in range(WAITING_MAX + UNDELAYED_FAILURES + 50):
            nursery.start_soon(send)
    assert sum(seconds > 0 for seconds in ended) == WAITING_MAX - UNDELAYED_FAILURES
