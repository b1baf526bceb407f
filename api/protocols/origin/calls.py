"""The calls with which an edge reports its counters and follows evictions, and the origin's handlers for them."""

import msgspec
from msgspec.structs import astuple, replace

from api.core.data.space import SpaceView, disks_in_use, host_of_disk
from api.protocols.origin.protocol import CALL_PATH, CREDENTIAL, decode, encode
from api.protocols.origin.registry import Registry
from api.runtime.http.messages import Request, Response
from cluster.errors import Refused
from metaraft.protocol.commands.edges import EdgeReport

REPORT = "report"
"""Takes an `EdgeReport`. Its result is the names or addresses of the cluster's hosts."""

EVICTIONS = "evictions"
"""Takes a revision, or 0 at first. Its result is `Evictions`."""

POLLED = tuple(CALL_PATH + name.encode() for name in (REPORT, EVICTIONS))
"""The paths of the calls that edges make all the time."""


class Evictions(msgspec.Struct, frozen=True, array_like=True):
    """The tags of all that has changed up to a revision of a cluster; None if anything may have."""

    cluster_id: str
    revision: int
    tags: tuple[int, ...] | None


class RegisterCalls:
    """Each handler takes the request of an admitted edge and its message. It raises Refused, Unavailable."""

    def __init__(self, registry: Registry, cluster_id: str, space: SpaceView) -> None:
        self._space = space
        self._registry = registry
        self._cluster_id = cluster_id

    async def report(self, request: Request, message: bytes) -> Response:
        report = replace(decode(message, EdgeReport), address=request.client)
        if any(isinstance(count, int) and not 0 <= count < 1 << 62 for count in astuple(report)):
            raise Refused("InvalidArgument", "a count of the report is out of range")
        await self._registry.report(request.edge, report, request.deadline)
        hosts = {host_of_disk(disk) for disk in disks_in_use(await self._space.read())}
        return Response(200, body=encode(sorted(hosts - {""})))

    async def evictions(self, request: Request, message: bytes) -> Response:
        request.notes.operation = "EdgePoll"  # its duration is a wait
        found = await self._registry.evictions(decode(message, int))
        await self._registry.check(request.headers[CREDENTIAL], request.deadline, fresh=False)  # removed meanwhile
        body = encode(Evictions(self._cluster_id, found.revision, found.tags))
        return Response(200, body=body, length=len(body))
