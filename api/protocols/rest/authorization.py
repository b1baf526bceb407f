"""Authenticates and authorizes each request to the REST API, before its view runs.

The `@described` decorator of the view says what the request needs:

* `action` is checked against the bucket in the path, and against the key in the path or in the parameter `key`.
* With `authorized_by_view`, the caller only needs the action for some object of the bucket. The view then authorizes
  the request, because the decision depends on the body.
* The caller also needs the `admin_action`, and then acts with the privileges of the root key. With `is_admin_optional`,
  other callers reach the view too, without those privileges.
* Logs and metrics name the request by its method and `logged_as`, which defaults to the last segment of the route.

Access is denied by default: only the root key may call a view without an action. An anonymous caller gets the same 401
for everything that it may not do, so it cannot find out which paths or buckets exist.
"""

import time
from collections.abc import Mapping
from contextlib import suppress
from copy import replace
from functools import partial
from urllib.parse import unquote_to_bytes

from api.core.access.call import Call
from api.core.access.encryption import ENCRYPTION_KEYS
from api.core.access.preconditions import headers_need_read_permission
from api.core.access.principal import ConditionValues, Context, Principal, access_denied_error, common_condition_keys
from api.core.operations.names import decode_key
from api.core.operations.values import maybe_parse_upload_id
from api.protocols.rest.errors import error_response
from api.protocols.rest.headers import (
    COPY_SOURCE,
    METADATA_DIRECTIVE,
    idempotency_key,
    parse_copy_source,
    parse_copy_source_header,
    reject_unknown_parameters,
    requested_version,
)
from api.protocols.rest.request import RestRequest
from api.protocols.rest.unsupported_headers import refuse_unsupported_headers
from api.runtime.http.messages import Request, Response, parse_query
from api.runtime.http.storage_classes import STORAGE_CLASS
from api.runtime.openapi.operations import ANY_KEY, Operation
from api.runtime.openapi.parameters import DIGEST_HEADERS
from cluster.errors import Refused, TrilithError, suppress_refused
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.model import VersionSelector
from trilith._protocol.transactions_schema import PATH as TRANSACTIONS_PATH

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

_CONDITION_KEYS_BY_PARAMETER = {"prefix": "s3:prefix", "delimiter": "s3:delimiter", "limit": "s3:max-keys"}
"""Maps a query parameter to its policy condition key."""


async def authorize_request(request: RestRequest, operation: Operation | None) -> Response | None:
    """Authenticate and authorize a request for the view that `operation` describes, and set the request's attributes.

    Returns the error response for a wrong AWS signature, and raises Refused for all other denials.
    """
    services, message, context = request.services, request.message, None
    action = "" if operation is None else operation.action
    message.notes.action = "" if action == ANY_KEY else action
    if request.path == TRANSACTIONS_PATH and message.headers.get("authorization", "").lstrip()[:3].upper() == "AWS":
        try:
            principal, message, context = await services.authenticate_aws_signature(message)
        except Refused as error:
            if error.code not in _SIGNATURE_ERROR_CODES:
                raise
            return replace(error_response(error, message.request_id), status=403)
    else:
        principal, message, _ = await services.authenticator.authenticate_request(message)
    request.message = message
    if principal.kind == "anonymous" and (action in ("", ANY_KEY) or (operation and operation.needs_admin)):
        raise access_denied_error(principal, "")
    if request.url_rule is not None:  # otherwise Quart raises the routing error
        await admit_request(request, operation, principal, context, request.url_rule.rule)
    return None


async def admit_request(
    request: RestRequest,
    operation: Operation | None,
    principal: Principal,
    context: Context | None = None,
    route: str = "",
) -> None:
    """Authorize a request that is authenticated as `principal`, and set its attributes. Raises Refused."""
    if operation is None or (not operation.action and principal.kind != "root"):
        raise access_denied_error(principal, "call this route")
    message, action = request.message, operation.action
    message.notes.action = "" if action == ANY_KEY else action
    subject = operation.logged_as or route.rpartition("/")[2].rpartition(":")[2].rstrip(">")
    message.notes.operation = f"rest:{message.method} {subject}"
    try:
        version = _parse_names(request, operation)
    except Refused:
        if principal.kind == "anonymous":
            raise access_denied_error(principal, "") from None
        raise
    action = action if version is None else _VERSION_ACTIONS.get(action, action)
    key = idempotency_key(message.headers)
    request.call = Call(principal, message.deadline, message.request_id, key, notes=message.notes)
    request.context = context or Context(
        message.client, partial(_condition_keys, message, subject, action, request.query)
    )
    # This check comes first, because an error about a denied S3 action would suggest that granting it is enough.
    if operation.admin_action and principal.kind != "anonymous":
        await _check_admin_action(request, operation)
    if action not in ("", ANY_KEY):
        await _authorize_action(request, operation, action, version)
    reject_unknown_parameters(request.query, *operation.query)
    honoured = operation.headers + (() if operation.body is None else DIGEST_HEADERS)
    refuse_unsupported_headers(message.method, message.headers, honoured)


async def hide_missing_object(request: RestRequest, error: Refused) -> TrilithError:
    """Return the error of a view, or AccessDenied if it would reveal a missing object to a caller who may not list."""
    if (read := request.read_object) is not None:
        try:
            await request.services.authorizer.hide_missing_object(
                error, read.bucket, read.key, request.call, request.context
            )
        except TrilithError as denial:
            return denial
    return error


def _parse_names(request: RestRequest, operation: Operation) -> VersionSelector | None:
    """Set the request's bucket, key and query, and return the version to authorize.

    The bucket and the key are removed from the view's arguments, so that a view can only use the authorized names.
    """
    arguments = request.view_args or {}
    request.bucket = arguments.pop("bucket", "")
    if "\N{REPLACEMENT CHARACTER}" in request.bucket:
        raise Refused("InvalidBucketName", "the bucket name is not valid UTF-8")
    request.query = query = parse_query(request.message.query)
    if "key" in arguments:
        request.key = decode_key(unquote_to_bytes(arguments.pop("key").encode("latin-1")))
    elif "key" not in operation.query:
        request.key = ""
    elif "key" in query:
        request.key = decode_key(query["key"].encode())
    else:
        raise Refused("InvalidArgument", "query parameter 'key' is missing; set it to the object's key")
    return requested_version(query) if "version" in operation.query else None


async def _check_admin_action(request: RestRequest, operation: Operation) -> None:
    """Record in the request's `call` whether the caller may perform the operation's administrative action.

    Raises Refused (AccessDenied) if the caller may not, unless that action is optional.
    """
    action = operation.admin_action
    with suppress_refused("AccessDenied"):
        await request.services.authorizer.administrators.require(action, request.call, request.context)
    if operation.needs_admin and not request.call.is_operator:
        raise Refused("AccessDenied", f"only the root key and administrators with {action} may do this")


async def _authorize_action(
    request: RestRequest, operation: Operation, action: str, version: VersionSelector | None
) -> None:
    """Authorize the request's action, and the reads that its conditions and its copy source imply.

    Raises Refused if access is denied, and Unavailable if the rules cannot be read.
    """
    authorizer, headers = request.services.authorizer, request.message.headers
    bucket, key, call, context = request.bucket, request.key, request.call, request.context
    try:
        if operation.authorized_by_view:
            await authorizer.authorize_any_of_actions((action,), bucket, call)
        else:
            upload = maybe_parse_upload_id((request.view_args or {}).get("upload", ""))
            await authorizer.require(action, bucket, key, call, context, version, upload=upload)
    except Refused as error:
        # 401 instead of 404, because wget sends credentials only after a challenge.
        if error.code == "NoSuchBucket" and call.principal.kind == "anonymous":
            raise access_denied_error(call.principal, "") from None
        raise
    if headers_need_read_permission(action, headers):
        await authorizer.authorize_read(ObjectName(bucket, key, version), call, context)
    if COPY_SOURCE in headers and action == "s3:PutObject":
        source = parse_copy_source(headers)
        reading = "s3:GetObject" if source.version is None else "s3:GetObjectVersion"
        await authorizer.require(reading, source.bucket, source.key, call, context, source.version)
        request.read_object = ObjectName(source.bucket, source.key, source.version)
    elif request.method in ("GET", "HEAD"):
        request.read_object = ObjectName(bucket, key, version)


def _condition_keys(request: Request, subject: str, action: str, query: Mapping[str, str]) -> ConditionValues:
    """Return the values of the policy condition keys for a REST request. They are the same as for the equivalent S3
    request."""
    facts = {
        _CONDITION_KEYS_BY_PARAMETER[name]: value
        for name, value in query.items()
        if name in _CONDITION_KEYS_BY_PARAMETER
    }
    if action == "s3:PutObject":
        facts["s3:objectcreationoperation"] = "true" if subject in ("object", "upload") else "false"
        keys = (*ENCRYPTION_KEYS, f"s3:{STORAGE_CLASS}")
        facts |= {key: value for key in keys if (value := request.headers.get(key.removeprefix("s3:")))}
    if COPY_SOURCE in request.headers:
        with suppress(Refused):  # an invalid copy source is refused later
            facts["s3:x-amz-copy-source"] = "/".join(parse_copy_source_header(request.headers[COPY_SOURCE]))
        if METADATA_DIRECTIVE in request.headers:
            facts["s3:x-amz-metadata-directive"] = request.headers[METADATA_DIRECTIVE].upper()
    return common_condition_keys(request, time.time()) | facts
