"""`GET /metrics`: the metrics of the API processes behind this port, of their host and of the cluster.

It needs the root key, or a token that permits nothing else: `Authorization: Bearer TOKEN`, or HTTP Basic with the token
as password. That is the token in `metrics.token_file`, or one that is derived from a cluster key, and so valid on all
hosts. The files are read for each request, so a new token is valid at once.

The format is Prometheus' text format, or OpenMetrics if the client accepts it. It is written in a thread: that takes
some milliseconds.
"""

import contextlib
import hmac
from collections.abc import Awaitable, Callable, Iterator

import trio

from api.access.bearer import pair
from api.access.principal import ANONYMOUS, Principal
from api.http.messages import Request, Response
from api.native.errors import error_response, no_route
from api.operator.metrics.process import ProcessMetrics
from api.operator.metrics.siblings import Siblings
from api.operator.metrics.token import PREFIX, derived_tokens
from api.operator.schema import StatusFacts
from api.operator.status import StatusHandler
from cluster.config import Config
from cluster.errors import Refused, TrilithError
from cluster.identity import read_token
from cluster.log import get_logger
from metaraft.protocol.client import Metadata
from metaraft.protocol.queries.buckets import GetUsage, UsageFound

PATH = b"/metrics"

_log = get_logger("metrics")


class MetricsHandler:
    """Handles requests for the metrics."""

    def __init__(self, config: Config, name: str, meta: Metadata, status: StatusHandler, siblings: Siblings) -> None:
        self._config = config
        self._name = name
        self._meta = meta
        self._status = status
        self._siblings = siblings
        self._token_file = config.path(config.metrics.token_file)
        self._logged = ""

    def with_token(self, others: Callable[[Request], Awaitable[Response]]) -> Callable[[Request], Awaitable[Response]]:
        """A handler that returns the metrics to whoever has the token, and leaves all other requests to `others`."""

        async def handle(request: Request) -> Response:
            if request.path != PATH or not await self._has_token(request):
                return await others(request)
            request.notes.operation, request.notes.user = "operator:metrics", "metrics token"
            try:
                return await self.handle(request, ANONYMOUS)
            except TrilithError as error:
                return error_response(error, request.request_id)

        return handle

    async def handle(self, request: Request, _principal: Principal) -> Response:
        """The response to a request that is permitted. Raises Refused (NoSuchPath, MethodNotAllowed)."""
        methods = ("GET", "HEAD") if request.path == PATH else ()
        if request.method not in methods:
            raise no_route(request, methods, (PATH,))
        return await self._metrics(request)

    async def _has_token(self, request: Request) -> bool:
        try:
            given = pair(request.headers.get("authorization", "")).rpartition(":")[2]
        except Refused:
            return False
        return await trio.to_thread.run_sync(self._is_token, given)

    def _is_token(self, given: str) -> bool:
        tokens = [self._token()]
        if given.startswith(PREFIX):
            with contextlib.suppress(Refused):  # `api.key_files` logs it
                tokens += derived_tokens(self._config)
        return any(token != "" and hmac.compare_digest(given.encode(), token.encode()) for token in tokens)

    def _token(self) -> str:
        """The token in the file; empty if there is none that can be used."""
        reason = ""
        try:
            return read_token(self._token_file)
        except FileNotFoundError:
            return ""
        except Refused as error:
            reason = error.message
            if reason != self._logged:
                _log.warning("metrics_token_unusable", reason=reason)
            return ""
        finally:
            self._logged = reason

    async def _metrics(self, request: Request) -> Response:
        processes: dict[str, ProcessMetrics | None] = {}
        usage: dict[str, UsageFound] = {}

        async def ask_siblings() -> None:
            processes.update(await self._siblings.all())

        async def ask_usage(bucket: str) -> None:
            with contextlib.suppress(TrilithError):  # no leader, no such bucket, or an older member
                query = GetUsage(bucket)
                usage[bucket] = await self._meta.read(query, deadline=request.deadline, trace_id=request.request_id)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask_siblings)
            for bucket in ("", *self._config.metrics.buckets):
                nursery.start_soon(ask_usage, bucket)
            facts = await self._status.read()
        accept = request.headers.get("accept", "")
        return await trio.to_thread.run_sync(self._rendered, accept, processes, facts, usage)

    def _rendered(
        self,
        accept: str,
        processes: dict[str, ProcessMetrics | None],
        facts: StatusFacts,
        usage: dict[str, UsageFound],
    ) -> Response:
        # Imported at the first scrape: it takes as long as a third of the start of this process.
        from prometheus_client.core import Metric
        from prometheus_client.exposition import choose_encoder
        from prometheus_client.registry import Collector

        from api.operator.metrics import cluster, families, host

        class Found(Collector):
            def collect(_self) -> Iterator[Metric]:  # noqa: N805 - the handler is `self`
                yield from families.of_processes(processes)
                yield from families.of_host(host.processes(self._config, self._name), host.certificates(self._config))
                yield from cluster.of_cluster(facts)
                yield from cluster.of_usage(usage)

        encode, content_type = choose_encoder(accept)
        return Response(200, (("content-type", content_type), ("cache-control", "no-store")), encode(Found()))
