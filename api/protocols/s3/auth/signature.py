"""Verifies the signature of a request. `parse` extracts the signature (the claim), the caller looks up the secret, and
`verify` checks the signature. Does no I/O.

The rules come from the S3 API Reference, 'Authenticating Requests'. Comparable stores had a vulnerability when they
omitted one of them.
* A request has its signature either in the Authorization header or in the query, never in both.
* The signature covers the method, the path, the entire query, the host and every x-amz-* header. So nobody can add
  anything that changes the effect of a signed request.
* Anybody may get hold of a presigned URL, so its signature must also cover Content-MD5.
* A request with an invalid signature is refused, never treated as anonymous.
* A session token is sent in the same way as the signature (header or query), and the signature covers it.
"""

import re
from collections.abc import Mapping
from copy import replace
from functools import lru_cache
from typing import cast
from urllib.parse import unquote_to_bytes

import msgspec

from api.protocols.s3.auth import signature_v2
from api.protocols.s3.auth.canonical_request import canonical_requests
from api.protocols.s3.auth.claims import Claim, ClaimV2, ClaimV4
from api.protocols.s3.auth.payload import HEADER as PAYLOAD_HEADER
from api.protocols.s3.auth.payload import UNSIGNED_PAYLOAD, ChunkedPayload, Payload, parse_content_sha256
from api.protocols.s3.auth.presigned import check_presigned_url_lifetime, is_presigned, parse_presigned_signature
from api.protocols.s3.auth.proxied import possible_requests_before_proxy, proxy_hint_for_signature_error
from api.protocols.s3.auth.signing_key import (
    ALGORITHM,
    EMPTY_SHA256,
    S3_SERVICES,
    TOKEN,
    ChunkSigningKey,
    Scope,
    SigningKeyCache,
    check_clock_skew,
    check_scope_date,
    derive_signing_key,
    format_timestamp,
    missing_date_error,
    parse_credential,
    parse_signed_headers,
    parse_time,
    parse_timestamp,
    session_token,
    signature_mismatch_error,
    signs_any,
    string_to_sign,
    unsupported_mechanism_error,
)
from api.runtime.http.messages import Request, parse_query
from cluster.errors import Refused

_CODE = "AuthorizationHeaderMalformed"
_MALFORMED = "The authorization header is malformed; "
# CloudFront adds x-amz-cf-id after the client has signed.
_NEEDS_SIGNATURE = re.compile(r"host|x-amz-(?!cf-id\Z).*|content-md5", re.DOTALL)

_keys = SigningKeyCache()


class VerifiedSignature(msgspec.Struct, frozen=True):
    """The result of verifying a signature: the access key, how the body is signed, and the key for chunk signatures if
    the body has them."""

    access_key: str
    payload: Payload
    chunk_key: ChunkSigningKey | None


def is_signed(authorization: str, query: bytes) -> bool:
    """Return whether a request has a signature, even an incomplete one. Never raises."""
    if authorization[:3].upper() == "AWS":
        return True
    names = (unquote_to_bytes(item.partition(b"=")[0]).decode("latin-1") for item in query.split(b"&") if item)
    parameters = dict.fromkeys(names, "")
    return is_presigned(parameters) or signature_v2.is_presigned(parameters)


def parse(
    request: Request, *, v2: bool = False, services: tuple[str, ...] = S3_SERVICES, like_minio: bool = False
) -> Claim | None:
    """Parse the signature of a request. Return None for an anonymous request.

    `v2` also allows Signature Version 2. `services` lists the services that the request may be signed for. With
    `like_minio`, the region may be empty, a request without a body needs no x-amz-content-sha256, and the user of a
    presigned URL may add an unsigned Content-MD5.

    Raises Refused (AuthorizationHeaderMalformed, AuthorizationQueryParametersError, AccessDenied, InvalidArgument,
    InvalidRequest, InvalidToken) if the signature is malformed.
    """
    authorization = request.headers.get("authorization", "").strip()
    parameters = parse_query(request.query) if request.query else {}
    in_v4 = parameters and is_presigned(parameters)
    in_v2 = parameters and signature_v2.is_presigned(parameters)
    if (in_v4 and in_v2) or (authorization and (in_v4 or in_v2)):
        raise Refused(
            "InvalidArgument",
            "Only one auth mechanism allowed; only the X-Amz-Algorithm query parameter, Signature query string "
            "parameter or the Authorization header should be specified",
            detail={"ArgumentName": "Authorization"},
        )
    if authorization:
        scheme, _, rest = authorization.partition(" ")
        if scheme == ALGORITHM:
            claim: Claim = _parse_v4_signature(request, rest, services, like_minio)
        else:
            claim = _parse_v2_signature(request, scheme, rest, v2=v2)
        token = session_token(request.headers, parameters) if parameters else request.headers.get(TOKEN, "")
    elif in_v4:
        claim = parse_presigned_signature(request, parameters, services, like_minio=like_minio)
        token = session_token(parameters, request.headers)
    elif in_v2:
        if not v2:
            raise unsupported_mechanism_error()
        claim = signature_v2.parse_presigned_signature(request, parameters)
        token = session_token(parameters, request.headers)
    else:
        return None
    return cast("Claim", replace(claim, token=token)) if token else claim


def verify(
    claim: Claim, request: Request, secret: str, now: float, *, virtual_bucket: str | None = None
) -> VerifiedSignature:
    """Verify a request's parsed signature (`claim`) with the secret of its access key. `now` is Unix seconds.

    `virtual_bucket` is the bucket in the Host header. Raises Refused: SignatureDoesNotMatch, RequestTimeTooSkewed,
    AccessDenied (expired, not valid yet, unsigned headers).
    """
    if isinstance(claim, ClaimV2):
        signature_v2.verify(claim, request, secret, now, virtual_bucket)
        return VerifiedSignature(claim.access_key, claim.payload, None)
    if claim.expires_s is None:
        check_clock_skew(claim.signed_at, claim.timestamp, now)
    else:
        check_presigned_url_lifetime(claim.signed_at, claim.expires_s, now)
    if names := _unsigned_headers(claim.signed_headers, *request.headers):
        _check_unsigned_headers(claim, request.headers, names)
    cached, chunk_key = _keys.cached(secret, claim.scope), None
    key = cached or derive_signing_key(secret, claim.scope)
    canonicals = canonical_requests(request, claim.signed_headers, claim.payload_hash)
    if not signs_any(claim.signature, key, claim.timestamp, claim.scope, canonicals):
        _verify_request_before_proxy(claim, request, key, canonicals[0])
    elif cached is None:
        _keys.store(secret, claim.scope, key)
    if isinstance(claim.payload, ChunkedPayload) and claim.payload.signed:
        chunk_key = ChunkSigningKey(claim.access_key, key, claim.timestamp, str(claim.scope), claim.signature)
    return VerifiedSignature(claim.access_key, claim.payload, chunk_key)


def _parse_v2_signature(request: Request, scheme: str, rest: str, *, v2: bool) -> Claim:
    if scheme == "AWS" and v2:
        return signature_v2.parse_authorization_header(request, rest)
    if scheme in ("AWS", "AWS4-ECDSA-P256-SHA256"):
        raise unsupported_mechanism_error()
    raise Refused("InvalidArgument", "Unsupported Authorization Type", detail={"ArgumentName": "Authorization"})


def _parse_v4_signature(request: Request, text: str, services: tuple[str, ...], like_minio: bool) -> ClaimV4:
    headers = request.headers
    before, name, after = text.rpartition("Signature=")
    provided, comma, others = after.partition(",")
    if not (provided := provided.rstrip()):
        raise _missing_components_error()
    access_key, scope, signed_headers, timestamp, signed_at = _parse_authorization_fields(
        f"{before}{name}{comma}{others}", headers.get("x-amz-date"), headers.get("date", ""), services, like_minio
    )
    payload_hash = headers.get(PAYLOAD_HEADER, EMPTY_SHA256 if like_minio and request.length == 0 else None)
    if payload_hash is None:
        raise Refused("InvalidRequest", f"Missing required header for this request: {PAYLOAD_HEADER}")
    names = parse_signed_headers(signed_headers, _CODE, _MALFORMED)
    payload = parse_content_sha256(payload_hash or UNSIGNED_PAYLOAD if like_minio else payload_hash)
    return ClaimV4(access_key, scope, names, provided, timestamp, signed_at, payload_hash, payload)


@lru_cache(maxsize=64)
def _parse_authorization_fields(
    text: str, amz_date: str | None, date: str, services: tuple[str, ...], like_minio: bool
) -> tuple[str, Scope, str, str, float]:
    """Parse the Authorization header without the signature's value. The result is cached, because it is the same for
    all requests of a client within one second.

    Returns the access key, the scope, the signed headers, the timestamp as signed, and that time in Unix seconds. The
    Date header is used if there is no x-amz-date. `text` may have its three components in any order, with any spaces
    around them.
    """
    items = text.split(",", 3)
    parts = {name: value for name, _, value in (item.strip().partition("=") for item in items)}
    if len(items) != 3 or not parts.get("Credential") or not parts.get("SignedHeaders") or parts.get("Signature") != "":
        raise _missing_components_error()
    access_key, scope = parse_credential(
        parts["Credential"], _CODE, _MALFORMED, services=services, like_minio=like_minio
    )
    signed_at = parse_time(date) if amz_date is None else parse_timestamp(amz_date)
    if signed_at is None:
        raise missing_date_error()
    timestamp = amz_date or format_timestamp(signed_at)
    check_scope_date(scope, timestamp, _CODE, _MALFORMED)
    return access_key, scope, parts["SignedHeaders"], timestamp, signed_at


def _missing_components_error() -> Refused:
    message = "The authorization header requires three components: Credential, SignedHeaders, and Signature."
    return Refused(_CODE, message)


def _verify_request_before_proxy(claim: ClaimV4, request: Request, key: bytes, canonical: str) -> None:
    """Check whether the signature fits the request as it was before a proxy changed it. Raises Refused
    (SignatureDoesNotMatch) if not; the error shows `canonical`."""
    for previous in possible_requests_before_proxy(request, claim.signed_headers):
        forms = canonical_requests(previous, claim.signed_headers, claim.payload_hash)
        if signs_any(claim.signature, key, claim.timestamp, claim.scope, forms):
            return
    hint = proxy_hint_for_signature_error(request, claim.signed_headers)
    to_sign = string_to_sign(claim.timestamp, claim.scope, canonical)
    raise signature_mismatch_error(claim.access_key, claim.signature, to_sign, canonical, hint)


@lru_cache(maxsize=32)
def _unsigned_headers(signed: tuple[str, ...], *names: str) -> tuple[str, ...]:
    """Return the names of the headers that may require a signature but are not in `signed`."""
    return tuple(filter(_NEEDS_SIGNATURE.fullmatch, {"host", *names}.difference(signed)))


def _check_unsigned_headers(claim: ClaimV4, headers: Mapping[str, str], names: tuple[str, ...]) -> None:
    """Check that none of the unsigned headers `names` changes the effect of the request. Raises Refused (AccessDenied)
    otherwise.

    x-amz-content-sha256 also counts as signed if its value is the last line of the canonical request.
    """
    unsigned = [
        name
        for name in names
        if (name != "content-md5" or claim.covers_md5)
        and not (name == PAYLOAD_HEADER and headers[name] == claim.payload_hash)
    ]
    if unsigned:
        raise Refused(
            "AccessDenied",
            "There were headers present in the request which were not signed",
            detail={"HeadersNotSigned": ", ".join(sorted(unsigned, key=["host", *headers].index))},
        )
