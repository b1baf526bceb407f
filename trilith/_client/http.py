"""A small blocking HTTP client for the commands, with one connection and streamed bodies.

Each error response becomes Refused, Unavailable, OutcomeUnknown or Corrupt. Unavailable and OutcomeUnknown are retried
if the call is repeatable. All attempts of a write carry the same Idempotency-Key. The cluster keeps that key in its
metadata, so a retry may go to another host (`trilith._client.failover`).

Once an attempt of a write may have taken effect, a later Unavailable is raised as OutcomeUnknown. The same applies to a
later refusal with status 404, 409 or 412, because the earlier attempt may have caused it.
"""

import contextlib
import http.client
import io
import itertools
import math
import re
import secrets
import select
import socket
import ssl
import time
from collections.abc import Buffer, Callable, Iterator
from functools import partial
from types import NoneType
from typing import Any, Protocol, Self, cast
from urllib.parse import quote, urlencode, urlsplit
lazy from html import unescape

import msgspec
lazy from cryptography.x509 import load_der_x509_certificate

from trilith._addresses import is_loopback
from trilith._backoff import Backoff
from trilith._client.failover import Server, connect_to_first_available_server, record_failure, set_send_timeout
from trilith._client.settings import ConnectionSettings
from trilith._client.signing import Signer
from trilith._errors import (
    AccessDenied,
    Corrupt,
    NotFound,
    OutcomeUnknown,
    PreconditionFailed,
    Refused,
    TrilithError,
    Unavailable,
    suppress_refused,
)
from trilith._protocol.retry_after import retry_after_s
from trilith._protocol.schema import ErrorBody
from trilith._protocol.signatures import ENCRYPTED, SCHEME, TAG_BYTES, RequestKey
from trilith._proxy import Proxy
from trilith._tls import verifying_tls_context

PIECE_BYTES = 1024 * 1024
ATTEMPTS = 4
_TIMEOUT_S = 90.0  # idle timeout of a connection; the server's own timeouts are shorter
_BACKOFF = Backoff(0.25, 10.0)
_ADAPTATIONS_MAX = 3  # how often a refused request is re-signed; hosts behind one URL may have different clocks
_ERROR_BYTES_MAX = 64 * 1024
_DEFAULT_PORTS = {"http": 80, "https": 443}
_HEADERS_MAX = 2000  # the default of 100 is too low for object metadata
_TEXT_HEADERS = ("x-amz-meta-", "content-disposition")  # their values may be any text, and are sent as UTF-8
_REFUSALS = {401: AccessDenied, 403: AccessDenied, 404: NotFound, 412: PreconditionFailed}

_RETRY_WINDOW_S = 50.0
"""How long a write with an unknown outcome is retried. The cluster remembers its result for a minute, and would apply a
later retry again. Uploads above `_SMALL_WRITE_BYTES` are exempt, because sending them can take longer than that."""

_SMALL_WRITE_BYTES = 4 * 1024 * 1024


class UploadSource(Protocol):
    """The source of an upload: a binary file."""

    def read(self, size: int, /) -> bytes | memoryview:
        """Return up to `size` bytes, or no bytes at the end of the file."""
        ...


class _BufferSource:
    """An upload source that hands out the content of a buffer without copying it."""

    def __init__(self, content: Buffer) -> None:
        self._left = memoryview(content)

    def read(self, size: int, /) -> memoryview:
        piece, self._left = self._left[:size], self._left[size:]
        return piece


class Response:
    """Status, headers and the open body of a response."""

    body_bytes_max = math.inf
    _body: bytes | None = None

    def __init__(self, response: http.client.HTTPResponse, key: RequestKey | None, *, is_write: bool) -> None:
        self._is_write = is_write
        self._key = key if ENCRYPTED in response.headers else None
        self.status = response.status
        self.headers = response.headers
        self._response = response

    @property
    def retry_after_s(self) -> float | None:
        """The delay in seconds that the Retry-After header requests, or None."""
        return retry_after_s(self.headers.get("Retry-After", ""))

    def iter_pieces(self, piece_bytes: int = PIECE_BYTES) -> Iterator[bytes]:
        """Yield the body in pieces. If it is cut off, raises Unavailable (BrokenBody), or OutcomeUnknown (a write)."""
        while True:
            try:
                piece = self._response.read(piece_bytes)
            except (http.client.HTTPException, OSError) as error:
                raise self._interruption(f": {error}") from error
            if not piece:
                break
            yield piece
        left = self._response.length  # bytes of Content-Length that were not received
        if left:
            raise self._interruption(f" {left} bytes before its end")

    def _interruption(self, detail: str) -> TrilithError:
        if self._is_write:
            return OutcomeUnknown("ConnectionLost", f"the response was interrupted{detail}")
        return Unavailable("BrokenBody", f"the download was interrupted{detail}")

    def body(self) -> bytes:
        """Read and return the entire body, decrypting it if needed.

        Raises Unavailable (BadAnswer) if it exceeds `body_bytes_max`, and Corrupt (BadAnswer) if decryption fails.
        """
        if self._body is None:
            self._body = self._read_body()
        return self._body

    def _read_body(self) -> bytes:
        pieces, size = [], 0
        for piece in self.iter_pieces():
            pieces.append(piece)
            if (size := size + len(piece)) > self.body_bytes_max:
                raise Unavailable("BadAnswer", f"the response has more than {self.body_bytes_max} bytes")
        try:
            return b"".join(pieces) if self._key is None else self._key.decrypt(b"".join(pieces))
        except ValueError:
            raise Corrupt("BadAnswer", "the response was changed on its way from the server") from None

    def read_available_bytes(self) -> bytes:
        """Return the next bytes of a streamed body as soon as any arrive. Empty if the stream has ended or broken."""
        try:
            return self._response.read1(PIECE_BYTES)
        except http.client.HTTPException, OSError:
            return b""

    def read_start_of_body(self, bytes_max: int) -> bytes:
        """Return up to `bytes_max` bytes from the start of the body, or no bytes if reading fails."""
        try:
            return self._response.read(bytes_max)
        except http.client.HTTPException, OSError:
            return b""


class HttpClient:
    """An HTTP client for one cluster. `endpoint` is the URL of the last connection. Only `interrupt` is thread-safe."""

    retry_after_s_max = _BACKOFF.longest_s
    retry_window_s = _RETRY_WINDOW_S

    def __init__(
        self,
        access: ConnectionSettings,
        *,
        timeout_s: float = _TIMEOUT_S,
        attempts: int = ATTEMPTS,
        pause: Callable[[float], None] = time.sleep,
    ) -> None:
        self.endpoint = access.endpoint
        self._access = access
        self._signer = Signer(access)
        self.encryption = dict(access.encryption)
        self.storage_class = {"x-amz-storage-class": access.storage_class} if access.storage_class else {}
        self._timeout_s = access.timeout_s or timeout_s
        self._attempts = access.attempts or attempts
        self._pause = pause
        self._connection: http.client.HTTPConnection | None = None
        self._server: Server | None = None
        self._received: http.client.HTTPResponse | None = None
        self._confirmed = access.confirmed_endpoints
        self._proxy: Proxy | None = None
        self._is_interrupted = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection; the next call opens another."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def is_reusable(self) -> bool:
        """Return whether the connection is open, and the last response was read to its end."""
        return self._connection is not None and self._received is not None and self._received.isclosed()

    def is_closed_by_server(self) -> bool:
        """Return whether the server has closed the idle connection. A write on it would have an unknown outcome."""
        return (
            self._connection is not None and self._connection.sock is not None and _is_readable(self._connection.sock)
        )

    def interrupt(self) -> None:
        """Shut the connection down from another thread, so that a pending call and all later calls fail at once."""
        self._is_interrupted = True
        connection = self._connection
        sock = None if connection is None else connection.sock
        if sock is not None:
            with contextlib.suppress(OSError):  # the socket may have been closed meanwhile
                # Shut down the plain socket even under TLS, because the TLS shutdown is not thread-safe.
                socket.socket.shutdown(sock, socket.SHUT_RDWR)

    def fetch[T](
        self,
        method: str,
        path: str,
        shape: type[T],
        content: Buffer | None = None,
        *,
        headers: dict[str, str] | None = None,
        is_json: bool = True,
        **options: Any,
    ) -> T:
        """Send `content` with a `buffered` call, and decode the response into `shape`. NoneType ignores the
        response."""
        if content is not None:
            options |= {"body": partial(_BufferSource, content), "size": memoryview(content).nbytes}
            headers = ({"Content-Type": "application/json"} if is_json else {}) | (headers or {})
        response = self.call(method, path, headers=headers, buffered=True, **options)
        return cast(T, None) if shape is NoneType else decode(response, shape)

    def send_json(
        self,
        method: str,
        path: str,
        value: object,
        query: dict[str, str] | None = None,
        headers: dict[str, str] | None = None,
        *,
        idempotent: bool = True,
    ) -> Response:
        """Send a request with a JSON body: `value` is encoded unless it is already bytes. See `call` for errors."""
        document = value if isinstance(value, bytes) else msgspec.json.encode(value)
        sent = {"Content-Type": "application/json", **(headers or {})}
        return self.call(
            method,
            path,
            query=query,
            headers=sent,
            body=lambda: io.BytesIO(document),
            size=len(document),
            idempotent=idempotent,
        )

    def call(
        self,
        method: str,
        path: str,
        *,
        query: dict[str, str] | None = None,
        headers: dict[str, str] | None = None,
        body: Callable[[], UploadSource] | None = None,
        size: int | None = None,
        repeatable: bool = True,
        idempotent: bool = True,
        presigned: bool = False,
        buffered: bool = False,
    ) -> Response:
        """Send a request, with retries if `repeatable`. Raises Refused, Unavailable, OutcomeUnknown or Corrupt.

        `body` reopens the source for each attempt. If `size` is None, the body is sent with chunked encoding.
        `presigned` means that `path` already contains a signature, which is valid for the first endpoint. Pass
        `idempotent=False` for a route that ignores the Idempotency-Key: its request is then retried only if it
        certainly had no effect. With `buffered`, each attempt also reads the body of the response.
        """
        sent = self._common_request_headers(method, headers or {}, presigned=presigned)
        target = path + ("?" + urlencode(query, quote_via=quote) if query else "")
        unknown: OutcomeUnknown | None = None
        retries_until = math.inf
        for attempt in itertools.count(1):
            started = time.monotonic()
            waits_indefinitely = body is not None and not (repeatable and attempt == 1 < self._attempts)
            try:
                return self._send_and_retry_authentication(
                    partial(
                        self._send_once,
                        method,
                        target,
                        sent,
                        body,
                        size,
                        waits_indefinitely=waits_indefinitely,
                        presigned=presigned,
                        buffered=buffered,
                    ),
                    may_resend=repeatable or body is None,
                )
            except (Unavailable, OutcomeUnknown) as error:
                self.close()
                if self._server is not None:
                    record_failure(self._server)
                if isinstance(error, OutcomeUnknown):
                    unknown, repeatable = error, repeatable and idempotent
                    if (size or 0) <= _SMALL_WRITE_BYTES:
                        retries_until = min(retries_until, started + self.retry_window_s)
                if attempt >= self.max_attempts_for(error) or not repeatable or http_status_of(error) == "507":
                    raise unknown or error from None
                self.pause(attempt, error.retry_after_s)
                if time.monotonic() > retries_until:
                    raise unknown or error from None
            except Refused as error:
                # Close only if there was no response; after a response, `_send_once` has already decided whether to
                # close the connection.
                if not http_status_of(error):
                    self.close()
                # An earlier attempt of this request may have succeeded, and its effect may even be why the server
                # refused this attempt.
                if unknown is not None:
                    raise OutcomeUnknown(
                        error.code,
                        f"{error.message}; but an earlier attempt may have happened ({unknown.message})",
                        detail=error.detail,
                    ) from error
                raise
            except BaseException:
                self.close()
                raise
        raise AssertionError("the last attempt must return or raise")

    def calibrate_signer(self) -> None:
        """Send a harmless request to adapt signing to the server's clock. Call this before a request that cannot be
        retried."""
        with suppress_refused("AccessDenied"):
            self.call("GET", "/buckets", query={"limit": "1"}).body()

    def _send_and_retry_authentication(self, send: Callable[[], Response], *, may_resend: bool) -> Response:
        """Send a request, and send it again with a new signature if the server refuses its time or its nonce."""
        for _ in range(_ADAPTATIONS_MAX * may_resend):
            with contextlib.suppress(_SignerAdapted):
                return send()
        try:
            return send()
        except _SignerAdapted as adapted:
            raise adapted.args[0] from None

    def _common_request_headers(self, method: str, given: dict[str, str], *, presigned: bool) -> dict[str, str]:
        """Return the headers that are the same in all attempts of a request."""
        sent = {**self.encryption, **self.storage_class, **given}
        _refuse_bad_headers(sent)
        if method not in ("GET", "HEAD"):
            sent.setdefault("amz-sdk-invocation-id" if presigned else "Idempotency-Key", secrets.token_hex(16))
        return sent | {"Host": _host_header(self._access.endpoint)} if presigned else sent

    def max_attempts_for(self, error: TrilithError) -> int:
        """Return the maximum number of attempts for a request that fails with this error.

        A remote machine that refuses connections gets one more retry, which outlasts the failover of a floating IP
        address.
        """
        may_move = isinstance(error.__cause__, ConnectionRefusedError) and not is_loopback(
            _host_and_port(self.endpoint)[0]
        )
        return self._attempts + (may_move and self._attempts > 1)

    def pause(self, attempt: int, retry_after_s: float | None = None) -> None:
        """Back off before the next attempt."""
        backoff_s = _BACKOFF.delay_after_failures(attempt + 1)
        self._pause(backoff_s if retry_after_s is None else min(self.retry_after_s_max, retry_after_s))

    def pause_after_broken_body(self, error: Unavailable, attempt: int) -> None:
        """Prepare the next attempt of a download that has broken off, or raise `error` if that was the last one."""
        self.close()
        if self._server is not None:
            record_failure(self._server)
        if attempt >= self._attempts:
            raise error
        self.pause(attempt)

    @property
    def host(self) -> str:
        """The value of the Host header."""
        return _host_header(self.endpoint)

    def _https_hint(self) -> str:
        """Return a hint to try https:// for a remote http:// endpoint. A TLS port drops plain requests without a
        response."""
        if urlsplit(self.endpoint).scheme != "http" or is_loopback(_host_and_port(self.endpoint)[0]):
            return ""
        return f"; if {self.host} serves TLS, its URL must begin with https://"

    def _cannot_connect_error(self, error: Exception) -> Unavailable:
        access = self._access
        if isinstance(error, ssl.SSLCertVerificationError) and access.ca_variable and not access.ca_file:
            way_out = f"; if the server has a private CA, set {access.ca_variable} to the CA's file"
        else:
            way_out = f"; {advise()}" if (advise := access.advice_if_unreachable) else ""
        through = f" through the proxy {self._proxy.host}:{self._proxy.port}" if self._proxy else ""
        message = f"{', '.join(access.endpoints)} cannot be reached{through}: {error}{way_out}"
        return Unavailable("CannotConnect", message)

    def _send_once(
        self,
        method: str,
        target: str,
        headers: dict[str, str],
        body: Callable[[], UploadSource] | None,
        size: int | None,
        *,
        waits_indefinitely: bool,
        presigned: bool,
        buffered: bool,
    ) -> Response:
        try:
            connection = self._ensure_connected()
            set_send_timeout(connection.sock, waits_indefinitely=waits_indefinitely)
            line, has_body = target, body is not None and size != 0
            sent, key = (headers, None) if presigned else self._authenticate(method, target, headers, has_body=has_body)
            # Through a proxy, only plain HTTP needs an absolute URL as the request target; HTTPS goes through a CONNECT
            # tunnel.
            if self._proxy is not None and urlsplit(self.endpoint).scheme == "http":
                line, sent = f"http://{self.host}{target}", sent | self._proxy.headers
            connection.putrequest(method, line, skip_host=True, skip_accept_encoding=True)
            for name, value in (
                {"Host": self.host} | sent | _framing_headers(method, 0 if body is None else size, key)
            ).items():
                connection.putheader(name, value)
            connection.endheaders()
        except (OSError, http.client.HTTPException) as error:
            raise self._cannot_connect_error(error) from error
        lost: BaseException | None = None
        is_body_complete = True
        if body is not None:
            try:
                is_body_complete = _send_body(connection, body(), size, key)
            except _ConnectionLost as error:
                is_body_complete, lost = False, error.__cause__
            except Refused:  # raised by the upload source, which may be another server
                self.close()
                raise
        # A server may refuse and close before it has read the body. Its response can still be read in that case.
        try:
            self._received = received = connection.getresponse()
        except (OSError, http.client.HTTPException) as error:
            message = f"the connection was lost before the response: {lost or error!r}{self._https_hint()}"
            # The request had no effect: reads change nothing, and an incomplete body is never stored.
            if method in ("GET", "HEAD") or not is_body_complete:
                raise Unavailable("ConnectionLost", message) from error
            raise OutcomeUnknown("ConnectionLost", message) from error
        response = Response(received, key, is_write=method not in ("GET", "HEAD"))
        if response.status >= 300:
            refusal = self.error_from_response(method, target, response)
            # The connection cannot be reused, because either side may have unread bytes.
            if body is not None or not received.isclosed():
                self.close()
            if sent.get("Authorization", "").startswith(SCHEME) and self._signer.adapt_to_refused_signature(
                response.headers
            ):
                raise _SignerAdapted(refusal)
            raise refusal
        if buffered:
            response.body()
        return response

    def _authenticate(
        self, method: str, target: str, headers: dict[str, str], *, has_body: bool
    ) -> tuple[dict[str, str], RequestKey | None]:
        """Return the signed headers for one attempt, and the encryption key if the body must be encrypted."""
        signed, key = self._signer.sign(method, target, headers, has_body=has_body)
        return {
            name: value.encode().decode("latin-1") for name, value in signed.items()
        }, key  # http.client writes Latin-1

    def tls_context(self) -> ssl.SSLContext:
        """Return the TLS context for a new HTTPS connection."""
        if self._access.certificate is not None:
            return unverified_tls_context()
        try:
            return verifying_tls_context(self._access.ca_file, self._additional_ca_files())
        except OSError as error:
            raise Refused(
                "BadAuthorities", f"the CA certificates in {self._access.ca_file!r} cannot be used: {error}"
            ) from error

    def _additional_ca_files(self) -> list[str]:
        return []

    def error_from_response(self, method: str, target: str, response: Response) -> TrilithError:
        """Convert an error response to an exception. A body in none of Trilith's formats comes from a proxy or other
        server."""
        raw = response.read_start_of_body(_ERROR_BYTES_MAX)
        body: ErrorBody | None
        try:
            body = msgspec.json.decode(raw, type=ErrorBody)
        # Errors that occur before a request is parsed are XML, as in S3.
        except msgspec.DecodeError, UnicodeDecodeError:
            code = response.headers.get("X-Error-Code")
            found = _XML_MESSAGE.search(raw)
            message = unescape(found[1].decode("utf-8", "replace")) if found else ""
            body = None if code is None else ErrorBody(code, message, response.headers.get("X-Request-Id", ""))
        status = response.status
        path = target.partition("?")[0]
        detail = {"status": str(status)}
        if body is None:
            s3_error = _XML_MESSAGE.search(raw)
            title = s3_error or _HTML_TITLE.search(raw)
            text = (title[1] if title else raw)[:200].decode("utf-8", "replace").strip()
            message = f"{method} {path} was answered with {status}{': ' + text if text else ''}"
            message += "; a proxy has responded, but it may not reach the server" * (status in (502, 504))
            message += "; this seems to be another S3 server, but the client needs Trilith" * bool(s3_error)
            return _error_class_for_status(method, status)(
                _STATUS_CODES.get(status, f"Http{status}"), message, detail=detail
            )
        if body.request_id:
            detail["request_id"] = body.request_id
        if body.operation is not msgspec.UNSET:
            detail["operation"] = str(body.operation)
        kind: type[TrilithError] = Refused if body.code in _NO_DENIALS else _REFUSALS.get(status, Refused)
        if status == 503 and body.code == "OutcomeUnknown":
            kind = OutcomeUnknown
        elif status in (503, 507):
            kind = Unavailable
        elif status >= 500 and status != 501:  # 501 is a refusal: LevelTooLow or NotImplemented
            kind = _error_class_for_status(method, status) if body.code == "InternalError" else Corrupt
        message = body.message or f"{method} {path} was answered with {status}"
        return kind(body.code, message, detail=detail, retry_after_s=response.retry_after_s)

    def _ensure_connected(self) -> http.client.HTTPConnection:
        if self._is_interrupted:
            raise ConnectionAbortedError("another thread has interrupted the client")
        if self._connection is not None and self._connection.sock is not None:
            return self._connection
        proxy = None if self._proxy is None else (self._proxy.host, self._proxy.port)
        named = [Server(url, *(proxy or _host_and_port(url))) for url in self._access.endpoints]
        self._connection = connection = http.client.HTTPConnection("", max_response_headers=_HEADERS_MAX)
        connection.auto_open = 0  # no automatic reconnect, because only `_connect` verifies the server
        self._server, connection.sock = connect_to_first_available_server(named, self._connect, self._timeout_s)
        self.endpoint = self._server.endpoint
        if self._connection is not connection or self._is_interrupted:
            connection.close()
            raise ConnectionAbortedError("another thread has closed the client")
        if not (self._access.confirmed or self.endpoint in self._confirmed):
            self._confirm_server_is_trilith(connection)
            return self._ensure_connected()  # the server may have closed the connection after its response
        return connection

    def _connect(self, server: Server, timeout_s: float) -> socket.socket:
        """Open a socket to one server, through the proxy and with TLS if needed.

        Raises OSError if that fails, Refused (WrongCertificate) for an unexpected key, and Refused (BadAuthorities) for
        a bad CA file.
        """
        host, port = _host_and_port(server.endpoint)
        context = self.tls_context() if urlsplit(server.endpoint).scheme == "https" else None
        plain = http.client.HTTPConnection(server.address, server.port, timeout=timeout_s)
        if context is not None and self._proxy is not None:
            plain.set_tunnel(host, port, self._proxy.headers)
        with contextlib.closing(plain):
            plain.connect()
            connected: socket.socket = plain.sock
            plain.sock = None
        if context is None:
            return connected
        secure = context.wrap_socket(connected, server_hostname=host)
        if (known := self._access.certificate) is not None and not _have_same_public_key(
            known, secure.getpeercert(True) or b""
        ):
            secure.close()
            raise Refused(
                "WrongCertificate",
                f"{server.endpoint} presented a different certificate than the one in the cluster's folder",
            )
        return secure

    def _confirm_server_is_trilith(self, connection: http.client.HTTPConnection) -> None:
        """Check with an unauthenticated request that the server is Trilith. Raises Refused (NotTrilith) otherwise."""
        connection.request("GET", "/", headers={"Host": self.host})
        response = connection.getresponse()
        response.read(_ERROR_BYTES_MAX)
        if "X-Error-Code" not in response.headers:
            raise Refused(
                "NotTrilith",
                f"{self.endpoint} is not Trilith, so the key was not sent to it; "
                "set AWS_ENDPOINT_URL to the endpoint of a cluster, or specify one with --endpoint or --dir",
            )
        self._confirmed.add(self.endpoint)


def unverified_tls_context() -> ssl.SSLContext:
    """Return a TLS context that accepts any certificate, for a caller that verifies the certificate itself."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def _have_same_public_key(known: bytes, shown: bytes) -> bool:
    """Return whether two DER certificates have the same public key, as they do after a renewal during a command."""
    if known == shown:
        return True
    try:
        return load_der_x509_certificate(known).public_key() == load_der_x509_certificate(shown).public_key()
    except ValueError:
        return False


def _host_and_port(endpoint: str) -> tuple[str, int]:
    url = urlsplit(endpoint)
    return url.hostname or "", url.port or _DEFAULT_PORTS[url.scheme]


def _host_header(endpoint: str) -> str:
    name, port = _host_and_port(endpoint)
    host = f"[{name}]" if ":" in name else name if name.isascii() else name.encode("idna").decode()
    return host if port == _DEFAULT_PORTS[urlsplit(endpoint).scheme] else f"{host}:{port}"


class _SignerAdapted(Exception):
    """Signals that the server refused a signature and the request signer has adapted to the server's clock, so a
    retry may work. The exception's argument is the server's error."""


class _ConnectionLost(Exception):
    """The connection failed while a body was being sent, as opposed to a failure to read the source."""


def _framing_headers(method: str, size: int | None, key: RequestKey | None) -> dict[str, str]:
    if size is None:
        return {"Transfer-Encoding": "chunked"}
    return {"Content-Length": str(size + TAG_BYTES * bool(key))} if size or method in ("PUT", "POST") else {}


def _send_body(
    connection: http.client.HTTPConnection, source: UploadSource, size: int | None, key: RequestKey | None
) -> bool:
    """Send a request body, and return False if the server responded before it was complete.

    Raises `_ConnectionLost` if the connection fails, and Refused if the source is unreadable or has shrunk.
    """
    left, encryptor = size, None if key is None else key.cipher().encryptor()

    def send(piece: bytes | memoryview) -> None:
        try:
            connection.send(b"%x\r\n%b\r\n" % (len(piece), bytes(piece)) if size is None else piece)
        except OSError as error:
            raise _ConnectionLost from error

    while left is None or left > 0:
        try:
            piece = source.read(PIECE_BYTES if left is None else min(PIECE_BYTES, left))
        except OSError as error:
            raise Refused("CannotRead", f"the source of the upload cannot be read: {error}") from error
        if not piece:
            break
        if _has_early_response(connection):
            return False
        send(piece if encryptor is None else encryptor.update(piece))
        left = None if left is None else left - len(piece)
    if left:
        raise Refused("FileChanged", f"the file became {left} bytes shorter while it was read")
    if encryptor is not None:
        send(encryptor.finalize() + encryptor.tag)
    if size is None:
        send(b"")  # the empty chunk that terminates chunked encoding
    return True


def _has_early_response(connection: http.client.HTTPConnection) -> bool:
    """Return whether the server has responded before the request was fully sent. Always False with TLS, where incoming
    data may be a TLS session ticket and not a response."""
    if connection.sock is None or isinstance(connection.sock, ssl.SSLSocket):
        return False
    return _is_readable(connection.sock)


def _is_readable(connected: socket.socket) -> bool:
    if not hasattr(select, "poll"):  # Windows and some macOS builds lack poll
        return bool(select.select([connected], [], [], 0)[0])
    poll = select.poll()
    poll.register(connected, select.POLLIN)
    return bool(poll.poll(0))


def decode_header_value(value: str) -> str:
    """Return the text of a response header, whose bytes are read as UTF-8 if possible, and otherwise as Latin-1."""
    with contextlib.suppress(UnicodeDecodeError):
        return value.encode("latin-1").decode()
    return value


def decode[T](response: Response, shape: type[T]) -> T:
    """Decode a JSON response into the type `shape`. Raises Corrupt (BadAnswer) if it does not match."""
    try:
        return msgspec.json.decode(response.body(), type=shape)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise Corrupt("BadAnswer", f"the response of the server cannot be decoded: {error}") from error


def _refuse_bad_headers(headers: dict[str, str]) -> None:
    for name, value in headers.items():
        if not value.isprintable() or not (value.isascii() or name.lower().startswith(_TEXT_HEADERS)):
            raise Refused("InvalidHeader", f"{name} {value!r} has characters that are not allowed in a header")


def http_status_of(error: TrilithError) -> str:
    """Return the HTTP status of the response that caused an error, or the empty string if there was no response."""
    return (error.detail or {}).get("status", "")


_XML_MESSAGE = re.compile(rb"<Message>([^<]*)</Message>")
_HTML_TITLE = re.compile(rb"<title>([^<]*)</title>", re.IGNORECASE)
_NO_DENIALS = ("InvalidObjectState", "QuotaExceeded")  # status 403, although no permission is missing
_STATUS_CODES = {401: "Unauthorized", 403: "AccessDenied", 404: "NotFound"}


def _error_class_for_status(method: str, status: int) -> type[TrilithError]:
    """Return the error class for a response of which only the HTTP status is known."""
    if status < 500:
        return Refused
    return Unavailable if method in ("GET", "HEAD") else OutcomeUnknown
