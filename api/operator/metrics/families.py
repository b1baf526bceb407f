"""Converts the measurements of the API processes and their host to Prometheus metric families.

Names follow https://prometheus.io/docs/practices/naming/. Labels contain names of nodes, operations and error codes,
never text that a client sent.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import accumulate

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric

from api.operator.metrics.host import ProcessResources
from api.operator.metrics.process import DurationHistogram, PortMetrics, ProcessMetrics, RequestMetrics
from api.runtime.http.counters import DURATIONS_S, MetricDefinition

_BOUNDS = (*map(str, DURATIONS_S), "+Inf")

_PORTS: tuple[MetricDefinition[PortMetrics], ...] = (
    ("trilith_http_requests_in_progress", "Requests in progress.", lambda port: port.requests),
    (
        "trilith_http_requests_in_progress_max",
        "Limit of requests in progress, above which requests get SlowDown.",
        lambda port: port.requests_max,
    ),
    (
        "trilith_http_requests_waiting",
        "Requests that wait because too many are in progress.",
        lambda port: port.waiting,
    ),
    ("trilith_http_connections", "Open connections of clients.", lambda port: port.connections),
    (
        "trilith_http_connections_max",
        "Limit of open connections, above which new ones are refused.",
        lambda port: port.connections_max,
    ),
    ("trilith_http_stalled_connections", "Connections whose clients have stopped reading.", lambda port: port.stalled),
)

_BODIES: tuple[MetricDefinition[RequestMetrics], ...] = (
    (
        "trilith_http_received_bytes_total",
        "Bytes received in request bodies.",
        lambda requests: requests.received_bytes,
    ),
    ("trilith_http_sent_bytes_total", "Bytes sent in response bodies.", lambda requests: requests.sent_bytes),
)

_BUFFERS: tuple[MetricDefinition[ProcessMetrics], ...] = (
    ("trilith_buffer_bytes", "Memory in use for transfer buffers.", lambda process: process.buffers.lent_bytes),
    (
        "trilith_buffer_bytes_max",
        "Limit of the memory for transfer buffers.",
        lambda process: process.buffers.bytes_max,
    ),
    ("trilith_buffer_waiting_tasks", "Transfers that wait for memory.", lambda process: process.buffers.waiting),
)

_RESOURCES: tuple[MetricDefinition[ProcessResources], ...] = (
    ("trilith_process_resident_memory_bytes", "Resident memory.", lambda process: process.resident_bytes),
    ("trilith_process_cpu_seconds_total", "User and system CPU time.", lambda process: process.cpu_s),
    ("trilith_process_open_fds", "Open file descriptors.", lambda process: process.open_files),
    ("trilith_process_max_fds", "Limit of open file descriptors.", lambda process: process.open_files_max),
    ("trilith_process_start_time_seconds", "Start of the process, Unix time.", lambda process: process.started_s),
)


def metric_families[T](
    labels: tuple[str, ...], table: Iterable[MetricDefinition[T]], items: Collection[tuple[tuple[str, ...], T]]
) -> Iterator[Metric]:
    """Yield one gauge for each row of `table`, or a counter if the metric's name ends in `_total`.

    Each element of `items` is a pair of label values and the object to measure.
    """
    for name, text, value_of in table:
        family = (CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily)(name, text, labels=labels)
        for values, item in items:
            value = value_of(item)
            if value is not None:
                family.add_metric(values, value)
        yield family


def process_metric_families(found: Mapping[str, ProcessMetrics | None]) -> Iterator[Metric]:
    """Yield the metrics of the API processes. `found` has None for a process that does not respond."""
    responds = {(name,): one is not None for name, one in found.items()}
    yield from _per_process_family(
        "trilith_api_up", "Whether the API process responds. If not, its other metrics are missing.", (), responds
    )
    processes = [process for process in found.values() if process is not None]
    versions = {(one.name, one.version): 1 for one in processes}
    yield from _per_process_family("trilith_build_info", "Version of Trilith.", ("version",), versions)
    extras = {(one.name,): len(one.extra_pids) for one in processes}
    yield from _per_process_family(
        "trilith_api_extra_processes", "Extra processes that the API process has started under load.", (), extras
    )
    yield from request_metric_families({process.name: process.requests for process in processes})
    ports = [((process.name, name), port) for process in processes for name, port in process.ports.items()]
    yield from metric_families(("process", "port"), _PORTS, ports)
    refused = {(*labels, error): count for labels, port in ports for error, count in port.refused.items()}
    yield from _per_process_family(
        "trilith_http_refused_total",
        "Requests that were rejected before they reached a handler.",
        ("port", "error"),
        refused,
    )
    yield from metric_families(("process",), _BUFFERS, [((process.name,), process) for process in processes])
    limited = {(one.name, *row[:3]): row[3] for one in processes for row in one.limited}
    yield from _per_process_family(
        "trilith_rate_limit_refused_total", "Requests rejected by a rate limit.", ("kind", "name", "limit"), limited
    )
    delays = {(one.name, kind, name): value for one in processes for kind, name, value in one.delayed_s}
    yield from _per_process_family(
        "trilith_rate_limit_delay_seconds_total",
        "Time for which transfers were delayed by a rate limit.",
        ("kind", "name"),
        delays,
    )
    latencies = {(one.name, disk): value for one in processes for disk, value in one.latencies_s.items()}
    yield from _per_process_family(
        "trilith_disk_latency_seconds", "Time to the first byte of recent reads.", ("disk",), latencies
    )
    events = {(one.name, kind): count for one in processes for kind, count in one.events.items()}
    yield from _per_process_family(
        "trilith_events_total", "Cluster events that the API process has observed.", ("kind",), events
    )


def _per_process_family[K: tuple[str, ...]](
    name: str, text: str, labels: tuple[str, ...], values: Mapping[K, float]
) -> Iterator[Metric]:
    """Build one metric family whose first label is `process`."""
    return metric_families(("process", *labels), [(name, text, float)], values.items())


def request_metric_families(processes: Mapping[str, RequestMetrics]) -> Iterator[Metric]:
    """Yield the metrics of finished requests. `processes` is keyed by the name of the process."""
    ended = {
        (name, operation, str(status), error): count
        for name, requests in processes.items()
        for operation, status, error, count in requests.ended
    }
    yield from _per_process_family(
        "trilith_http_requests_total", "Finished requests.", ("operation", "status", "error"), ended
    )
    yield from metric_families(("process",), _BODIES, [((name,), requests) for name, requests in processes.items()])
    durations = {name: requests.durations for name, requests in processes.items()}
    yield _histogram_family("trilith_http_request_duration_seconds", "Time to the end of the response.", durations)
    first_bytes = {name: requests.first_bytes for name, requests in processes.items()}
    yield _histogram_family("trilith_http_first_byte_seconds", "Time to the first byte of the response.", first_bytes)


def _histogram_family(name: str, text: str, processes: Mapping[str, Mapping[str, DurationHistogram]]) -> Metric:
    family = HistogramMetricFamily(name, text, labels=("process", "operation"))
    for process, found in processes.items():
        for operation, histogram in found.items():
            buckets = list(zip(_BOUNDS, accumulate(histogram.counts), strict=True))
            family.add_metric((process, operation), buckets, histogram.seconds)
    return family


def host_metric_families(processes: Iterable[ProcessResources]) -> Iterator[Metric]:
    """Yield the resource metrics of the processes on this host."""
    yield from metric_families(("process",), _RESOURCES, [((process.name,), process) for process in processes])
