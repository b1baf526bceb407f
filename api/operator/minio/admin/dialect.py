"""The entry point of MinIO's admin API: authenticates a call, decrypts its body, and returns results and errors as
JSON.

The paths look like object keys in a bucket named `minio`. Calls are signed like S3 requests, but usually with an empty
region, which no S3 client sends. With `s3.like_minio`, the path alone identifies an admin call, because MinIO allows no
such bucket.

The body is read and decrypted only after the signature has been verified.

Calls that are specific to MinIO's design, such as healing and its remote targets, get 501 with the matching `trilith`
command. `mc` does not show that text for `admin cluster bucket export`.
"""

import re
from collections.abc import Mapping
from copy import replace
from functools import cached_property
from urllib.parse import parse_qs

import msgspec
import trio

from api.core.access.call import Call
from api.core.access.keyring import CachedKey
from api.core.access.principal import common_condition_keys
from api.core.data.buffers import BufferPool
from api.operator.metrics.siblings import ReadMetrics
from api.operator.minio.admin.actions import call_condition_keys
from api.operator.minio.admin.encryption import Cipher
from api.operator.minio.admin.request import AdminComponents, AdminRequest, Route, Routes
from api.protocols.iam.dialect import BODY_BYTES_MAX
from api.protocols.rest.bodies import read_small_body
from api.protocols.s3.auth.authentication import authenticate_access_key
from api.protocols.s3.auth.claims import ClaimV4
from api.protocols.s3.auth.signature import parse, verify
from api.protocols.s3.auth.signed_body import open_body
from api.protocols.s3.protocol.errors import STATUS, s3_error_code
from api.runtime.http.messages import Request, Response
from api.runtime.http.timestamps import iso_time
from cluster.errors import Refused, TrilithError, suppress_refused
lazy from api.operator.minio.admin import (
    access_keys,
    config,
    groups,
    kms,
    ldap,
    policies,
    providers,
    service,
    storage,
    users,
)
lazy from api.operator.minio.admin.scrapes import ScrapeHandler

_PATH_PREFIXES = (b"/minio/admin/", b"/minio/kms/")
_CALL_PATH_PATTERN = re.compile(rb"/minio/(admin|kms)/v[0-9]/")
_METRICS_PATH_PATTERN = re.compile(rb"/minio/(prometheus/metrics$|v2/metrics/|metrics/v3(/|$))")
_PROVIDER_PATH_PATTERN = re.compile(r"(idp-config/\w+)/(.+)")
_EMPTY_REGION = "//s3/aws4_request"
_SYSTEM_TRACE_TYPE = 1  # the type of MinIO's trace records that need no HTTP fields
_JSON = ("content-type", "application/json")

_ERRORS = {
    "AlreadyApplied": (400, "XMinioAdminPolicyChangeAlreadyApplied"),
    "BadConfig": (400, "XMinioConfigError"),
    "NamedKeyExists": (409, "kms:KeyAlreadyExists"),
    "NoSuchConfig": (404, "XMinioConfigNotFoundError"),
    "TargetInUse": (400, "XMinioConfigError"),
    "GroupNotEmpty": (400, "XMinioAdminGroupNotEmpty"),
    "KeyExists": (400, "XMinioIAMServiceAccountNotAllowed"),
    "NoSuchAccessKey": (404, "XMinioInvalidIAMCredentials"),
    "NoSuchGroup": (404, "XMinioAdminNoSuchGroup"),
    "NoSuchPolicy": (404, "XMinioAdminNoSuchPolicy"),
    "NoSuchProvider": (400, "XMinioAdminNoSuchConfigTarget"),
    "ProviderExists": (400, "XMinioAdminConfigIDPCfgNameAlreadyExists"),
    "NoSuchUser": (404, "XMinioAdminNoSuchUser"),
    "PolicyInUse": (400, "XMinioIAMPolicyInUse"),
}
"""The HTTP status and the MinIO error code for the errors that MinIO's clients distinguish. Others use S3's codes."""

_MESSAGES = {
    "AccessDenied": "Access Denied.",
    "XMinioInvalidIAMCredentials": (
        "The specified service account is not found (Specified service account does not exist)"
    ),
}
"""Fixed messages for the errors that clients recognize by their text. The real reason for a refusal goes to the audit
log."""

_REPLACEMENT_COMMANDS = {
    "revoke-tokens": "key remove",  # removing a key revokes its temporary credentials
    "kms": "kms",
    "idp": "user",
    "config": "settings",
    "log": "logs",
    "heal": "check",
    "trace": "trace",
    "tier": "class",
    "remote-target": "target",
    "replication": "replication",
    "pools": "disk",
    "rebalance": "disk",
    "import-iam": "import iam",
    "export": "export",
}
"""The `trilith` command to suggest for an unsupported admin call, keyed by a substring of the call's path."""


class AdminDialect:
    """Handles requests to MinIO's admin API. Its methods turn a TrilithError into an error response and never raise
    it."""

    read_metrics: ReadMetrics
    """The function that reads the metrics. It is set when the application for the operator port is built, because that
    port serves the same metrics."""

    def __init__(self, parts: AdminComponents, buffers: BufferPool) -> None:
        self._parts = parts
        self._cipher = Cipher(buffers)

    def is_admin_request(self, path: bytes, headers: Mapping[str, str], *, names_bucket: bool) -> bool:
        """Return whether a request is meant for this API. `names_bucket` is true if its Host header addresses a
        bucket."""
        config, credentials = self._parts.config, headers.get("authorization", "")
        if _METRICS_PATH_PATTERN.match(path) and not names_bucket:
            is_open = config.s3.like_minio or config.metrics.public
            return credentials.lower().startswith("bearer ") or (is_open and not credentials.startswith("AWS"))
        if config.s3.like_minio and _CALL_PATH_PATTERN.match(path) and not names_bucket:
            return True
        return path.startswith(_PATH_PREFIXES) and _EMPTY_REGION in credentials

    async def handle(self, request: Request) -> Response:
        """Handle a request and return its response, which is an error response if the request fails."""
        try:
            if _METRICS_PATH_PATTERN.match(request.path) and request.method in ("GET", "HEAD"):
                return await self._metrics_scrape_handler.handle(request)
            return await self._dispatch(request)
        except TrilithError as error:
            return self.error(error, request.request_id, request.method, request.path)

    def error(self, error: TrilithError, request_id: str, _method: str, _path: bytes) -> Response:
        """Return the JSON error response for an error, with MinIO's error code where it has one."""
        status, code = _ERRORS.get(error.code) or (STATUS[s3_error_code(error)], s3_error_code(error))
        message = _MESSAGES.get(code, error.message)
        body = msgspec.json.encode({"Code": code, "Message": message, "RequestId": request_id})
        return Response(status, (_JSON, ("x-error-code", code)), body, length=len(body), error_code=code)

    @cached_property
    def _metrics_scrape_handler(self) -> ScrapeHandler:
        return ScrapeHandler(self._parts, self.read_metrics)

    @cached_property
    def _routes(self) -> Routes:
        return (
            access_keys.ROUTES
            | config.ROUTES
            | kms.ROUTES
            | service.ROUTES
            | groups.ROUTES
            | policies.ROUTES
            | storage.ROUTES
            | users.ROUTES
            | providers.ROUTES
            | ldap.ROUTES  # the LDAP routes must be merged last, because they override some of the other routes
        )

    async def _dispatch(self, request: Request) -> Response:
        name = request.path.decode("latin-1").removeprefix("/minio/admin/v3/").removeprefix("/minio/admin/v4/")
        if provider := _PROVIDER_PATH_PATTERN.fullmatch(name):
            name = f"{provider[1]}/NAME"
        route = self._routes.get(f"{request.method} {name}")
        if route is None:
            command = next((command for part, command in _REPLACEMENT_COMMANDS.items() if part in name), "")
            advice = f"Use `trilith {command}` instead; " * bool(command) + "`trilith --help` lists all commands."
            message = f"This server does not support this call of MinIO's admin API. {advice}"
            if name == "trace" and "madmin-go" in request.headers.get("user-agent", ""):
                return self._trace_refusal_response(message)
            raise Refused("NotImplemented", message)
        request.notes.operation = request.notes.action = f"minio:{name}"
        key, request = await self._authenticate(request)
        services = self._parts.iam
        call = Call(key.principal, request.deadline, request.request_id, notes=request.notes)
        if key.principal.name != services.keyring.root:
            request.notes.record_denial(reason := "MinIO's admin API serves only the account of the root key")
            raise Refused("AccessDenied", reason)
        began = trio.current_time()
        body = await read_small_body(request, BODY_BYTES_MAX)
        if route.decrypts:
            body = await self._cipher.decrypt(key.secret, body)
        call.extend_deadline(began)
        facts = common_condition_keys(request, services.now()) | {"aws:requestedregion": services.region}
        query = parse_qs(request.query.decode("latin-1")) | ({"name": [provider[2]]} if provider else {})
        result = await _run_with_retries(
            route, AdminRequest(query, body, call, {**facts, **call_condition_keys(name, query)}, self._parts)
        )
        if result is None:
            return Response(route.status, route.headers, length=0)
        data = result if isinstance(result, bytes) else msgspec.json.encode(result)
        if route.encrypts:
            data = await self._cipher.encrypt(key.secret, data)
        return Response(route.status, (_JSON,), data, length=len(data))

    def _trace_refusal_response(self, message: str) -> Response:
        """Return a response that shows a refusal to `mc admin trace`, disguised as a trace record.

        `mc` discards the body of any error response to this call, even from MinIO. But it prints a record, and then
        fails at the end of the stream.
        """
        record = {"type": _SYSTEM_TRACE_TYPE, "time": iso_time(int(self._parts.iam.now() * 1000)), "funcname": message}
        body, code = msgspec.json.encode(record), "NotImplemented"
        return Response(200, (_JSON, ("x-error-code", code)), body, length=len(body), error_code=code)

    async def _authenticate(self, request: Request) -> tuple[CachedKey, Request]:
        """Verify a request's signature. Return its access key, and the request with a body that is verified as it is
        read."""
        # Hide the empty region and the query from S3's parser, which refuses empty regions and repeated parameters. The
        # signature still covers both.
        header = request.headers.get("authorization", "").replace(_EMPTY_REGION, "/-/s3/aws4_request")
        parsed = parse(replace(request, query=b"", headers={**request.headers, "authorization": header}))
        if not isinstance(parsed, ClaimV4):
            raise Refused("AccessDenied", "the admin call must be signed with Signature Version 4")
        region = "" if _EMPTY_REGION in request.headers["authorization"] else parsed.scope.region
        claim, services = replace(parsed, scope=parsed.scope._replace(region=region)), self._parts.iam
        key, verified = await authenticate_access_key(
            services.keyring, claim, lambda secret: verify(claim, request, secret, services.now()), request
        )
        return key, replace(request, body=open_body(request, verified.payload, verified.chunk_key))


async def _run_with_retries(route: Route, request: AdminRequest) -> object:
    """Run a route's handler, and retry up to twice if a concurrent call has just created the same entity or key.

    Concurrent scripts may both find that a user is missing, and then both find that the user's key is missing.
    """
    for _ in range(2):
        with suppress_refused("EntityAlreadyExists", "KeyExists"):
            return await route.handler(request)
    return await route.handler(request)
