"""Signs S3 requests (AWS Signature Version 4, headers) with low CPU use, because benchmarks share the machine with the
cluster. Paths and queries must be encoded as they are sent, with parameters in order."""

import hashlib
import hmac
import time
from collections.abc import Callable
from functools import lru_cache

_REGION = "us-east-1"
_UNSIGNED_PAYLOAD = "UNSIGNED-PAYLOAD"


class Signer:
    """Signs requests for one key and one host."""

    def __init__(self, access_key: str, secret_key: str, host: str, *, now: Callable[[], float] = time.time) -> None:
        self._access_key = access_key
        self._secret_key = secret_key
        self._host = host
        self._now = now

    def headers(self, method: str, target: str, body: bytes | None = b"", more: str = "") -> str:
        """The header lines that sign a request, each with its line end, without Host.

        The signature covers the body's SHA-256, as with most clients over HTTP, or no body if it is None. It also
        covers `more`, the other header lines of the request, if their names begin with `x-amz-` or `x-trilith-`.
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
        signature = hmac.digest(_day_key(self._secret_key, timestamp[:8]), text.encode(), "sha256").hex()
        return (
            f"Authorization: AWS4-HMAC-SHA256 Credential={self._access_key}/{scope}, SignedHeaders={signed}, "
            f"Signature={signature}\r\nx-amz-content-sha256: {payload}\r\nx-amz-date: {timestamp}\r\n"
        )


@lru_cache(maxsize=16)
def _day_key(secret_key: str, date: str) -> bytes:
    key = f"AWS4{secret_key}".encode()
    for part in (date, _REGION, "s3", "aws4_request"):
        key = hmac.digest(key, part.encode(), "sha256")
    return key
