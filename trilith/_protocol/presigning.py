"""Presigns URLs with Signature Version 4. Does no I/O.

Source: S3 API Reference, 'Authenticating Requests: Using Query Parameters'.
"""

import hashlib
import hmac
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Protocol
from urllib.parse import quote, urlencode

ALGORITHM = "AWS4-HMAC-SHA256"
EXPIRES_S_MAX = 604_800
"""The longest lifetime of a presigned URL. As in S3 it is seven days, the lifetime of a signing key."""

DEFAULT_REGION = "us-east-1"
"""The region to sign for by default. Trilith accepts a signature for any region."""


class Key(Protocol):
    """An access key with its secret."""

    @property
    def access_key(self) -> str: ...

    @property
    def secret_key(self) -> str: ...


def derive_signing_key(secret: str, scope: tuple[str, str, str]) -> bytes:
    """Derive the Signature Version 4 signing key for a scope (day, region, service) from a secret key."""
    key = f"AWS4{secret}".encode()
    for part in (*scope, "aws4_request"):
        key = hmac.digest(key, part.encode(), "sha256")
    return key


def format_timestamp(seconds: float) -> str:
    """Format a Unix time as `yyyymmddThhmmssZ`, the timestamp format of Signature Version 4."""
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y%m%dT%H%M%SZ")


def build_presigned_query(
    key: Key, method: str, host: str, path: str, parameters: Mapping[str, str], now: float, expires_s: int
) -> str:
    """Return the query string of a presigned S3 URL: `parameters`, and a signature that is valid from the Unix time
    `now`. The caller must encode `path`."""
    timestamp = format_timestamp(now)
    scope = (timestamp[:8], DEFAULT_REGION, "s3")
    scope_text = "/".join((*scope, "aws4_request"))
    claim = {
        "X-Amz-Algorithm": ALGORITHM,
        "X-Amz-Credential": f"{key.access_key}/{scope_text}",
        "X-Amz-Date": timestamp,
        "X-Amz-Expires": str(expires_s),
        "X-Amz-SignedHeaders": "host",
    }
    query = urlencode(sorted({**claim, **parameters}.items()), quote_via=quote)  # this is the canonical form
    request = f"{method}\n{path}\n{query}\nhost:{host}\n\nhost\nUNSIGNED-PAYLOAD"
    text = "\n".join((ALGORITHM, timestamp, scope_text, hashlib.sha256(request.encode()).hexdigest()))
    signature = hmac.digest(derive_signing_key(key.secret_key, scope), text.encode(), "sha256")
    return f"{query}&X-Amz-Signature={signature.hex()}"
