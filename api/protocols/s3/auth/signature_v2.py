"""Signature Version 2, which S3 still accepts from old clients (S3 API Reference, 'Signing and authenticating REST
requests (AWS signature version 2)'). Does no I/O.

The signature covers the method, Content-MD5, Content-Type, the date, all x-amz-* headers and the path as sent. In the
query, it covers only a list of sub-resources, and the x-amz-* parameters that stand for headers in a presigned URL.
Unsigned parts must not change the effect of a request. So a parameter is refused if it is neither covered nor known to
be harmless. A body in aws-chunked framing is refused too, as in S3.
"""

import base64
import hmac
import re
from collections.abc import Mapping

from api.protocols.s3.auth.canonical_request import path_or_query_as_sent
from api.protocols.s3.auth.claims import ClaimV2
from api.protocols.s3.auth.payload import ChunkedPayload, Payload, parse_payload_header
from api.protocols.s3.auth.signing_key import (
    check_clock_skew,
    format_error_time,
    missing_date_error,
    parse_time,
    signature_mismatch_error,
    signatures_equal,
)
from api.protocols.s3.protocol.routing import REPEATED_HEADERS
from api.runtime.http.conditions import CONDITION_HEADERS
from api.runtime.http.messages import Request, parse_query
from cluster.errors import Refused

SIGNED_PARAMETERS = frozenset(
    {
        "accelerate",
        "acl",
        "analytics",
        "attributes",
        "cors",
        "defaultObjectAcl",
        "delete",
        "encryption",
        "intelligent-tiering",
        "inventory",
        "legal-hold",
        "lifecycle",
        "location",
        "logging",
        "metrics",
        "notification",
        "object-lock",
        "ownershipControls",
        "partNumber",
        "policy",
        "policyStatus",
        "publicAccessBlock",
        "replication",
        "requestPayment",
        "restore",
        "retention",
        "select",
        "select-type",
        "storageClass",
        "tagging",
        "torrent",
        "uploadId",
        "uploads",
        "versionId",
        "versioning",
        "versions",
        "website",
        "response-cache-control",
        "response-content-disposition",
        "response-content-encoding",
        "response-content-language",
        "response-content-type",
        "response-expires",
    }
)
"""The query parameters that Signature Version 2 covers: the documented list, and the sub-resources that S3 added
later."""

ALLOWED_UNSIGNED_PARAMETERS = frozenset(
    {
        "AWSAccessKeyId",
        "Expires",
        "Signature",
        "bucket-region",
        "continuation-token",
        "delimiter",
        "encoding-type",
        "fetch-owner",
        "key-marker",
        "list-type",
        "marker",
        "max-buckets",
        "max-keys",
        "max-parts",
        "max-uploads",
        "part-number-marker",
        "prefix",
        "start-after",
        "upload-id-marker",
        "version-id-marker",
        "x-id",
    }
)
"""The query parameters that are allowed although they are not signed: the parameters of the signature itself, and
parameters that only affect a listing."""

_HEADERS_ALLOWED_IN_QUERY = REPEATED_HEADERS.union(CONDITION_HEADERS)
"""Header names that are also allowed as unsigned query parameters, in upper or lower case. Such a parameter either has
no effect, or acts like a header that is not signed either."""

_QUERY = ("AWSAccessKeyId", "Expires", "Signature")
_PRESIGNED_INDICATORS = frozenset({"awsaccesskeyid", "signature"})
_SECONDS = re.compile(r"[0-9]{1,15}")
_CONTROL = re.compile(r"[\x00-\x1f\x7f]")


def is_presigned(parameters: Mapping[str, str]) -> bool:
    """Return whether the query has a Signature Version 2 parameter. Names are compared case-insensitively."""
    return not _PRESIGNED_INDICATORS.isdisjoint(map(str.lower, parameters))


def sign(secret: str, to_sign: str) -> str:
    """Return the HMAC-SHA1 signature of `to_sign`, in base64."""
    return base64.b64encode(hmac.digest(secret.encode(), to_sign.encode(), "sha1")).decode()


def parse_authorization_header(request: Request, text: str) -> ClaimV2:
    """Parse `Authorization: AWS KEY:SIGNATURE`. Raises Refused (InvalidArgument, AccessDenied)."""
    access_key, _, signature = text.strip().rpartition(":")
    if not access_key or not signature:
        raise Refused(
            "InvalidArgument",
            "AWS authorization header is invalid.  Expected AwsAccessKeyId:signature",
            detail={"ArgumentName": "Authorization"},
        )
    return ClaimV2(access_key, signature, _parse_unchunked_payload(request))


def parse_presigned_signature(request: Request, parameters: Mapping[str, str]) -> ClaimV2:
    """Parse the signature in a query. Raises Refused (AccessDenied)."""
    if any(not parameters.get(name) for name in _QUERY):
        raise Refused(
            "AccessDenied",
            "Query-string authentication requires the Signature, Expires and AWSAccessKeyId parameters",
        )
    expires = parameters["Expires"]
    if not _SECONDS.fullmatch(expires):
        raise Refused("AccessDenied", f"Invalid date (should be seconds since epoch): {expires[:40]}")
    signature = parameters["Signature"].replace(" ", "+")  # some clients do not percent-encode the + of base64
    return ClaimV2(parameters["AWSAccessKeyId"], signature, _parse_unchunked_payload(request), int(expires))


def verify(claim: ClaimV2, request: Request, secret: str, now: float, virtual_bucket: str | None) -> None:
    """Verify a Signature Version 2 with the secret of its access key.

    Raises Refused: SignatureDoesNotMatch; RequestTimeTooSkewed or AccessDenied if the time is wrong, missing or
    expired; InvalidRequest for a query parameter that the signature cannot cover.
    """
    _check_expiry_or_clock_skew(claim, request, now)
    strings = strings_to_sign(claim, request, virtual_bucket)
    if not any(signatures_equal(claim.signature, sign(secret, to_sign)) for to_sign in strings):
        raise signature_mismatch_error(claim.access_key, claim.signature, strings[0])


def strings_to_sign(claim: ClaimV2, request: Request, virtual_bucket: str | None) -> tuple[str, ...]:
    """Return all strings that a client may have signed for this request.

    Some clients sign `?acl=` with its `=` and others without. botocore appends a slash to a path that has only a
    bucket, as if the bucket were in the Host header.

    Raises Refused (InvalidRequest) for a query parameter that the signature does not cover, or that is ambiguous.
    """
    headers = request.headers
    if claim.expires_at is not None:
        date = str(claim.expires_at)
    else:
        date = "" if "x-amz-date" in headers else headers.get("date", "")
    lines = [request.method, headers.get("content-md5", ""), headers.get("content-type", ""), date]
    parameters = parse_query(request.query)
    hoisted = {} if claim.expires_at is None else amz_headers_in_query(parameters)
    amz = {**hoisted, **{name: value for name, value in headers.items() if name.startswith("x-amz-")}}
    lines += [f"{name}:{value.strip()}" for name, value in sorted(amz.items())]
    covered = _signed_parameters({name: value for name, value in parameters.items() if name.lower() not in hoisted})
    written = {item[:-1] for item in path_or_query_as_sent(request.query).split("&") if item.endswith("=")}
    forms = [
        "&".join([f"{name}={value}" if value or name in with_equals else name for name, value in covered])
        for with_equals in (set[str](), written)
    ]
    head = "\n".join(lines)
    signed = (
        f"{head}\n{resource}{'?' if form else ''}{form}"
        for resource in _canonical_resources(request, virtual_bucket)
        for form in forms
    )
    return tuple(dict.fromkeys(signed))


def _canonical_resources(request: Request, virtual_bucket: str | None) -> tuple[str, ...]:
    path = path_or_query_as_sent(request.path)
    if virtual_bucket is not None:
        return (f"/{virtual_bucket}{path}",)
    return (path,) if "/" in path[1:] else (path, f"{path}/")


def amz_headers_in_query(parameters: Mapping[str, str]) -> dict[str, str]:
    """Return the x-amz-* query parameters of a presigned URL, which stand for headers.

    Raises Refused (InvalidArgument) for a value that is not allowed in a header.
    """
    hoisted = {name.lower(): value for name, value in parameters.items() if name.lower().startswith("x-amz-")}
    for name, value in hoisted.items():
        if _CONTROL.search(value):  # a line feed would start another header in the signed text
            raise Refused("InvalidArgument", f"the query parameter {name[:80]!r} has a control character")
    return hoisted


def _signed_parameters(parameters: Mapping[str, str]) -> list[tuple[str, str]]:
    """Return the signed query parameters, sorted by name.

    Their values are signed without encoding, so a value must not contain an `&` followed by the name of a signed
    parameter.
    """
    unknown = [
        name
        for name in parameters.keys() - SIGNED_PARAMETERS - ALLOWED_UNSIGNED_PARAMETERS
        if name.lower() not in _HEADERS_ALLOWED_IN_QUERY
    ]
    if unknown:
        raise _unsigned_parameter_error(min(unknown))
    covered = sorted((name, value) for name, value in parameters.items() if name in SIGNED_PARAMETERS)
    for name, value in covered:
        if not SIGNED_PARAMETERS.isdisjoint(item.partition("=")[0] for item in value.split("&")[1:]):
            raise _unsigned_parameter_error(name)
    return covered


def _unsigned_parameter_error(name: str) -> Refused:
    return Refused(
        "InvalidRequest", f"Signature Version 2 cannot cover the query parameter {name[:80]!r}; use Version 4"
    )


def _check_expiry_or_clock_skew(claim: ClaimV2, request: Request, now: float) -> None:
    if claim.expires_at is not None:
        if now > claim.expires_at:
            detail = {"Expires": format_error_time(claim.expires_at), "ServerTime": format_error_time(now)}
            raise Refused("AccessDenied", "Request has expired", detail=detail)
        return
    sent = request.headers.get("x-amz-date") or request.headers.get("date", "")
    signed_at = parse_time(sent)
    if signed_at is None:
        raise missing_date_error()
    check_clock_skew(signed_at, sent, now)


def _parse_unchunked_payload(request: Request) -> Payload:
    payload = parse_payload_header(request.headers)
    if isinstance(payload, ChunkedPayload):
        raise Refused("AccessDenied", "Signature Version 2 cannot be used with a body in aws-chunked framing.")
    return payload
