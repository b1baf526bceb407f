"""Collects the data for the console's charts: requests, bytes and response times of this API process, and disk usage.

Every `SAMPLE_INTERVAL_S` seconds, the increase of the request counters (the same counters as in the metrics) becomes
one sample. Samples are kept for `SAMPLE_RETENTION_S`, so a chart is full as soon as it opens. Requests to the operator
port are excluded, because the console itself sends them.
"""

import time
from collections import deque
from collections.abc import Sequence
from itertools import accumulate
from operator import sub

import msgspec
import trio
from quart import Blueprint, ResponseReturnValue

from api.core.data.layout import capacity_of_responding_disks
from api.core.data.nodes import Nodes
from api.operator.request import request
from api.runtime.http.counters import DURATIONS_S, UNKNOWN_OPERATION, RequestCounters
from api.runtime.openapi.operations import described
from cluster.errors import Refused

SAMPLE_INTERVAL_S = 5
SAMPLE_RETENTION_S = 1800


class Sample(msgspec.Struct, frozen=True):
    """The traffic in one sampling interval, which ended at `at_s` (Unix seconds). Rates are per second. Response times
    are 0 if there were no requests."""

    at_s: int
    requests: float
    errors: float
    received_bytes: float
    sent_bytes: float
    median_ms: float
    p99_ms: float
    used_bytes: int
    total_bytes: int


class TrafficSampler:
    """Samples the request counters periodically, and keeps the recent samples for the console's charts."""

    def __init__(self, counters: RequestCounters, nodes: Nodes) -> None:
        self._counters = counters
        self._nodes = nodes
        self._samples: deque[Sample] = deque(maxlen=SAMPLE_RETENTION_S // SAMPLE_INTERVAL_S)
        self._before = self._read_counter_totals()

    def _read_counter_totals(self) -> list[int]:
        """Return the current totals of requests, failed requests, received bytes and sent bytes, followed by the
        response time histogram."""
        counters = self._counters
        requests = [
            (status, count)
            for (name, status, _), count in counters.requests.items()
            # Unknown operations with a 5xx status count too: overload rejected them before parsing.
            if _is_charted_operation(name) or (name == UNKNOWN_OPERATION and status >= 500)
        ]
        failed = sum(count for status, count in requests if status >= 500)
        times = [histogram.counts for name, histogram in counters.first_bytes.items() if _is_charted_operation(name)]
        by_bucket = map(sum, zip([0] * (len(DURATIONS_S) + 1), *times, strict=True))
        total = sum(count for _, count in requests)
        return [total, failed, counters.received_bytes, counters.sent_bytes, *by_bucket]

    def samples_since(self, at_s: int) -> list[Sample]:
        """Return the samples taken after `at_s`, oldest first."""
        return [sample for sample in self._samples if sample.at_s > at_s]

    def record_sample(self, seconds: float) -> None:
        """Record a sample for the interval that just ended, which lasted `seconds`."""
        totals = self._read_counter_totals()
        requests, errors, received, sent, *times = map(sub, totals, self._before, strict=True)
        self._before = totals
        space = capacity_of_responding_disks(self._nodes)
        sample = Sample(
            at_s=int(time.time()),
            requests=round(requests / seconds, 2),
            errors=round(errors / seconds, 2),
            received_bytes=round(received / seconds, 2),
            sent_bytes=round(sent / seconds, 2),
            median_ms=round(1000 * response_time_quantile(times, 0.5), 2),
            p99_ms=round(1000 * response_time_quantile(times, 0.99), 2),
            used_bytes=space.bytes_total - space.bytes_free,
            total_bytes=space.bytes_total,
        )
        self._samples.append(sample)

    async def run(self) -> None:
        """Record a sample every `SAMPLE_INTERVAL_S` seconds until cancelled."""
        began = trio.current_time()
        while True:
            await trio.sleep_until(began + SAMPLE_INTERVAL_S)
            ended = trio.current_time()
            self.record_sample(ended - began)
            began = ended


def traffic_blueprint(traffic: TrafficSampler, process: str) -> Blueprint:
    """Return a blueprint with the route `/traffic`, which lists the samples after `?since=` (Unix seconds). `process`
    is the name of this API process."""
    blueprint = Blueprint("traffic", __name__)

    @blueprint.get("/traffic<subpath:_ignored>")
    @described(action="trilith:ReadStatus")
    async def samples(_ignored: str) -> ResponseReturnValue:
        since = request.parameters("since").get("since", "0")
        if not (since.isascii() and since.isdigit() and len(since) < 20):
            raise Refused("InvalidArgument", f"since is {since[:40]!r}; it must be a time in Unix seconds")
        return {"process": process, "step_s": SAMPLE_INTERVAL_S, "samples": traffic.samples_since(int(since))}

    return blueprint


def _is_charted_operation(operation: str) -> bool:
    return operation not in (UNKNOWN_OPERATION, "EdgePoll") and not operation.startswith("operator:")


def response_time_quantile(counts: Sequence[int], share: float) -> float:
    """Return the `share` quantile of a response time histogram, or 0 if the histogram is empty. The value is
    interpolated within a histogram bucket, as in Prometheus."""
    sums = list(accumulate(counts))
    rank = share * sums[-1]
    if not rank:
        return 0.0
    bucket = next(index for index, below in enumerate(sums) if below >= rank)
    if bucket == len(DURATIONS_S):
        return DURATIONS_S[-1]
    low = DURATIONS_S[bucket - 1] if bucket else 0.0
    return low + (DURATIONS_S[bucket] - low) * (rank - sums[bucket] + counts[bucket]) / counts[bucket]
