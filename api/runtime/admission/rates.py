"""Enforces the limits of requests and bytes a second, of users and of buckets.

Each limit is a token bucket that saves up to `BURST_S` of its rate, and may be in debt. Every API process has the whole
limit, and subtracts what the other processes report as spent. So the limit holds for their sum, however the requests
are spread. A process exchanges reports only while it has limited traffic.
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
"""A new transfer is refused if others already wait this long for their bytes (clients wait for a minute)."""

REPORT_S = 0.25

_KEPT_S = 10.0
"""How long a process follows a limit after its own last use."""

_REACHED_MAX = 20

type Limited = tuple[str, str]
"""`user` or `bucket`, and its name."""

type ExchangeReports = Callable[[bytes], Awaitable[Iterable[bytes]]]
"""Sends the report of this process unless it is empty, and returns the new reports of the others."""

_decode = msgspec.msgpack.Decoder(list[tuple[str, str, int, int]]).decode


@dataclass(slots=True)
class _Meter:
    """A token bucket is kept as the time at which it is empty. That time is in the future while it is in debt."""

    rates: Rates
    used_at: float = -math.inf
    refused_at: float = -math.inf
    requests_at: float = -math.inf
    bytes_at: float = -math.inf
    unreported_requests: int = 0
    unreported_bytes: int = 0

    def spend(self, requests: int, size: int, now: float) -> None:
        if self.rates.requests_per_s:
            self.requests_at = max(self.requests_at, now - BURST_S) + requests / self.rates.requests_per_s
        if self.rates.bytes_per_s:
            self.bytes_at = max(self.bytes_at, now - BURST_S) + size / self.rates.bytes_per_s


class RateLimiter:
    """The limits in use by one process. `refused` counts requests by kind, name and limit, and `delayed_s` has the
    seconds that transfers have waited, by kind and name. `reached` has some of the limits that have just refused."""

    def __init__(self) -> None:
        self._meters: dict[Limited, _Meter] = {}
        self._in_use = trio.Event()
        self.refused = Counter[tuple[str, str, str]]()
        self.reached: list[Limited] = []
        self.delayed_s: dict[Limited, float] = {}

    def count_request(self, limited: Limited, rates: Rates) -> None:
        """Count a request under the limits in force. Raises Unavailable (SlowDown)."""
        now = trio.current_time()
        meter = self._meter(limited, rates, now)
        if meter.rates != rates:
            meter = self._meters[limited] = _Meter(rates, now)
        if (rate := rates.requests_per_s) and (early_s := meter.requests_at + 1 / rate - now) > 1e-6:  # not by rounding
            raise self._refusal(limited, "requests", rate, early_s)
        meter.spend(1, 0, now)
        meter.unreported_requests += 1

    def check_backlog(self, limited: Limited) -> None:
        """Raises Unavailable (SlowDown) if a new transfer would wait for too long."""
        meter = self._meters.get(limited)
        if meter is not None and (early_s := meter.bytes_at - trio.current_time() - BACKLOG_S_MAX) > 0:
            raise self._refusal(limited, "bytes", meter.rates.bytes_per_s, early_s)

    def count_bytes(self, limited: Limited, rates: Rates, size: int) -> float:
        """Count bytes of a body, and return the seconds that they must wait."""
        now = trio.current_time()
        meter = self._meter(limited, rates, now)
        meter.spend(0, size, now)
        meter.unreported_bytes += size
        if wait_s := max(0.0, meter.bytes_at - now):
            self.delayed_s[limited] = self.delayed_s.get(limited, 0.0) + wait_s
        return wait_s

    async def run(self, exchange: ExchangeReports) -> None:
        """Exchange reports with the other processes until cancelled."""
        while True:
            await self._in_use.wait()
            await trio.sleep(REPORT_S)
            with suppress(TrilithError, *UNDECODABLE):  # meanwhile this process limits only its own requests
                for report in await exchange(self._report()):
                    for kind, name, requests, size in _decode(report):
                        if (meter := self._meters.get((kind, name))) is not None:
                            meter.spend(requests, size, trio.current_time())
            oldest = trio.current_time() - _KEPT_S
            self._meters = {key: one for key, one in self._meters.items() if max(one.used_at, one.bytes_at) > oldest}
            self.reached[:] = [key for key, one in self._meters.items() if one.refused_at > oldest][:_REACHED_MAX]
            if not self._meters:
                self._in_use = trio.Event()

    def _report(self) -> bytes:
        spent = []
        for limited, meter in self._meters.items():
            if meter.unreported_requests or meter.unreported_bytes:
                spent.append((*limited, meter.unreported_requests, meter.unreported_bytes))
                meter.unreported_requests = meter.unreported_bytes = 0
        return msgspec.msgpack.encode(spent) if spent else b""

    def _meter(self, limited: Limited, rates: Rates, now: float) -> _Meter:
        if (meter := self._meters.get(limited)) is None:
            meter = self._meters[limited] = _Meter(rates)
            self._in_use.set()
        meter.used_at = now
        return meter

    def _refusal(self, limited: Limited, unit: str, rate: int, early_s: float) -> Unavailable:
        kind, name = limited
        self._meters[limited].refused_at = trio.current_time()
        self.refused[kind, name, f"{unit}_per_s"] += 1
        message = f"the {kind} {name!r} has reached its limit of {unit} a second, which is {rate}; try again"
        return Unavailable("SlowDown", message, limit={f"{unit}_per_s": rate}, retry_after_s=math.ceil(early_s))
