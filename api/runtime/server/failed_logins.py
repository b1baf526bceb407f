"""Slows down clients that guess keys.

After some failed authentications, the response to each additional failure from the same address is delayed. Requests
that succeed are never delayed, so other clients behind the same proxy are not affected.
"""

from collections import OrderedDict
from math import exp2

import trio

from api.runtime.http.networks import client_network

FAILED_LOGIN_CODES = frozenset(
    {"InvalidAccessKeyId", "InvalidClientTokenId", "InvalidCredentials", "SignatureDoesNotMatch"}
)
"""The error codes that indicate a wrong access key or signature."""

UNDELAYED_FAILURES = 10
"""The number of failed logins from an address that are not delayed, because applications with an outdated key retry
their requests."""

HALF_LIFE_S = 60.0
"""Half-life of an address's count of failures."""

ADDRESSES_MAX = 10_000
"""The maximum number of tracked addresses. The address whose last failure is oldest is evicted first."""

WAITING_MAX = 100
"""The maximum number of responses that are delayed concurrently, because each delay holds a connection. Additional
responses are sent immediately."""


class FailedLogins:
    """Counts the failed logins of each client address, and delays the responses to repeated failures."""

    def __init__(self, delay_s_max: float) -> None:
        self._delay_s_max = delay_s_max
        # The number of failed logins and the time of the last failure, keyed by client address.
        self._counts: OrderedDict[str, tuple[float, float]] = OrderedDict()
        self._waiting = 0

    async def delay_response(self, client: str) -> None:
        """Count a failed login (`FAILED_LOGIN_CODES`), and wait until its response may be sent."""
        if self._waiting < WAITING_MAX:
            self._waiting += 1
            try:
                await trio.sleep(self.record_failure(client, trio.current_time()))
            finally:
                self._waiting -= 1

    def record_failure(self, client: str, now: float) -> float:
        """Count a failed login, and return how many seconds to delay the response."""
        address = client_network(client)
        count, at = self._counts.pop(address, (0.0, now))
        count = count * exp2((at - now) / HALF_LIFE_S) + 1
        self._counts[address] = count, now
        if len(self._counts) > ADDRESSES_MAX:
            self._counts.popitem(last=False)
        return min(self._delay_s_max, 0.1 * (count - UNDELAYED_FAILURES)) if count > UNDELAYED_FAILURES else 0.0
