"""Renders MinIO's metrics (versions 1 to 3), as far as they apply to Trilith. Does no I/O.

In MinIO's terms, a Trilith host is a node, a disk is a drive, and the cluster is one erasure set. Unknown values have
no series. This module writes the text format itself, because prometheus_client would rename MinIO's counters.

Sources: MinIO's documentation, 'Metrics version 2' and 'Metrics and alerts'; the responses of MinIO 2025-01.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import accumulate

from api.operator.metrics.host import ProcessResources
from api.operator.metrics.process import ProcessMetrics
from api.operator.schema import ChunkdFacts, StatusFacts
from api.runtime.http.counters import DURATIONS_S
from cluster.errors import Refused
from metaraft.protocol.model import Usage
from metaraft.protocol.queries.buckets import UsageFound

type _Sample = tuple[str, str, float | None, Mapping[str, str]]
"""One metric sample: its name in version 2, the suffix of its name in version 3, its value and its labels.

A name is empty if that version has no such metric.
"""

type _SampleGenerator = Callable[[MetricsSnapshot], Iterator[_Sample]]

_V1, _V2, _V3 = "/minio/prometheus/metrics", "/minio/v2/metrics/", "/minio/metrics/v3"
_V1_NAMES = {
    "cluster_capacity_raw_free_bytes": "minio_capacity_raw_free_total",
    "cluster_capacity_raw_total_bytes": "minio_capacity_raw_total",
    "cluster_capacity_usable_free_bytes": "minio_capacity_usable_free_total",
    "cluster_capacity_usable_total_bytes": "minio_capacity_usable_total",
    "cluster_drive_offline_total": "minio_disks_offline",
    "cluster_drive_total": "minio_drives_total",
    "cluster_nodes_offline_total": "minio_nodes_offline",
    "cluster_nodes_online_total": "minio_nodes_online",
    "node_disk_free_bytes": "disk_storage_available",
    "node_disk_total_bytes": "disk_storage_total",
    "node_disk_used_bytes": "disk_storage_used",
}
_V3_LABELS = {"api": "name", "pool": "pool_id", "set": "set_id"}
_EMPTY_PATHS_PATTERN = re.compile(
    r"/(audit|bucket|debug|ilm|logger|notification|replication|scanner|cluster/(config|iam)|system/(cpu|memory|network))"
    r"(/.*)?"
)
"""Metric paths of version 3 that have no series in Trilith. They return an empty response, so that scrape jobs stay
up."""

_COUNTER_NAME_PATTERN = re.compile(r"s3_(traffic|requests_(?!inflight|waiting))|node_process_cpu")


@dataclass(slots=True)
class MetricsSnapshot:
    """The cluster data from which the metrics are rendered. `total` and `buckets` are None while the usage is
    unknown."""

    status: StatusFacts
    processes: Mapping[str, ProcessMetrics | None]
    resources: list[ProcessResources]
    total: UsageFound | None = None
    buckets: Mapping[str, Usage] | None = None
    quotas: Mapping[str, int] = field(default_factory=dict)


def has_bucket_series(path: str) -> bool:
    """Return whether a metrics path has per-bucket series. Raises Refused (NoSuchKey) for an unknown path."""
    return path != _V1 and _bucket_samples in _sample_generators_for_path(path)


def render_metrics(path: str, reading: MetricsSnapshot) -> str:
    """Return the metrics for a path in the Prometheus text format. Raises Refused (NoSuchKey) for an unknown path."""
    families: dict[str, list[str]] = {}
    own, is_v3 = reading.status.own_host, path.startswith(_V3)
    server = {"server": (own and own.name) or "localhost"}
    for samples, group in _sample_generators_for_path(path).items():
        for old, new, value, given in samples(reading):
            if value is None or not (new if is_v3 else old) or (path == _V1 and old not in _V1_NAMES):
                continue
            if is_v3:
                name = re.sub("[/-]", "_", f"minio{group}/{new}")
                labels = {_V3_LABELS.get(key, key): text for key, text in given.items()}
                labels = labels if group.startswith("/cluster") else server | labels
            else:
                name = _V1_NAMES[old] if path == _V1 else f"minio_{old}"
                labels = server | {key: text.lower() if key == "api" else text for key, text in given.items()}
                labels.pop("type", None)
            lines = families.setdefault(
                name, [f"# TYPE {name} {'counter' if _COUNTER_NAME_PATTERN.match(old) else 'gauge'}\n"]
            )
            pairs = ",".join(f'{key}="{_escape_label_value(text)}"' for key, text in sorted(labels.items()))
            lines.append(f"{name}{pairs and f'{{{pairs}}}'} {float(value)}\n")
    return "".join(line for lines in families.values() for line in lines)


def _sample_generators_for_path(path: str) -> dict[_SampleGenerator, str]:
    rest = path.removeprefix(_V1).removeprefix(_V2).removeprefix(_V3).rstrip("/")
    found = {samples: new for samples, old, new in _GROUPS if rest in old.split() or f"{new}/".startswith(f"{rest}/")}
    if not found and not _EMPTY_PATHS_PATTERN.fullmatch(rest):
        raise Refused("NoSuchKey", f"this path has no metrics; use {_V2}cluster or {_V3}")
    return found


def _escape_label_value(text: str) -> str:
    return text.replace("\\", r"\\").replace('"', r"\"").replace("\n", r"\n")


def _is_online(disk: ChunkdFacts) -> bool:
    """Return whether a disk counts as an online drive. A failed or read-only disk is offline."""
    return disk.up and disk.state in ("ok", "full")


def _redundancy_scheme(status: StatusFacts) -> tuple[int, int, int | None]:
    """Return an object's number of data disks and parity disks, and the usable free bytes.

    The values are for the most common erasure coding, or for replicas if no bucket uses erasure coding.
    """
    coding = max((one for one in status.codings if one.buckets), key=lambda one: one.buckets, default=None)
    return (coding.k, coding.m, coding.usable_bytes) if coding else (1, status.copies - 1, status.usable_bytes)


def _node_samples(reading: MetricsSnapshot) -> Iterator[_Sample]:
    down = sum(host.state == "down" for host in reading.status.hosts)
    yield "cluster_nodes_online_total", "nodes_online_count", len(reading.status.hosts) - down, {}
    yield "cluster_nodes_offline_total", "nodes_offline_count", down, {}


def _health_samples(reading: MetricsSnapshot) -> Iterator[_Sample]:
    status = reading.status
    online = sum(map(_is_online, status.chunkds))
    for state, drives in (("online", online), ("offline", len(status.chunkds) - online)):
        yield f"cluster_drive_{state}_total", f"drives_{state}_count", drives, {}
        yield f"cluster_disk_{state}_total", "", drives, {}  # name in older MinIO releases, still common in alert rules
    yield "cluster_drive_total", "drives_count", len(status.chunkds), {}
    if (raw := status.capacity) is not None:
        sizes = {"raw_total": raw.bytes_total, "raw_free": raw.bytes_free}
        if {"classes", "codings"}.isdisjoint(status.unknown):
            data, parity, fitting = _redundancy_scheme(status)
            sizes["usable_total"] = raw.bytes_total * data // (data + parity)
            sizes["usable_free"] = raw.bytes_free * data // (data + parity) if fitting is None else fitting
        for name, size in sizes.items():
            yield f"cluster_capacity_{name}_bytes", f"capacity_{name}_bytes", size, {}


def _erasure_set_samples(reading: MetricsSnapshot) -> Iterator[_Sample]:
    """Yield the health and quorum samples of the erasure set. Below the read quorum, some objects may be unreadable."""
    status, labels = reading.status, {"pool": "0", "set": "0"}
    (data, parity, _), online = _redundancy_scheme(status), sum(map(_is_online, status.chunkds))
    reads = max(data, len(status.chunkds) - parity)
    writes = max(reads, (data + parity) // 2 + 1)
    # The bucket with the least redundancy is the first to have unreadable objects.
    reads = max(reads, len(status.chunkds) - min(status.bucket_copies, default=parity + 1) + 1)
    is_healthy = status.state != "unavailable" and online >= writes
    yield "cluster_health_status", "overall_health", is_healthy, {}
    yield "cluster_write_quorum", "overall_write_quorum", writes, {}
    yield "cluster_health_erasure_set_status", "health", is_healthy, labels
    yield "cluster_health_erasure_set_online_drives", "online_drives_count", online, labels
    yield "", "write_health", is_healthy, labels
    yield "", "read_health", reading.total is not None and online >= reads, labels
    for kind, quorum in (("read", reads), ("write", writes)):
        yield f"cluster_health_erasure_set_{kind}_quorum", f"{kind}_quorum", quorum, labels
        yield "", f"{kind}_tolerance", online - quorum, labels


def _usage_samples(reading: MetricsSnapshot) -> Iterator[_Sample]:
    if (total := reading.total) is not None:
        yield "cluster_bucket_total", "buckets_count", total.buckets, {}
        yield "cluster_usage_object_total", "count", total.usage.objects, {}
        yield "cluster_usage_total_bytes", "total_bytes", total.usage.bytes, {}


def _bucket_samples(reading: MetricsSnapshot) -> Iterator[_Sample]:
    for name, usage in (reading.buckets or {}).items():
        yield "bucket_usage_object_total", "objects_count", usage.objects, {"bucket": name}
        yield "bucket_usage_total_bytes", "total_bytes", usage.bytes, {"bucket": name}
        yield "bucket_quota_total_bytes", "quota_total_bytes", reading.quotas.get(name) or None, {"bucket": name}


def _drive_samples(reading: MetricsSnapshot) -> Iterator[_Sample]:
    if (own := reading.status.own_host) is None:
        return
    disks = [disk for disk in reading.status.chunkds if disk.name in own.disks]
    online = sum(map(_is_online, disks))
    yield "node_drive_total", "count", len(disks), {}
    yield "node_drive_online_total", "online_count", online, {}
    yield "node_drive_offline_total", "offline_count", len(disks) - online, {}
    for disk in disks:
        labels = {"drive": disk.name}
        yield "", "health", _is_online(disk), labels
        if disk.bytes_total:
            yield "node_drive_errors_availability", "availability_errors_total", disk.errors, labels
            sizes = {"total": disk.bytes_total, "free": disk.bytes_free, "used": disk.bytes_total - disk.bytes_free}
            for name, size in sizes.items():
                yield f"node_drive_{name}_bytes", f"{name}_bytes", size, labels
                yield f"node_disk_{name}_bytes", "", size, {"disk": disk.name}


def _process_samples(reading: MetricsSnapshot) -> Iterator[_Sample]:
    """Yield the resource samples, summed over this host's processes.

    The file descriptor samples are for the process that is closest to its limit.
    """
    if found := reading.resources:
        fullest = max(found, key=lambda one: one.open_files / one.open_files_max)
        started_s = min(one.started_s for one in found)
        yield "node_file_descriptor_open_total", "file_descriptor_open_total", fullest.open_files, {}
        yield "node_file_descriptor_limit_total", "file_descriptor_limit_total", fullest.open_files_max, {}
        yield "node_process_starttime_seconds", "start_time_seconds", started_s, {}
        yield "node_process_uptime_seconds", "uptime_seconds", reading.status.api.up_s, {}
        yield "node_process_cpu_total_seconds", "cpu_total_seconds", sum(one.cpu_s for one in found), {}
        resident = sum(one.resident_bytes for one in found)
        yield "node_process_resident_memory_bytes", "resident_memory_bytes", resident, {}


def _request_samples(reading: MetricsSnapshot) -> Iterator[_Sample]:
    """Yield the S3 request samples. Each API process has its own series, because a sum would drop when one of them
    restarts."""
    for process in filter(None, reading.processes.values()):
        labels = {"type": "s3"} | ({"process": process.name} if len(reading.processes) > 1 else {})
        requests, port, counts = process.requests, process.ports["object"], Counter[tuple[str, str]]()
        yield "s3_traffic_received_bytes", "traffic_received_bytes", requests.received_bytes, labels
        yield "s3_traffic_sent_bytes", "traffic_sent_bytes", requests.sent_bytes, labels
        yield "s3_requests_inflight_total", "inflight_total", port.requests, labels
        yield "s3_requests_waiting_total", "waiting_total", port.waiting, labels
        for operation, status, _, count in requests.ended:
            errors = ("errors_total", f"{status // 100}xx_errors_total") if status >= 400 else ()
            counts.update({(name, operation): count for name in ("total", *errors) if _is_s3_operation(operation)})
        for (name, operation), count in counts.items():
            yield f"s3_requests_{name}", name, count, labels | {"api": operation}
        for operation in filter(_is_s3_operation, requests.first_bytes):
            bounds = [*(f"{bound:.3f}" if bound >= 0.05 else "" for bound in DURATIONS_S), "+Inf"]
            for bound, count in zip(bounds, accumulate(requests.first_bytes[operation].counts), strict=True):
                if bound:
                    name = "ttfb_seconds_distribution"
                    yield f"s3_requests_{name}", name, count, labels | {"api": operation, "le": bound}


def _is_s3_operation(operation: str) -> bool:
    return operation[:1].isupper() and not operation.startswith("Edge")


_GROUPS: tuple[tuple[_SampleGenerator, str, str], ...] = (
    (_request_samples, "cluster node", "/api/requests"),
    (_erasure_set_samples, "cluster", "/cluster/erasure-set"),
    (_health_samples, "cluster", "/cluster/health"),
    (_node_samples, "cluster node", "/cluster/health"),
    (_bucket_samples, "bucket", "/cluster/usage/buckets"),
    (_usage_samples, "cluster", "/cluster/usage/objects"),
    (_drive_samples, "node resource", "/system/drive"),
    (_process_samples, "cluster", "/system/process"),
)
"""Each sample generator, with the paths that serve it in version 2 (separated by spaces) and its path in version 3."""
