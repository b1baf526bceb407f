"""What lists, the status and the metrics show of edges. Pure."""

from collections.abc import Iterator

from msgspec.structs import asdict

from api.http.timestamps import iso_time
from api.origin.registry import IDLE_REPORT_S
from api.origin.schema import EdgeFacts
from cluster.text import plural
from metaraft.protocol.commands.edges import Edge, EdgeReport
from metaraft.protocol.queries.edges import EdgesFound

SILENT_S = 3 * IDLE_REPORT_S

_NAMED_MAX = 5


def edge_facts(found: EdgesFound) -> list[EdgeFacts]:
    return [_facts(edge, found.now_ms) for edge in found.edges]


def _facts(edge: Edge, now_ms: int) -> EdgeFacts:
    report = edge.report or EdgeReport()
    silent_s = None if edge.report is None else max(0, now_ms - edge.seen_ms) // 1000
    reads = report.hits + report.misses
    return EdgeFacts(
        name=edge.name,
        state="new" if silent_s is None else "up" if silent_s < SILENT_S else "silent",
        created=iso_time(edge.created_ms),
        last_seen=None if silent_s is None else iso_time(edge.seen_ms),
        silent_s=silent_s,
        hit_rate=round(report.hits / reads, 4) if reads else None,
        **asdict(report),
    )


def edge_notes(edges: list[EdgeFacts]) -> Iterator[str]:
    """One line for all edges, and one for each of the first silent ones. The cluster works without its edges."""
    up = [one for one in edges if one.state == "up"]
    hits, reads = sum(one.hits for one in up), sum(one.hits + one.misses for one in up)
    if edges:
        rate = f", hit rate {hits / reads:.0%}" if reads else ""
        yield f"{plural(len(edges), 'edge')}, {len(up)} up{rate}"
    for one in [one for one in edges if one.state == "silent"][:_NAMED_MAX]:
        remedy = f"start it, or run `trilith edge remove {one.name}`"
        yield f"the edge {one.name} has not reported since {one.last_seen}; {remedy}"
