"""Composes one API process: operations over the data path, dialects over the operations, and two ASGI apps.

Health checks are Quart routes. All other requests bypass Quart (`api.server.asgi`), because it buffers request bodies
without a limit and its response timeout cuts long downloads.
"""

from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

import quart
import trio
from hypercorn.typing import HTTPScope
from quart.wrappers.base import ClientDisconnectedError
from quart_trio import QuartTrio

from api.access.authorizer import Authorizer
from api.access.bearer import Authenticator
from api.access.key_uses import KeyUses
from api.access.keyring import Keyring
from api.console.console import Console, compose_console, console_errors
from api.console.gate import Apis
from api.console.traffic import Traffic, TrafficHandler
from api.data.buffers import BufferPool
from api.data.nodes import Nodes
from api.data.reader import Reader
from api.data.space import METADATA_SHARE
from api.data.writer import Writer
from api.http.counters import RequestCounters
from api.http.messages import NO_BODY, Request, Response, parse_headers
from api.iam.composition import compose_iam
from api.key_files import KeyUpdates
from api.native.cursors import Cursors
from api.native.dialect import compose_native
from api.native.errors import error_response
from api.operations.names import may_exist
from api.operations.operations import Operations
from api.operations.permissions.accounts import Accounts
from api.operations.permissions.bucket_access import BucketAccess
from api.operations.users import Users
from api.operator import status
from api.operator.access import AccessHandlers
from api.operator.health import HealthHandlers
from api.operator.history import Events, EventsHandler
from api.operator.metrics.handler import PATH as METRICS
from api.operator.metrics.handler import MetricsHandler
from api.operator.metrics.reader import metrics_reader
from api.operator.metrics.siblings import Siblings
from api.operator.routes import OperatorRoutes
from api.operator.status import Process, StatusHandler
from api.operator.users import UserHandlers
from api.router import Router
from api.s3.composition import S3, compose_s3
from api.s3.formats.regions import Regions
from api.server.asgi import ObjectPort
from api.server.audit_log import AuditLog
from api.server.connection_limits import Connections
from api.server.failed_logins import FailedLogins
from api.server.forwarded import TrustedProxies
from api.server.request_limit import RequestLimit
from api.server.request_log import RequestLog, request_ids
from cluster.config import Config
from cluster.errors import TrilithError
from cluster.identity import Credentials, NodeIdentity
from cluster.sealing import Sealer
from cluster.tracing.spans import open_exporter
from metaraft.direct.reader import DirectReader
from metaraft.protocol.client import MetaClient
from metaraft.protocol.model import Replicated

_HEALTH_PATHS = (b"/minio/health/live", b"/minio/health/ready", b"/minio/health/cluster")

_HEALTH_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})

SERVER = b"*"
"""The target of an OPTIONS request to the server as a whole (RFC 9110 9.3.7)."""

_METHODS = (("allow", "DELETE, GET, HEAD, OPTIONS, POST, PUT"),)

type Handler = Callable[[Request], Awaitable[Response]]


@dataclass(frozen=True, slots=True)
class Apps:
    """What one API process serves, and the services that must run for it."""

    object: "PortApp"
    operator: "PortApp"
    meta: MetaClient
    nodes: Nodes
    writer: Writer
    reader: Reader
    operations: Operations
    s3: S3
    router: Router
    process: Process
    key_uses: KeyUses
    key_updates: KeyUpdates
    request_limit: RequestLimit
    audit: AuditLog
    connections: Connections
    operator_connections: Connections
    siblings: Siblings
    ids: Iterator[str]
    console: Console
    events: Events

    async def read_revision(self) -> None:
        """Read the newest revision, which uploads store their chunks under."""
        await self.nodes.space.read(since=trio.current_time())


class PortApp(QuartTrio):
    """The app of one port: Quart serves health checks, `port` all else. `is_s3`: whether a path of them is a key."""

    port: ObjectPort
    is_s3: Callable[[HTTPScope], bool]

    def __call__(self, scope: Any, receive: Any, send: Any) -> Coroutine[Any, Any, None]:
        """One ASGI connection."""
        if scope["type"] != "http" or (
            scope["raw_path"] in _HEALTH_PATHS and scope["method"] in _HEALTH_METHODS and not self.is_s3(scope)
        ):
            return self._by_quart(scope, receive, send)
        return self.port(scope, receive, send)

    async def _by_quart(self, scope: Any, receive: Any, send: Any) -> None:
        with suppress(ClientDisconnectedError):  # a probe that gives up is no error of this process
            await self.asgi_app(scope, receive, send)


def compose(config: Config, name: str, me: NodeIdentity, root: Credentials, cluster_key: bytes) -> Apps:
    """All parts of one API process, connected but not running."""
    clock = trio.current_time
    limits, timings = config.limits, config.timings
    deadline_s = METADATA_SHARE * timings.metadata_deadline_s
    scheme = Replicated(config.copies)
    ids = request_ids()
    meta = MetaClient(config, me, direct=DirectReader(config, me))
    nodes = Nodes.of(config, me, meta)
    buffers = BufferPool(limits, wait_s=timings.memory_wait_s)
    writer = Writer(nodes, meta, buffers, config)
    reader = Reader(nodes, meta, buffers, config)
    operations = Operations.over(meta, writer, reader, scheme=scheme, limits=limits, clock=clock, commit_s=deadline_s)
    sealer = Sealer(cluster_key)
    key_uses = KeyUses(meta, deadline_s)
    keyring = Keyring(meta, sealer, root, clock, uses=key_uses)
    authorizer = Authorizer(meta, keyring, may_exist, Regions(config.s3.region).of)
    access = BucketAccess(operations.buckets, authorizer, Accounts(meta, keyring.root))
    authenticator, cursors = Authenticator(keyring), Cursors(cluster_key)
    native = compose_native(config, operations, access, authenticator, cursors)
    s3 = compose_s3(config, name, operations, keyring, access)
    iam = compose_iam(meta, keyring, sealer, config.oidc)
    router = Router(native, s3.dialect, iam, config.s3.domains)
    connections, operator_connections = Connections(limits, router.error), Connections(limits, _native_error)
    request_limit = RequestLimit(limits, timings)
    audit = AuditLog(config.audit, config.path(config.audit.directory), name)
    logins, proxies = FailedLogins(timings.failed_login_s), TrustedProxies(config.s3.trusted_proxies)
    counters = RequestCounters()
    traffic = Traffic(counters, nodes)
    new_port = partial(
        ObjectPort,
        limits=limits,
        ids=ids,
        deadline_s=deadline_s,
        audit=audit.note,
        origin=proxies.origin,
        counters=counters,
        spans=open_exporter("api", name),
    )
    port = new_port(
        _with_server(logins.slowed(router.handle)),
        router.error,
        stalled=connections.stalls.__len__,
        requests_max=lambda: request_limit.requests_max,
    )
    process = Process(name, lambda: port.in_flight, lambda: len(connections.open))
    health = HealthHandlers(meta, nodes, process, scheme.write_quorum, clock)
    object_app = PortApp("api.object")
    object_app.port = port
    object_app.is_s3 = router.is_s3
    users = UserHandlers(Users(meta, keyring, sealer, root.access_key), meta, limits).handle
    state = StatusHandler(config, meta, nodes, process)
    events = Events(state.read)
    ports = {"object": (port, connections)}
    siblings = Siblings(config, me, metrics_reader(name, counters, ports, buffers, nodes, events))
    metrics = MetricsHandler(config, name, meta, state, siblings)
    handlers = {
        b"access": AccessHandlers(authorizer, access, meta).handle,
        b"keys": users,
        b"metrics": metrics.handle,
        b"status": state.handle,
        b"users": users,
    }
    of_console = {b"events": EventsHandler(events, name).handle, b"traffic": TrafficHandler(traffic, name).handle}
    apis = Apis(
        rest=native.handle,
        operator=OperatorRoutes(authenticator, {**handlers, **of_console}).handle,
        s3=s3.dialect.handle,
        iam=iam.handle,
    )
    console = compose_console(config, name, keyring, sealer, apis, traffic)
    operator_app = PortApp("api.operator")
    operator_app.is_s3 = lambda _scope: False
    operator_app.port = new_port(
        _with_server(logins.slowed(metrics.with_token(console.before(OperatorRoutes(authenticator, handlers).handle)))),
        console_errors(_native_error),
        polled=(status.PATH, METRICS),
    )
    ports["operator"] = operator_app.port, operator_connections
    _route_health((object_app, operator_app), health, config, ids, deadline_s)
    return Apps(
        object_app,
        operator_app,
        meta,
        nodes,
        writer,
        reader,
        operations,
        s3,
        router,
        process,
        key_uses,
        KeyUpdates(config, name, keyring, sealer, cursors),
        request_limit,
        audit,
        connections,
        operator_connections,
        siblings,
        ids,
        console,
        events,
    )


def _native_error(error: TrilithError, request_id: str, _scope: HTTPScope) -> Response:
    return error_response(error, request_id)


def _with_server(handler: Handler) -> Handler:
    """The handler, which also answers OPTIONS requests to the server as a whole."""

    async def options() -> Response:
        return Response(200, _METHODS, length=0)

    def handle(request: Request) -> Awaitable[Response]:
        return options() if request.path == SERVER else handler(request)

    return handle


def _route_health(
    apps: tuple[PortApp, ...], health: HealthHandlers, config: Config, ids: Iterator[str], deadline_s: float
) -> None:
    request_log = RequestLog()
    for app in apps:
        app.config["MAX_CONTENT_LENGTH"] = config.limits.json_body_bytes_max
        for path, answer in zip(_HEALTH_PATHS, (health.live, health.ready, health.cluster), strict=True):
            _route(app, path.decode(), answer, ids, deadline_s, request_log)


def _route(
    app: QuartTrio, path: str, handler: Handler, ids: Iterator[str], deadline_s: float, request_log: RequestLog
) -> None:
    async def view() -> quart.Response:
        request_id, began = next(ids), trio.current_time()
        try:
            response = await handler(_request(request_id, deadline_s))
        except TrilithError as error:
            response = error_response(error, request_id)
        if response.status >= 400:  # monitors poll constantly: successes are not logged
            _log_request(request_log, request_id, response, trio.current_time() - began)
        return _quart_response(response, request_id)

    app.add_url_rule(path, endpoint=path, view_func=view, methods=["GET"])


def _request(request_id: str, deadline_s: float) -> Request:
    scope: HTTPScope = quart.request.scope  # type: ignore[assignment]  # not a websocket's
    client = scope["client"]
    return Request(
        method=scope["method"],
        path=scope["raw_path"],
        query=scope["query_string"],
        headers=parse_headers(scope["headers"]),
        body=NO_BODY,
        length=0,
        client=client[0] if client else "",
        request_id=request_id,
        deadline=trio.current_time() + deadline_s,
    )


def _log_request(request_log: RequestLog, request_id: str, response: Response, seconds: float) -> None:
    scope: HTTPScope = quart.request.scope  # type: ignore[assignment]  # not a websocket's
    size = len(response.body)
    method, path = scope["method"], scope["raw_path"]
    request_log.request(request_id, method, path, response.status, size, seconds, response.error_code)


def _quart_response(response: Response, request_id: str) -> quart.Response:
    headers: dict[str, list[str]] = {"x-request-id": [request_id]}
    for name, value in response.headers:
        headers.setdefault(name, []).append(value)
    return quart.Response(response.body, status=response.status, headers=headers)
