"""Unauthenticated health checks on both ports, at the same paths as in MinIO.

| `/minio/health/` | 200 if |
|---|---|
| `live` | this process runs, and the supervisor has not given up on the metadata or on all disks |
| `cluster` | a quorum of members accepts writes, and enough disks were writable at their last status |
| `ready` | as `cluster`, and this process has reached the cluster since it started |
| `cluster/read` | this process reaches a quorum of members and a disk, so it can serve reads and deletes |
| `status` | the state of the cluster is `ok` |
| `cluster?maintenance=true` | this host can be stopped safely (`api.operator.status.stopping`); otherwise 412 |
| `cluster/read?caught-up=true` | as `cluster/read`, and the most recently started host has caught up |

All checks except `live` and `maintenance` also need the port for other machines to be open, if the cluster has one. A
failed check returns 503, with the reason in a header. Checks are not counted as requests, and the limit on concurrent
requests does not apply to them, so a busy process still passes them.

A site that is not the primary fails `ready`, `cluster` and `cluster/read`, so that a load balancer sends it no clients.
But it passes `cluster/read` while it waits for the calls of a standby, which may come through the same load balancer.

The CA certificate for clients (`cluster.local.public`) and the port numbers (`trilith._protocol.ports`) are served in
the same way.
"""

import os
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Protocol

import msgspec
import trio
from hypercorn.typing import HTTPScope
from quart import Blueprint, Response, request
from quart.wrappers.base import ClientDisconnectedError
from quart_trio import QuartTrio

from api.core.data.nodes import Nodes
from api.operator.process import ApiProcessState
from api.protocols.rest.errors import error_response
from api.runtime.http import messages
from api.runtime.http.quart_adapter import LazyMap
from api.runtime.server.exchanges import Exchange, asgi_send
from api.runtime.server.port import ObjectPort
from api.runtime.server.public_port import public_port_error
from api.runtime.server.request_log import RequestLog
from cluster.config import Config
from cluster.errors import TrilithError
from cluster.local.endpoints import FAILED_FILE, STARTING_FILE, STEPS_DEFERRED_FILE
from cluster.local.public import CA_CERTIFICATE, CA_URL_PATH, has_own_client_facing_ca
from metaraft.protocol.client import MetaClient
from metaraft.protocol.model import Replicated, SpaceInfo
from trilith._protocol.ports import PORTS_PATH, PortName, PortsDocument

CACHE_S = 1.0
"""How long a health check caches the result of its metadata query. Health checks are unauthenticated, so they must not
cause one query each."""

PROBE_S = 3.0
_STARTING_POLL_S = 0.05

CHECKS = (b"/minio/health/live", b"/minio/health/ready", b"/minio/health/cluster", b"/minio/health/cluster/read")
PATHS = (*CHECKS, b"/minio/health/status", CA_URL_PATH.encode(), PORTS_PATH.encode())
_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})

_CANNOT_STOP_REASON = "this host cannot be stopped safely; see `trilith host list`"
"""The generic reason of a failed maintenance check. The specific reason may contain a bucket name, which must not be
revealed to an unauthenticated client."""


class PortApp(QuartTrio):
    """The application of one port. It serves the health checks, and passes all other requests to `port`.

    `is_s3` returns whether a request is an S3 request. In an S3 request, the path of a health check is an object key.
    """

    url_map_class = LazyMap  # type: ignore[assignment]  # LazyMap accepts the same keywords

    def __init__(self, port: ObjectPort, health: Blueprint, is_s3: Callable[[HTTPScope], bool]) -> None:
        super().__init__(__name__, static_folder=None)
        self.register_blueprint(health)
        self.port = port
        self._is_s3 = is_s3

    def serve(self, exchange: Exchange) -> Awaitable[None]:
        """Serve one request."""
        if exchange.path in PATHS and self._is_health_check(scope := exchange.scope):
            return self._serve_health_check(scope, asgi_send(exchange))
        return self.port.serve(exchange)

    def __call__(self, scope: Any, receive: Any, send: Any) -> Coroutine[Any, Any, None]:
        """Serve one request of an ASGI server."""
        return (
            self._serve_health_check(scope, send) if self._is_health_check(scope) else self.port(scope, receive, send)
        )

    def _is_health_check(self, scope: HTTPScope) -> bool:
        return scope["raw_path"] in PATHS and scope["method"] in _METHODS and not self._is_s3(scope)

    async def _serve_health_check(self, scope: Any, send: Any) -> None:
        with suppress(ClientDisconnectedError):  # a monitor that disconnects early is not a server error
            # Never let Quart read the body of a health check: it would buffer all of it, regardless of
            # MAX_CONTENT_LENGTH.
            await self.asgi_app(scope, trio.sleep_forever, send)


class HostChecks(Protocol):
    """The health checks that need the state of all hosts. `api.operator.status.host_checks` implements them."""

    async def why_cluster_is_not_ok(self) -> str | None: ...

    async def can_host_stop_safely(self) -> bool: ...

    async def why_host_is_not_caught_up(self) -> str | None: ...


class HealthChecker:
    """Evaluates the health checks. While `STARTING_FILE` exists, a check waits for up to `PROBE_S` and then fails."""

    def __init__(
        self, config: Config, meta: MetaClient, nodes: Nodes, process: ApiProcessState, host: HostChecks
    ) -> None:
        self._starting: Path | None = config.path(config.run) / STARTING_FILE
        self._failed = config.path(config.run) / FAILED_FILE
        self._steps_deferred = config.path(config.run) / STEPS_DEFERRED_FILE
        self.host = host
        self._meta = meta
        self._nodes = nodes
        self._process = process
        self._scheme = Replicated(config.copies)
        self._lock = trio.Lock()
        self._read_at = float("-inf")
        self._found: SpaceInfo | str = "not known yet"
        self._refusal: str | None = None

    async def failure_reason(self, check: str) -> str | None:
        """Return the reason why a health check fails, or None if it passes."""
        with trio.move_on_after(PROBE_S):  # wait for startup, because a monitor may tolerate only a few failures
            # Poll, because the startup marker file is removed by another process.
            while self._starting is not None and self._starting.exists():  # noqa: ASYNC110
                await trio.sleep(_STARTING_POLL_S)
            self._starting = None
        if self._starting is not None:
            return "the cluster is still starting up"
        if os.path.exists(self._failed):  # noqa: ASYNC240 - the directory is cached, so this does not block
            return "the metadata or all disks have failed; see `trilith status`"
        if check == "live":
            return None
        if reason := public_port_error(self._nodes.workers, "object"):
            return f"the port for other machines is closed ({reason.partition(':')[0]})"
        if check == "status":
            return await self.host.why_cluster_is_not_ok()
        if check == "ready" and not self._process.bucket_made.is_set():
            return "this process has not been able to use the metadata since it started"
        found = await self._read_disks_cached()
        if isinstance(found, str):
            return found
        space = self._nodes.space
        if (reason := space.why_not_primary) and not (check == "read" and space.awaits_standbys):
            return reason
        if check == "read":
            return None if self._nodes.up() else "this process cannot reach any disk"
        failure = await self._why_writes_fail(found)
        is_starting = os.path.exists(self._steps_deferred)  # noqa: ASYNC240 - as above
        return failure or ("the cluster is still starting up" if is_starting else None)

    async def _why_writes_fail(self, space: SpaceInfo) -> str | None:
        if too_few := self._nodes.too_few_disks_error(space, self._scheme):
            return f"{too_few.message} ({too_few.code})"
        async with self._lock:
            if self._refusal is None:
                self._refusal = await self._meta.leader_refusal_code()
            return f"the metadata members do not accept writes ({self._refusal})" if self._refusal else None

    async def _read_disks_cached(self) -> SpaceInfo | str:
        """Return the registered disks, cached for `CACHE_S`, or the reason why the metadata is unavailable."""
        async with self._lock:
            if (now := trio.current_time()) - self._read_at > CACHE_S:
                try:
                    self._found = await self._nodes.space.read(since=now, deadline=now + PROBE_S)
                except TrilithError as error:
                    is_old = error.code in ("Upgrading", "UpgradeBlocked")
                    cause = "the metadata is not upgraded yet" if is_old else "no quorum of members"
                    self._found = f"{cause} ({error.code})"
                self._read_at, self._refusal = trio.current_time(), None
            return self._found


def health_blueprint(
    health: HealthChecker, ids: Iterator[str], config: Config, process: ApiProcessState, port: PortName
) -> Blueprint:
    """Return the routes of a port that need no authentication. `ids` yields request ids."""
    tls = config.path(config.identity.tls)
    blueprint, log = Blueprint("health", __name__), RequestLog()

    @blueprint.get("/minio/health/<any(live, ready, cluster, status):check>")
    @blueprint.get("/minio/health/cluster/<any(read):check>")
    async def probe(check: str) -> Response:
        request_id, began, found = next(ids), trio.current_time(), messages.Response(200)
        try:
            messages.parse_headers(request.scope["headers"])  # refuses ambiguous headers, as all other routes do
            if check in ("cluster", "read") and request.args.get("maintenance") == "true":
                code, reason = 412, None if await health.host.can_host_stop_safely() else _CANNOT_STOP_REASON
            else:
                code, reason = 503, await health.failure_reason(check)
                if reason is None and check == "read" and request.args.get("caught-up") == "true":
                    reason = await health.host.why_host_is_not_caught_up()
            if reason:
                found = messages.Response(code, (("x-unhealthy", reason), ("retry-after", "1")))
        except TrilithError as error:
            found = error_response(error, request_id)
        if found.status != 200:  # monitors poll constantly, so successes are not logged
            path, seconds = request.path.encode(), trio.current_time() - began
            log.log_request(request_id, request.method, path, found.status, len(found.body), seconds, found.error_code)
        return Response(found.body, found.status, {"x-request-id": request_id, **dict(found.headers)})

    @blueprint.get(CA_URL_PATH)
    async def get_ca_certificate() -> Response:
        """Return the certificate of the CA that issued the cluster's TLS certificate for clients."""
        if not has_own_client_facing_ca(tls):
            return Response("this cluster has issued no certificate for clients\n", 404, content_type="text/plain")
        return Response((tls / CA_CERTIFICATE).read_bytes(), content_type="application/x-pem-file")

    @blueprint.get(PORTS_PATH)
    async def get_ports() -> Response:
        document = msgspec.json.encode(PortsDocument(config.cluster_id, port, process.ports))
        headers = {"cache-control": "no-store"}
        # Lets the console probe for the object port across origins.
        if request.args.get("cluster") == config.cluster_id:
            headers["access-control-allow-origin"] = "*"
        return Response(document, headers=headers, content_type="application/json")

    return blueprint
