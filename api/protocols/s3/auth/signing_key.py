"""The building blocks of Signature Version 4: credential scope, signing keys, signatures and timestamps (S3 API
Reference, 'Authenticating Requests (AWS Signature Version 4)'). Does no I/O; the only state is a bounded cache of keys.

This module also has the errors that all signature mechanisms share. Any region is accepted, because there is only one
store and the signature covers the region's name.
"""

import hashlib
import hmac
import re
from collections import OrderedDict
from collections.abc import Collection, Mapping
from datetime import UTC, datetime
from functools import lru_cache
from typing import NamedTuple

from api.core.encryption.headers import redact_customer_keys
from api.runtime.http.conditions import parse_date_ms
from api.runtime.http.records import record
from cluster.errors import Refused
from trilith._protocol.presigning import ALGORITHM as ALGORITHM  # noqa: PLC0414 - re-exported
from trilith._protocol.presigning import EXPIRES_S_MAX as EXPIRES_S_MAX  # noqa: PLC0414
from trilith._protocol.presigning import derive_signing_key as derive_signing_key  # noqa: PLC0414
from trilith._protocol.presigning import format_timestamp as format_timestamp  # noqa: PLC0414

SKEW_S_MAX = 900
"""Largest difference between the clocks of client and server (S3: 15 minutes)."""


new_sha256 = hashlib.sha256().copy
"""Create a SHA-256 hasher by copying an empty one. This takes half as long as the constructor, which looks up the
algorithm."""

EMPTY_SHA256 = new_sha256().hexdigest()

_TIMESTAMP = re.compile(r"[0-9]{8}T(?!24)[0-9]{6}Z")
_DATE = re.compile(r"[0-9]{8}")
_ZONE = re.compile(r"(?:([+-])([01][0-9]|2[0-3])([0-5][0-9])|UTC)$")
_SIGNED_HEADERS = re.compile(r"[a-z0-9!#$%&'*+.^_`|~-]+(;[a-z0-9!#$%&'*+.^_`|~-]+)*")
_KEYS_MAX = 1024
_BLOCK_BYTES = new_sha256().block_size
TOKEN = "x-amz-security-token"  # noqa: S105 - the name of a header


class Scope(NamedTuple):
    """The credential scope: the day (yyyymmdd), region and service for which a key signs."""

    date: str
    region: str
    service: str = "s3"

    def __str__(self) -> str:
        return "/".join(self) + "/aws4_request"


_scope_text = lru_cache(maxsize=32)(Scope.__str__)


@record
class ChunkSigningKey:
    """The signing key and context for verifying the chunk signatures of a body. `seed` is the signature of the
    request's headers, which the signature of the first chunk covers."""

    access_key: str
    key: bytes
    timestamp: str
    scope: str
    seed: str


class SigningKeyCache:
    """A cache of signing keys, keyed by the digest of the secret and by the credential scope.

    A key is only stored after a signature made with it was verified, so unauthenticated clients cannot evict the keys
    of other clients.
    """

    def __init__(self, capacity: int = _KEYS_MAX) -> None:
        self._capacity = capacity
        self._keys: OrderedDict[tuple[bytes, Scope], bytes] = OrderedDict()

    def __len__(self) -> int:
        return len(self._keys)

    def cached(self, secret: str, scope: Scope) -> bytes | None:
        """Return the cached signing key for a secret and scope, or None."""
        digest = new_sha256()
        digest.update(secret.encode())
        return self._keys.get((digest.digest(), scope))

    def store(self, secret: str, scope: Scope, key: bytes) -> None:
        """Cache a signing key, and evict the oldest cached key if the cache is full."""
        # The secret is hashed, so that the cache does not retain the secret of a deleted access key.
        self._keys[hashlib.sha256(secret.encode()).digest(), scope] = key
        if len(self._keys) > self._capacity:
            self._keys.popitem(last=False)


def compute_signature(key: bytes, string_to_sign: str) -> str:
    """Return the HMAC-SHA256 of `string_to_sign`, in hex."""
    inner, outer = _hmac_initial_states(key)
    inner, outer = inner.copy(), outer.copy()
    inner.update(string_to_sign.encode())
    outer.update(inner.digest())
    return outer.hexdigest()


@lru_cache(maxsize=64)
def _hmac_initial_states(key: bytes) -> list[hashlib._Hash]:
    """Return HMAC's inner and outer SHA-256 states after they have processed the key (RFC 2104, section 4).

    Copying these is faster than the standard library: `hmac.HMAC` copies more state for each signature, and
    `hmac.digest` looks up the algorithm and releases the GIL.
    """
    assert len(key) <= _BLOCK_BYTES, "the signing key is longer than one SHA-256 block"
    return [hashlib.sha256(bytes(byte ^ pad for byte in key.ljust(_BLOCK_BYTES, b"\0"))) for pad in (0x36, 0x5C)]


def string_to_sign(timestamp: str, scope: Scope, canonical_request: str) -> str:
    """Return the Signature Version 4 string to sign for a canonical request."""
    digest = new_sha256()
    digest.update(canonical_request.encode())
    return f"{ALGORITHM}\n{timestamp}\n{_scope_text(scope)}\n{digest.hexdigest()}"


def signs_any(provided: str, key: bytes, timestamp: str, scope: Scope, canonical_requests: list[str]) -> bool:
    """Return whether `provided` is the signature of one of the canonical requests. Compares in constant time."""
    for canonical in canonical_requests:
        computed = compute_signature(key, string_to_sign(timestamp, scope, canonical))
        if provided.isascii() and hmac.compare_digest(provided, computed):
            return True
    return False


def signatures_equal(provided: str, computed: str) -> bool:
    """Compare two signatures in constant time."""
    return hmac.compare_digest(provided.encode(), computed.encode())


# ---- parsing the fields of a signature


S3_SERVICES = ("s3",)
"""The services for which requests of the S3 API may be signed."""


def parse_credential(
    text: str,
    code: str,
    prefix: str,
    detail: dict[str, str] | None = None,
    services: tuple[str, ...] = S3_SERVICES,
    *,
    like_minio: bool = False,
) -> tuple[str, Scope]:
    """Parse `KEY/yyyymmdd/region/SERVICE/aws4_request`, and return the access key and the scope. The key may contain
    slashes.

    With `like_minio`, the region may be empty. Raises Refused (`code`) if the text is malformed; the message is
    `prefix` followed by S3's text.
    """

    def malformed(why: str) -> Refused:
        return Refused(code, f"{prefix}{why}", detail=detail)

    parts = text.rsplit("/", 4)
    if len(parts) != 5:
        raise malformed('the Credential is mal-formed; expecting "<YOUR-AKID>/YYYYMMDD/REGION/SERVICE/aws4_request".')
    access_key, date, region, service, terminal = parts
    if not access_key:
        raise malformed("a non-empty Access Key (AKID) must be provided in the credential.")
    if not _DATE.fullmatch(date):
        raise malformed(
            f'incorrect date format "{date[:40]}". This date in the credential must be in the format "yyyyMMdd".'
        )
    if not region and service in S3_SERVICES and not like_minio:  # clients of MinIO sign for STS without a region
        raise malformed("a non-empty region must be provided in the credential.")
    if service not in services:
        raise malformed(f'incorrect service "{service[:40]}". This endpoint belongs to "{services[0]}".')
    if terminal != "aws4_request":
        raise malformed(f'incorrect terminal "{terminal[:40]}". This endpoint uses "aws4_request".')
    return access_key, Scope(date, region, service)


def check_scope_date(scope: Scope, timestamp: str, code: str, prefix: str) -> None:
    """Check that the request's timestamp has the same date as its credential scope. Raises Refused (`code`)
    otherwise."""
    if scope.date != timestamp[:8]:
        raise Refused(
            code,
            f'{prefix}Invalid credential date "{scope.date}". '
            f'This date is not the same as X-Amz-Date: "{timestamp[:8]}".',
        )


@lru_cache(maxsize=8)
def parse_signed_headers(text: str, code: str, prefix: str) -> tuple[str, ...]:
    """Return the header names in a SignedHeaders list. Raises Refused (`code`) if a name is not a valid lower-case
    header name."""
    if not _SIGNED_HEADERS.fullmatch(text):
        raise Refused(
            code, f"{prefix}the SignedHeaders are mal-formed; expecting lower-case names separated by semicolons."
        )
    return tuple(text.split(";"))


def session_token(signed: Mapping[str, str], others: Collection[str] = ()) -> str:
    """Return the session token in `signed` (the headers, parameters or form fields that the signature covers), or '' if
    there is none.

    An empty token counts as no token: clients send one if AWS_SESSION_TOKEN is set but empty.

    Raises Refused (InvalidToken) if the token is given twice, or if its name is among the unsigned names `others`.
    """
    if TOKEN not in map(str.lower, (*signed, *others)):
        return ""
    tokens = [value for name, value in signed.items() if name.lower() == TOKEN]
    if len(tokens) > 1 or any(name.lower() == TOKEN for name in others):
        raise Refused("InvalidToken", "The provided token is malformed or otherwise invalid.")
    return tokens[0] if tokens else ""


# ---- times


@lru_cache(maxsize=64)
def parse_timestamp(text: str) -> float | None:
    """Convert `yyyymmddThhmmssZ` to Unix seconds, or return None if it is invalid. Cached, because concurrent requests
    have the same timestamp."""
    if not _TIMESTAMP.fullmatch(text):
        return None
    try:
        return datetime.fromisoformat(text).timestamp()
    except ValueError:
        return None


def parse_time(text: str) -> float | None:
    """Convert a Date header or a `yyyymmddThhmmssZ` timestamp to Unix seconds, or return None if it is neither. The
    date may have an offset such as `+0100` in place of GMT (RFC 5322), as `date -R` prints it."""
    signed_at = parse_timestamp(text)
    if signed_at is not None:
        return signed_at
    zone = _ZONE.search(text := text.strip())
    offset_s = int(f"{zone[1]}1") * (3600 * int(zone[2]) + 60 * int(zone[3])) if zone and zone[1] else 0
    milliseconds = parse_date_ms(_ZONE.sub("GMT", text))
    return None if milliseconds is None else milliseconds / 1000 - offset_s


def format_error_time(seconds: float) -> str:
    """Format a Unix time in ISO 8601, as in S3's error responses. The time is clamped to the years 1970 to 9999."""
    return datetime.fromtimestamp(min(max(seconds, 0), 253402300799), UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def check_clock_skew(signed_at: float, sent: str, now: float) -> None:
    """Check that the request time is within SKEW_S_MAX seconds of `now`. Raises Refused (RequestTimeTooSkewed)
    otherwise.

    `sent` is the time as the client wrote it, for the error's details.
    """
    if abs(now - signed_at) > SKEW_S_MAX:
        raise Refused(
            "RequestTimeTooSkewed",
            "The difference between the request time and the current time is too large.",
            detail={
                "RequestTime": sent,
                "ServerTime": format_error_time(now),
                "MaxAllowedSkewMilliseconds": str(SKEW_S_MAX * 1000),
            },
        )


# ---- errors


def signature_mismatch_error(
    access_key: str, provided: str, to_sign: str, canonical_request: str = "", hint: str = ""
) -> Refused:
    """Return the SignatureDoesNotMatch error with S3's details. They include the string that the server signed, but
    never the correct signature or a customer-provided encryption key."""
    detail = {
        "AWSAccessKeyId": access_key,
        "StringToSign": redact_customer_keys(to_sign),
        "SignatureProvided": provided,
    }
    if canonical_request:
        detail["CanonicalRequest"] = redact_customer_keys(canonical_request)
    return Refused(
        "SignatureDoesNotMatch",
        "The request signature we calculated does not match the signature you provided. "
        f"Check your key and signing method.{hint}",
        detail=detail,
    )


def missing_date_error() -> Refused:
    """Return the error for a signed request that has no valid Date or x-amz-date header."""
    return Refused("AccessDenied", "AWS authentication requires a valid Date or x-amz-date header")


def unsupported_mechanism_error() -> Refused:
    """Return the error for a signature mechanism that is unknown or disabled."""
    return Refused(
        "InvalidRequest",
        f"The authorization mechanism you have provided is not supported. Please use {ALGORITHM}.",
    )
