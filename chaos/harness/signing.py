"""Signs S3 requests with AWS Signature Version 4 headers, using little CPU time because benchmarks share the machine
with the cluster.

Paths and queries must already be encoded as they will be sent, with the query parameters sorted.
"""

import hashlib
import hmac
import time
from collections.abc import Callable
from functools import lru_cache

_REGION = "us-east-1"
_UNSIGNED_PAYLOAD = "UNSIGNED-PAYLOAD"


class Signer:
    """Signs S3 requests with one access key, for one host."""

    def __init__(self, access_key: str, secret_key: str, host: str, *, now: Callable[[], float] = time.time) -> None:
        self._access_key = access_key
        self._secret_key = secret_key
        self._host = host
        self._now = now

    def signature_headers(self, method: str, target: str, body: bytes | None = b"", more: str = "") -> str:
        """Return the header lines that sign a request, each ending in CRLF. The Host header is not included.

        The signature covers the SHA-256 of `body`, as with most clients over HTTP. If `body` is None, the payload is
        unsigned. `more` has the request's other header lines; those whose names begin with `x-amz-` or `x-trilith-` are
        signed too.
        """
        timestamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(self._now()))
        payload = _UNSIGNED_PAYLOAD if body is None else hashlib.sha256(body).hexdigest()
        path, _, query = target.partition("?")
        fields = [("host", self._host), ("x-amz-content-sha256", payload), ("x-amz-date", timestamp)]
        if more:
            pairs = (line.split(": ", 1) for line in more.splitlines())
            fields = sorted(
                fields + [(name, value) for name, value in pairs if name.startswith(("x-amz-", "x-trilith-"))]
            )
        lines, signed = "".join(f"{name}:{value}\n" for name, value in fields), ";".join(name for name, _ in fields)
        canonical = f"{method}\n{path}\n{query}\n{lines}\n{signed}\n{payload}"
        scope = f"{timestamp[:8]}/{_REGION}/s3/aws4_request"
        text = f"AWS4-HMAC-SHA256\n{timestamp}\n{scope}\n{hashlib.sha256(canonical.encode()).hexdigest()}"
        signature = hmac.digest(_derive_signing_key(self._secret_key, timestamp[:8]), text.encode(), "sha256").hex()
        return (
            f"Authorization: AWS4-HMAC-SHA256 Credential={self._access_key}/{scope}, SignedHeaders={signed}, "
            f"Signature={signature}\r\nx-amz-content-sha256: {payload}\r\nx-amz-date: {timestamp}\r\n"
        )


@lru_cache(maxsize=16)
def _derive_signing_key(secret_key: str, date: str) -> bytes:
    key = f"AWS4{secret_key}".encode()
    for part in (date, _REGION, "s3", "aws4_request"):
        key = hmac.digest(key, part.encode(), "sha256")
    return key
