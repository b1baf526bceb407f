"""Signs requests to the S3 and IAM dialects of this process with the key of a session (Signature Version 4)."""

import base64
import hashlib
from collections.abc import AsyncIterator, Mapping
from dataclasses import replace

from api.http.messages import Request
from api.s3.auth.canonical_request import canonical_requests
from api.s3.auth.payload import HEADER
from api.s3.auth.signing_key import ALGORITHM, Scope, format_timestamp, signature, signing_key, string_to_sign
from cluster.identity import Credentials

_REGION = "us-east-1"  # any is accepted


def signed(
    request: Request, key: Credentials, service: str, body: bytes, now: float, headers: Mapping[str, str] | None = None
) -> Request:
    """The request with another body and a signature for a service. Of its headers, only the browser's name remains."""
    timestamp = format_timestamp(now)
    scope = Scope(timestamp[:8], _REGION, service)
    digest = hashlib.sha256(body).hexdigest()
    md5 = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
    to_sign = {"content-md5": md5, "host": "localhost", HEADER: digest, "x-amz-date": timestamp, **(headers or {})}
    names = sorted(to_sign)
    unsigned = replace(request, headers=to_sign, body=_Whole(body), length=len(body))
    text = string_to_sign(timestamp, scope, canonical_requests(unsigned, names, digest)[0])
    made = signature(signing_key(key.secret_key, scope), text)
    credential = f"Credential={key.access_key}/{scope}, SignedHeaders={';'.join(names)}, Signature={made}"
    agent = {name: value for name, value in request.headers.items() if name == "user-agent"}
    return replace(unsigned, headers={**agent, **to_sign, "authorization": f"{ALGORITHM} {credential}"})


class _Whole:
    """A body that is known already."""

    def __init__(self, body: bytes) -> None:
        self._body = body

    async def __aiter__(self) -> AsyncIterator[bytes]:
        if self._body:
            yield self._body
