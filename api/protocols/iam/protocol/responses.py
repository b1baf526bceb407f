"""Responses of IAM and STS: XML documents, and errors with the codes that AWS documents.

Sources: IAM and STS API References, 'Common errors' and 'Errors' of each action.
"""

from typing import Literal

from api.protocols.s3.protocol import xml
from api.runtime.http.messages import Response
from api.runtime.http.timestamps import iso_time_in_seconds
from cluster.errors import Kind, TrilithError
from metaraft.protocol.iam.model import name_sort_key

type Service = Literal["iam", "sts"]

VERSIONS: dict[Service, str] = {"iam": "2010-05-08", "sts": "2011-06-15"}

_STATUS: dict[str, int] = {
    "AccessDenied": 403,
    "ConcurrentModification": 409,
    "DeleteConflict": 409,
    "EntityAlreadyExists": 409,
    "ExpiredToken": 403,
    "ExpiredTokenException": 400,
    "IDPCommunicationError": 400,
    "IncompleteSignature": 400,
    "InternalFailure": 500,
    "InvalidAction": 400,
    "InvalidClientTokenId": 403,
    "InvalidIdentityToken": 400,
    "InvalidInput": 400,
    "LimitExceeded": 409,
    "MalformedPolicyDocument": 400,
    "MissingAuthenticationToken": 403,
    "NoSuchEntity": 404,
    "NotImplemented": 501,
    "OutcomeUnknown": 503,
    "PackedPolicyTooLarge": 400,
    "RequestEntityTooLarge": 413,
    "RequestExpired": 400,
    "ServiceUnavailable": 503,
    "SignatureDoesNotMatch": 403,
    "Throttling": 400,
    "ValidationError": 400,
}
"""The HTTP status for each IAM error code."""

_CODES: dict[str, str] = {
    "AuthorizationHeaderMalformed": "IncompleteSignature",
    "AuthorizationQueryParametersError": "IncompleteSignature",
    "BadEntity": "ValidationError",
    "BadUser": "ValidationError",
    "InvalidAccessKeyId": "InvalidClientTokenId",
    "InvalidCredentials": "InvalidClientTokenId",
    "InvalidToken": "InvalidClientTokenId",
    "KeyExists": "EntityAlreadyExists",
    "LevelTooLow": "NotImplemented",
    "MalformedPolicy": "MalformedPolicyDocument",
    "NoSuchAccessKey": "NoSuchEntity",
    "NoSuchUser": "NoSuchEntity",
    "RequestTimeTooSkewed": "RequestExpired",
    "TooManyKeys": "LimitExceeded",
    "TooManyUsers": "LimitExceeded",
    "Unauthorized": "MissingAuthenticationToken",
    "UserExists": "EntityAlreadyExists",
}
"""The IAM error code for each internal error code, where the two differ."""

_CODE_BY_ERROR_KIND: dict[Kind, str] = {
    "refused": "ValidationError",
    "unavailable": "ServiceUnavailable",
    "outcome_unknown": "OutcomeUnknown",
    "corrupt": "InternalFailure",
}


def result_response(service: Service, action: str, result: str | None, request_id: str) -> Response:
    """Return a 200 response with the XML result of an action. `result` is None if the action has no result."""
    inner = "" if result is None else xml.group(f"{action}Result", result)
    metadata = xml.group("ResponseMetadata", xml.element("RequestId", request_id))
    return _xml_response(200, service, f"{action}Response", inner + metadata, request_id)


def error_response(service: Service, error: TrilithError, request_id: str) -> Response:
    """Return the XML error response for an error, with the error code that AWS would use."""
    code = _CODES.get(error.code, error.code)
    if error.kind != "refused" or code not in _STATUS:
        code = _CODE_BY_ERROR_KIND["unavailable" if code == "WrongClusterKey" else error.kind]
    status = _STATUS[code]
    described = xml.group(
        "Error",
        xml.element("Type", "Sender" if status < 500 else "Receiver"),
        xml.element("Code", code),
        xml.element("Message", error.message),
    )
    return _xml_response(
        status, service, "ErrorResponse", described + xml.element("RequestId", request_id), request_id, code
    )


def _xml_response(status: int, service: Service, root: str, inner: str, request_id: str, code: str = "") -> Response:
    namespace = f"https://{service}.amazonaws.com/doc/{VERSIONS[service]}/"
    body = f'<{root} xmlns="{namespace}">{inner}</{root}>\n'.encode()
    headers = [("content-type", "text/xml"), ("x-amzn-requestid", request_id)]
    if code:
        headers.append(("x-error-code", code))
    return Response(status, tuple(headers), body, length=len(body), error_code=code)


def xml_member_list(name: str, items: list[str]) -> str:
    """Return an XML list in which each item is wrapped in a `member` element."""
    return xml.group(name, *(xml.group("member", item) for item in items))


def time_element(name: str, time_ms: int) -> str:
    """Return an XML element that contains a timestamp in ISO 8601 format."""
    return xml.element(name, iso_time_in_seconds(time_ms).replace(".000", ""))


def tags_element(given: dict[str, str]) -> str:
    """Return the XML element `Tags`, sorted by key."""
    pairs = sorted(given.items(), key=lambda pair: name_sort_key(pair[0]))
    return xml_member_list("Tags", [xml.element("Key", key) + xml.element("Value", value) for key, value in pairs])
