"""Builds the information about edges that listings, the status and the metrics show. Does no I/O."""

from msgspec.structs import asdict, replace

from api.protocols.origin.registry import IDLE_REPORT_S
from api.protocols.origin.schema import EdgeFacts
from api.runtime.http.timestamps import iso_time
from metaraft.protocol.commands.edges import PLAIN_MARK, Edge, EdgeReport
from metaraft.protocol.queries.edges import EdgesFound

SILENT_AFTER_S = 3 * IDLE_REPORT_S


def describe_edges(found: EdgesFound) -> list[EdgeFacts]:
    return [_describe_edge(edge, found.now_ms) for edge in found.edges]


def _describe_edge(edge: Edge, now_ms: int) -> EdgeFacts:
    report = edge.report or EdgeReport()
    silent_s = None if edge.report is None else abs(now_ms - edge.seen_ms) // 1000
    reads = report.hits + report.misses
    return EdgeFacts(
        name=edge.name,
        state="new" if silent_s is None else "up" if silent_s < SILENT_AFTER_S else "silent",
        created=iso_time(edge.created_ms),
        last_seen=None if silent_s is None else iso_time(edge.seen_ms),
        silent_s=silent_s,
        hit_rate=round(report.hits / reads, 4) if reads else None,
        is_plain=report.address.endswith(PLAIN_MARK),
        **asdict(replace(report, address=report.address.removesuffix(PLAIN_MARK))),
    )
