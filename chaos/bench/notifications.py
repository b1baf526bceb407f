"""Measures the speed and the cost of event notifications.

The measurements are the delay of a single event, the delivery rate of a backlog, the latency of a small PUT with and
without a change feed, and the steward's memory with a short and with a long backlog.

The webhook runs in this process. The PUTs with and without a feed alternate, so that the ratio of their latencies stays
valid when the machine's speed changes.
"""

import statistics
from collections.abc import Callable
from pathlib import Path

import msgspec
import trio

from api.operator.admin.action import connect_to_cluster
from chaos.bench.listings import write_objects
from chaos.bench.servers import ServerProcesses
from chaos.bench.throughput import measure_duration_s, send_expecting_success
from chaos.harness.http_client import Connection
from chaos.harness.local_cluster import LocalCluster
from chaos.harness.processes import private_memory_bytes
from chaos.harness.webhook import Webhook, WebhookRequest, subscribe_to_bucket_events
from cluster.limits import MIB
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.feeds import SwitchFeed
from metaraft.protocol.queries.buckets import GetBucket

_BODY = bytes(1024)
_IDLE_S = 0.1
_SETTLE_S = 3.0
_WAIT_S_MAX = 600.0


class Report(msgspec.Struct, kw_only=True):
    """The results of the notification benchmark. All times are medians.

    `steward_mib` maps the number of undelivered events to the steward's private memory.
    """

    put_ms_without_feed: float
    put_ms_with_feed: float
    put_ratio: float
    delay_ms: float
    steward_mib: dict[int, float]
    events_per_s: int
    steward_cpu_us_per_event: int


class _EventArrivals:
    """Records the time at which the first event for each object key arrived at the webhook."""

    def __init__(self) -> None:
        self.times: dict[str, float] = {}

    def record_event(self, posted: WebhookRequest) -> int:
        self.times.setdefault(posted.json["Records"][0]["s3"]["object"]["key"], trio.current_time())
        return 200

    async def wait_for_event_count(self, count: int) -> None:
        with trio.fail_after(_WAIT_S_MAX):
            while len(self.times) < count:  # noqa: ASYNC110 - polling does not affect the recorded arrival times
                await trio.sleep(0.01)


async def run(folder: Path, *, backlog: int, rounds: int, say: Callable[[str], None]) -> Report:
    """Run the notification benchmark on a new cluster in `folder`."""
    cluster, arrivals = LocalCluster(folder), _EventArrivals()
    webhook = Webhook(arrivals.record_event)
    async with cluster.running(), connect_to_cluster(cluster.config) as (meta, _), trio.open_nursery() as nursery:
        await nursery.start(webhook.run)
        client = Connection(cluster.access(), s3=True)
        for bucket in ("plain", "fed", "notified"):
            await _time_put(client, f"/{bucket}", b"")
        await meta.commit(SwitchFeed("fed", on=True), deadline=trio.current_time() + 30)
        say("measuring small PUTs with and without a change feed")
        plain, fed = await _median_put_times(client, 10 * rounds)
        say("measuring the delay of single events")
        await subscribe_to_bucket_events(Connection(cluster.access(operator=True)), "notified", webhook)
        delay_s = await _measure_event_delay(client, arrivals, rounds)
        say(f"measuring a backlog of {backlog:,} events")
        arrivals.times.clear()
        webhook.is_down = True
        steward = cluster.pid("steward-1") or 0
        memory = await _measure_steward_memory(meta, steward, backlog)
        cpu_s, webhook.is_down = ServerProcesses((steward,)).cpu_s(), False
        await arrivals.wait_for_event_count(backlog)
        cpu_s = ServerProcesses((steward,)).cpu_s() - cpu_s
        nursery.cancel_scope.cancel()
    # Ignores the first and last 10 % of the events, whose arrival times include retry backoff.
    times = sorted(arrivals.times.values())[backlog // 10 : -backlog // 10]
    return Report(
        put_ms_without_feed=round(1000 * plain, 2),
        put_ms_with_feed=round(1000 * fed, 2),
        put_ratio=round(fed / plain, 3),
        delay_ms=round(1000 * delay_s, 1),
        steward_mib=memory,
        events_per_s=int(len(times) / (times[-1] - times[0])),
        steward_cpu_us_per_event=int(1e6 * cpu_s / backlog),
    )


async def _time_put(client: Connection, path: str, body: bytes = _BODY) -> float:
    return await measure_duration_s(send_expecting_success(client, "PUT", path, body))


async def _median_put_times(client: Connection, rounds: int) -> tuple[float, float]:
    pairs = [
        (await _time_put(client, f"/plain/{key}"), await _time_put(client, f"/fed/{key}")) for key in range(rounds)
    ]
    return statistics.median(plain for plain, _ in pairs), statistics.median(fed for _, fed in pairs)


async def _measure_event_delay(client: Connection, arrivals: _EventArrivals, rounds: int) -> float:
    """Return the median time from the acknowledgement of a PUT to the arrival of its event, on an idle cluster."""
    delays = []
    for key in range(rounds):
        await trio.sleep(_IDLE_S)
        await _time_put(client, f"/notified/{key}")
        acknowledged = trio.current_time()
        await arrivals.wait_for_event_count(key + 1)
        delays.append(arrivals.times[str(key)] - acknowledged)
    return statistics.median(delays)


async def _measure_steward_memory(meta: MetaClient, steward: int, backlog: int) -> dict[int, float]:
    bucket = (await meta.read(GetBucket("notified"), deadline=trio.current_time() + 30)).bucket
    memory = {}
    for start, stop in ((0, backlog // 4), (backlog // 4, backlog)):
        await write_objects(meta, bucket, (f"{key:010d}" for key in range(start, stop)))
        await trio.sleep(_SETTLE_S)
        memory[stop] = round(private_memory_bytes(steward) / MIB, 1)
    return memory
