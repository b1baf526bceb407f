"""Builds one API process in three layers: the data path, then the object port, then the operator port.

The operator port is a Quart application. The object port bypasses Quart except for health checks, because Quart buffers
request bodies without a limit and its response timeout aborts long downloads.
"""

from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path

import trio
from quart import Blueprint

from api.browsers import OPERATOR_PATHS, BrowserMiddleware
from api.core.access.authorizer import Authorizer
from api.core.access.bearer import Authenticator
from api.core.access.key_uses import KeyUseReporter
from api.core.access.keyring import Keyring
from api.core.data.buffers import BufferPool
from api.core.data.nodes import Nodes
from api.core.data.reader import Reader
from api.core.data.space import METADATA_SHARE
from api.core.data.spool import SpoolFolder
from api.core.data.writer import Writer
from api.core.events.notifications.buckets import BucketNotifications
from api.core.events.notifications.schema import StoreProbeResult
from api.core.events.notifications.targets import Targets
from api.core.events.senders import Destination
from api.core.kms.administration import KeyAdministration
from api.core.kms.object_keys import ObjectKeys
from api.core.kms.problems import KeyHealthChecker
from api.core.kms.service import KeyService
from api.core.operations.access_control import build_access_control
from api.core.operations.inventory.inventories import Inventories
from api.core.operations.jobs.jobs import Jobs
from api.core.operations.operations import Operations
from api.core.operations.permissions.accounts import Accounts
from api.core.operations.permissions.bucket_access import BucketAccess
from api.core.operations.permissions.links import Links as SharedLinks
from api.core.operations.users import Users
from api.key_files import KeyReloader
from api.operator.access import access_blueprint
from api.operator.app import ROUTE_PREFIXES, operator_app
from api.operator.classes import classes_blueprint
from api.operator.console.address import ConsoleAddress
from api.operator.console.console import console_blueprint, is_console_path, operator_port_error_response
from api.operator.console.gateway import ApiGateway
from api.operator.console.issuers import IssuerSignIn
from api.operator.console.links import PresignedLinks
from api.operator.console.navigation import Navigation
from api.operator.console.passwords import PasswordSignIn
from api.operator.console.roles import RoleAssumer
from api.operator.console.sessions import Sessions
from api.operator.console.traffic import TrafficSampler, traffic_blueprint
from api.operator.console.zips.downloads import ZipDownloads
from api.operator.declarations.routes import declarations_blueprint
from api.operator.edges import create_token, edges_blueprint
from api.operator.health import HealthChecker, PortApp, health_blueprint
from api.operator.history import History, history_blueprint
from api.operator.kms import kms_blueprint
from api.operator.link_keys import LinkKeys
from api.operator.maintenance.routes import maintenance_blueprint
from api.operator.metrics.handler import Metrics, metrics_blueprint
from api.operator.metrics.reader import metrics_reader
from api.operator.metrics.siblings import SiblingMetrics
from api.operator.minio.admin.dialect import AdminDialect
from api.operator.minio.admin.request import AdminComponents
from api.operator.process import ApiProcessState
from api.operator.quotas import quotas_blueprint
from api.operator.settings import settings_blueprint
from api.operator.standby import protocol as standby_protocol
from api.operator.standby.gate import PrimaryGate
from api.operator.standby.routes import standbys_blueprint
from api.operator.status.handler import StatusReader, status_blueprint
from api.operator.status.host_checks import StatusHealthChecks
from api.operator.status.logs import logs_blueprint
from api.operator.targets import notifications_blueprint, targets_blueprint
from api.operator.trace.routes import trace_blueprint
from api.operator.users import users_blueprint
from api.protocols.iam.composition import compose_iam
from api.protocols.iam.external_users import ExternalUsers
from api.protocols.iam.ldap.users import LdapUsers
from api.protocols.origin.addresses import public_listener
from api.protocols.origin.calls import POLLED_PATHS, EdgeReportAndEvictionHandlers
from api.protocols.origin.chunks import EdgeChunkServer
from api.protocols.origin.gate import EdgeRequestMiddleware
from api.protocols.origin.registry import EdgeRegistry
from api.protocols.origin.tickets import Tickets
from api.protocols.rest.app import RestDialect
from api.protocols.rest.cursors import Cursors
from api.protocols.rest.errors import error_response
from api.protocols.rest.request import RestServices
from api.protocols.s3.auth.authentication import SignatureAuthentication
from api.protocols.s3.composition import S3Service, compose_s3
from api.protocols.s3.formats.regions import Regions
from api.protocols.s3.share_links import ShareLinkHandler
from api.protocols.s3.signed_calls import RestSignatureAuthenticator
from api.protocols.s3.website import WebsiteDialect
from api.router import Router
from api.runtime.admission.rates import RateLimiter
from api.runtime.admission.request_slots import WAIT_S, RequestSlots
from api.runtime.http.counters import RequestCounters
from api.runtime.http.messages import Handler, Request, Response
from api.runtime.http.networks import is_public_address
from api.runtime.server.audit_log import AuditLog
from api.runtime.server.connection_limits import Connections
from api.runtime.server.failed_logins import FailedLogins
from api.runtime.server.forwarded import TrustedProxies
from api.runtime.server.port import ObjectPort
from api.runtime.server.request_limit import AdaptiveRequestLimit
from api.runtime.server.request_log import request_ids
from cluster.config import Config
from cluster.identity import Credentials, NodeIdentity
from cluster.limits import Limits
from cluster.memory import memory_budget
from cluster.sealing import Sealer
from cluster.tracing.spans import open_exporter
from metaraft.direct.reader import DirectReader
from metaraft.protocol.client import MetaClient
from metaraft.protocol.model import Replicated
from metaraft.protocol.targets import Target
from trilith._protocol.ports import PortName
lazy from api.operator.standby.primary import StandbyCalls
lazy from api.steward.replication.examination import check_target_for_rule, probe_target_features

_METHODS = (("allow", "DELETE, GET, HEAD, OPTIONS, POST, PUT"),)


@dataclass(frozen=True)
class DataPath:
    """The clients for the metadata members and the disks, and the object and bucket operations that use these
    clients."""

    meta: MetaClient
    nodes: Nodes
    buffers: BufferPool
    writer: Writer
    reader: Reader
    operations: Operations
    keyring: Keyring
    sealer: Sealer
    key_uses: KeyUseReporter
    keys: KeyService
    authorizer: Authorizer
    ldap: LdapUsers

    async def read_metadata_revision(self) -> None:
        """Read the latest revision of the cluster's metadata. Uploads attach this revision to the chunks that they
        store."""
        await self.nodes.space.read(since=trio.current_time())


@dataclass(frozen=True)
class ObjectPortComponents(DataPath):
    """The data path plus the object port, including the components that the operator port also uses."""

    object: PortApp
    connections: Connections
    request_limit: AdaptiveRequestLimit
    rates: RateLimiter
    router: Router
    edges: EdgeRegistry
    edge_gate: EdgeRequestMiddleware
    primary_gate: PrimaryGate
    s3: S3Service
    access: BucketAccess
    key_updates: KeyReloader
    process: ApiProcessState
    health: Callable[[PortName], Blueprint]
    key_problems: KeyHealthChecker
    status: StatusReader
    audit: AuditLog
    counters: RequestCounters
    ids: Iterator[str]
    new_port: Callable[..., ObjectPort]

    async def adapt_request_limit(self) -> None:
        """Keep adjusting the limit on concurrent requests to the current load, until cancelled."""
        port, meta = self.object.port, self.meta
        await self.request_limit.run(
            self.read_metadata_revision, lambda: port.in_flight, lambda: meta.deadline_extension_s
        )


@dataclass(frozen=True)
class ApiComponents(ObjectPortComponents):
    """Both ports of one API process, and the services that must run for them."""

    operator: PortApp
    operator_connections: Connections
    siblings: SiblingMetrics
    events: History
    traffic: TrafficSampler


def build_api_process(
    config: Config, name: str, me: NodeIdentity, root: Credentials, cluster_key: bytes
) -> ApiComponents:
    """Build and connect all components of one API process, without starting them."""
    parts = _add_object_port(_build_data_path(config, me, root, cluster_key), config, name, root, cluster_key)
    return _add_operator_port(parts, config, name, me)


def _build_data_path(config: Config, me: NodeIdentity, root: Credentials, cluster_key: bytes) -> DataPath:
    limits, scheme, commit_s = config.limits, Replicated(config.copies), _metadata_deadline_s(config)
    meta = MetaClient(config, me, direct=DirectReader(config, me))
    nodes = Nodes.from_config(config, me, meta)
    nodes.polls.allows_skipping = True
    buffers = BufferPool(limits, wait_s=memory_budget.memory_wait_s(config.timings))
    writer = Writer(nodes, meta, buffers, config, meta.inline_bytes_max, SpoolFolder(Path(config.home), config))
    reader = Reader(nodes, meta, buffers, config)
    sealer, key_uses = Sealer(cluster_key), KeyUseReporter(meta, commit_s)
    regions, external = Regions(config.s3.region), ExternalUsers(config, meta, root.account_id)
    keyring, keys, authorizer = build_access_control(
        meta, sealer, root, regions.region_of, external.resolve_principal, key_uses
    )
    operations = Operations.build(
        meta,
        writer,
        reader,
        ObjectKeys(keys),
        authorizer,
        scheme=scheme,
        coded=config.coded,
        compress=config.compress,
        like_minio=config.s3.like_minio,
        limits=limits,
        clock=trio.current_time,
        commit_s=commit_s,
        check_route=lambda *given: check_target_for_rule(sealer, *given),  # `partial` would import it now
        day_s=config.timings.lifecycle_day_s,
        new_bucket_key=config.s3.new_bucket_encryption,
    )
    operations.buckets.awaits_more_disks = nodes.has_disks_to_register
    operations.buckets.reserved_names = dict.fromkeys(config.s3.websites, keyring.root)
    return DataPath(
        meta, nodes, buffers, writer, reader, operations, keyring, sealer, key_uses, keys, authorizer, external.ldap
    )


def _object_port_limits(config: Config) -> Limits:
    has_tls = any(one.tls_cert for one in config.api)
    return memory_budget.https_port_limits(config.limits) if has_tls else config.limits


def _add_object_port(
    data: DataPath, config: Config, name: str, root: Credentials, cluster_key: bytes
) -> ObjectPortComponents:
    meta, operations, limits, deadline_s = data.meta, data.operations, config.limits, _metadata_deadline_s(config)
    sealer, keyring = data.sealer, data.keyring
    cursors = Cursors(cluster_key, root.secret_key.encode())
    key_updates = KeyReloader(config, name, keyring, sealer, cursors)
    accounts, has_acls = Accounts(meta, keyring.root), config.s3.new_buckets == "acls"
    access = BucketAccess(operations.buckets, data.authorizer, accounts, has_acls, config.s3.like_minio)
    signed = RestSignatureAuthenticator(SignatureAuthentication(keyring, v2=False), limits.transaction_bytes_max)
    links = SharedLinks(operations, data.authorizer, keyring)
    jobs = Jobs(meta, access, keyring, ObjectKeys(data.keys), data.reader.readability)
    inventories = Inventories(meta, data.authorizer, keyring, config.s3.like_minio)
    rest = RestDialect(
        RestServices(
            config,
            operations,
            access,
            data.authorizer,
            Authenticator(keyring),
            signed,
            cursors,
            jobs,
            links,
            inventories,
        )
    )
    iam = compose_iam(
        meta,
        keyring,
        sealer,
        config.oidc_issuers(),
        region=Regions(config.s3.region).region_of(None),
        ldap=data.ldap,
        like_minio=config.s3.like_minio,
    )
    node = next(api for api in config.api if api.name == name)
    process = ApiProcessState(node, lambda: port.in_flight, lambda: len(connections.open))
    key_problems = KeyHealthChecker(data.keys)
    status = StatusReader(config, meta, data.nodes, process, key_problems, keyring.root)
    s3 = compose_s3(
        config, name, operations, keyring, access, BucketNotifications(meta, sealer), status.read_usable_bytes
    )
    website = WebsiteDialect(s3.dialect, operations.buckets, config.s3.websites)
    targets, named_keys = Targets(meta, sealer, _probe_target), KeyAdministration(meta, data.keys, key_problems)
    admin = AdminDialect(
        AdminComponents(iam.services, data.authorizer, operations, status.read, config, targets, named_keys, data.ldap),
        data.buffers,
    )
    router = Router(
        rest, s3.dialect, iam, admin, website, ShareLinkHandler(links, s3.dialect, config.s3.domains), config.s3.domains
    )
    browsers = BrowserMiddleware(router, config.s3, process.ports, operations.buckets)
    edges = EdgeRegistry(meta, deadline_s)
    edge_calls = EdgeReportAndEvictionHandlers(edges, config.cluster_id, data.nodes.space)

    gate = PrimaryGate(data.nodes.space)
    standby_handler = cache(partial(_standby_handler, config, data))

    async def route_if_primary(request: Request) -> Response:
        await gate.admit(request)
        return await route(request)

    def route(request: Request) -> Awaitable[Response]:
        if request.path == b"*":
            return _describe_server()
        if request.path == standby_protocol.PATH and standby_protocol.CREDENTIAL in request.headers:
            return standby_handler()(request)
        if not gate.admit_nowait():
            return route_if_primary(request)
        if request.claimed and not request.edge and not is_public_address(request.client):
            data.nodes.workers.unknown_proxy = request.client, trio.current_time()
        if request.method in ("GET", "HEAD"):
            meta.prepare_read(request.request_id)
        return browsers.point_to_operator_port(request) if request.path in OPERATOR_PATHS else browsers.handle(request)

    edge_gate = EdgeRequestMiddleware(route, edges, EdgeChunkServer(meta, data.reader, Tickets(sealer)), edge_calls)

    ids, counters, spans = request_ids(), RequestCounters(), open_exporter("api", name)
    audit = AuditLog(
        config.audit,
        config.unresolved_path(config.audit.directory),
        name,
        wait_resumed=data.nodes.space.wait_until_cluster_resumed,
        base=config.base,
    )
    data.nodes.workers.states += audit.workers
    proxies = TrustedProxies(config.s3.trusted_proxies, like_minio=config.s3.like_minio)

    new_port = partial(
        ObjectPort,
        limits=limits,
        ids=ids,
        deadline_s=deadline_s,
        audit=audit.record_request,
        origin=proxies.resolve_client,
        counters=counters,
        spans=spans,
        logins=FailedLogins(config.timings.failed_login_s),
    )
    connections, limit = (
        Connections(
            _object_port_limits(config),
            router.error,
            LinkKeys(meta, config.cluster_id, is_standby=data.nodes.space.is_standby).find,
        ),
        AdaptiveRequestLimit(limits, config.timings),
    )
    connections.waiting = lambda: len(connections.stalls) + operations.feeds.waiting_request_count + edges.waiting
    request_slots = RequestSlots(
        limits,
        lambda: limit.requests_max,
        connections.waiting,
        wait_s=memory_budget.buffer_wait_timeout_s(WAIT_S),
        connections=connections.open,
    )
    data.nodes.workers.limited = request_slots.rates.reached
    port = new_port(edge_gate.handle, router.error, admit=edge_gate.admit, polled=POLLED_PATHS, places=request_slots)
    checks = HealthChecker(config, meta, data.nodes, process, StatusHealthChecks(config, status))
    health = partial(health_blueprint, checks, ids, config, process)
    return ObjectPortComponents(
        **vars(data),
        object=PortApp(port, health("object"), browsers.is_s3),
        connections=connections,
        request_limit=limit,
        rates=request_slots.rates,
        router=router,
        edges=edges,
        edge_gate=edge_gate,
        primary_gate=gate,
        s3=s3,
        access=access,
        key_updates=key_updates,
        process=process,
        key_problems=key_problems,
        status=status,
        health=health,
        audit=audit,
        counters=counters,
        ids=ids,
        new_port=new_port,
    )


def _add_operator_port(parts: ObjectPortComponents, config: Config, name: str, me: NodeIdentity) -> ApiComponents:
    meta, nodes, keyring, router = parts.meta, parts.nodes, parts.keyring, parts.router
    status, key_problems = parts.status, parts.key_problems
    events, traffic = History(status.poll, is_settled=status.can_skip_poll), TrafficSampler(parts.counters, nodes)
    ports = {"object": (parts.object.port, parts.connections)}
    siblings = SiblingMetrics(
        config, me, metrics_reader(name, parts.counters, ports, parts.buffers, nodes, events, parts.rates)
    )
    router.admin.read_metrics = siblings.read_metrics_of_all_processes
    metrics = Metrics(config, name, status, siblings)
    links = PresignedLinks(
        config.s3.public_url, parts.process.ports, Regions(config.s3.region).region_of(None), config.cluster_id
    )
    new_token = partial(
        create_token,
        lambda: public_listener(config, name, parts.process.ports["object"], parts.process.object_address),
        status.read,
    )
    blueprints = [
        edges_blueprint(meta, config, new_token),
        standbys_blueprint(meta, config, parts.process, new_token),
        access_blueprint(parts.access, parts.keys, meta, config.oidc),
        classes_blueprint(meta, config),
        declarations_blueprint(meta, config, parts.sealer, keyring.root, keyring.root_key),
        kms_blueprint(KeyAdministration(meta, parts.keys, key_problems), meta, config),
        maintenance_blueprint(config, meta, nodes, status.read),
        logs_blueprint(status.collect_status_inputs),
        metrics_blueprint(metrics),
        quotas_blueprint(parts.operations.quotas, config.limits),
        status_blueprint(status),
        trace_blueprint(nodes, config),
        targets_blueprint(Targets(meta, parts.sealer, _probe_target), config.limits),
        notifications_blueprint(BucketNotifications(meta, parts.sealer), config.limits),
        users_blueprint(Users(meta, keyring, parts.authorizer, parts.sealer), meta, config.limits),
    ]

    # The console uses a second instance of the operator API, which has additional routes for events, traffic and
    # settings. The instance is built on first use.
    more = [history_blueprint(events, name), traffic_blueprint(traffic, name), settings_blueprint(config, meta)]
    authenticator, administrators = Authenticator(keyring), parts.access.authorizer.administrators
    subjects = ROUTE_PREFIXES | {b"events": (), b"traffic": (), b"settings": ()}
    behind_gate = cache(partial(operator_app, authenticator, administrators, blueprints + more, subjects))
    guard = parts.primary_gate.guard
    zips = ZipDownloads(guard(router.rest.handle), config.limits, _metadata_deadline_s(config))
    gate = ApiGateway(
        guard(router.rest.handle),
        lambda request: behind_gate().handle(request),
        guard(router.s3.handle),
        guard(router.iam.handle),
        zips,
        router.visits.handle,
        Navigation(meta, authenticator, parts.authorizer),
    )
    sessions = Sessions(
        meta,
        keyring,
        administrators,
        parts.sealer,
        config.cluster_id,
        config.timings.console_session_s,
        ConsoleAddress(config.s3.console_url),
    )
    roles = RoleAssumer(meta, router.iam.handle, parts.sealer, keyring.root)
    issuers = IssuerSignIn(config.oidc_issuers(), roles, sessions, parts.sealer)
    blueprints.append(console_blueprint(sessions, issuers, PasswordSignIn(parts.ldap, sessions), gate, links))

    async def is_exempt(request: Request) -> bool:
        return is_console_path(request.path) or await metrics.has_valid_token(request)

    app = operator_app(authenticator, administrators, blueprints, ROUTE_PREFIXES, is_exempt)
    limits = memory_budget.operator_port_limits(config.limits)
    request_slots = RequestSlots(limits, rates=parts.rates)

    def route(request: Request) -> Awaitable[Response]:
        return _describe_server() if request.path == b"*" else app.handle(request)

    port = parts.new_port(route, operator_port_error_response, places=request_slots)
    connections = Connections(limits, lambda error, request_id, _scope: error_response(error, request_id))
    ports["operator"] = port, connections
    return ApiComponents(
        **vars(parts),
        operator=PortApp(port, parts.health("operator"), lambda _scope: False),
        operator_connections=connections,
        siblings=siblings,
        events=events,
        traffic=traffic,
    )


def _probe_target(target: Target, destination: Destination) -> Awaitable[StoreProbeResult]:
    """Call `probe_target_features`. Passing that function itself would import the S3 client at the start."""
    return probe_target_features(target, destination)


def _standby_handler(config: Config, data: DataPath) -> Handler:
    return StandbyCalls(config, data.meta, data.nodes).handle


def _metadata_deadline_s(config: Config) -> float:
    return METADATA_SHARE * config.timings.metadata_deadline_s


async def _describe_server() -> Response:
    """Answer `OPTIONS *`, which addresses the server itself (RFC 9110 9.3.7)."""
    return Response(200, _METHODS, length=0)
