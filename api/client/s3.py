"""A blocking S3 client, which adds Signature Version 4 and S3's XML errors to `api.client.http.Client`.

The signature covers all `x-amz-` headers and Content-Type, as Ceph demands. It covers the body through the body's
Content-MD5 or SHA-256.
"""

import contextlib
import hashlib
import io
import re
import time
from collections.abc import Mapping
from email.message import Message
from typing import Any, override
from urllib.parse import quote, unquote, urlencode

from api.client.endpoint import Access
from api.client.http import Client, Response
from api.protocols.s3.auth.signer import DEFAULT_REGION, sign_headers
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.errors import LOCKED
from cluster.errors import Corrupt, OutcomeUnknown, Refused, TrilithError, Unavailable

_ERROR_BYTES_MAX = 64 * 1024
_REGION = re.compile(r"[\w.-]{1,64}", re.ASCII)
_TRANSIENT = frozenset({"RequestTimeout", "SlowDown", "SlowDownRead", "SlowDownWrite", "TooManyRequests"})
"""Codes of errors with a status of 4xx or 503 that are worth another attempt."""
_SIGNED = ("x-trilith-batch", "x-trilith-original", "x-trilith-quiet", "host", "x-amz-", "content-md5", "content-type")
_QUOTED = "quoted:"
"""Prefix for the name of a header whose value is percent-encoded, because `Client` accepts only ASCII. `sign` removes
the prefix and decodes the value."""


class S3Client(Client):
    """Calls one S3 endpoint in path style. Not thread-safe, except `interrupt`."""

    server = ""
    """The Server header of the last successful response."""

    def __init__(self, access: Access, *, region: str = DEFAULT_REGION, service: str = "s3") -> None:
        super().__init__(access)
        self._region = region
        self._service = service

    @property
    def access_key(self) -> str:
        """The key that signs the requests."""
        return self._access.access_key

    def rest(self) -> Client:
        """A client of the REST API with the same keys."""
        return Client(self._access)

    def call(self, method: str, path: str, **options: Any) -> Response:
        """As `Client.call`."""
        response = super().call(method, path, **options)
        self.server = response.headers.get("Server", "")
        return response

    @override
    def _authenticate(
        self, method: str, target: str, headers: dict[str, str], *, has_body: bool
    ) -> tuple[dict[str, str], None]:
        return self.sign(method, target, headers), None

    def sign(self, method: str, target: str, headers: dict[str, str]) -> dict[str, str]:
        """The headers of a request, signed. The idempotency key has the name that AWS's SDKs use."""
        sent = {name.lower(): value for name, value in headers.items()}
        for name in [name for name in sent if name.startswith(_QUOTED)]:
            sent[name.removeprefix(_QUOTED)] = unquote(sent.pop(name))
        if (key := sent.pop("idempotency-key", None)) is not None:
            sent["amz-sdk-invocation-id"] = key
        sent.setdefault("x-amz-content-sha256", "UNSIGNED-PAYLOAD")
        if self._access.session_token:
            sent["x-amz-security-token"] = self._access.session_token
        covered = {name: value for name, value in sent.items() if name.startswith(_SIGNED)}
        covered.setdefault("host", self.host)
        sent |= sign_headers(self._access, method, target, covered, time.time(), self._service, self._region)
        return {name: value.encode().decode("latin-1") for name, value in sent.items()}  # http.client writes Latin-1

    def error_of(self, method: str, target: str, response: Response) -> TrilithError:
        """The error that an error response means. Its detail has the `method`, and the `reason`, `lock`, `region` and
        `endpoint` that the response names."""
        raw = response.beginning(_ERROR_BYTES_MAX)
        try:
            node = xml.parse(raw, root_of(raw))
            node = node.find("Error") or node  # IAM wraps the error in another element
        except Refused:
            node = xml.Node("Error")
        code = node.value("Code") or f"Http{response.status}"
        path = target.partition("?")[0]
        reason = node.value("Message") or f"status {response.status}"
        message = f"{method} {path}: {reason}"
        detail = {"status": str(response.status), "method": method, "reason": reason}
        if code == "AccessDenied" and reason.startswith(LOCKED):  # S3 has no code for a lock
            detail["lock"] = reason.removeprefix(LOCKED)
        if _REGION.fullmatch(region := response.headers.get("x-amz-bucket-region") or node.value("Region") or ""):
            detail["region"] = region
        location = response.headers.get("Location", "").partition("//")[2].partition("/")[0]
        if endpoint := node.value("Endpoint") or location:
            detail["endpoint"] = endpoint
            message += f" (it names the endpoint {endpoint})"
        return _kind(method, response.status, code)(code, message, detail=detail, retry_after_s=response.retry_after_s)

    def headers(self, method: str, path: str, **options: Any) -> Message:
        """As `call`, for a response whose body is not needed."""
        response = self.call(method, path, **options)
        response.body()
        return response.headers

    def document(self, path: str, query: dict[str, str]) -> xml.Node:
        """The XML document that a GET returns. Raises Corrupt (BadAnswer) if it is none."""
        raw = self.call("GET", path, query=query).body()
        try:
            return xml.parse(raw, root_of(raw))
        except Refused as error:
            raise Corrupt("BadAnswer", f"the response to GET {path} cannot be read: {error.message}") from error

    def send(
        self, method: str, path: str, body: bytes, query: dict[str, str], headers: Mapping[str, str] | None = None
    ) -> Response:
        """Send a small body, covered by the signature."""
        sent = {"x-amz-content-sha256": hashlib.sha256(body).hexdigest(), **(headers or {})}
        return self.call(method, path, query=query, headers=sent, body=lambda: io.BytesIO(body), size=len(body))


def reason_of(error: TrilithError) -> str:
    """The message of an error, without the request that it names."""
    return (error.detail or {}).get("reason", error.message)


def path_of(bucket: str, key: str = "") -> str:
    """The path of a bucket or an object, encoded as it is signed."""
    return f"/{quote(bucket, safe='')}" + (f"/{quote(key, safe='/')}" if key else "")


def forwarded_header(name: str, value: str) -> tuple[str, str]:
    """Convert a response header so that `S3Client` can send it in a request. A value in UTF-8 keeps its bytes, and any
    other value is read as Latin-1."""
    with contextlib.suppress(UnicodeDecodeError):
        value = value.encode("latin-1").decode()
    return _QUOTED + name, quote(value)


def root_of(document: bytes) -> str:
    """Guess the name of the root element by a simple search. `xml.parse` then checks the name."""
    start = 0
    while (start := document.find(b"<", start)) >= 0:
        name = document[start + 1 : start + 100].split(b">")[0].split()
        if name and name[0][:1] not in (b"?", b"!"):
            return name[0].rstrip(b"/").rpartition(b":")[2].decode("ascii", "replace")
        start += 1
    return ""


def _kind(method: str, status: int, code: str) -> type[TrilithError]:
    if status in (408, 429) or code in _TRANSIENT:
        return Unavailable
    if status < 500 or status == 501:
        return Refused
    if status in (503, 507) and code != "OutcomeUnknown":
        return Unavailable
    return Unavailable if method in ("GET", "HEAD") else OutcomeUnknown


def call_iam(client: S3Client, action: str, **parameters: str) -> xml.Node:
    """Call an action of the IAM API, and return the whole response."""
    body = urlencode({"Action": action, "Version": "2010-05-08", **parameters}).encode()
    answer = client.send("POST", "/", body, {}, {"content-type": "application/x-www-form-urlencoded"}).body()
    return xml.parse(answer, root_of(answer))
