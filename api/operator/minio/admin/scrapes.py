"""Serves Prometheus scrapes at MinIO's metrics paths on the object port.

A scrape carries the bearer token from `mc admin prometheus generate`. This is a JWT that contains an access key and is
signed with that key's secret. The key needs the permission to read the status. With `metrics.public`, a scrape needs no
token. Without a quorum, only a token of the root key is accepted, because the permissions of other keys cannot be read.
"""

import hmac
import math
from contextlib import suppress

import msgspec
import trio

from api.core.access.call import Call
from api.core.access.policies.condition_keys import MINIO_ACTION_KEY
from api.core.access.principal import Context, common_condition_keys
from api.core.operations.bucket_pages import usage_by_bucket_name
from api.core.operations.quotas import all_quotas
from api.operator.metrics import host
from api.operator.metrics.siblings import ReadMetrics
from api.operator.minio.admin.metrics import MetricsSnapshot, has_bucket_series, render_metrics
from api.operator.minio.admin.request import AdminComponents
from api.runtime.admission.request_slots import current_ticket
from api.runtime.http.messages import Request, Response
from cluster.errors import Refused, Unavailable
from cluster.text import decode_base64url, decode_json
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.queries.buckets import GetUsage, ListBuckets

CACHE_S = 2.0
"""How long the cluster data for scrapes is cached, so that public scrapes cannot overload the cluster."""

BUCKETS_MAX = 1000
"""The maximum number of buckets that get their own metric series. Each bucket costs a query."""

_HEADERS = (("content-type", "text/plain; version=0.0.4; charset=utf-8"), ("cache-control", "no-store"))
_DIGESTS = {"HS256": "sha256", "HS384": "sha384", "HS512": "sha512"}


class _JwtFields(msgspec.Struct):
    """The fields that are read from the header and the claims of a scrape's JWT."""

    alg: str = ""
    iss: str = ""
    sub: str = ""
    exp: float = math.inf
    nbf: float = 0


class ScrapeHandler:
    """Handles Prometheus scrapes of MinIO's metrics paths."""

    def __init__(self, parts: AdminComponents, read_metrics: ReadMetrics) -> None:
        self._parts, self._read_metrics = parts, read_metrics
        self._lock = trio.Lock()
        self._reading: MetricsSnapshot | None = None
        self._read_at = -math.inf

    async def handle(self, request: Request) -> Response:
        """Authorize a scrape, and return the metrics for its path.

        Raises Refused (AccessDenied, SignatureDoesNotMatch, NoSuchKey), Unavailable.
        """
        request.notes.operation = "minio:metrics"
        if not self._parts.config.metrics.public:
            await self._authorize(request)
        path = request.path.decode("latin-1")
        async with self._lock:
            if self._reading is None or trio.current_time() >= self._read_at + CACHE_S:
                self._reading, self._read_at = await self._read_metrics_snapshot(request.deadline), trio.current_time()
            reading = self._reading
            # Always reread the process counters: cached values could be lower than those that another process has just
            # returned.
            reading.processes, name = await self._read_metrics(), reading.status.api.name
            resources = host.read_process_resources(self._parts.config, name, reading.processes[name])
            reading.resources = await trio.to_thread.run_sync(list, resources)
            if reading.total is not None and reading.buckets is None and has_bucket_series(path):
                await self._read_bucket_usage(reading, request.deadline)
        body = render_metrics(path, reading).encode()
        return Response(200, _HEADERS, body, length=len(body))

    async def _authorize(self, request: Request) -> None:
        """Verify a scrape's bearer token, and check that its key may read the status.

        The signature is verified without joserfc, which warns about secrets shorter than 14 bytes although MinIO allows
        them.
        """
        services, token = self._parts.iam, request.headers.get("authorization", "").partition(" ")[2].strip()
        try:
            head, payload, signature = map(decode_base64url, token.split("."))
            digest, claims = _DIGESTS[decode_json(head, _JwtFields).alg], decode_json(payload, _JwtFields)
        except ValueError, KeyError:
            request.notes.record_denial(
                reason := "a metrics scrape needs the bearer token from `mc admin prometheus generate`"
            )
            raise Refused("AccessDenied", reason) from None
        signed = token.rpartition(".")[0].encode()

        def signature_matches(secret: str) -> bool:
            return hmac.compare_digest(hmac.digest(secret.encode(), signed, digest), signature)

        key = await services.keyring.verify_secret(
            claims.sub, signature_matches, deadline=request.deadline, trace_id=request.request_id
        )
        if key is None or claims.iss != "prometheus" or not claims.nbf <= services.now() < claims.exp:
            raise Refused("SignatureDoesNotMatch", "the token has expired, or is not signed with a valid key")
        request.notes.access_key = claims.sub
        if (ticket := current_ticket.get()) is not None:
            await ticket.admit(request, key.principal)
        call = Call(key.principal, request.deadline, request.request_id, notes=request.notes)
        facts = common_condition_keys(request, services.now()) | {MINIO_ACTION_KEY: ("admin:Prometheus",)}
        request.notes.record_action("trilith:ReadStatus", "*")
        context = Context(request.client, lambda: facts)
        await self._parts.authorizer.administrators.require("trilith:ReadStatus", call, context)

    async def _read_metrics_snapshot(self, deadline: float) -> MetricsSnapshot:
        reading = MetricsSnapshot(status := await self._parts.status(), {}, [])
        if "quotas" not in status.unknown:
            with suppress(Unavailable):
                reading.total = await self._parts.iam.meta.read(GetUsage(""), deadline=deadline)
        return reading

    async def _read_bucket_usage(self, reading: MetricsSnapshot, deadline: float) -> None:
        calls = MetaCalls(self._parts.iam.meta, until=deadline)
        buckets = usage_by_bucket_name(await calls.read(ListBuckets(limit=BUCKETS_MAX, with_usage=True)))
        reading.quotas = {one.name: one.limit.bytes for one in await all_quotas(calls) if one.kind == "bucket"}
        reading.buckets = buckets
