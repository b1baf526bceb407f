"""Presigned links: one S3 request that works without a key until it expires (Signature Version 4 in the query). Pure.

Source: S3 API Reference, 'Authenticating Requests: Using Query Parameters'.
"""

import hashlib
import hmac
import time
from collections.abc import Mapping
from urllib.parse import quote, urlsplit

from api.client.endpoint import Access
from api.client.names import Name
from cluster.errors import Refused

EXPIRES_S_MAX = 604_800
"""Seven days, the lifetime of a signing key (S3)."""

_REGION = "us-east-1"  # the server accepts any
_DEFAULT_PORTS = {"http": 80, "https": 443}


def presign(
    access: Access,
    method: str,
    name: Name,
    expires_s: int,
    now: float,
    *,
    setting: str = "",
    more: Mapping[str, str] | None = None,
) -> str:
    """A link to an object, or to a setting of an object or a bucket such as `cors`, at the endpoint of `access`, signed
    with its key. `now`: Unix seconds. `more`: parameters in lower case, such as response-content-type. Raises Refused
    (InvalidKey, BadEndpoint)."""
    url = urlsplit(access.endpoint)
    host = url.netloc.lower()
    if not host.isascii():
        raise Refused("BadEndpoint", f"endpoint {access.endpoint!r} must have the ASCII form of its host, xn--...")
    if url.port == _DEFAULT_PORTS[url.scheme]:
        host = host.rpartition(":")[0]  # clients leave it out of the Host header, which is signed
    timestamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(now))
    scope = f"{timestamp[:8]}/{_REGION}/s3/aws4_request"
    parameters = {
        "X-Amz-Algorithm": "AWS4-HMAC-SHA256",
        "X-Amz-Credential": f"{access.access_key}/{scope}",
        "X-Amz-Date": timestamp,
        "X-Amz-Expires": str(expires_s),
        "X-Amz-SignedHeaders": "host",
    }
    settings = {setting: ""} if setting else {}
    parameters |= dict(sorted({**settings, **(more or {})}.items()))
    if name.version is not None:
        parameters["versionId"] = name.version  # in byte order after the others
    query = "&".join(f"{parameter}={quote(value, safe='')}" for parameter, value in parameters.items())
    path = f"/{quote(name.bucket, safe='')}/{quote(name.key, safe='/')}"
    request = f"{method}\n{path}\n{query}\nhost:{host}\n\nhost\nUNSIGNED-PAYLOAD"
    text = f"AWS4-HMAC-SHA256\n{timestamp}\n{scope}\n{hashlib.sha256(request.encode()).hexdigest()}"
    key = f"AWS4{access.secret_key}".encode()
    for part in scope.split("/"):
        key = hmac.digest(key, part.encode(), "sha256")
    signature = hmac.digest(key, text.encode(), "sha256").hex()
    return f"{url.scheme}://{host}{_sent_path(name)}?{query}&X-Amz-Signature={signature}"


def _sent_path(name: Name) -> str:
    """The path as browsers keep it: they remove segments `.` and `..`, unless the slashes around them are encoded."""
    segments = name.key.split("/")
    if name.key in (".", ".."):
        raise Refused("InvalidKey", f"browsers cannot open a link to the key {name.key!r}; copy it to another key")
    dotted = not {".", ".."}.isdisjoint(segments)
    return f"/{quote(name.bucket, safe='')}/{quote(name.key, safe='' if dotted else '/')}"
