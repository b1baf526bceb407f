"""Signs requests to the S3 and IAM dialects of this process with the key of a session (Signature Version 4)."""

import base64
import hashlib
from collections.abc import AsyncIterator
from dataclasses import replace

from api.http.messages import Request
from api.s3.auth.canonical_request import as_sent, canonical_paths
from api.s3.auth.payload import HEADER
from api.s3.auth.signer import sign_headers
from cluster.identity import Credentials


def signed(request: Request, key: Credentials, service: str, body: bytes, now: float) -> Request:
    """The request with another body and a signature for a service. Of its headers, only User-Agent remains."""
    md5 = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
    headers = {"content-md5": md5, "host": "localhost", HEADER: hashlib.sha256(body).hexdigest()}
    target = f"{canonical_paths(request.path)[0]}?{as_sent(request.query)}"
    headers |= sign_headers(key, request.method, target, headers, now, service)
    agent = {name: value for name, value in request.headers.items() if name == "user-agent"}
    return replace(request, headers=agent | headers, body=_Whole(body), length=len(body))


class _Whole:
    """A body that is known already."""

    def __init__(self, body: bytes) -> None:
        self._body = body

    async def __aiter__(self) -> AsyncIterator[bytes]:
        if self._body:
            yield self._body
