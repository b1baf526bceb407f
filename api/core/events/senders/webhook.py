"""Posts each message to a URL, signed according to Standard Webhooks 1.0. Only a 2xx status acknowledges a message.

Redirects are not followed, because only operators may choose the addresses that the cluster calls. Errors omit the path
and the query of the URL, which may contain secrets.

This module builds the requests itself, and parses the responses with httptools. A general HTTP client took about 1 ms
of CPU per request (httpx2, measured), which would limit all targets together to 1,000 events a second.
"""

import binascii
import hmac
import os
import re
import secrets
import ssl
import time
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from urllib.parse import urlsplit

import httptools
import trio

from api.core.events.senders import Destination, Message, Sender
from api.core.events.senders.pace import Overloaded, ThrottledSender
from api.runtime.outbound.retry_after import retry_after_s
from api.runtime.outbound.tls import tls_context
from api.runtime.outbound.tunnel import connect_to_proxy, open_stream
from cluster.backoff import Backoff
from cluster.errors import Refused, Unavailable
from cluster.limits import KIB
from cluster.outside_proxy import configured_proxy_for_url
from cluster.text import human_seconds

CONNECTIONS_MAX = 32
"""The maximum number of concurrent requests to one webhook (1,000 events a second if it responds within 30 ms)."""

RESPONSE_TIMEOUT_S = 15.0
"""How long a webhook may take to respond. Standard Webhooks recommends 15 to 30 s."""

RESPONSE_BYTES_MAX = 64 * KIB
"""The maximum number of bytes read from a response. A longer body is not an error, but the connection is closed."""

RETRY_AFTER_S_MAX = 3600.0
"""The longest pause that a webhook can request with Retry-After."""

_RATE_LIMITED_BACKOFF, _GONE_BACKOFF = Backoff(0.25, 30.0), Backoff(60.0, 600.0)
"""The backoff after the statuses 429 and 410, used if the response has no Retry-After header."""

_BODY_TIMEOUT_S = 1.0
"""How long to wait for a response's body after its headers. If the body takes longer, the connection is not reused."""

_IDLE_S_MAX = 30.0
"""The maximum idle time of a connection that is reused. A firewall may have silently dropped an older one."""

_SECRET_PREFIX = "whsec_"  # noqa: S105 - not a secret
_VISIBLE_ASCII = re.compile(r"[!-~]*")
_CONNECTION_ERRORS = (OSError, trio.BrokenResourceError, httptools.HttpParserError, httptools.HttpParserUpgrade)


def new_signing_secret() -> str:
    return _SECRET_PREFIX + b64encode(secrets.token_bytes(32)).decode()


def check(destination: Destination) -> None:
    """Check a webhook's URL, token, certificates and signing secret. Raises Refused (InvalidArgument) if one is
    invalid."""
    if not _VISIBLE_ASCII.fullmatch(destination.url):
        raise Refused(
            "InvalidArgument", "a webhook's URL must be ASCII without spaces; percent-encode all other characters"
        )
    if not destination.user and not _VISIBLE_ASCII.fullmatch(destination.secret.replace(" ", "")):
        raise Refused("InvalidArgument", "a webhook's token must be printable ASCII")
    if (destination.ca or destination.certificate) and not destination.url.startswith("https:"):
        raise Refused(
            "InvalidArgument", "a webhook with a CA or client certificate needs a URL that begins with https://"
        )
    _decode_signing_secret(destination.signing_secret)


@asynccontextmanager
async def connect(destination: Destination) -> AsyncIterator[Sender]:
    """Yield a webhook sender that keeps its connections open between requests."""
    is_secure = destination.url.startswith("https:")
    tls = await trio.to_thread.run_sync(tls_context, destination.ca, destination.certificate) if is_secure else None
    webhook = _Webhook(destination, tls)
    try:
        yield ThrottledSender(webhook, CONNECTIONS_MAX, RESPONSE_TIMEOUT_S)
    finally:
        webhook.close()


def _decode_signing_secret(secret: str) -> bytes:
    with suppress(binascii.Error, ValueError):
        key = b64decode(secret.removeprefix(_SECRET_PREFIX), validate=True)
        if 24 <= len(key) <= 64:
            return key
    raise Refused("InvalidArgument", f"a signing secret must be {_SECRET_PREFIX} followed by 24 to 64 bytes in base64")


class _Response:
    """Collects a response from the httptools callbacks. `status` is 0 until the headers of a final (non-1xx) response
    are complete."""

    def __init__(self) -> None:
        self.parser = httptools.HttpResponseParser(self)
        self.size = 0
        self.status = 0
        self.retry_after = ""
        self.keeps_alive = False
        self.is_complete = False

    def on_header(self, name: bytes, value: bytes) -> None:
        if name.lower() == b"retry-after":
            self.retry_after = value.decode("latin-1")

    def on_headers_complete(self) -> None:
        status = self.parser.get_status_code()
        if self.status:  # an unexpected second response: the connection is out of sync and cannot be reused
            self.keeps_alive = False
        elif status >= 200:
            self.status, self.keeps_alive = status, self.parser.should_keep_alive()

    def on_message_complete(self) -> None:
        self.is_complete = bool(self.status)


class _Connection:
    """An HTTP/1.1 connection. It closes itself after a request unless it can be reused."""

    def __init__(self, plain: trio.SocketStream, context: ssl.SSLContext | None, host: str) -> None:
        self._socket = plain.socket
        self._stream: trio.abc.Stream = plain
        if context is not None:
            self._stream = trio.SSLStream(plain, context, server_hostname=host, https_compatible=True)
        self.idle_since: float | None = None

    async def exchange(self, request: bytes) -> _Response:
        """Send a request, and return the response. Raises one of `_CONNECTION_ERRORS`."""
        response, self.idle_since = _Response(), None
        try:
            await self._stream.send_all(request)
            while not response.status:
                await self._receive(response)
            if response.keeps_alive and not response.is_complete:
                with trio.move_on_after(_BODY_TIMEOUT_S), suppress(*_CONNECTION_ERRORS):
                    while not response.is_complete:
                        await self._receive(response)
            if response.keeps_alive and response.is_complete:
                self.idle_since = trio.current_time()
        finally:
            if self.idle_since is None:
                self.close()
        return response

    def is_reusable(self) -> bool:
        """Return whether an idle connection can be reused: it was used recently, and has received neither data nor EOF
        since."""
        is_recent = self.idle_since is not None and trio.current_time() < self.idle_since + _IDLE_S_MAX
        return is_recent and not self._socket.is_readable()

    def close(self) -> None:
        self._socket.close()

    async def _receive(self, response: _Response) -> None:
        data = await self._stream.receive_some(RESPONSE_BYTES_MAX)
        response.size += len(data)
        if not data:
            raise ConnectionError("the connection was closed without a response")
        response.parser.feed_data(data)
        if not response.status and response.size > RESPONSE_BYTES_MAX:
            raise ConnectionError(f"the response headers have more than {RESPONSE_BYTES_MAX} bytes")
        response.keeps_alive &= response.size <= RESPONSE_BYTES_MAX
        response.is_complete |= bool(response.status) and not response.keeps_alive


class _Webhook:
    def __init__(self, destination: Destination, context: ssl.SSLContext | None) -> None:
        url = urlsplit(destination.url)
        self._context = context
        self._address, self._host, self._port = url.netloc, url.hostname or "", url.port or (443 if context else 80)
        self._key = _decode_signing_secret(destination.signing_secret)
        # Many proxies allow CONNECT tunnels only for HTTPS, so a plain HTTP request is not tunnelled.
        self._proxy = None if context else configured_proxy_for_url(destination.url)
        origin, login = (f"http://{url.netloc}", self._proxy.header_lines) if self._proxy else ("", "")
        self._head = (
            f"POST {origin}{url.path or '/'}{'?' if url.query else ''}{url.query} HTTP/1.1\r\nHost: {url.netloc}\r\n"
            f"User-Agent: Trilith\r\nContent-Type: application/json\r\n{_authorization_header(destination)}{login}"
        ).encode()
        self._idle: list[_Connection] = []
        self._is_closed = False

    async def send(self, message: Message) -> None:
        try:
            with trio.fail_after(RESPONSE_TIMEOUT_S):
                response = await self._post(self._build_request(message))
        except trio.TooSlowError:
            raise Overloaded(
                "TargetFailed", f"{self._address} did not respond within {RESPONSE_TIMEOUT_S:.0f} s"
            ) from None
        except _CONNECTION_ERRORS as error:
            raise Unavailable("TargetFailed", f"{self._address}: {_describe_error(error)}") from None
        if not 200 <= response.status < 300:
            raise _error_for_status(self._address, response)

    def close(self) -> None:
        self._is_closed = True
        while self._idle:
            self._idle.pop().close()

    def _build_request(self, message: Message) -> bytes:
        name, now = message.id.encode(), int(time.time())
        signature = b64encode(hmac.digest(self._key, b"%b.%d.%b" % (name, now, message.body), "sha256"))
        fields = b"webhook-id: %b\r\nwebhook-timestamp: %d\r\nwebhook-signature: v1,%b\r\n" % (name, now, signature)
        return b"%b%bContent-Length: %d\r\n\r\n%b" % (self._head, fields, len(message.body), message.body)

    async def _post(self, request: bytes) -> _Response:
        while self._idle and not self._idle[-1].is_reusable():
            self._idle.pop().close()
        if self._idle:
            with suppress(*_CONNECTION_ERRORS):  # the server may have just closed the idle connection
                return await self._exchange(self._idle.pop(), request)
        plain = await (connect_to_proxy(self._proxy) if self._proxy else open_stream(self._host, self._port))
        return await self._exchange(_Connection(plain, self._context, self._host), request)

    async def _exchange(self, connection: _Connection, request: bytes) -> _Response:
        response = await connection.exchange(request)
        if self._is_closed:
            connection.close()
        elif connection.idle_since is not None:
            self._idle.append(connection)
        return response


def _error_for_status(address: str, response: _Response) -> Unavailable:
    status = response.status
    text = f"{address} responded with the status {status}"
    if status == 410:
        remedy = "give the target another URL with `trilith target set`, or remove it with `trilith target remove`"
        return Overloaded(
            "TargetFailed", f"{text}, which means that it accepts no more events; {remedy}", _GONE_BACKOFF
        )
    if 300 <= status < 400:
        remedy = "give the target the new URL with `trilith target set`"
        return Unavailable("TargetFailed", f"{text}; redirects are not followed, so {remedy}")
    if pause_s := min(retry_after_s(response.retry_after) or 0, RETRY_AFTER_S_MAX):
        text += f", and requested a pause of {human_seconds(pause_s)}"
        return Overloaded("TargetFailed", text, Backoff(pause_s, pause_s))
    if status == 429:
        return Overloaded("TargetFailed", f"{text}, so events are sent more slowly", _RATE_LIMITED_BACKOFF)
    if status in (401, 403):
        text += "; give the target valid credentials with `trilith target set`"
    return (Overloaded if status in (408, 502, 503, 504) else Unavailable)("TargetFailed", text)


def _authorization_header(destination: Destination) -> str:
    if destination.user:
        return f"Authorization: Basic {b64encode(f'{destination.user}:{destination.secret}'.encode()).decode()}\r\n"
    if not destination.secret:
        return ""
    scheme = "" if " " in destination.secret else "Bearer "  # a token such as `Splunk 1234` includes its own scheme
    return f"Authorization: {scheme}{destination.secret}\r\n"


def _describe_error(error: BaseException) -> str:
    """Return the root cause of a failure, using the error text of the operating system or the TLS library."""
    if isinstance(error, httptools.HttpParserError | httptools.HttpParserUpgrade):
        return "the response is not HTTP"
    if isinstance(error, BaseExceptionGroup):  # one error for each address of the host
        return _describe_error(error.exceptions[0])
    if error.__cause__ is not None:
        return _describe_error(error.__cause__)
    if isinstance(error, ConnectionError) and error.errno:  # avoids trio's message, which repeats the address
        return os.strerror(error.errno)
    return getattr(error, "strerror", None) or str(error)
