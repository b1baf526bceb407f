"""Error responses of the REST API: the HTTP status for each error code, and the JSON body.

The header `X-Error-Code` repeats the code. If the request has exceeded a limit, the field `limit` names it.
"""

from collections.abc import Iterable

import msgspec

from api.core.access.bearer import CHALLENGES
from api.runtime.http.messages import Request, Response
from cluster.errors import Kind, Refused, TrilithError
from trilith._protocol.schema import ErrorBody
from trilith._protocol.signatures import SERVER_TIME

STATUS: dict[str, int] = {
    "AccessDenied": 403,
    "BackupRunning": 409,
    "BadDigest": 400,
    "BucketAlreadyExists": 409,
    "BucketInUse": 409,
    "BucketNotEmpty": 409,
    "CannotCancel": 409,
    "CannotDrain": 409,
    "CheckRunning": 409,
    "CodingNotCarried": 409,
    "ClassExists": 409,
    "ClassInUse": 409,
    "QuotaExceeded": 403,
    "RestoreRunning": 409,
    "CursorExpired": 410,
    "DeleteConflict": 409,
    "EdgeExists": 409,
    "StandbyExists": 409,
    "HandoverUnderWay": 409,
    "StillPublic": 409,
    "EntityTooLarge": 413,
    "ExpectationFailed": 417,
    "FeedOff": 409,
    "IncompleteBody": 400,
    "InternalError": 500,
    "InvalidBucketState": 409,
    "InvalidCredentials": 401,
    "InvalidEdgeToken": 403,
    "InvalidStandbyToken": 403,
    "InvalidObjectState": 403,
    "InvalidRange": 416,
    "JobConflict": 409,
    "KeyExists": 409,
    "ContentLost": 409,
    "KeyInUse": 409,
    "KeyTooLong": 400,
    "LastCopies": 409,
    "LevelTooLow": 501,
    "LogFull": 507,
    "MethodNotAllowed": 405,
    "MetadataTooLarge": 400,
    "NamedKeyDisabled": 409,
    "NamedKeyExists": 409,
    "NamedKeyInSetting": 409,
    "NamedKeyInUse": 409,
    "NamedKeyUnusable": 409,
    "NoObjectLock": 409,
    "NoSpace": 507,
    "NoSuchAccessKey": 404,
    "NoSuchBucket": 404,
    "NoSuchBucketPolicy": 404,
    "NoSuchEdge": 404,
    "NoSuchStandby": 404,
    "NoSuchClass": 404,
    "NoSuchInventory": 404,
    "NoSuchJob": 404,
    "NoSuchLink": 404,
    "NoSuchKey": 404,
    "NoSuchPath": 404,
    "NoSuchRule": 404,
    "NoSuchSnapshot": 404,
    "NoSuchTarget": 404,
    "NoSuchUpload": 404,
    "NoSuchUser": 404,
    "NoSuchVersion": 404,
    "NotDrained": 409,
    "NotImplemented": 501,
    "ObjectLocked": 409,
    "OutsideHistory": 404,
    "PreconditionFailed": 412,
    "ReportRunning": 409,
    "RequestHeadTooLarge": 431,
    "RequestTargetTooLong": 414,
    "RequestTimeout": 408,
    "SnapshotExists": 409,
    "TargetExists": 409,
    "TargetHasBackup": 409,
    "TargetInUse": 409,
    "TooManyConfigurations": 409,
    "TooManyHeaders": 431,
    "TooManySnapshots": 409,
    "TooManyJobs": 409,
    "TooManyLinks": 409,
    "Unauthorized": 401,
    "UnknownNode": 404,
    "UserExists": 409,
    "WrongClusterKey": 503,
    "WrongCustomerKey": 403,
}
"""The HTTP status for each error code that does not use the default status of its kind (KIND_STATUS)."""

KIND_STATUS: dict[Kind, int] = {"refused": 400, "unavailable": 503, "outcome_unknown": 503, "corrupt": 500}

_DETAIL_HEADERS = (
    ("content_range", "content-range"),
    ("allow", "allow"),
    ("delete_marker", "x-delete-marker"),
    ("server_time", SERVER_TIME),
    ("version_id", "x-version-id"),
)

_RETRY_AFTER_S = 1


def status_of(error: TrilithError) -> int:
    """Return the HTTP status for an error."""
    return STATUS.get(error.code, KIND_STATUS[error.kind])


def error_code(error: TrilithError) -> str:
    """Return the error code for the response. All errors with an unknown outcome get OutcomeUnknown, whatever their
    cause."""
    return "OutcomeUnknown" if error.kind == "outcome_unknown" else error.code


def error_response(error: TrilithError, request_id: str) -> Response:
    """Return the JSON response for an error."""
    status = status_of(error)
    code = error_code(error)
    detail = error.detail or {}
    operation = int(detail["operation"]) if "operation" in detail else msgspec.UNSET
    body = msgspec.json.encode(ErrorBody(code, error.message, request_id, error.limit or msgspec.UNSET, operation))
    headers: list[tuple[str, str]] = [("content-type", "application/json"), ("x-error-code", code)]
    if status == 401:
        headers += [("www-authenticate", challenge) for challenge in CHALLENGES]
    elif status == 503:
        wait = _RETRY_AFTER_S if error.retry_after_s is None else max(1, round(error.retry_after_s))
        headers.append(("retry-after", str(wait)))
    headers += [(header, detail[name]) for name, header in _DETAIL_HEADERS if name in detail]
    if status == 405 and "allow" not in detail:  # the version is a delete marker, which only allows DELETE
        headers.append(("allow", "DELETE"))
    return Response(status, tuple(headers), body, length=len(body), error_code=code)


def no_route_error(request: Request, methods: Iterable[str], advice: str) -> Refused:
    """Return the error for an unknown path, or for a method that is not among the path's `methods`. `advice`
    says which paths exist."""
    shown, allowed = request.path[:200].decode("latin-1"), ", ".join(sorted(methods))
    if allowed:
        message = f"the method {request.method} is not allowed on {shown!r}; allowed: {allowed}"
        return Refused("MethodNotAllowed", message, detail={"allow": allowed})
    return Refused("NoSuchPath", f"there is nothing at {shown!r}; {advice}")
