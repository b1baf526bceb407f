"""Health checks without authentication: `/minio/health/live`, `/ready`, `/cluster` (the paths that monitoring for MinIO
uses).

live: this process runs. ready: it can serve now. cluster: there is a quorum of members, and enough disks can take a
write according to their last status; else 503. The result of a query to the quorum is cached for a second, because
anybody may send requests.
"""

from collections.abc import Callable

import trio

from api.data.nodes import Nodes
from api.http.messages import Request, Response
from api.operator.status import Process
from cluster.errors import TrilithError
from metaraft.protocol.client import MetaClient
from metaraft.protocol.model import SpaceInfo
from metaraft.protocol.queries.chunks import GetSpace

CACHE_S = 1.0
PROBE_S = 3.0


class HealthHandlers:
    """Handlers of the health endpoints."""

    def __init__(
        self, meta: MetaClient, nodes: Nodes, process: Process, write_quorum: int, clock: Callable[[], float]
    ) -> None:
        self._meta = meta
        self._nodes = nodes
        self._process = process
        self._write_quorum = write_quorum
        self._clock = clock
        self._lock = trio.Lock()
        self._read_at = float("-inf")
        self._found: SpaceInfo | str = "not known yet"

    async def live(self, request: Request) -> Response:
        """200 as long as the process runs."""
        return Response(200)

    async def ready(self, request: Request) -> Response:
        """200 if this process has reached the cluster and can serve, else 503."""
        if not self._process.bucket_made.is_set():
            return _unhealthy("this process has not reached a quorum since its start")
        return await self.cluster(request)

    async def cluster(self, request: Request) -> Response:
        """200 if writes are possible, else 503 with the reason in a header."""
        found = await self._space()
        if isinstance(found, str):
            return _unhealthy(found)
        too_few = self._nodes.too_few(found, self._write_quorum)
        return Response(200) if too_few is None else _unhealthy(f"{too_few.message} ({too_few.code})")

    async def _space(self) -> SpaceInfo | str:
        """The disks in the metadata, or why it is unavailable."""
        async with self._lock:
            if self._clock() - self._read_at > CACHE_S:
                try:
                    self._found = (await self._meta.read(GetSpace(), deadline=self._clock() + PROBE_S)).space
                except TrilithError as error:
                    self._found = f"no quorum of members ({error.code})"
                self._read_at = self._clock()
            return self._found


def _unhealthy(why: str) -> Response:
    return Response(503, (("x-unhealthy", why), ("retry-after", "1")))
