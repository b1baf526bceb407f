"""The RPCs with which an edge reports its counters and polls for cache evictions, and the origin's handlers for
them."""

import msgspec
from msgspec.structs import astuple, replace

from api.core.data.space import SpaceView, disks_in_use, host_of_disk
from api.protocols.origin.downloads import DOWNLOADS
from api.protocols.origin.link_tls import is_plain_call
from api.protocols.origin.protocol import CALL_PATH, CREDENTIAL, decode, encode
from api.protocols.origin.registry import EdgeRegistry
from api.runtime.http.messages import Request, Response
from cluster.errors import Refused
from metaraft.protocol.commands.edges import PLAIN_MARK, EdgeReport
from metaraft.protocol.retry import is_serving_client

REPORT = "report"
"""The name of the call that sends an `EdgeReport`. It returns the names or addresses of the cluster's hosts."""

EVICTIONS = "evictions"
"""The name of the call with which an edge polls for cache `Evictions`. Its argument is the last metadata revision that
the edge has seen, or 0 at first."""

POLLED_PATHS = tuple(CALL_PATH + name.encode() for name in (REPORT, EVICTIONS, DOWNLOADS))
"""The paths of the calls that edges poll continuously."""


class Evictions(msgspec.Struct, frozen=True, array_like=True):
    """The cache tags that an edge must evict because of changes up to the metadata revision `revision`. `tags` is None
    if anything may have changed."""

    cluster_id: str
    revision: int
    tags: tuple[int, ...] | None


class EdgeReportAndEvictionHandlers:
    """Handles the report and eviction calls of edges.

    Each handler receives the request of an authenticated edge and its body. The handlers raise Refused, Unavailable.
    """

    def __init__(self, registry: EdgeRegistry, cluster_id: str, space: SpaceView) -> None:
        self._space = space
        self._registry = registry
        self._cluster_id = cluster_id

    async def report(self, request: Request, message: bytes) -> Response:
        report = replace(decode(message, EdgeReport), address=request.client + PLAIN_MARK * is_plain_call(request))
        if any(isinstance(count, int) and not 0 <= count < 1 << 62 for count in astuple(report)):
            raise Refused("InvalidArgument", "a counter in the edge's report is out of range")
        await self._registry.store_edge_report(request.edge, report, request.deadline)
        hosts = {host_of_disk(disk) for disk in disks_in_use(await self._space.read())}
        return Response(200, body=encode(sorted(hosts - {""})))

    async def evictions(self, request: Request, message: bytes) -> Response:
        request.notes.operation = "EdgePoll"  # separate operation name, because a long poll mostly waits
        await self._space.read()  # after a start, this query makes the leader check its standbys
        with is_serving_client.set(True):  # only the primary may confirm the edge's cached responses
            found = await self._registry.wait_for_evictions(decode(message, int))
        # Authenticate again, because the edge may have been removed while it waited for evictions.
        await self._registry.authenticate(request.headers[CREDENTIAL], request.deadline, fresh=False)
        body = encode(Evictions(self._cluster_id, found.revision, found.tags))
        return Response(200, body=body, length=len(body))
