"""Runs an edge: builds its components, serves its ports, and shuts down gracefully.

The edge answers health checks itself, at the same paths as the origin. The check `live` passes while the process runs.
The other checks pass while a host of the origin serves reads and has not refused the edge's token.
"""

import os
import socket
import ssl
from collections.abc import Awaitable, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial

import trio
from hypercorn.typing import HTTPScope
from prometheus_client import CONTENT_TYPE_PLAIN_0_0_4

from api.edge.cache.cache import Cache
from api.edge.cache.forwarder import Forwarder
from api.edge.cache.store import CacheStore
from api.edge.public.reads import PublicReads
from api.edge.server.metrics import Metrics, report_counters_to_origin
from api.edge.upstream.hosts import STALL_TIMEOUT_S, Upstream
from api.operator.health import CHECKS, PATHS
from api.protocols.origin.link_tls import LinkTls
from api.protocols.origin.token import EdgeToken, hash_secret
from api.protocols.rest import errors as rest_errors
from api.protocols.s3.protocol import errors as s3
from api.runtime.admission.request_slots import RequestSlots
from api.runtime.http.counters import RequestCounters
from api.runtime.http.messages import Handler, Request, Response
from api.runtime.server.connection_limits import Connections
from api.runtime.server.forwarded import TrustedProxies
from api.runtime.server.port import ObjectPort
from api.runtime.server.request_log import request_ids
from api.runtime.server.server import serve
from api.runtime.server.sockets import Listener, socket_address_of
from cluster.errors import TrilithError
from cluster.limits import Limits
from cluster.local.systemd import notify
from cluster.log import get_logger

SHUTDOWN_GRACE_S = 6.0
"""How long a stopping edge waits for the requests in progress."""

_log = get_logger("edge")


@dataclass(frozen=True)
class EdgeSettings:
    """The configuration of an edge. `tls` applies to clients on `port`; `metrics_port` always uses plain HTTP."""

    token: EdgeToken
    store: CacheStore
    port: socket.socket
    metrics_port: socket.socket | None = None
    tls: ssl.SSLContext | None = None
    trusted_proxies: Sequence[str] = ()
    limits: Limits = field(default_factory=Limits)


@dataclass(frozen=True)
class Edge:
    """The components of a running edge."""

    upstream: Upstream
    cache: Cache
    forwarder: Forwarder
    reads: PublicReads


async def run_edge(
    settings: EdgeSettings, stopping: trio.Event, *, task_status: trio.TaskStatus[Edge] = trio.TASK_STATUS_IGNORED
) -> None:
    """Run an edge until `stopping` is set, then finish the open requests.

    The task counts as started once its ports accept requests, even if the origin is unreachable.
    """
    token, limits = settings.token, settings.limits
    tls = LinkTls(token, "edge", hash_secret(token.secret))
    upstream = Upstream(token.origins, token.credential, tls, is_fixed=token.is_fixed, open_paths=PATHS)
    async with trio.open_nursery() as services:
        with closing(Cache(services, settings.store, upstream, limits)) as cache:
            services.start_soon(upstream.run)
            forwarder = Forwarder(token.name, upstream, cache)
            reads = PublicReads(forwarder, upstream, cache)
            services.start_soon(reads.follower.run)
            services.start_soon(cache.report_downloads)
            services.start_soon(report_counters_to_origin, upstream, forwarder, cache, reads)
            await _serve(settings, Edge(upstream, cache, forwarder, reads), reads.handle, stopping, task_status)
            services.cancel_scope.cancel()


async def _serve(
    settings: EdgeSettings, edge: Edge, handler: Handler, stopping: trio.Event, task_status: trio.TaskStatus[Edge]
) -> None:
    name, limits, ids, counters = settings.token.name, settings.limits, request_ids(), RequestCounters()
    errors = partial(_error_response, name)
    connections = Connections(limits, errors)
    metrics = Metrics(name, counters, connections, edge.upstream, edge.cache, edge.forwarder)

    async def handle_monitoring(request: Request) -> Response:
        if request.path in CHECKS:
            return _health_response(request.path, edge.upstream)
        if request.path != b"/metrics":
            return Response(404)
        return Response(200, (("content-type", CONTENT_TYPE_PLAIN_0_0_4),), metrics.text())

    def route(request: Request) -> Awaitable[Response]:
        is_check = request.path in CHECKS and request.method in ("GET", "HEAD")
        return (
            handle_monitoring if is_check and not request.query and "authorization" not in request.headers else handler
        )(request)

    new_port = partial(ObjectPort, limits=limits, ids=ids, deadline_s=STALL_TIMEOUT_S, polled=(*CHECKS, b"/metrics"))
    origin = TrustedProxies(settings.trusted_proxies).resolve_client
    request_limiter = RequestSlots(limits, idle=lambda: len(connections.stalls))
    port = new_port(route, errors, places=request_limiter, origin=origin, counters=counters)
    listener = Listener(settings.port, settings.tls)
    start = partial(serve, "own", ids=ids, stopping=stopping, graceful_s=SHUTDOWN_GRACE_S)
    async with trio.open_nursery() as serving:
        await serving.start(start, port, [listener], connections)
        urls = {"url": f"{'http' if settings.tls is None else 'https'}://{socket_address_of(settings.port)}"}
        if settings.metrics_port is not None:
            listeners = [Listener(settings.metrics_port)]
            await serving.start(start, new_port(handle_monitoring, errors), listeners, Connections(limits, errors))
            urls["metrics"] = f"http://{socket_address_of(settings.metrics_port)}/metrics"
        _log.info("ready", **urls, cached_bytes=settings.store.used_bytes, pid=os.getpid())
        notify("READY=1")
        task_status.started(edge)


def _health_response(path: bytes, upstream: Upstream) -> Response:
    is_cut_off = all(host.failure for host in upstream.hosts)
    reason = upstream.refusal or "no host of the origin serves reads" * is_cut_off
    if reason and not path.endswith(b"/live"):
        return Response(503, (("x-unhealthy", reason), ("retry-after", "1")))
    return Response(200)


def _error_response(name: str, error: TrilithError, request_id: str, scope: HTTPScope) -> Response:
    """Return the response for an error of the edge itself, in the format of the API (S3 or REST) that the request
    used."""
    scheme = dict(scope["headers"]).get(b"authorization", b"").partition(b" ")[0].lower()
    if scheme in (b"basic", b"bearer", b"trilith"):
        return rest_errors.error_response(error, request_id)
    path, is_head = scope["raw_path"].decode("latin-1"), scope["method"] == "HEAD"
    response = s3.error_response(error, request_id, name, path, head=is_head)
    return response.with_headers((("x-amz-request-id", request_id),))
