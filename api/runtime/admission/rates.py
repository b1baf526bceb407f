"""Enforces the rate limits of users and buckets, in requests per second and bytes per second.

Each limit is a token bucket that holds up to `BURST_S` seconds of its rate, and whose balance may be negative. Every
API process starts with the entire limit, and subtracts the usage that the other processes report. So the limit applies
to the sum of all processes, however the requests are distributed. A process exchanges reports only while it has
rate-limited traffic. A process that gets no reports allows the entire limit for its own requests.

A request keeps the limits that it had at its start, so adding or removing a limit does not affect running transfers.
"""

import math
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass

import msgspec
import trio

from cluster.errors import UNDECODABLE, TrilithError, Unavailable
from metaraft.protocol.iam.rates import Rates

BURST_S = 1.0

BACKLOG_S_MAX = 10.0
"""The longest delay that transfers may accumulate under a bandwidth limit. A new transfer is refused if other transfers
are already delayed for this long. Clients time out after about a minute."""

REPORT_S = 0.25

_TRACKING_S = 10.0
"""How long a process keeps tracking a rate limit after it last served a request under that limit."""

_REACHED_MAX = 20

type LimitSubject = tuple[str, str]
"""The subject of a rate limit: its kind (`user` or `bucket`) and its name."""

type ExchangeReports = Callable[[bytes], Awaitable[Iterable[bytes]]]
"""A function that sends this process's usage report, unless it is empty, and returns the new reports of the other
processes."""

_decode = msgspec.msgpack.Decoder(list[tuple[str, str, int, int]]).decode


@dataclass(slots=True)
class _TokenBuckets:
    """The token buckets of one user or bucket, for requests and for bytes.

    Each token bucket is stored as the time at which its balance is zero. That time is in the future while the balance
    is negative.
    """

    rates: Rates
    used_at: float = -math.inf
    refused_at: float = -math.inf
    requests_at: float = -math.inf
    bytes_at: float = -math.inf
    unreported_requests: int = 0
    unreported_bytes: int = 0

    def consume_tokens(self, requests: int, size: int, now: float) -> None:
        if self.rates.requests_per_s:
            self.requests_at = max(self.requests_at, now - BURST_S) + requests / self.rates.requests_per_s
        if self.rates.bytes_per_s:
            self.bytes_at = max(self.bytes_at, now - BURST_S) + size / self.rates.bytes_per_s


class RateLimiter:
    """Applies the rate limits of users and buckets within one process.

    `refused` counts the refused requests by kind, name and limit. `delayed_s` sums the seconds that transfers were
    delayed, by kind and name. `reached` lists some of the users and buckets whose requests were refused recently.
    """

    def __init__(self) -> None:
        self._meters: dict[LimitSubject, _TokenBuckets] = {}
        self._in_use = trio.Event()
        self.refused = Counter[tuple[str, str, str]]()
        self.reached: list[LimitSubject] = []
        self.delayed_s: dict[LimitSubject, float] = {}

    def count_request(self, subject: LimitSubject, rates: Rates) -> None:
        """Count a request against the current rate limit of a user or bucket.

        Raises Unavailable (SlowDown) if the limit is exceeded.
        """
        now = trio.current_time()
        meter = self._token_buckets_for(subject, rates, now)
        if meter.rates != rates:
            meter = self._meters[subject] = _TokenBuckets(rates, now)
        # The tolerance keeps rounding errors from counting as an exceeded limit.
        if (rate := rates.requests_per_s) and (early_s := meter.requests_at + 1 / rate - now) > 1e-6:
            raise self._record_rate_limit_refusal(subject, "requests", rate, early_s)
        meter.consume_tokens(1, 0, now)
        meter.unreported_requests += 1

    def check_bandwidth_backlog(self, subject: LimitSubject) -> None:
        """Check that a new transfer would not be delayed for too long by the bandwidth limit.

        Raises Unavailable (SlowDown) otherwise.
        """
        meter = self._meters.get(subject)
        if meter is not None and (early_s := meter.bytes_at - trio.current_time() - BACKLOG_S_MAX) > 0:
            raise self._record_rate_limit_refusal(subject, "bytes", meter.rates.bytes_per_s, early_s)

    def count_bytes(self, subject: LimitSubject, rates: Rates, size: int) -> float:
        """Count `size` bytes of a body against the bandwidth limit, and return how many seconds to delay them."""
        now = trio.current_time()
        meter = self._token_buckets_for(subject, rates, now)
        meter.consume_tokens(0, size, now)
        meter.unreported_bytes += size
        if wait_s := max(0.0, meter.bytes_at - now):
            self.delayed_s[subject] = self.delayed_s.get(subject, 0.0) + wait_s
        return wait_s

    async def run(self, exchange: ExchangeReports) -> None:
        """Exchange usage reports with the other API processes until cancelled."""
        while True:
            await self._in_use.wait()
            await trio.sleep(REPORT_S)
            # While usage reports cannot be exchanged with other API processes, this process counts only its own
            # requests.
            with suppress(TrilithError, *UNDECODABLE):
                for report in await exchange(self._encode_usage_report()):
                    for kind, name, requests, size in _decode(report):
                        if (meter := self._meters.get((kind, name))) is not None:
                            meter.consume_tokens(requests, size, trio.current_time())
            oldest = trio.current_time() - _TRACKING_S
            self._meters = {key: one for key, one in self._meters.items() if max(one.used_at, one.bytes_at) > oldest}
            self.reached[:] = [key for key, one in self._meters.items() if one.refused_at > oldest][:_REACHED_MAX]
            if not self._meters:
                self._in_use = trio.Event()

    def _encode_usage_report(self) -> bytes:
        spent = []
        for subject, meter in self._meters.items():
            if meter.unreported_requests or meter.unreported_bytes:
                spent.append((*subject, meter.unreported_requests, meter.unreported_bytes))
                meter.unreported_requests = meter.unreported_bytes = 0
        return msgspec.msgpack.encode(spent) if spent else b""

    def _token_buckets_for(self, subject: LimitSubject, rates: Rates, now: float) -> _TokenBuckets:
        if (meter := self._meters.get(subject)) is None:
            meter = self._meters[subject] = _TokenBuckets(rates)
            self._in_use.set()
        meter.used_at = now
        return meter

    def _record_rate_limit_refusal(self, subject: LimitSubject, unit: str, rate: int, early_s: float) -> Unavailable:
        kind, name = subject
        self._meters[subject].refused_at = trio.current_time()
        self.refused[kind, name, f"{unit}_per_s"] += 1
        message = f"the {kind} {name!r} has reached its rate limit of {rate} {unit} per second; try again"
        return Unavailable("SlowDown", message, limit={f"{unit}_per_s": rate}, retry_after_s=math.ceil(early_s))
