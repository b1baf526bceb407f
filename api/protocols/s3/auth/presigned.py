"""Presigned URLs, which have a Signature Version 4 in the query (S3 API Reference, 'Authenticating Requests: Using
Query Parameters'). Does no I/O.

A query with only some of the signature parameters is refused, never treated as unsigned. A URL is valid for at most
seven days. As in S3, a presigned URL cannot have a body in aws-chunked framing.
"""

import base64
import re
from collections.abc import Mapping

from api.protocols.s3.auth import signature_v2
from api.protocols.s3.auth.claims import ClaimV4
from api.protocols.s3.auth.payload import HEADER, UNSIGNED_PAYLOAD, ChunkedPayload, parse_content_sha256
from api.protocols.s3.auth.signing_key import (
    ALGORITHM,
    EXPIRES_S_MAX,
    S3_SERVICES,
    SKEW_S_MAX,
    TOKEN,
    check_scope_date,
    format_error_time,
    parse_credential,
    parse_signed_headers,
    parse_timestamp,
)
from api.protocols.s3.protocol.checksums import HEADERS
from api.runtime.http.conditions import CONDITION_HEADERS
from api.runtime.http.digests import DIGESTS
from api.runtime.http.messages import Request, parse_query
from cluster.errors import Refused

_CODE = "AuthorizationQueryParametersError"
_CREDENTIAL_ERROR_PREFIX = "Error parsing the X-Amz-Credential parameter; "
_REQUIRED = (
    "X-Amz-Algorithm",
    "X-Amz-Credential",
    "X-Amz-Signature",
    "X-Amz-Date",
    "X-Amz-SignedHeaders",
    "X-Amz-Expires",
)
_SIGNATURE_PARAMETERS = frozenset({name.lower() for name in _REQUIRED} | {TOKEN})
_PRESIGNED_INDICATORS = frozenset({"x-amz-algorithm", "x-amz-credential", "x-amz-signature"})
_SDK_ALGORITHM = "x-amz-sdk-checksum-algorithm"
_EMPTY_BODY_CHECKSUMS = {
    algorithm: base64.b64encode(DIGESTS[algorithm].begin().digest()).decode() for algorithm in HEADERS
}
_NUMBER = re.compile(r"-?[0-9]{1,18}")


def is_presigned(parameters: Mapping[str, str]) -> bool:
    """Return whether the query has a Signature Version 4 parameter. Names are compared case-insensitively."""
    return not _PRESIGNED_INDICATORS.isdisjoint(map(str.lower, parameters))


def parse_presigned_signature(
    request: Request,
    parameters: Mapping[str, str],
    services: tuple[str, ...] = S3_SERVICES,
    *,
    like_minio: bool = False,
) -> ClaimV4:
    """Parse the signature in a query.

    Raises Refused (AuthorizationQueryParametersError, InvalidArgument, AccessDenied).
    """
    if any(not parameters.get(name) for name in _REQUIRED):
        *names, last = _REQUIRED
        raise Refused(
            _CODE, f"Query-string authentication version 4 requires the {', '.join(names)}, and {last} parameters."
        )
    if parameters["X-Amz-Algorithm"] != ALGORITHM:
        raise Refused(_CODE, f'X-Amz-Algorithm only supports "{ALGORITHM}"')
    expires_s = _parse_expires_parameter(parameters["X-Amz-Expires"])
    timestamp = parameters["X-Amz-Date"]
    signed_at = parse_timestamp(timestamp)
    if signed_at is None:
        raise Refused(_CODE, "X-Amz-Date must be in the ISO8601 Long Format \"yyyyMMdd'T'HHmmss'Z'\"")
    access_key, scope = parse_credential(
        parameters["X-Amz-Credential"], _CODE, _CREDENTIAL_ERROR_PREFIX, services=services, like_minio=like_minio
    )
    check_scope_date(scope, timestamp, _CODE, _CREDENTIAL_ERROR_PREFIX)
    in_query = {name.lower(): value for name, value in parameters.items()}.get(HEADER)
    payload_hash = in_query or request.headers.get(HEADER, UNSIGNED_PAYLOAD)
    payload = parse_content_sha256(payload_hash)
    if isinstance(payload, ChunkedPayload):
        raise Refused("AccessDenied", "A presigned URL cannot be used with a body in aws-chunked framing.")
    signed_headers = parse_signed_headers(
        parameters["X-Amz-SignedHeaders"], _CODE, "Error parsing the X-Amz-SignedHeaders parameter; "
    )
    return ClaimV4(
        access_key=access_key,
        scope=scope,
        signed_headers=signed_headers,
        signature=parameters["X-Amz-Signature"],
        timestamp=timestamp,
        signed_at=signed_at,
        payload_hash=payload_hash,
        payload=payload,
        expires_s=expires_s,
        covers_md5=not like_minio,
    )


def check_presigned_url_lifetime(signed_at: float, expires_s: int, now: float) -> None:
    """Check that a presigned URL is valid at the time `now`.

    Raises Refused (AccessDenied) if the URL has expired, or if it was signed more than SKEW_S_MAX seconds in the
    future.
    """
    expires_at = signed_at + expires_s
    times = {"Expires": format_error_time(expires_at), "ServerTime": format_error_time(now)}
    if now > expires_at or not expires_s:
        raise Refused("AccessDenied", "Request has expired", detail={"X-Amz-Expires": str(expires_s), **times})
    if signed_at - now > SKEW_S_MAX:
        raise Refused(
            "AccessDenied", "Request is not valid yet", detail={"X-Amz-Date": format_error_time(signed_at), **times}
        )


def merge_query_headers(request: Request) -> dict[str, str]:
    """Return the request's headers, merged with the headers that its presigned URL contains as query parameters.

    A conditional header in the URL overrides a real header, which anyone who has the URL could add without signing it.
    A real x-amz-* header overrides the URL, because Signature Version 2 then covers only the header.
    """
    hoisted = headers_in_presigned_query(request)
    return {**hoisted, **request.headers, **{name: hoisted[name] for name in hoisted.keys() & CONDITION_HEADERS}}


def headers_in_presigned_query(request: Request) -> dict[str, str]:
    """Return the headers that a presigned URL contains as query parameters. Names are compared case-insensitively.

    SDKs move ("hoist") all x-amz-* headers into the query, so that the user of the URL need not send them. Some SDKs
    also copy conditional headers there, and these must not be ignored.
    """
    parameters = parse_query(request.query)
    is_v4 = is_presigned(parameters)
    if not is_v4 and not signature_v2.is_presigned(parameters):
        return {}
    found = signature_v2.amz_headers_in_query(parameters)
    found |= {name.lower(): value for name, value in parameters.items() if name.lower() in CONDITION_HEADERS}
    ignored = (_SIGNATURE_PARAMETERS if is_v4 else frozenset()) | (
        _empty_body_checksum_headers(found) if request.method == "PUT" else frozenset()
    )
    return {name: value.strip(" ") for name, value in found.items() if name not in ignored}


def _empty_body_checksum_headers(hoisted: Mapping[str, str]) -> frozenset[str]:
    """Return the names of the hoisted checksum headers to ignore in a PUT: checksums of an empty body, and
    x-amz-sdk-checksum-algorithm.

    The AWS SDK for JavaScript signs the checksum of an empty body if it has no body when it creates the URL.
    """
    names = (name for algorithm, name in HEADERS.items() if hoisted.get(name) == _EMPTY_BODY_CHECKSUMS[algorithm])
    return frozenset({_SDK_ALGORITHM, *names})


def _parse_expires_parameter(text: str) -> int:
    if not _NUMBER.fullmatch(text):
        raise Refused(_CODE, "X-Amz-Expires should be a number")
    expires_s = int(text)
    if expires_s < 0:
        raise Refused(_CODE, "X-Amz-Expires must be non-negative")
    if expires_s > EXPIRES_S_MAX:
        raise Refused(
            _CODE,
            "X-Amz-Expires must be less than a week (in seconds); "
            f"that is, the given X-Amz-Expires must be less than {EXPIRES_S_MAX} seconds",
        )
    return expires_s
