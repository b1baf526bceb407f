"""Signs requests with Signature Version 4, for the command line, imports and the console. Does no I/O.

A path is signed as it is given, so the caller must encode it. Source: S3 API Reference, 'Signature Calculations for the
Authorization Header'.
"""

from collections.abc import Mapping

from api.protocols.s3.auth.canonical_request import canonical_headers, canonical_queries
from api.protocols.s3.auth.signing_key import (
    ALGORITHM,
    Scope,
    SigningKeyCache,
    compute_signature,
    derive_signing_key,
    format_timestamp,
    string_to_sign,
)
from trilith._protocol.presigning import DEFAULT_REGION, Key

_keys = SigningKeyCache(8)


def sign_headers(
    key: Key,
    method: str,
    target: str,
    headers: Mapping[str, str],
    now: float,
    service: str,
    region: str = DEFAULT_REGION,
) -> dict[str, str]:
    """Sign a request at the Unix time `now`, and return its `x-amz-date` and `authorization` headers.

    `target` is the path with the query. The signature covers all `headers`. Their names must be in lower case, and must
    include `host` and `x-amz-content-sha256`.
    """
    timestamp = format_timestamp(now)
    scope = Scope(timestamp[:8], region, service)
    covered = {**headers, "x-amz-date": timestamp}
    made = _compute_request_signature(key, timestamp, scope, method, target, covered, headers["x-amz-content-sha256"])
    fields = f"Credential={key.access_key}/{scope}, SignedHeaders={';'.join(sorted(covered))}, Signature={made}"
    return {"x-amz-date": timestamp, "authorization": f"{ALGORITHM} {fields}"}


def _compute_request_signature(
    key: Key, timestamp: str, scope: Scope, method: str, target: str, headers: Mapping[str, str], payload_hash: str
) -> str:
    path, _, query = target.partition("?")
    names = sorted(headers)
    lines = (method, path, canonical_queries(query.encode())[0], canonical_headers(headers, names), ";".join(names))
    request = "\n".join((*lines, payload_hash))
    if (day_key := _keys.cached(key.secret_key, scope)) is None:
        _keys.store(key.secret_key, scope, day_key := derive_signing_key(key.secret_key, scope))
    return compute_signature(day_key, string_to_sign(timestamp, scope, request))
