"""Posts each message to a URL, signed according to Standard Webhooks 1.0. Only a 2xx status acknowledges a message.

Redirects are not followed, because only operators may choose the addresses that the cluster calls. Errors omit the path
and the query of the URL, which may contain secrets.

A timeout, 408, 502, 503 or 504 halves the number of concurrent requests. 429 pauses the target for up to 30 s, and 410
for 1 to 10 minutes. The events stay queued.
"""

import binascii
import hmac
import os
import re
import secrets
import ssl
import time
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial
from urllib.parse import urlsplit

import trio

from api.core.events.senders import Destination, Message, Rejected, Sender
from api.core.events.senders.pace import Overloaded, ThrottledSender
from api.runtime.outbound.http import CONNECTIONS_MAX, ExternalHttpClient
from api.runtime.outbound.tls import tls_context
from cluster.errors import Refused, Unavailable
from cluster.text import human_seconds
from trilith._backoff import Backoff
from trilith._protocol.retry_after import retry_after_s

RESPONSE_TIMEOUT_S = 15.0
"""How long a webhook may take to respond. Standard Webhooks recommends 15 to 30 s."""


RETRY_AFTER_S_MAX = 3600.0
"""The longest pause that a webhook can request with Retry-After."""

_RATE_LIMITED_BACKOFF, _GONE_BACKOFF = Backoff(0.25, 30.0), Backoff(60.0, 600.0)
"""The backoff after the statuses 429 and 410, used if the response has no Retry-After header."""


_SECRET_PREFIX = "whsec_"  # noqa: S105 - not a secret
_VISIBLE_ASCII = re.compile(r"[!-~]*")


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
    if destination.url.startswith("https:"):
        tls = await trio.to_thread.run_sync(tls_context, destination.ca, destination.certificate)
    else:  # httpx2 needs a context, but loading the system's CAs would only cost memory
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    async with ExternalHttpClient(RESPONSE_TIMEOUT_S, lambda: tls, call_s_max=RESPONSE_TIMEOUT_S) as client:
        yield ThrottledSender(_Webhook(destination, client), CONNECTIONS_MAX, RESPONSE_TIMEOUT_S)


def _decode_signing_secret(secret: str) -> bytes:
    with suppress(binascii.Error, ValueError):
        key = b64decode(secret.removeprefix(_SECRET_PREFIX), validate=True)
        if 24 <= len(key) <= 64:
            return key
    raise Refused("InvalidArgument", f"a signing secret must be {_SECRET_PREFIX} followed by 24 to 64 bytes in base64")


class _Webhook:
    def __init__(self, destination: Destination, client: ExternalHttpClient) -> None:
        self._client, self._url, self._address = client, destination.url, urlsplit(destination.url).netloc
        self._key = _decode_signing_secret(destination.signing_secret)
        self._headers = {"content-type": "application/json"} | _authorization_header(destination)
        self._has_responded = False

    async def send(self, message: Message) -> None:
        try:
            status, headers = await self._post(message)
        except TimeoutError:
            raise Overloaded(
                "TargetFailed", f"{self._address} did not respond within {RESPONSE_TIMEOUT_S:.0f} s"
            ) from None
        except OSError as error:
            # The text that trio gives a connection error repeats the address.
            reason = os.strerror(error.errno) if isinstance(error, ConnectionError) and error.errno else error.strerror
            raise Unavailable("TargetFailed", f"{self._address}: {reason or error}") from None
        if not 200 <= status < 300:
            raise _error_for_status(self._address, status, headers.get("retry-after", ""))

    async def _post(self, message: Message) -> tuple[int, Mapping[str, str]]:
        now = int(time.time())
        signature = hmac.digest(self._key, b"%b.%d.%b" % (message.id.encode(), now, message.body), "sha256")
        headers = self._headers | {
            "webhook-id": message.id,
            "webhook-timestamp": str(now),
            "webhook-signature": f"v1,{b64encode(signature).decode()}",
        }
        post = partial(self._client.call_with_headers, self._url, headers, message.body, reads_body=False)
        may_reuse_connection = self._has_responded
        try:
            status, received, _ = await post()
        except ConnectionError:
            self._has_responded = False
            if not may_reuse_connection:
                raise
            status, received, _ = await post()  # the server may have just closed an idle connection
        self._has_responded = True
        return status, received


def _error_for_status(address: str, status: int, retry_after: str) -> Unavailable:
    text = f"{address} responded with the status {status}"
    if status == 410:
        remedy = "give the target another URL with `trilith target set`, or remove it with `trilith target remove`"
        return Overloaded(
            "TargetFailed", f"{text}, which means that it accepts no more events; {remedy}", _GONE_BACKOFF
        )
    if 300 <= status < 400:
        remedy = "give the target the new URL with `trilith target set`"
        return Unavailable("TargetFailed", f"{text}; redirects are not followed, so {remedy}")
    if pause_s := min(retry_after_s(retry_after) or 0, RETRY_AFTER_S_MAX):
        text += f", and requested a pause of {human_seconds(pause_s)}"
        return Overloaded("TargetFailed", text, Backoff(pause_s, pause_s))
    if status == 429:
        return Overloaded("TargetFailed", f"{text}, so events are sent more slowly", _RATE_LIMITED_BACKOFF)
    if status in (401, 403):
        text += "; give the target valid credentials with `trilith target set`"
    if status in (408, 502, 503, 504):
        return Overloaded("TargetFailed", text)
    return (Unavailable if status in (401, 403, 404) else Rejected)("TargetFailed", text)


def _authorization_header(destination: Destination) -> dict[str, str]:
    if destination.user:
        return {"authorization": f"Basic {b64encode(f'{destination.user}:{destination.secret}'.encode()).decode()}"}
    if not destination.secret:
        return {}
    scheme = "" if " " in destination.secret else "Bearer "  # a token such as `Splunk 1234` includes its own scheme
    return {"authorization": f"{scheme}{destination.secret}".strip()}
