"""The status section for edge caches, based on their latest reports."""

from api.operator.status.report import STALLED_S, SectionReport, StatusInputs
from api.protocols.origin.edge_status import describe_edges
from api.protocols.origin.link_tls import PLAIN_ADVICE
from api.protocols.origin.registry import read_edges
from api.protocols.origin.schema import EdgeFacts
from api.runtime.http.counters import MetricDefinition
from cluster.text import plural
from metaraft.protocol.model import SpaceInfo

_EDGES: tuple[MetricDefinition[EdgeFacts], ...] = (
    ("trilith_edges_up", "1 if the edge reports to the cluster.", lambda one: one.state == "up"),
    ("trilith_edges_hits_total", "Reads that the edge served entirely from its cache.", lambda one: one.hits),
    (
        "trilith_edges_misses_total",
        "Cacheable reads that the edge could not serve entirely from its cache.",
        lambda one: one.misses,
    ),
    ("trilith_edges_local_total", "Reads that the edge answered without contacting the origin.", lambda one: one.local),
    ("trilith_edges_served_bytes_total", "Bytes that the edge served through its cache.", lambda one: one.served_bytes),
    (
        "trilith_edges_fetched_bytes_total",
        "Bytes that the edge fetched from the origin for its cache.",
        lambda one: one.fetched_bytes,
    ),
    ("trilith_edges_cached_bytes", "Bytes in the cache of the edge.", lambda one: one.cached_bytes),
)


async def read(survey: StatusInputs, _space: SpaceInfo, report: SectionReport) -> None:
    """Add an entry to the status report for each edge (a caching server) that sends no reports, and report the cache
    hit rate of the other edges."""
    found = await read_edges(survey.calls)
    survey.facts.edges = edges = describe_edges(found)
    for edge, one in zip(found.edges, edges, strict=True):
        if one.state != "up":
            fault, since_ms = (
                ("has never reported", edge.created_ms)
                if one.state == "new"
                else ("has stopped reporting", edge.seen_ms)
            )
            is_expected = one.state == "new" and found.now_ms - since_ms < 1000 * STALLED_S
            text = f"the edge {one.name} {fault}: start it on its host with `trilith edge run FOLDER`, or remove it"
            report.add("advice" if is_expected else "degraded", text, "edge", "remove", one.name, since_ms=since_ms)
        elif one.is_plain:
            report.add("degraded", f"the link of the edge {one.name} is not encrypted: {PLAIN_ADVICE}")
    if up := [one for one in edges if one.state == "up"]:
        hits, reads = sum(one.hits for one in up), sum(one.hits + one.misses for one in up)
        rate = f", hit rate {hits / reads:.0%}" if reads else ""
        report.add("fact", f"{plural(len(edges), 'edge')}, {len(up)} up{rate}")
    report.add_metrics(_EDGES, edges, edge="name")
