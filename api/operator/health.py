"""Health checks on both ports, without authentication, at the paths that monitoring for MinIO uses.

| `/minio/health/` | 200 if |
|---|---|
| `live` | this process runs, and the supervisor has not given up the metadata or all disks |
| `cluster` | a quorum of members takes changes, and by their last status enough disks can take a write |
| `ready` | the same, and this process has reached the cluster since its start |
| `cluster/read` | this process reaches a quorum of members and a disk, so it can serve reads and deletes |
| `status` | the state of the cluster is `ok` |
| `cluster?maintenance=true` | this host may stop (`api.operator.status.stopping`); otherwise 412 |
| `cluster/read?caught-up=true` | as `cluster/read`, but the host that has started last must have caught up |

All but `live` and `maintenance` also need the port for other machines to be open, if the cluster has one. A check that
fails gets 503, with the reason in a header. Checks are neither counted as requests nor subject to the limit on requests
in progress, so a busy process still passes them.

The certificate of the cluster's authority for clients (`cluster.local.public`) and the numbers of the ports
(`api.runtime.http.ports`) are served in the same way.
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
from api.operator.adapter import LazyMap
from api.operator.process import Process
from api.protocols.rest.errors import error_response
from api.runtime.http import messages
from api.runtime.http.ports import PORTS_PATH, PortName, PortsDocument
from api.runtime.server.exchanges import Exchange, asgi_send
from api.runtime.server.port import ObjectPort
from api.runtime.server.public_port import closed_port
from api.runtime.server.request_log import RequestLog
from cluster.config import Config
from cluster.errors import TrilithError
from cluster.local.endpoints import FAILED_FILE, STARTING_FILE
from cluster.local.public import AUTHORITY, AUTHORITY_PATH, has_authority
from metaraft.protocol.client import MetaClient
from metaraft.protocol.model import Replicated, SpaceInfo

CACHE_S = 1.0
"""How long the result of a metadata query is reused. Anybody may send checks, so they must not cost a query each."""

PROBE_S = 3.0
_STARTING_POLL_S = 0.05

CHECKS = (b"/minio/health/live", b"/minio/health/ready", b"/minio/health/cluster", b"/minio/health/cluster/read")
PATHS = (*CHECKS, b"/minio/health/status", AUTHORITY_PATH.encode(), PORTS_PATH.encode())
_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})

_NEEDED = "this host is needed; see `trilith host list`"
"""The true reason may name a bucket, which a request without a key must not learn."""


class PortApp(QuartTrio):
    """The application of one port. It serves the health checks, and passes all other requests to `port`.

    `is_s3` says whether a request belongs to S3, where the path of a health check names an object.
    """

    url_map_class = LazyMap  # type: ignore[assignment]  # it takes the same keywords

    def __init__(self, port: ObjectPort, health: Blueprint, is_s3: Callable[[HTTPScope], bool]) -> None:
        super().__init__(__name__, static_folder=None)
        self.register_blueprint(health)
        self.port = port
        self._is_s3 = is_s3

    def serve(self, exchange: Exchange) -> Awaitable[None]:
        """Serve one request."""
        if exchange.path in PATHS and self._is_check(scope := exchange.scope):
            return self._check(scope, asgi_send(exchange))
        return self.port.serve(exchange)

    def __call__(self, scope: Any, receive: Any, send: Any) -> Coroutine[Any, Any, None]:
        """Serve one request of an ASGI server."""
        return self._check(scope, send) if self._is_check(scope) else self.port(scope, receive, send)

    def _is_check(self, scope: HTTPScope) -> bool:
        return scope["raw_path"] in PATHS and scope["method"] in _METHODS and not self._is_s3(scope)

    async def _check(self, scope: Any, send: Any) -> None:
        with suppress(ClientDisconnectedError):  # a probe that gives up is no error of this process
            # A check never reads its body: Quart would buffer all of it, whatever MAX_CONTENT_LENGTH says.
            await self.asgi_app(scope, trio.sleep_forever, send)


class HostChecks(Protocol):
    """The checks that need a survey of all hosts (`api.operator.status.host_checks`)."""

    async def trouble(self) -> str | None: ...

    async def may_stop(self) -> bool: ...

    async def catching_up(self) -> str | None: ...


class Health:
    """Decides the health checks. While `STARTING_FILE` exists, a check waits for `PROBE_S`, and then fails."""

    def __init__(self, config: Config, meta: MetaClient, nodes: Nodes, process: Process, host: HostChecks) -> None:
        self._starting: Path | None = config.path(config.run) / STARTING_FILE
        self._failed = config.path(config.run) / FAILED_FILE
        self.host = host
        self._meta = meta
        self._nodes = nodes
        self._process = process
        self._scheme = Replicated(config.copies)
        self._lock = trio.Lock()
        self._read_at = float("-inf")
        self._found: SpaceInfo | str = "not known yet"
        self._refusal: str | None = None

    async def failure(self, check: str) -> str | None:
        """Why a check fails, or None if it passes."""
        with trio.move_on_after(PROBE_S):  # a monitor may allow only a few failures
            while self._starting is not None and self._starting.exists():  # noqa: ASYNC110 - another process
                await trio.sleep(_STARTING_POLL_S)
            self._starting = None
        if self._starting is not None:
            return "the start is still setting up the cluster"
        if os.path.exists(self._failed):  # noqa: ASYNC240 - the kernel has the folder cached
            return "the metadata or all disks have failed; see `trilith status`"
        if check == "live":
            return None
        if reason := closed_port(self._nodes.workers, "object"):
            return f"the port for other machines is closed ({reason.partition(':')[0]})"
        if check == "status":
            return await self.host.trouble()
        if check == "ready" and not self._process.bucket_made.is_set():
            return "this process has not reached a quorum since its start"
        found = await self._space()
        if isinstance(found, str):
            return found
        if check == "read":
            return None if self._nodes.up() else "this process reaches no disk"
        return await self._write_failure(found)

    async def _write_failure(self, space: SpaceInfo) -> str | None:
        if too_few := self._nodes.too_few(space, self._scheme):
            return f"{too_few.message} ({too_few.code})"
        async with self._lock:
            if self._refusal is None:
                self._refusal = await self._meta.leader_refusal()
            return f"the metadata takes no writes ({self._refusal})" if self._refusal else None

    async def _space(self) -> SpaceInfo | str:
        """The disks in the metadata, or why the metadata is unavailable."""
        async with self._lock:
            if (now := trio.current_time()) - self._read_at > CACHE_S:
                try:
                    self._found = await self._nodes.space.read(since=now, deadline=now + PROBE_S)
                except TrilithError as error:
                    self._found = f"no quorum of members ({error.code})"
                self._read_at, self._refusal = trio.current_time(), None
            return self._found


def health_blueprint(health: Health, ids: Iterator[str], config: Config, process: Process, port: PortName) -> Blueprint:
    """The routes of a port that need no key. `ids` yields request ids."""
    tls = config.path(config.identity.tls)
    blueprint, log = Blueprint("health", __name__), RequestLog()

    @blueprint.get("/minio/health/<any(live, ready, cluster, status):check>")
    @blueprint.get("/minio/health/cluster/<any(read):check>")
    async def probe(check: str) -> Response:
        request_id, began, found = next(ids), trio.current_time(), messages.Response(200)
        try:
            messages.parse_headers(request.scope["headers"])  # refuses ambiguous headers, as all other routes do
            if check in ("cluster", "read") and request.args.get("maintenance") == "true":
                code, reason = 412, None if await health.host.may_stop() else _NEEDED
            else:
                code, reason = 503, await health.failure(check)
                if reason is None and check == "read" and request.args.get("caught-up") == "true":
                    reason = await health.host.catching_up()
            if reason:
                found = messages.Response(code, (("x-unhealthy", reason), ("retry-after", "1")))
        except TrilithError as error:
            found = error_response(error, request_id)
        if found.status != 200:  # monitors poll constantly, so successes are not logged
            path, seconds = request.path.encode(), trio.current_time() - began
            log.request(request_id, request.method, path, found.status, len(found.body), seconds, found.error_code)
        return Response(found.body, found.status, {"x-request-id": request_id, **dict(found.headers)})

    @blueprint.get(AUTHORITY_PATH)
    async def authority() -> Response:
        """The certificate of the authority that has issued the cluster's certificate for clients."""
        if not has_authority(tls):
            return Response("this cluster has issued no certificate for clients\n", 404, content_type="text/plain")
        return Response((tls / AUTHORITY).read_bytes(), content_type="application/x-pem-file")

    @blueprint.get(PORTS_PATH)
    async def ports() -> Response:
        document = msgspec.json.encode(PortsDocument(config.cluster_id, port, process.ports))
        headers = {"cache-control": "no-store"}
        if request.args.get("cluster") == config.cluster_id:  # the console looks for the object port
            headers["access-control-allow-origin"] = "*"
        return Response(document, headers=headers, content_type="application/json")

    return blueprint
