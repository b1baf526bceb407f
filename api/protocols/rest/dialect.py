"""The entry point of the REST API: authenticates, routes and authorizes requests, runs their handlers, and returns
errors as JSON."""

import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from copy import replace
from functools import cached_property, partial
from urllib.parse import unquote_to_bytes

from api.core.access.authorizer import Authorizer
from api.core.access.bearer import Authenticator
from api.core.access.call import Call
from api.core.access.encryption import ENCRYPTION_KEYS
from api.core.access.preconditions import headers_need_read_permission
from api.core.access.principal import ConditionValues, Context, Principal, access_denied_error, common_condition_keys
from api.core.operations.names import decode_key
from api.core.operations.operations import Operations
from api.core.operations.permissions.bucket_access import BucketAccess
from api.core.operations.quotas import require_quota_administrator
from api.core.operations.transactions.transactions import Transactions
from api.core.operations.values import ObjectToCopy, maybe_parse_upload_id
from api.protocols.rest.bodies import json_response
from api.protocols.rest.bucket_snapshots import DiffHandler, SnapshotHandlers
from api.protocols.rest.buckets import BucketHandlers
from api.protocols.rest.cursors import Cursors
from api.protocols.rest.encryption import EncryptionHandlers
from api.protocols.rest.errors import error_response, no_route_error
from api.protocols.rest.feeds import FeedHandlers
from api.protocols.rest.headers import (
    COPY_SOURCE,
    METADATA_DIRECTIVE,
    idempotency_key,
    parse_copy_source,
    parse_copy_source_header,
    refuse_lock_headers,
    reject_unknown_parameters,
    requested_version,
)
from api.protocols.rest.lifecycle import LifecycleHandlers
from api.protocols.rest.listings import ListingHandlers
from api.protocols.rest.locks import LockHandlers
from api.protocols.rest.objects import ObjectHandlers
from api.protocols.rest.quotas import QuotaHandlers
from api.protocols.rest.replication import ReplicationHandlers
from api.protocols.rest.request import RestRequest, RouteTable
from api.protocols.rest.routes import PREFIXES, Target, match_path, path_template
from api.protocols.rest.schema import ErrorBody
from api.protocols.rest.search import SearchHandler
from api.protocols.rest.transactions import TransactionHandler
from api.protocols.rest.uploads import UploadHandlers
from api.protocols.rest.websites import WebsiteHandlers
from api.runtime.http.messages import Request, Response, parse_query
from api.runtime.http.storage_classes import STORAGE_CLASS
from api.runtime.openapi.document import Json, Route, build_document
from api.runtime.openapi.operations import Operation, openapi_operation_of
from cluster.config import Config
from cluster.errors import Refused, TrilithError, suppress_refused
from cluster.limits import Limits
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.model import VersionSelector

type SignatureAuthenticator = Callable[[Request], Awaitable[tuple[Principal, Request, Context]]]
"""A function that authenticates a request by its AWS signature. It returns the caller, the request with its verified
body, and the context for evaluating policy conditions."""

_SIGNATURE_ERROR_CODES = (
    "ExpiredToken",
    "InvalidAccessKeyId",
    "InvalidToken",
    "RequestTimeTooSkewed",
    "SignatureDoesNotMatch",
)
"""The error codes of AWS signature checks that get the status 403, as in S3."""

_VERSION_ACTIONS = {"s3:GetObject": "s3:GetObjectVersion", "s3:DeleteObject": "s3:DeleteObjectVersion"}
"""Maps an action to the action that applies instead if the request specifies a version."""

_LOCK_ACTIONS = ("s3:PutObjectRetention", "s3:PutObjectLegalHold")
"""The IAM actions for object lock. Their REST handlers do the authorization, because policies may depend on the lock in
the request body."""

_JOB_ROUTES = ("jobs", "jobs_plan", "job")
"""The routes for jobs. Their handlers do the authorization, because it depends on the job."""

_ROUTES_AUTHORIZED_BY_HANDLER = (*_JOB_ROUTES, "links", "link")
"""The routes whose handlers do the authorization for all methods."""

_PUT_INVENTORY_ROUTE = ("inventory", "PUT")
"""The route and method for setting an inventory. Its handler does the authorization, because it depends on the report
fields in the body."""

_KEY_IN_QUERY = frozenset(
    {"s3:PutObject", "s3:ListMultipartUploadParts", "s3:AbortMultipartUpload", "s3:RestoreObject", *_LOCK_ACTIONS}
)

_ADMIN_ACTIONS = {
    "quota": "trilith:ManageQuotas",
    "limits": "trilith:ManageQuotas",
    "replication": "trilith:ManageTargets",
}
"""For each route, the administrative action that lets a caller make a PUT with the same privileges as the root key."""

_CONDITION_KEYS_BY_PARAMETER = {"prefix": "s3:prefix", "delimiter": "s3:delimiter", "limit": "s3:max-keys"}
"""Maps a query parameter to its policy condition key."""

_CREATES_OBJECT = {"object": "true", "upload": "true", "uploads": "false", "part": "false"}
"""The value of the condition key `s3:ObjectCreationOperation` for each route whose action is `s3:PutObject`."""


class RestDialect:
    """Handles REST API requests, and converts each TrilithError to a JSON response."""

    def __init__(
        self,
        authenticator: Authenticator,
        authorizer: Authorizer,
        table: RouteTable,
        signed: SignatureAuthenticator | None,
        limits: Limits,
    ) -> None:
        self._json_bytes_max = limits.json_body_bytes_max
        self._signed = signed
        self._authenticator = authenticator
        self._authorizer = authorizer
        self.table = table

    async def handle(self, request: Request) -> Response:
        """Handle a REST request. Errors are returned as responses, not raised."""
        try:
            return await self._dispatch(request)
        except TrilithError as error:
            return error_response(error, request.request_id)

    def error(self, error: TrilithError, request_id: str, method: str, path: bytes) -> Response:
        """Return the JSON error response for a request that failed before it was dispatched."""
        del method, path
        return error_response(error, request_id)

    async def _dispatch(self, request: Request) -> Response:
        route = match_path(request.path)
        methods = self.table[route.target] if route is not None else {}
        if route is not None and route.target == "transactions":
            return await self._handle_transaction(request)
        if request.method in methods:
            request.notes.action = methods[request.method][0]
        principal, request, _ = await self._authenticator.authenticate_request(request)
        headers = request.headers
        if route is None or request.method not in methods:
            return self._handle_unrouted_request(request, principal, methods)
        request.notes.operation = f"rest:{request.method} {route.target}"
        action, handler, parameters = methods[request.method]
        try:
            bucket, query = _decode_bucket_name(route.bucket), parse_query(request.query)
            key, version = "", None
            if route.target == "object":
                key = decode_key(unquote_to_bytes(route.key))
                if "version" in query and action in _VERSION_ACTIONS:
                    action, version = _VERSION_ACTIONS[action], requested_version(query)
            elif action in _KEY_IN_QUERY or route.target == "erase":
                key = _require_key_parameter(query)
                version = requested_version(query) if route.target == "restore" else None
        except Refused:
            if principal.kind == "anonymous":
                raise access_denied_error(principal, "") from None
            raise
        call = Call(principal, request.deadline, request.request_id, idempotency_key(headers), notes=request.notes)
        context = Context(request.client, partial(_condition_keys, request, route.target, action, query))
        upload, part = (unquote_to_bytes(raw).decode("latin-1") for raw in (route.upload, route.part))
        label = unquote_to_bytes(route.label).decode(errors="replace") if route.label else ""
        rest_request = RestRequest(
            request, bucket, key, upload, part, query, call, context, self._json_bytes_max, label
        )
        if request.method == "PUT" and route.target in _ADMIN_ACTIONS and principal.kind != "anonymous":
            await self._record_if_caller_is_admin(route.target, call, context)
        source = await self._authorize(rest_request, route.target, action, version)
        reject_unknown_parameters(query, *parameters)
        refuse_lock_headers(headers)
        try:
            return await handler(rest_request)
        except Refused as error:
            if source is not None:
                await self._authorizer.hide_missing_object(error, source.bucket, source.key, call, context)
            elif request.method in ("GET", "HEAD"):
                await self._authorizer.hide_missing_object(error, bucket, key, call, context)
            raise

    async def _handle_transaction(self, request: Request) -> Response:
        """Authenticate a transaction request, and run its handler, which authorizes each operation. Anonymous requests
        are refused."""
        methods = self.table["transactions"]
        if self._signed is not None and request.headers.get("authorization", "").lstrip()[:3].upper() == "AWS":
            try:
                principal, request, context = await self._signed(request)
            except Refused as error:
                if error.code not in _SIGNATURE_ERROR_CODES:
                    raise
                return replace(error_response(error, request.request_id), status=403)
        else:
            principal, request, _ = await self._authenticator.authenticate_request(request)
            context = Context(request.client, partial(common_condition_keys, request, time.time()))
        if request.method not in methods or principal.kind == "anonymous":
            return self._handle_unrouted_request(request, principal, methods)
        request.notes.operation = "rest:POST transactions"
        reject_unknown_parameters(parse_query(request.query))
        refuse_lock_headers(request.headers)
        call = Call(
            principal, request.deadline, request.request_id, idempotency_key(request.headers), notes=request.notes
        )
        rest_request = RestRequest(request, "", "", "", "", {}, call, context, self._json_bytes_max)
        return await methods[request.method][1](rest_request)

    def _handle_unrouted_request(self, request: Request, principal: Principal, methods: Iterable[str]) -> Response:
        """Handle a request that matches no route: serve the OpenAPI document at `/openapi.json`, and raise Refused for
        anything else."""
        if principal.kind == "anonymous":  # do not reveal to anonymous callers which paths exist
            raise access_denied_error(principal, "")
        if (request.method, request.path) != ("GET", b"/openapi.json"):
            raise no_route_error(request, methods, PREFIXES)
        return json_response(200, self._openapi_document)

    @cached_property
    def _openapi_document(self) -> Json:
        routes = [
            Route(
                method,
                path_template(target),
                _add_route_parameters(operation, method, query),
                _openapi_tag(target),
                action and f"Needs `{action}`.",
            )
            for target, methods in self.table.items()
            for method, (action, handler, query) in methods.items()
            if (operation := openapi_operation_of(handler)) is not None
        ]
        text = (
            "Manage the buckets and objects of a Trilith cluster. This API is served on the object port, "
            "by default 9000."
        )
        return build_document("Trilith REST API", text, routes, ErrorBody)

    async def _record_if_caller_is_admin(self, target: Target, call: Call, context: Context) -> None:
        """Record in `call` whether the caller has the administrative permission for this route.

        Raises Refused (AccessDenied) if a caller without that permission tries to change a quota or a rate limit.
        """
        with suppress_refused("AccessDenied"):
            await self._authorizer.administrators.require(_ADMIN_ACTIONS[target], call, context)
        if target in ("quota", "limits"):
            # Check the administrative permission first, because an error about a denied S3 action would suggest that
            # granting that action is enough.
            require_quota_administrator(call)

    async def _authorize(
        self, request: RestRequest, target: Target, action: str, version: VersionSelector | None
    ) -> ObjectToCopy | None:
        """Authorize the request. If it is a copy, also authorize reading the source, and return the source.

        Raises Refused if access is denied, and Unavailable if the rules cannot be read.
        """
        require, headers, call, context = self._authorizer.require, request.headers, request.call, request.context
        bucket, key = request.bucket, request.key
        try:
            if (
                action in _LOCK_ACTIONS
                or target in _ROUTES_AUTHORIZED_BY_HANDLER
                or (target, request.http.method) == _PUT_INVENTORY_ROUTE
            ):
                await self._authorizer.authorize_any_of_actions((action,), bucket, call)
            else:
                await require(action, bucket, key, call, context, version, upload=maybe_parse_upload_id(request.upload))
        except Refused as error:
            # 401 instead of 404, because wget sends credentials only after a challenge.
            if error.code == "NoSuchBucket" and call.principal.kind == "anonymous":
                raise access_denied_error(call.principal, "") from None
            raise
        if headers_need_read_permission(action, headers):
            await self._authorizer.authorize_read(ObjectName(bucket, key, version), call, context)
        if COPY_SOURCE not in headers or action != "s3:PutObject":
            return None
        source = parse_copy_source(headers)
        reading = "s3:GetObject" if source.version is None else "s3:GetObjectVersion"
        await require(reading, source.bucket, source.key, call, context, source.version)
        return source


def _add_route_parameters(operation: Operation, method: str, query: tuple[str, ...]) -> Operation:
    retries = () if method in ("GET", "HEAD") else ("Idempotency-Key",)
    return replace(operation, query=query, headers=operation.headers + retries)


def _openapi_tag(target: Target) -> str:
    """Return the tag under which the OpenAPI document groups a route."""
    if target in ("uploads", "upload", "part"):
        return "uploads"
    if target in _JOB_ROUTES:
        return "jobs"
    if target in ("snapshots", "snapshot", "schedules", "history", "alias", "diff", "erase"):
        return "snapshots"
    if target in ("transactions", "search"):
        return "objects"
    return "objects" if target in ("object", "listing", "versions", "retention", "hold", "restore") else "buckets"


def _condition_keys(request: Request, target: Target, action: str, query: Mapping[str, str]) -> ConditionValues:
    """Return the values of the policy condition keys for a REST request. They are the same as for the equivalent S3
    request."""
    facts = {
        _CONDITION_KEYS_BY_PARAMETER[name]: value
        for name, value in query.items()
        if name in _CONDITION_KEYS_BY_PARAMETER
    }
    if action == "s3:PutObject":
        facts["s3:objectcreationoperation"] = _CREATES_OBJECT[target]
        keys = (*ENCRYPTION_KEYS, f"s3:{STORAGE_CLASS}")
        facts |= {key: value for key in keys if (value := request.headers.get(key.removeprefix("s3:")))}
    if COPY_SOURCE in request.headers:
        with suppress(Refused):  # an invalid copy source is refused later
            facts["s3:x-amz-copy-source"] = "/".join(parse_copy_source_header(request.headers[COPY_SOURCE]))
        if METADATA_DIRECTIVE in request.headers:
            facts["s3:x-amz-metadata-directive"] = request.headers[METADATA_DIRECTIVE].upper()
    return common_condition_keys(request, time.time()) | facts


def _decode_bucket_name(raw: bytes) -> str:
    try:
        return unquote_to_bytes(raw).decode()
    except UnicodeDecodeError:
        raise Refused("InvalidBucketName", "the bucket name is not valid UTF-8") from None


def _require_key_parameter(query: Mapping[str, str]) -> str:
    if "key" not in query:
        raise Refused("InvalidArgument", "query parameter 'key' is missing; set it to the object's key")
    return decode_key(query["key"].encode())


def compose_rest(
    config: Config,
    operations: Operations,
    access: BucketAccess,
    authenticator: Authenticator,
    cursors: Cursors,
    signed: SignatureAuthenticator | None = None,
    extra_routes: RouteTable | None = None,
) -> RestDialect:
    """Build the REST API with all its routes, plus the additional routes in `extra_routes`. `signed` authenticates
    transactions that have an AWS signature."""
    limits = config.limits
    buckets = BucketHandlers(operations, access, cursors, config)
    listings = ListingHandlers(operations.listing, cursors)
    objects = ObjectHandlers(operations.objects, access.authorizer, limits)
    uploads = UploadHandlers(operations, cursors, limits)
    quotas = QuotaHandlers(operations)
    lifecycle = LifecycleHandlers(operations.lifecycles, access.authorizer, cursors)
    replication = ReplicationHandlers(operations.replications)
    locks = LockHandlers(operations, access.authorizer)
    feeds = FeedHandlers(operations.feeds, access.authorizer, cursors, config.cluster_id)
    encryption = EncryptionHandlers(operations.buckets, operations.rewrites)
    websites = WebsiteHandlers(operations.buckets, config)
    snapshots = SnapshotHandlers(operations)
    diff = DiffHandler(operations, access.authorizer, cursors)
    transactions = TransactionHandler(Transactions(operations), access.authorizer, limits)
    page = ("limit", "prefix", "delimiter", "cursor")
    return RestDialect(
        authenticator,
        access.authorizer,
        {
            "buckets": {"GET": ("s3:ListAllMyBuckets", buckets.list_buckets, ("limit", "after", "cursor"))},
            "bucket": {
                "PUT": ("s3:CreateBucket", buckets.put, ()),
                "GET": ("s3:ListBucket", buckets.get, ()),
                "HEAD": ("s3:ListBucket", buckets.get, ()),
                "DELETE": ("s3:DeleteBucket", buckets.delete, ()),
            },
            "policy": {
                "GET": ("s3:GetBucketPolicy", buckets.get_policy, ()),
                "PUT": ("s3:PutBucketPolicy", buckets.put_policy, ()),
                "DELETE": ("s3:DeleteBucketPolicy", buckets.delete_policy, ()),
            },
            "access": {
                "GET": ("s3:GetBucketPolicy", buckets.get_access, ()),
                "PUT": ("s3:PutBucketPolicy", buckets.put_access, ()),
            },
            "public": {
                "PUT": ("s3:PutBucketPolicy", buckets.put_public, ("folder",)),
                "DELETE": ("s3:PutBucketPolicy", buckets.delete_public, ("folder",)),
            },
            "quota": {"GET": ("s3:ListBucket", quotas.get, ()), "PUT": ("s3:PutBucketPolicy", quotas.put, ())},
            "limits": {
                "GET": ("s3:ListBucket", quotas.get_rates, ()),
                "PUT": ("s3:PutBucketPolicy", quotas.put_rates, ()),
            },
            "copies": {
                "GET": ("s3:ListBucket", buckets.get_copies, ()),
                "PUT": ("s3:PutReplicationConfiguration", buckets.put_copies, ()),
            },
            "compression": {
                "GET": ("s3:ListBucket", buckets.get_compression, ()),
                "PUT": ("s3:PutReplicationConfiguration", buckets.put_compression, ()),
            },
            "bucket_plan": {"GET": ("s3:CreateBucket", buckets.plan_bucket, ("copies", "coded"))},
            "copies_plan": {"GET": ("s3:ListBucket", buckets.plan, ("copies", "coded", "encrypt"))},
            "existing": {"PUT": ("s3:PutEncryptionConfiguration", buckets.encrypt_existing, ())},
            "encryption": {
                "GET": ("s3:GetEncryptionConfiguration", encryption.get, ()),
                "PUT": ("s3:PutEncryptionConfiguration", encryption.put, ()),
                "DELETE": ("s3:PutEncryptionConfiguration", encryption.delete, ()),
            },
            "versioning": {
                "GET": ("s3:GetBucketVersioning", buckets.get_versioning, ()),
                "PUT": ("s3:PutBucketVersioning", buckets.put_versioning, ()),
            },
            "lifecycle": {
                "GET": ("s3:GetLifecycleConfiguration", lifecycle.get, ()),
                "PUT": ("s3:PutLifecycleConfiguration", lifecycle.put, ()),
                "DELETE": ("s3:PutLifecycleConfiguration", lifecycle.delete, ()),
            },
            "plan": {"POST": ("s3:PutLifecycleConfiguration", lifecycle.plan, ("days", "cursor"))},
            "restore": {"POST": ("s3:RestoreObject", lifecycle.restore, ("key", "version", "days"))},
            "replication": {
                "GET": ("s3:GetReplicationConfiguration", replication.get, ()),
                "PUT": ("s3:PutReplicationConfiguration", replication.put, ()),
                "DELETE": ("s3:PutReplicationConfiguration", replication.delete, ()),
            },
            "failures": {"GET": ("s3:ListBucketVersions", replication.failures, ())},
            "replication_check": {"POST": ("s3:PutReplicationConfiguration", replication.check, ())},
            "verification": {
                "GET": ("s3:ListBucketVersions", replication.differences, ()),
                "POST": ("s3:PutReplicationConfiguration", replication.verify, ()),
                "DELETE": ("s3:PutReplicationConfiguration", replication.cancel, ("target",)),
            },
            "website": {
                "GET": ("s3:GetBucketWebsite", websites.get, ()),
                "PUT": ("s3:PutBucketWebsite", websites.put, ()),
                "DELETE": ("s3:DeleteBucketWebsite", websites.delete, ()),
            },
            "caching": {
                "GET": ("s3:ListBucket", buckets.get_caching, ()),
                "PUT": ("s3:PutBucketPolicy", buckets.put_caching, ()),
            },
            "lock": {
                "GET": ("s3:GetBucketObjectLockConfiguration", locks.get, ()),
                "PUT": ("s3:PutBucketObjectLockConfiguration", locks.put, ()),
            },
            "retention": {
                "PUT": ("s3:PutObjectRetention", locks.put_retention, ("key", "version", "bypass")),
                "DELETE": ("s3:PutObjectRetention", locks.delete_retention, ("key", "version", "bypass")),
            },
            "hold": {
                "PUT": ("s3:PutObjectLegalHold", locks.put_hold, ("key", "version")),
                "DELETE": ("s3:PutObjectLegalHold", locks.delete_hold, ("key", "version")),
            },
            **snapshots.routes(),
            **SearchHandler(operations.meta, access.authorizer, cursors).routes(),
            **(extra_routes or {}),
            "diff": {"GET": ("s3:ListBucket", diff.get, ("from", "to", "prefix", "limit", "cursor"))},
            "feed": {
                "GET": ("s3:GetBucketNotification", feeds.get, ()),
                "PUT": ("s3:PutBucketNotification", feeds.put, ()),
            },
            "changes": {"GET": ("s3:ListBucket", feeds.changes, ("since", "prefix", "limit", "wait"))},
            "listing": {"GET": ("s3:ListBucket", listings.objects, (*page, "after"))},
            "versions": {"GET": ("s3:ListBucketVersions", listings.versions, page)},
            "object": {
                "PUT": ("s3:PutObject", objects.put, ()),
                "GET": ("s3:GetObject", objects.get, ("metadata", "version")),
                "HEAD": ("s3:GetObject", objects.get, ("metadata", "version")),
                "DELETE": ("s3:DeleteObject", objects.delete, ("version", "bypass")),
            },
            "uploads": {
                "GET": ("s3:ListBucketMultipartUploads", listings.uploads, page),
                "POST": ("s3:PutObject", uploads.create, ("key",)),
            },
            "upload": {
                "GET": ("s3:ListMultipartUploadParts", uploads.get, ("key", "limit", "cursor")),
                "POST": ("s3:PutObject", uploads.complete, ("key",)),
                "DELETE": ("s3:AbortMultipartUpload", uploads.abort, ("key",)),
            },
            "part": {"PUT": ("s3:PutObject", uploads.put_part, ("key",))},
            "transactions": {"POST": ("", transactions.post, ())},
        },
        signed,
        limits,
    )
