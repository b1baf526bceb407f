"""A blocking S3 client, which adds Signature Version 4 and S3's XML errors to `trilith._client.http.Client`.

The signature covers all `x-amz-` headers and Content-Type, as Ceph requires. It covers the body through the body's
Content-MD5 or SHA-256.
"""

import hashlib
import io
import math
import re
import time
from collections.abc import Mapping
from email.message import Message
from typing import Any, override
from urllib.parse import quote, unquote, urlencode

from api.protocols.s3.auth.signer import sign_headers
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.errors import OBJECT_LOCKED_MESSAGE
from cluster.errors import Corrupt, OutcomeUnknown, Refused, TrilithError, Unavailable
from cluster.outside_proxy import additional_ca_files
from trilith._client.http import HttpClient, Response, decode_header_value
from trilith._client.settings import ConnectionSettings
from trilith._protocol.presigning import DEFAULT_REGION

_ERROR_BYTES_MAX = 64 * 1024
_REGION = re.compile(r"[\w.-]{1,64}", re.ASCII)
_TRANSIENT = frozenset({"RequestTimeout", "SlowDown", "SlowDownRead", "SlowDownWrite", "TooManyRequests"})
"""The S3 error codes that are worth retrying, although their status may be 4xx."""
_SIGNED = ("x-trilith-batch", "x-trilith-original", "x-trilith-quiet", "host", "x-amz-", "content-md5", "content-type")
_QUOTED = "quoted:"
"""A prefix for header names that marks the value as percent-encoded, because `HttpClient` accepts only ASCII.

`sign` removes the prefix and decodes the value.
"""


class S3Client(HttpClient):
    """A client for one S3 endpoint, using path-style URLs. Only `interrupt` is thread-safe."""

    server = ""
    """The Server header of the last successful response."""

    retry_window_s = math.inf  # other stores remember no results, so callers repeat only what is safe to repeat

    def __init__(self, access: ConnectionSettings, *, region: str = DEFAULT_REGION, service: str = "s3") -> None:
        super().__init__(access)
        self._region = region
        self._service = service

    @property
    def access_key(self) -> str:
        """The key that signs the requests."""
        return self._access.access_key

    @override
    def _additional_ca_files(self) -> list[str]:
        return additional_ca_files()

    def rest_client(self) -> HttpClient:
        """Return a client for Trilith's REST API at the same endpoint, with the same keys."""
        return HttpClient(self._access)

    def call(self, method: str, path: str, **options: Any) -> Response:
        """Send a request as `HttpClient.call` does, and record the response's Server header.

        An object arrives as it is stored. Cloudflare and Google decompress an object that has `Content-Encoding: gzip`
        unless the request accepts gzip, and proxies compress other objects if it does. So gzip is accepted only in a
        second request, after a response that was transformed.
        """
        response = super().call(method, path, **options)
        if method in ("GET", "HEAD") and _is_transformed_object(response.headers):
            self.close()
            accepting: dict[str, Any] = {"headers": (options.get("headers") or {}) | {"accept-encoding": "gzip"}}
            response = super().call(method, path, **options | accepting)
            if "Content-Encoding" in response.headers and _is_transformed_object(response.headers):
                self.close()
                response = super().call(method, path, **options)
        self.server = response.headers.get("Server", "")
        return response

    @override
    def _authenticate(
        self, method: str, target: str, headers: dict[str, str], *, has_body: bool
    ) -> tuple[dict[str, str], None]:
        return self.sign(method, target, headers), None

    def sign(self, method: str, target: str, headers: dict[str, str]) -> dict[str, str]:
        """Return a request's headers with a SigV4 signature. The idempotency key is sent in the header that the AWS
        SDKs use for it."""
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

    def error_from_response(self, method: str, target: str, response: Response) -> TrilithError:
        """Convert an S3 error response to an exception.

        The error's detail has the `method`, and any `reason`, `lock`, `region` and `endpoint` from the response.
        """
        raw = response.read_start_of_body(_ERROR_BYTES_MAX)
        try:
            node = xml.parse(raw, guess_root_element(raw))
            node = node.find("Error") or node  # IAM wraps the error in another element
        except Refused:
            node = xml.Node("Error")
        code = node.value("Code") or f"Http{response.status}"
        path, _, query = target.partition("?")
        if code == "AccessDenied" and re.fullmatch(r"[\w-]+=?", query):  # a subresource has its own permission
            path += f"?{query.removesuffix('=')}"
        reason = node.value("Message") or f"status {response.status}"
        message = f"{method} {path}: {reason}"
        detail = {"status": str(response.status), "method": method, "reason": reason}
        # S3 has no separate error code for an object lock.
        if code == "AccessDenied" and reason.startswith(OBJECT_LOCKED_MESSAGE):
            detail["lock"] = reason.removeprefix(OBJECT_LOCKED_MESSAGE)
        if _REGION.fullmatch(region := response.headers.get("x-amz-bucket-region") or node.value("Region") or ""):
            detail["region"] = region
        location = response.headers.get("Location", "").partition("//")[2].partition("/")[0]
        if endpoint := node.value("Endpoint") or location:
            detail["endpoint"] = endpoint
            message += f" (the response refers to the endpoint {endpoint})"
        return _error_class(method, response.status, code)(
            code, message, detail=detail, retry_after_s=response.retry_after_s
        )

    def call_for_headers(self, method: str, path: str, **options: Any) -> Message:
        """Send a request, discard the response's body, and return its headers."""
        response = self.call(method, path, **options)
        response.body()
        return response.headers

    def get_xml(self, path: str, query: dict[str, str]) -> xml.Node:
        """Send a GET and parse its XML response. Raises Corrupt (BadAnswer) if the response is not valid XML."""
        raw = self.call("GET", path, query=query).body()
        try:
            return xml.parse(raw, guess_root_element(raw))
        except Refused as error:
            raise Corrupt("BadAnswer", f"the response to GET {path} cannot be read: {error.message}") from error

    def send_bytes(
        self, method: str, path: str, body: bytes, query: dict[str, str], headers: Mapping[str, str] | None = None
    ) -> Response:
        """Send a request with a small in-memory body, whose SHA-256 is included in the signature."""
        sent = {"x-amz-content-sha256": hashlib.sha256(body).hexdigest(), **(headers or {})}
        return self.call(method, path, query=query, headers=sent, body=lambda: io.BytesIO(body), size=len(body))


def _is_transformed_object(headers: Message) -> bool:
    """Return whether the headers of a response suggest that its content is not the stored one."""
    if (etag := headers.get("ETag")) is None:
        return False
    is_decompressed = headers.get("x-goog-stored-content-encoding") == "gzip" and "Content-Encoding" not in headers
    return is_decompressed or etag.startswith("W/") or "Content-Length" not in headers


def server_reason_of(error: TrilithError) -> str:
    """Return the server's reason for an error, without the method and path that the error's message begins with."""
    return (error.detail or {}).get("reason", error.message)


def s3_path(bucket: str, key: str = "") -> str:
    """Return the S3 path of a bucket or an object, percent-encoded as the signature requires."""
    return f"/{quote(bucket, safe='')}" + (f"/{quote(key, safe='/')}" if key else "")


def encode_header_for_forwarding(name: str, value: str) -> tuple[str, str]:
    """Convert a response header so that `S3Client` can send it in a request."""
    return _QUOTED + name, quote(decode_header_value(value))


def guess_root_element(document: bytes) -> str:
    """Guess the name of an XML document's root element by a simple search. `xml.parse` then verifies the name."""
    start = 0
    while (start := document.find(b"<", start)) >= 0:
        name = document[start + 1 : start + 100].split(b">")[0].split()
        if name and name[0][:1] not in (b"?", b"!"):
            return name[0].rstrip(b"/").rpartition(b":")[2].decode("ascii", "replace")
        start += 1
    return ""


def _error_class(method: str, status: int, code: str) -> type[TrilithError]:
    if status in (408, 429) or code in _TRANSIENT:
        return Unavailable
    if status < 500 or status == 501:
        return Refused
    if status in (503, 507) and code != "OutcomeUnknown":
        return Unavailable
    return Unavailable if method in ("GET", "HEAD") else OutcomeUnknown


def call_iam(client: S3Client, action: str, **parameters: str) -> xml.Node:
    """Call an action of the IAM API, and return the parsed XML response."""
    body = urlencode({"Action": action, "Version": "2010-05-08", **parameters}).encode()
    answer = client.send_bytes("POST", "/", body, {}, {"content-type": "application/x-www-form-urlencoded"}).body()
    return xml.parse(answer, guess_root_element(answer))
