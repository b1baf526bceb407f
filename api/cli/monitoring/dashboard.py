"""The Grafana dashboard, as a table of its panels: their titles, units and expressions.

Each API host reports the same cluster-wide metrics, so `max by` removes the duplicates. Each request is counted by only
one process, so the request metrics are summed. The format is described at
https://grafana.com/docs/grafana/latest/visualizations/dashboards/build-dashboards/view-dashboard-json-model/
"""

import re
from collections.abc import Iterator
from typing import Any, NamedTuple

_COLUMNS = 24
_HEIGHT = 7
_METRIC = re.compile(r"\b(trilith_\w+)\b(\{?)")
_SOURCE = {"type": "prometheus", "uid": "${datasource}"}


class Panel(NamedTuple):
    """A panel of the Grafana dashboard.

    `queries` has pairs of a PromQL expression and the legend of its series. `kind` is a Grafana panel type. `colours`
    has pairs of a colour and the threshold from which it applies. The first colour applies below all thresholds.
    """

    title: str
    unit: str
    queries: tuple[tuple[str, str], ...]
    kind: str = "timeseries"
    colours: tuple[tuple[str, float | None], ...] = (("green", None),)


_RED_ABOVE_ZERO = (("green", None), ("red", 1))
_RED_BELOW_A_WEEK = (("red", None), ("green", 7 * 86_400))
_UNKNOWN = {"type": "special", "options": {"match": "null", "result": {"text": "unknown", "color": "gray"}}}
_STATES = {"ok": "green", "degraded": "orange", "unavailable": "red"}


def _stat_panel(title: str, expression: str, unit: str = "short", legend: str = "", **given: Any) -> Panel:
    return Panel(title, unit, ((expression, legend),), "stat", **given)


def _graph_panel(title: str, unit: str, *queries: str | tuple[str, str]) -> Panel:
    return Panel(
        title, unit, tuple((one, _grafana_legend_template(one)) if isinstance(one, str) else one for one in queries)
    )


def _grafana_legend_template(expression: str) -> str:
    """Build a Grafana legend template from the labels in the expression's `by (...)` clause."""
    labels = expression.partition(" by (")[2].partition(")")[0].split(", ")
    return " ".join(f"{{{{{label}}}}}" for label in labels if label != "le")


_PROBLEMS = 'sum by (subject) (max by (subject, severity) (trilith_findings{severity!="advice"}))'
_IF_SAMPLED_FOR_HOURS = "and last_over_time(trilith_free_bytes[18h] offset 6h)"
"""Omits a forecast from less than six hours of samples."""

_RATE = "[$__rate_interval]"
_READS = '{operation=~"(Get|Head)Object|rest:(GET|HEAD) object"}'
_FIRST_BYTES = f"sum by (le) (rate(trilith_http_first_byte_seconds_bucket{_READS}{_RATE}))"

ROWS: dict[str, tuple[Panel, ...]] = {
    "Health": (
        _stat_panel("State", "max by (state) (trilith_cluster_state) == 1", legend="{{state}}"),
        _stat_panel("Members up", "sum(max by (member) (trilith_member_up))"),
        _stat_panel("Disks in use", 'sum(max by (disk) (trilith_disk_state{state="ok"}))'),
        _stat_panel("Under-replicated chunks", "max(trilith_under_replicated_chunks)", colours=_RED_ABOVE_ZERO),
        _stat_panel("Lost chunks", "max(trilith_lost_chunks)", colours=_RED_ABOVE_ZERO),
        _stat_panel("Buckets", "max(trilith_buckets)"),
        _stat_panel("Objects", "max(trilith_objects)"),
        _stat_panel("Size of the objects", "max(trilith_object_bytes)", "bytes"),
    ),
    "Findings": (
        _graph_panel("Problems", "short", _PROBLEMS),
        _graph_panel("Unknown", "short", "1 - max by (subject) (trilith_subject_known)"),
        _graph_panel("Failing workers", "short", "max by (worker) (trilith_worker_failing)"),
    ),
    "Requests": (
        _graph_panel("By operation", "reqps", f"sum by (operation) (rate(trilith_http_requests_total{_RATE}))"),
        _graph_panel(
            "By error code",
            "reqps",
            f'sum by (status, error) (rate(trilith_http_requests_total{{status=~"[45].."}}{_RATE}))',
        ),
        _graph_panel(
            "In progress",
            "short",
            "sum by (process) (trilith_http_requests_in_progress)",
            ('sum by (process) (trilith_http_requests_in_progress_max{port="object"})', "limit of {{process}}"),
        ),
    ),
    "Latency and throughput": (
        _graph_panel(
            "Time to first byte of reads",
            "s",
            (f"histogram_quantile(0.5, {_FIRST_BYTES})", "median"),
            (f"histogram_quantile(0.99, {_FIRST_BYTES})", "99 %"),
        ),
        _graph_panel(
            "Request duration, 99th percentile",
            "s",
            "histogram_quantile(0.99, "
            f"sum by (le, operation) (rate(trilith_http_request_duration_seconds_bucket{_RATE})))",
        ),
        _graph_panel(
            "Bytes",
            "Bps",
            (f"sum(rate(trilith_http_received_bytes_total{_RATE}))", "received"),
            (f"sum(rate(trilith_http_sent_bytes_total{_RATE}))", "sent"),
        ),
    ),
    "Space": (
        _graph_panel("Free per disk", "bytes", "max by (disk) (trilith_disk_free_bytes)"),
        _graph_panel(
            "All disks",
            "bytes",
            ("max(trilith_size_bytes)", "size"),
            ("max(trilith_free_bytes)", "free"),
            (f"max(predict_linear(trilith_free_bytes[1d], 7 * 86400) {_IF_SAMPLED_FOR_HOURS})", "free in a week"),
            ("max(trilith_garbage_bytes)", "deleted, not yet freed"),
        ),
        _stat_panel(
            "Time until the disks are full (10 years: never)",
            "clamp_max(max(trilith_free_bytes) / "
            f"clamp_min(-max(deriv(trilith_free_bytes[1d]) {_IF_SAMPLED_FOR_HOURS}), 1), 10 * 365 * 86400)",
            "s",
            colours=_RED_BELOW_A_WEEK,
        ),
    ),
    "Backups": (
        _stat_panel(
            "Has a full backup", "max(trilith_backup_exists)", "bool_yes_no", colours=(("red", None), ("green", 1))
        ),
        _graph_panel("Age of the last good backup", "s", "max by (destination) (trilith_backup_age_seconds)"),
        _graph_panel(
            "Running backups", "percentunit", "max by (destination) (trilith_backup_progress_ratio) or on () vector(0)"
        ),
        _stat_panel("Paused after a restore", "max(trilith_paused)", "bool_yes_no", colours=_RED_ABOVE_ZERO),
    ),
    "Repair": (
        _graph_panel(
            "Chunks",
            "short",
            ("max(trilith_under_replicated_chunks)", "under-replicated"),
            ("max(trilith_repair_left_replicas)", "replicas to create"),
        ),
        _graph_panel("Bytes to be copied", "bytes", ("max(trilith_repair_left_bytes)", "left")),
        _graph_panel("Corrupt replicas", "short", "max by (disk) (trilith_disk_corrupt_replicas)"),
    ),
    "Members": (
        _graph_panel("Commands per second", "ops", f"max by (member) (deriv(trilith_member_applied_index{_RATE}))"),
        _graph_panel(
            "Entries behind the leader",
            "short",
            "scalar(max(trilith_member_commit_index)) - max by (member) (trilith_member_applied_index)",
        ),
        _graph_panel("Leader changes per hour", "short", ("max(changes(trilith_leader_term[1h]))", "changes")),
        _graph_panel(
            "Log and free space",
            "bytes",
            ("max by (member) (trilith_member_log_bytes)", "log of {{member}}"),
            ("max by (member) (trilith_member_free_bytes)", "free at {{member}}"),
        ),
    ),
    "Disks and processes": (
        _graph_panel("Latency of disks", "s", "max by (disk) (trilith_disk_latency_seconds)"),
        _graph_panel("Scrub", "percentunit", "max by (disk) (trilith_disk_scrub_progress_ratio)"),
        _graph_panel("Bytes to compact", "bytes", "max by (disk) (trilith_disk_pack_expired_bytes)"),
        _graph_panel("CPU", "percentunit", f"max by (process) (rate(trilith_process_cpu_seconds_total{_RATE}))"),
        _graph_panel("Memory", "bytes", "max by (process) (trilith_process_resident_memory_bytes)"),
    ),
}


def build_grafana_dashboard() -> dict[str, Any]:
    """Build the dashboard's JSON model, for import into Grafana."""
    return {
        "title": "Trilith",
        "uid": "trilith",
        "tags": ["trilith"],
        "schemaVersion": 39,
        "refresh": "30s",
        "time": {"from": "now-6h", "to": "now"},
        "templating": {
            "list": [
                {"name": "datasource", "label": "Data source", "type": "datasource", "query": "prometheus"},
                {
                    "name": "job",
                    "label": "Cluster",
                    "type": "query",
                    "datasource": _SOURCE,
                    "query": "label_values(trilith_cluster_state, job)",
                    "refresh": 2,
                },
            ]
        },
        "panels": [{"id": number, **panel} for number, panel in enumerate(_panels_with_grid_positions(), 1)],
    }


def _panels_with_grid_positions() -> Iterator[dict[str, Any]]:
    top = 0
    for title, panels in ROWS.items():
        yield {"type": "row", "title": title, "gridPos": {"x": 0, "y": top, "w": _COLUMNS, "h": 1}}
        top += 1
        width = _COLUMNS // len(panels)
        height = _HEIGHT if any(panel.kind == "timeseries" for panel in panels) else _HEIGHT // 2
        for number, panel in enumerate(panels):
            yield _panel_json(panel) | {"gridPos": {"x": number * width, "y": top, "w": width, "h": height}}
        top += height


def _panel_json(panel: Panel) -> dict[str, Any]:
    shown = {"textMode": "name" if panel.queries[0][1] else "auto"} if panel.kind == "stat" else {}
    overrides = [_colour_override(*state) for state in _STATES.items()] if panel.queries[0][1] == "{{state}}" else []
    steps = [{"color": colour, "value": value} for colour, value in panel.colours]
    defaults: dict[str, Any] = {"unit": panel.unit, "min": 0}
    if panel.kind == "stat":
        defaults |= {"color": {"mode": "thresholds"}, "thresholds": {"mode": "absolute", "steps": steps}}
        defaults["mappings"] = [_UNKNOWN]
    # Use an instant query for stat panels: a range query would show the last known value of a metric that is currently
    # unknown.
    instant = {"instant": panel.kind == "stat"}
    return {
        "type": panel.kind,
        "title": panel.title,
        "datasource": _SOURCE,
        "fieldConfig": {"defaults": defaults, "overrides": overrides},
        "options": shown,
        "targets": [
            {
                "refId": chr(ord("A") + number),
                "expr": restrict_to_selected_prometheus_job(expression),
                "legendFormat": legend,
            }
            | instant
            for number, (expression, legend) in enumerate(panel.queries)
        ],
    }


def _colour_override(series: str, colour: str) -> dict[str, Any]:
    colours = {"id": "color", "value": {"mode": "fixed", "fixedColor": colour}}
    return {"matcher": {"id": "byName", "options": series}, "properties": [colours]}


def restrict_to_selected_prometheus_job(expression: str) -> str:
    """Restrict an expression to the cluster (job) that is selected in the dashboard."""
    return _METRIC.sub(lambda found: f'{found[1]}{{job="$job"{"," if found[2] else "}"}', expression)
