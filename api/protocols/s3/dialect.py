"""The entry point of the S3 API: dispatches requests to their handlers and converts errors to XML responses.

Before its handler runs, a request is checked in this order: the signature (before any bucket name or key is validated),
the bucket's existence, the caller's permission, the expected bucket owner, and unsupported features. Unsupported
features are refused, never ignored.
"""

import re
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from copy import replace
from dataclasses import dataclass, field
from functools import partial

import msgspec
import trio

from api.core.access.authorizer import Authorizer
from api.core.access.call import Call, sdk_invocation_id
from api.core.access.policies.actions import action_for_operation
from api.core.access.preconditions import headers_need_read_permission
from api.core.access.principal import ANONYMOUS, Context
from api.core.operations.buckets import Buckets
from api.core.operations.minio_keys import MinioKeys
from api.core.operations.names import decode_key, is_possible_bucket_name
from api.core.operations.values import maybe_parse_upload_id
from api.protocols.s3.auth.authentication import SignatureAuthentication
from api.protocols.s3.auth.signature import is_signed
from api.protocols.s3.buckets.listening import BucketEventStreamHandler, is_bucket_event_stream_request
from api.protocols.s3.control import S3ControlApi, is_s3_control_request
from api.protocols.s3.cross_origin import CorsHandlers
from api.protocols.s3.formats import copy_source
from api.protocols.s3.formats.headers import without_empty_headers
from api.protocols.s3.formats.multipart_form import is_multipart_form
from api.protocols.s3.formats.originals import BATCH, ORIGINAL, QUIET, REVISION
from api.protocols.s3.formats.owners import EXPECTED_OWNER, check_expected_owner
from api.protocols.s3.formats.regions import Regions
from api.protocols.s3.formats.replication import REPLICA
from api.protocols.s3.minio.extension import Extension
from api.protocols.s3.minio.slashes import resolve_copy_source, resolve_key_in_path
from api.protocols.s3.minio.spellings import normalize_minio_request, translate_error_like_minio
from api.protocols.s3.minio.veeam import VEEAM_KEYS
from api.protocols.s3.objects.post import FormUploadHandler
from api.protocols.s3.permissions.condition_keys import request_condition_keys
from api.protocols.s3.permissions.originals import ImportHeaderAuthorizer
from api.protocols.s3.permissions.replicas import authorize_replicated_write
from api.protocols.s3.protocol.address import Address, resolve_bucket_and_key
from api.protocols.s3.protocol.errors import error_response
from api.protocols.s3.protocol.operation import Operation, Target
from api.protocols.s3.protocol.request import AuthenticatedRequest, Handler, S3Request
from api.protocols.s3.protocol.routing import allowed_methods, find_unknown_parameter, route
from api.protocols.s3.protocol.unsupported_headers import (
    FORCE_DELETE,
    SNOWBALL,
    check_request_supported,
    not_implemented_error,
)
from api.runtime.http.conditions import CONDITION_HEADERS
from api.runtime.http.messages import Request, Response, parse_query
from api.runtime.http.version_ids import parse_version
from cluster.errors import Refused, TrilithError
from metaraft.protocol.bucket_snapshots import ALIAS_SUFFIX
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.model import VersionSelector
lazy from api.protocols.s3.objects.batches import put_batch

_VARY_ORIGIN = (("vary", "Origin"),)
"""The Vary header for responses to requests without an Origin.

Without it, a cache would serve a response that lacks CORS headers to a page that needs them (Fetch, 'CORS protocol and
HTTP caches'). It is sent whether or not the bucket has CORS rules, which saves reading the rules.
"""

_EXTENSION_HEADERS = frozenset({SNOWBALL, FORCE_DELETE, REPLICA, ORIGINAL, QUIET, BATCH})
"""The headers of MinIO and Trilith that change how an authorized request is handled."""

_LEGACY_BUCKET_NAME = re.compile(r"[A-Za-z0-9._-]{3,255}")
"""Matches the bucket names that Amazon S3 allowed until 2018. For these, S3 returns NoSuchBucket instead of
InvalidBucketName."""

_AUTHORIZED_BY_HANDLER = {
    "PutObjectTagging": ("s3:PutObjectTagging", "s3:PutObjectVersionTagging"),
    "PutObjectRetention": ("s3:PutObjectRetention",),
    "PutObjectLegalHold": ("s3:PutObjectLegalHold",),
    "PutBucketInventoryConfiguration": ("s3:PutInventoryConfiguration",),
    "RenameObject": ("s3:DeleteObject",),
}
"""The operations whose handlers do the authorization, because it depends on the request body or the source object. Each
maps to the actions that it may need."""


@dataclass(frozen=True, slots=True)
class S3Components:
    """The services and settings that `S3Dialect` uses. `handlers` and `extensions` are keyed by operation name."""

    authentication: SignatureAuthentication
    authorizer: Authorizer
    buckets: Buckets
    cors: CorsHandlers
    posts: FormUploadHandler
    listening: BucketEventStreamHandler
    handlers: Mapping[str, Handler]
    domains: tuple[str, ...]
    host_id: str
    regions: Regions
    originals: ImportHeaderAuthorizer
    now: Callable[[], float] = time.time
    extensions: Mapping[str, Extension] = field(default_factory=dict)
    like_minio: bool = False
    minio_keys: MinioKeys | None = None
    veeam: Handler | None = None


class S3Dialect:
    """Handles S3 requests. Its methods never raise a TrilithError."""

    def __init__(self, parts: S3Components) -> None:
        self._components = parts
        self._control = S3ControlApi(parts.authentication, parts.authorizer, parts.buckets, parts.now)

    def handle(self, request: Request) -> Awaitable[Response]:
        """Handle an S3 or S3 Control request. Errors are returned as responses, not raised."""
        return self._respond_to_s3_control_request(request) if is_s3_control_request(request) else self.respond(request)

    async def _respond_to_s3_control_request(self, request: Request) -> Response:
        return self._add_request_ids(await self._control.handle(request), request.request_id)

    async def respond(
        self, request: Request, *, shows_missing: bool = False, sender: AuthenticatedRequest | None = None
    ) -> Response:
        """Handle an S3 request, and return the response with CORS headers and request ids.

        With `shows_missing` or `like_minio`, a caller who may read a missing key gets NoSuchKey even without the
        permission to list the bucket. If `sender` is given, the request is already authenticated and needs no
        signature.
        """
        try:
            response = await self._dispatch(request, sender, shows_missing=shows_missing)
        except TrilithError as error:
            self._record_attempted_action(request)
            if error.code == "NoSuchBucket" and not shows_missing:
                error = self._translate_missing_bucket_error(error, request)
            elif self._components.like_minio:
                error = translate_error_like_minio(error, request.notes.operation)
            response = self._error_response(error, request.request_id, request.method, request.path)
        if "origin" in request.headers and request.method != "OPTIONS":
            response = await self._add_cors_headers(request, response)
        elif request.notes.operation in ("GetObject", "HeadObject") and "authorization" not in request.headers:
            response = response.with_headers(_VARY_ORIGIN)
        return self._add_request_ids(response, request.request_id)

    def error(self, error: TrilithError, request_id: str, method: str, path: bytes) -> Response:
        """Return the S3 error response for a request that failed before it was dispatched."""
        return self._add_request_ids(self._error_response(error, request_id, method, path), request_id)

    def _error_response(self, error: TrilithError, request_id: str, method: str, path: bytes) -> Response:
        resource = path.decode("latin-1")
        return error_response(error, request_id, self._components.host_id, resource, head=method == "HEAD")

    def _translate_missing_bucket_error(self, error: TrilithError, request: Request) -> TrilithError:
        """Return the error to report in place of NoSuchBucket.

        A name that no bucket can have gets InvalidBucketName. In MinIO mode, anonymous callers get AccessDenied, which
        hides which buckets exist. Otherwise the error is returned unchanged.
        """
        name, like_minio = (
            (self._resolve_bucket_and_key(request).bucket or b"").decode(errors="replace"),
            self._components.like_minio,
        )
        if not (
            is_possible_bucket_name(name)
            or name.endswith(ALIAS_SUFFIX)
            or (not like_minio and _LEGACY_BUCKET_NAME.fullmatch(name))
        ):
            return Refused("InvalidBucketName", "The specified bucket is not valid.", detail={"bucket": name[:255]})
        is_anonymous = not is_signed(request.headers.get("authorization", ""), request.query)
        if like_minio and is_anonymous and request.notes.operation not in ("Preflight", "PostObject"):
            return Refused("AccessDenied", "Access Denied")
        return error

    def _record_attempted_action(self, request: Request) -> None:
        """Record for the logs the action and resource of a request that failed before authorization, as far as they can
        be parsed."""
        if request.notes.resource:
            return
        with suppress(Refused):
            address = self._resolve_bucket_and_key(request)
            name = b"/".join(part for part in (address.bucket, address.key) if part) or b"*"
            request.notes.resource = f"arn:aws:s3:::{name.decode(errors='replace')}"
            query = parse_query(request.query)
            operation = _resolve_operation(_target_kind(address), request, query)
            request.notes.action = action_for_operation(operation.name, version="versionId" in query)

    async def _dispatch(  # noqa: PLR0912, PLR0915 - the hot path
        self, request: Request, sender: AuthenticatedRequest | None = None, *, shows_missing: bool = False
    ) -> Response:
        """Authenticate, route and authorize a request, then run its handler.

        `sender` is given if the request is already authenticated: for a PUT inside a batch, and for a share link.
        """
        parts = self._components
        address = resolve_bucket_and_key(request.headers.get("host", ""), request.path, parts.domains)
        target, bucket = _target_kind(address), _decode_bucket_name(address.bucket or b"")
        if request.method == "OPTIONS":
            call = Call(ANONYMOUS, request.deadline, request.request_id)
            request.notes.operation = "Preflight"
            return await parts.cors.preflight(request, bucket, call)
        if (
            request.method == "POST"
            and target == "bucket"
            and is_multipart_form(request.headers.get("content-type", ""))
        ):
            request.notes.operation = "PostObject"
            return await parts.posts.handle(request, bucket)
        if target == "bucket" and is_bucket_event_stream_request(request):
            return await parts.listening.handle(request, bucket)
        if sender is None:
            sender = await parts.authentication.authenticate(request, bucket if address.virtual else None)
        request = sender.request
        if request.is_staged:
            await trio.lowlevel.cancel_shielded_checkpoint()
        if "" in request.headers.values():
            request = replace(request, headers=without_empty_headers(request.headers, request.method))
        query = parse_query(request.query) if request.query else {}
        raw_key, like_minio = address.key, parts.like_minio
        if like_minio:
            request, query = normalize_minio_request(request, query, sender.signature)
        if minio_keys := parts.minio_keys:
            if raw_key and raw_key[:1] == b"/":
                raw_key = await resolve_key_in_path(minio_keys, request, bucket, raw_key)
            if copy_source.HEADER in request.headers:
                request = await resolve_copy_source(minio_keys, request)
        operation = _resolve_operation(target, request, query)
        request.notes.operation = operation.name
        key = "" if raw_key is None else decode_key(raw_key)
        facts = partial(request_condition_keys, request, operation.name, query, sender.signature, parts.now())
        context, invocation = Context(request.client, facts), sdk_invocation_id(request.headers)
        call = Call(
            sender.principal, request.deadline, request.request_id, invocation, notes=request.notes, context=context
        )
        if "versionId" in query and REVISION in request.headers and _honours_revision_header(operation, request):
            query = {
                **query,
                "versionId": await parts.originals.version_id_for_revision(bucket, key, query["versionId"], call),
            }
        try:
            await self._authorize_operation(operation, query, bucket, key, call, context, request.headers)
        except Refused as error:
            if operation.name != "HeadBucket" or error.code == "NoSuchBucket":
                raise
            raise await self._add_region_to_error(error, bucket, call) from error
        if EXPECTED_OWNER in request.headers and operation.target != "service" and operation.name != "CreateBucket":
            await check_expected_owner(parts.buckets, bucket, request.headers[EXPECTED_OWNER], call)
        check_request_supported(operation, request)
        if minio_keys and operation.name == "DeleteObject" and REPLICA not in request.headers:
            await minio_keys.require_safe_to_delete(bucket, key, call, is_folder=FORCE_DELETE in request.headers)
        handler = parts.handlers[operation.name]
        admitted = S3Request(request, operation, bucket, key, query, call, sender.payload, context, like_minio)
        if not _EXTENSION_HEADERS.isdisjoint(headers := request.headers):
            if SNOWBALL in headers or FORCE_DELETE in headers:
                handler = self._run_minio_extension
            if REPLICA in headers:
                await authorize_replicated_write(parts.authorizer, admitted)
            if ORIGINAL in headers or QUIET in headers:
                await parts.originals.authorize_and_record_headers(admitted)
            if BATCH in headers:
                return await put_batch(admitted, sender, lambda put: self._dispatch(put.request, put))
        if request.is_staged:
            await trio.lowlevel.cancel_shielded_checkpoint()
        try:
            response = await handler(admitted)
        except Refused as error:
            if key in VEEAM_KEYS and parts.veeam and _is_signed_read_of_missing_key(admitted, error):
                return await parts.veeam(admitted)
            if error.code == "NoSuchUpload" and maybe_parse_upload_id(query.get("uploadId", "")) is None:
                await parts.buckets.find(bucket, call)  # NoSuchBucket takes precedence
            if operation.method in ("GET", "HEAD") and not (shows_missing or like_minio):
                await parts.authorizer.hide_missing_object(error, bucket, key, call, context)
            raise
        if not call.authorization.confirmed:
            # This metadata read is made only to confirm that the cached access rules were current.
            await parts.buckets.count_writable_disks(call)
        return response

    async def _run_minio_extension(self, request: S3Request) -> Response:
        ordinary = self._components.handlers[request.operation.name]
        extension = self._components.extensions.get(request.operation.name)
        return await (ordinary(request) if extension is None else extension(request, ordinary))

    async def _authorize_operation(
        self,
        operation: Operation,
        query: Mapping[str, str],
        bucket: str,
        key: str,
        call: Call,
        context: Context,
        headers: Mapping[str, str],
    ) -> None:
        authorizer = self._components.authorizer
        if operation.name == "DeleteObjects":  # the handler authorizes the deletion of each object
            call.notes.record_action("s3:DeleteObject", f"arn:aws:s3:::{bucket}")
            await authorizer.authorize_any_of_actions(("s3:DeleteObject", "s3:DeleteObjectVersion"), bucket, call)
            return
        if operation.name in _AUTHORIZED_BY_HANDLER:
            await authorizer.authorize_any_of_actions(_AUTHORIZED_BY_HANDLER[operation.name], bucket, call)
            return
        if operation.name == "CreateBucket" and call.principal.kind != "anonymous":
            call.notes.record_action("s3:CreateBucket", f"arn:aws:s3:::{bucket}")
            await authorizer.authorize_any_of_actions(("s3:CreateBucket",), "", call)
            return
        if operation.name == "ListBuckets" and self._components.like_minio and call.principal.kind != "anonymous":
            call.notes.record_action("s3:ListAllMyBuckets", "arn:aws:s3:::*")  # the handler authorizes each bucket
            return
        action = action_for_operation(operation.name, version="versionId" in query)
        version, upload = (
            _requested_version(query) if "versionId" in query else None,
            maybe_parse_upload_id(query["uploadId"]) if "uploadId" in query else None,
        )
        await authorizer.require(action, bucket, key, call, context, version, upload=upload)
        if operation.name == "GetObjectAttributes":  # also needs the permission for GetObject
            reading = action_for_operation("GetObject", version="versionId" in query)
            await authorizer.require(reading, bucket, key, call, context, version)
        elif operation.method not in ("GET", "HEAD") and headers_need_read_permission(action, headers):
            await authorizer.authorize_read(ObjectName(bucket, key, version), call, context)

    async def _add_region_to_error(self, error: Refused, bucket: str, call: Call) -> Refused:
        """Add the bucket's region to a HeadBucket error, because SDKs look up the region without credentials."""
        try:
            found = await self._components.buckets.find_for_write(bucket, call)
        except Refused:
            found = None
        return Refused(error.code, error.message, detail={"bucket_region": self._components.regions.region_of(found)})

    def _resolve_bucket_and_key(self, request: Request) -> Address:
        return resolve_bucket_and_key(request.headers.get("host", ""), request.path, self._components.domains)

    async def _add_cors_headers(self, request: Request, response: Response) -> Response:
        bucket = self._resolve_bucket_and_key(request).bucket or b""
        call = Call(ANONYMOUS, request.deadline, request.request_id)
        try:
            added = await self._components.cors.response_headers(request, _decode_bucket_name(bucket), call)
        except TrilithError:  # the response is still valid, though a browser blocks it without CORS headers
            request.notes.cache_tags = ()
            return response
        return response.with_headers(added)

    def _add_request_ids(self, response: Response, request_id: str) -> Response:
        ids = (("x-amz-request-id", request_id), ("x-amz-id-2", self._components.host_id))
        return msgspec.structs.replace(response, headers=response.headers + ids)


def _decode_bucket_name(raw: bytes) -> str:
    try:
        return raw.decode()
    except UnicodeDecodeError:
        raise Refused("InvalidBucketName", "the bucket name is not valid UTF-8") from None


def _is_signed_read_of_missing_key(request: S3Request, error: Refused) -> bool:
    is_read = request.operation.name in ("GetObject", "HeadObject")
    return is_read and error.code == "NoSuchKey" and request.call.principal.kind != "anonymous"


def _target_kind(address: Address) -> Target:
    if address.bucket is None:
        return "service"
    return "bucket" if address.key is None else "object"


def _resolve_operation(target: Target, request: Request, query: Mapping[str, str]) -> Operation:
    found = route(target, request.method, query, request.headers)
    unknown = find_unknown_parameter(found, _without_conditional_parameters(query, request.headers)) if query else None
    if unknown is not None:
        raise not_implemented_error(f"an operation on the subresource {unknown[:80]!r}")
    if found is None:
        allowed = ", ".join(allowed_methods(target))
        message = (
            f"{request.method} with these parameters is not a valid {target} operation; allowed methods: {allowed}"
        )
        raise Refused("MethodNotAllowed", message, detail={"allow": allowed})
    if found.name == "PostObject":  # valid form uploads were already dispatched by their content type
        condition = "Bucket POST must be of the enclosure-type multipart/form-data"
        message = f"At least one of the pre-conditions you specified did not hold: {condition}"
        raise Refused("PreconditionFailed", message, detail={"condition": condition})
    return found


def _without_conditional_parameters(query: Mapping[str, str], headers: Mapping[str, str]) -> Mapping[str, str]:
    """Return the query without the conditional parameters (such as `if-match`) that have already been copied to the
    headers."""
    hoisted = headers.keys() & CONDITION_HEADERS
    return {name: value for name, value in query.items() if name.lower() not in hoisted} if hoisted else query


def _honours_revision_header(operation: Operation, request: Request) -> bool:
    """Return whether the header `x-trilith-revision`, which selects a version by its revision, is honoured for this
    request.

    It is honoured only in a HeadObject with an Authorization header, so that it cannot redirect a presigned URL or a
    cached response to another version.
    """
    return operation.name == "HeadObject" and "authorization" in request.headers


def _requested_version(query: Mapping[str, str]) -> VersionSelector | None:
    """Return the version that `versionId` selects, or None if it is invalid. The handler refuses that later."""
    try:
        return parse_version(query["versionId"])
    except Refused:
        return None
