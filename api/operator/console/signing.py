"""Signs requests to the S3 and IAM APIs of this process with the credentials of a console session (Signature Version
4)."""

import base64
import hashlib
from copy import replace
from dataclasses import dataclass, field

from api.core.access.bearer import SESSION_HEADER
from api.protocols.s3.auth.canonical_request import canonical_paths, path_or_query_as_sent
from api.protocols.s3.auth.payload import HEADER
from api.protocols.s3.auth.signer import sign_headers
from api.runtime.http.messages import InMemoryBody, Request


@dataclass(frozen=True, slots=True)
class SessionKey:
    """The credentials that a console session uses. `token` is set only for temporary credentials."""

    access_key: str
    secret_key: str = field(repr=False)
    token: str = field(default="", repr=False)

    @property
    def headers(self) -> dict[str, str]:
        """The headers that a request needs in addition to Authorization: the session token, if there is one."""
        return {SESSION_HEADER: self.token} if self.token else {}


def sign_with_session_key(request: Request, key: SessionKey, service: str, body: bytes, now: float) -> Request:
    """Return a copy of the request with `body`, signed for `service`. User-Agent and If-Match are the only original
    headers that are kept."""
    md5 = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
    headers = {"content-md5": md5, "host": "localhost", HEADER: hashlib.sha256(body).hexdigest(), **key.headers}
    target = f"{canonical_paths(request.path)[0]}?{path_or_query_as_sent(request.query)}"
    headers |= sign_headers(key, request.method, target, headers, now, service)
    kept = {name: value for name, value in request.headers.items() if name in ("user-agent", "if-match")}
    return replace(request, headers=kept | headers, body=InMemoryBody(body), length=len(body))
