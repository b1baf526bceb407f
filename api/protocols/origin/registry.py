"""The origin's registry of edges: checks their credentials, stores their reports, and sends them cache evictions."""

import hmac

import trio

from api.core.feed.watch import ANY_FEED, FeedWatch
from api.protocols.origin.token import hash_secret
from cluster.errors import Refused
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.commands.edges import EdgeReport, ReportEdge
from metaraft.protocol.iam.changes import edge_subject
from metaraft.protocol.queries.edges import EdgesFound, EvictionsFound, ListEdges, ReadEvictions

REPORT_S = 5.0
"""The interval at which a busy edge reports its counters to the origin. The origin stores at most two reports per
interval."""

IDLE_REPORT_S = 30.0
"""The interval at which an idle edge reports its counters to the origin."""

HEARTBEAT_S = 0.8
"""The time after which the origin answers an edge's long poll for cache evictions, even if there are none."""

_QUERY_INTERVAL_MIN_S = 0.1
"""The minimum interval between two eviction queries for one edge. It limits the query rate while the change feeds of
unrelated buckets are busy."""


class EdgeRegistry:
    """An API process's view of the registered edges. The methods raise the errors of the metadata client.

    `read_s` is the timeout of one query. `waiting` is the number of requests that are waiting for evictions.
    """

    def __init__(self, meta: AccessMetadata, read_s: float) -> None:
        self._meta = meta
        self._read_s = read_s
        self._watch = FeedWatch(meta, read_s)
        # The hash of each edge's secret and the revision of the access rules, keyed by edge name.
        self._digests: dict[str, tuple[bytes, int]] = {}
        self._reported_at: dict[str, float] = {}
        self.waiting = 0

    async def authenticate(self, credential: str, deadline: float, *, fresh: bool = True) -> str:
        """Check an edge's credential, and return the edge's name. Raises Refused (InvalidEdgeToken) if it is not valid.

        Without `fresh`, the result is only as recent as this process's last read of the metadata, and usually needs no
        query. So a caller that reads the metadata anyway passes `fresh=False`, and checks again after that read.
        """
        name, _, secret = credential.partition(":")
        digest, (known, revision) = hash_secret(secret), self._digests.get(name, (b"", 0))
        is_current = not fresh and self._meta.access_changes.are_rules_unchanged_since_revision(
            (edge_subject(name),), revision
        )
        if is_current and hmac.compare_digest(digest, known):
            return name
        found = await read_edges(MetaCalls(self._meta, until=deadline), name)
        if found.edges:
            self._digests[name] = found.edges[0].digest, found.access_revision
            if hmac.compare_digest(digest, found.edges[0].digest):
                return name
        else:
            self._digests.pop(name, None)
            self._reported_at.pop(name, None)
        raise Refused(
            "InvalidEdgeToken", "the cluster does not recognize this edge's token; the edge may have been removed"
        )

    async def store_edge_report(self, name: str, report: EdgeReport, deadline: float) -> None:
        """Store the report of an authenticated edge, unless its previous report is very recent."""
        now = trio.current_time()
        if name not in self._reported_at or now - self._reported_at[name] >= REPORT_S / 2:
            self._reported_at[name] = now
            await self._meta.commit(ReportEdge(name, report), deadline=deadline)

    async def wait_for_evictions(self, after: int) -> EvictionsFound:
        """Return the cache tags that edges must evict because of changes after the metadata revision `after`. Waits up
        to `HEARTBEAT_S` if there are none."""
        until = trio.current_time() + HEARTBEAT_S
        while True:
            found = await self._meta.read(ReadEvictions(after), deadline=trio.current_time() + self._read_s)
            if found.tags != () or trio.current_time() >= until:
                return found
            after = found.revision
            self.waiting += 1
            try:
                with trio.move_on_at(until):
                    await trio.sleep(_QUERY_INTERVAL_MIN_S)
                    await self._watch.wait(ANY_FEED, after)
            finally:
                self.waiting -= 1


async def read_edges(meta: MetaCalls, name: str | None = None) -> EdgesFound:
    """Return all edges, or only the edge with this name. Raises Unavailable if the metadata cannot be read."""
    return await meta.read(ListEdges(name))
