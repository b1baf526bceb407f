"""`GET /metrics`: the metrics of the API processes behind this port, of their host and of the cluster.

The request needs an administrator's key, or a token that permits nothing else: `Authorization: Bearer TOKEN`, or HTTP
Basic with the token as password. The token is either the one in `metrics.token_file`, or one derived from a cluster
key, which is valid on all hosts. The files are read for each request, so a new token is valid immediately.

The format is Prometheus' text format, or OpenMetrics if the client accepts it. A thread renders the response, because
that takes some milliseconds.
"""

import contextlib
import hmac
from collections.abc import Iterator

import trio
from quart import Blueprint, ResponseReturnValue
lazy from prometheus_client.core import Metric
lazy from prometheus_client.exposition import choose_encoder
lazy from prometheus_client.registry import Collector

from api.core.access.bearer import parse_credentials
from api.operator.metrics.process import ProcessMetrics
from api.operator.metrics.siblings import SiblingMetrics
from api.operator.metrics.token import PREFIX, derive_metrics_tokens
from api.operator.request import NO_STORE, request
from api.operator.status.handler import StatusReader
from api.operator.status.report import MetricTable
from api.runtime.http.messages import Request
from api.runtime.openapi.operations import described
from cluster.config import Config
from cluster.errors import Refused
from cluster.identity import read_token
from cluster.log import get_logger
lazy from api.operator.metrics import families, host

_log = get_logger("metrics")


def metrics_blueprint(metrics: Metrics) -> Blueprint:
    """Return the route `/metrics`."""
    blueprint = Blueprint("metrics", __name__)

    @blueprint.route("/metrics", methods=["GET", "HEAD"])
    @described(action="trilith:ReadStatus", returns=str)
    async def get_metrics() -> ResponseReturnValue:
        """Return the metrics for Prometheus. The metrics token can be used instead of an access key."""
        body, content_type = await metrics.read(request.message)
        return body, {"content-type": content_type, **NO_STORE}

    return blueprint


class Metrics:
    """Collects the metrics, and checks the token that permits reading them."""

    def __init__(self, config: Config, name: str, status: StatusReader, siblings: SiblingMetrics) -> None:
        self._config = config
        self._name = name
        self._status = status
        self._siblings = siblings
        self._token_file = config.unresolved_path(config.metrics.token_file)
        self._logged_token_error = ""

    async def has_valid_token(self, message: Request) -> bool:
        """Return whether a request for `/metrics` has a valid token. If so, record its operation and user for the
        logs."""
        if message.path != b"/metrics":
            return False
        try:
            given = parse_credentials(message.headers.get("authorization", "")).rpartition(":")[2]
        except Refused:
            return False
        if is_valid := await trio.to_thread.run_sync(self._is_valid_token, given):
            message.notes.operation, message.notes.user = "operator:metrics", "metrics token"
        return is_valid

    def _is_valid_token(self, given: str) -> bool:
        tokens = [self._read_token_file()]
        if given.startswith(PREFIX):
            with contextlib.suppress(Refused):  # `api.key_files` already logs a missing cluster key
                tokens += derive_metrics_tokens(self._config)
        return any(token != "" and hmac.compare_digest(given.encode(), token.encode()) for token in tokens)

    def _read_token_file(self) -> str:
        """Read the token from `metrics.token_file`. Return the empty string if the file is missing or unusable."""
        reason = ""
        try:
            return read_token(self._token_file)
        except FileNotFoundError:
            return ""
        except Refused as error:
            reason = error.message
            if reason != self._logged_token_error:
                _log.warning("metrics_token_unusable", reason=reason)
            return ""
        finally:
            self._logged_token_error = reason

    async def read(self, message: Request) -> tuple[bytes, str]:
        """Return the metrics in the format that the request accepts, and the content type of that format."""
        processes: dict[str, ProcessMetrics | None] = {}

        async def collect_process_metrics() -> None:
            processes.update(await self._siblings.read_metrics_of_all_processes())

        async with trio.open_nursery() as nursery:
            nursery.start_soon(collect_process_metrics)
            _, tables = await self._status.read_with_metrics()
        return await trio.to_thread.run_sync(self._render_metrics, message.headers.get("accept", ""), processes, tables)

    def _render_metrics(
        self, accept: str, processes: dict[str, ProcessMetrics | None], tables: list[MetricTable]
    ) -> tuple[bytes, str]:
        class ScrapeCollector(Collector):
            def collect(_self) -> Iterator[Metric]:  # noqa: N805 - `self` is the enclosing Metrics object
                yield from families.process_metric_families(processes)
                yield from families.host_metric_families(
                    host.read_process_resources(self._config, self._name, processes[self._name])
                )
                for table in tables:
                    yield from families.metric_families(*table)

        encode, content_type = choose_encoder(accept)
        return encode(ScrapeCollector()), content_type
