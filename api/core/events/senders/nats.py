"""Messages to a subject of NATS.

A stream of JetStream acknowledges each message, and drops a repeated one by its id. With `?jetstream=off` a message is
acknowledged once the server has passed it to the present subscribers, if there are any.

Subscribers also get each message that no stream acknowledges. So after such a message nothing is published until the
server lists a stream for the subject, and that stream sends acknowledgements. That list cannot decide beforehand: it
lacks the streams of other accounts and domains, and the user may have no permission for it. So one message is
published every `RETRY_S` in any case.
"""

import asyncio
import base64
import re
import time
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from nats.aio.client import Client
from nats.errors import Error, NoServersError
from nats.js.errors import NoStreamResponseError

from api.core.events.senders import Destination, Message, Sender
from api.core.events.senders.broker import BrokerError, BrokerUrl, in_thread, invalid_url, parse_url
from api.core.events.senders.relay import route_to
from api.runtime.outbound.tls import tls_context
from cluster.limits import BROKER_WAIT_S
from cluster.ports import join_listen

_FORM = "nats://HOST[:PORT][,HOST...]/SUBJECT[?jetstream=off], or natss://... for TLS"
_SUBJECT = re.compile(r"[^\s.*>]+(\.[^\s.*>]+)*")
_CREDENTIALS = re.compile(r"BEGIN NATS USER JWT-+\s+(\S+)\s.*\b(SU[A-Z2-7]{56})\b", re.DOTALL)
_LOOKUP = "$JS.API.STREAM.NAMES"

RETRY_S = 600.0


def connect(destination: Destination) -> AbstractAsyncContextManager[Sender]:
    stream = _Stream()
    return in_thread(*(partial(_Connection, destination, stream, *server) for server in check(destination).servers))


def check(destination: Destination) -> BrokerUrl:
    url = parse_url(destination.url, form=_FORM, port=4222, options=["jetstream"])
    if url.options.get("jetstream", "on") not in ("on", "off"):
        raise invalid_url("jetstream must be on or off", _FORM)
    if not _SUBJECT.fullmatch(url.path):
        raise invalid_url("it needs a subject without spaces and wildcards", _FORM)
    return url


def _login(to: Destination) -> dict[str, Any]:
    """The library's arguments for a password, a token, or the content of a `.creds` file."""
    if (found := _CREDENTIALS.search(to.secret)) is None:
        return {"user": to.user, "password": to.secret} if to.user else {"token": to.secret or None}
    key = Ed25519PrivateKey.from_private_bytes(base64.b32decode(found[2] + "======")[2:34])  # between type and checksum
    return {"user_jwt_cb": found[1].encode, "signature_cb": lambda nonce: base64.b64encode(key.sign(nonce.encode()))}


@dataclass(slots=True)
class _Stream:
    """What the connections of a sender know of the subject's stream.

    `is_listed` is None until the first acknowledgement. A stream that is not listed is never taken for missing.
    `missing_until` is a time of `time.monotonic`.
    """

    is_listed: bool | None = None
    missing_until: float = 0.0


class _Connection:
    def __init__(self, destination: Destination, stream: _Stream, host: str, port: int) -> None:
        self._destination = destination
        self._stream = stream
        self._server = host, port
        self._url = check(destination)
        self._client = Client()
        self._error: Exception | None = None

    @property
    def is_open(self) -> bool:
        return self._client.is_connected

    async def open(self) -> None:
        async with route_to(*self._server) as route:
            await self._open(*route)

    async def _open(self, host: str, port: int) -> None:
        to = self._destination
        try:
            await self._client.connect(
                f"nats://{join_listen(host, port)}",
                name="trilith",
                tls=tls_context(to.ca, to.certificate) if to.url.startswith("natss:") else None,
                tls_hostname=self._server[0],
                **_login(to),
                error_cb=self._note,
                allow_reconnect=False,
                max_reconnect_attempts=1,  # which also limits the attempts at a first connection
                reconnect_time_wait=0,
            )
        except (Error, OSError) as error:
            cause = self._error if isinstance(error, NoServersError) else error
            raise BrokerError(f"no connection to NATS: {str(cause) or repr(cause)}") from error

    async def _note(self, error: Exception) -> None:
        self._error = error

    async def publish(self, message: Message) -> None:
        if self._url.options.get("jetstream") == "off":
            await self._to_subscribers(message)
        else:
            await self._to_stream(message)

    async def _to_subscribers(self, message: Message) -> None:
        """The server handles a connection in order, so its refusal arrives before the echo of a later ping."""
        before = self._error
        await self._client.publish(self._url.path, message.body)
        for _ in range(2):  # the library's first ping overtakes the message in its buffer
            await self._client.flush(int(BROKER_WAIT_S))
        if self._error is not before or not self.is_open:
            raise BrokerError(f"NATS took no message for the subject {self._url.path}: {self._error}")

    async def _to_stream(self, message: Message) -> None:
        subject, unique = self._url.path, f"{message.id}_{message.generation:x}" if message.generation else message.id
        known, wait_s = self._stream, 0.8 * BROKER_WAIT_S  # before our own timeout, which knows no reason
        advice = "add it to a stream, or add ?jetstream=off to the URL to reach only the present subscribers"
        missing = f"no stream of JetStream takes the subject {subject}; {advice}"
        if time.monotonic() < known.missing_until:
            if not (name := await self._listed_stream(wait_s)):
                raise BrokerError(missing)
            if await self._is_silent(name):
                raise BrokerError(f"the stream {name} has no_ack; turn that off, or add ?jetstream=off to the URL")
        known.missing_until = 0.0
        try:
            headers = {"Nats-Msg-Id": unique, "id": message.id}
            await self._client.jetstream(timeout=wait_s).publish(subject, message.body, headers=headers)
        except NoStreamResponseError:
            raise BrokerError(missing) from None
        except TimeoutError:  # the server reports a missing permission apart from the request
            is_refused = f'publish to "{subject.lower()}"' in str(self._error).lower()
            if known.is_listed is not False and not is_refused and await self._responds():
                known.missing_until = time.monotonic() + RETRY_S
            cause = self._error if is_refused else f"if the subject has none, {advice}"
            raise TimeoutError(f"no stream has acknowledged a message for the subject {subject}: {cause}") from None
        if known.is_listed is None:
            known.is_listed = False
            with suppress(TimeoutError):
                known.is_listed = bool(await self._listed_stream(0.1 * BROKER_WAIT_S))

    async def _listed_stream(self, wait_s: float) -> str:
        """The name of the subject's stream, or "". Raises TimeoutError, also if a permission is missing."""
        try:
            return await self._client.jetstream(timeout=wait_s).find_stream_name_by_subject(self._url.path)
        except TimeoutError:
            cause = self._error or "the server is silent"
            raise TimeoutError(f"no stream has acknowledged a message, and {_LOOKUP} shows none: {cause}") from None
        except Error:
            return ""

    async def _is_silent(self, stream: str) -> bool:
        """Whether a stream is known to acknowledge no message. The user may lack the permission to ask."""
        with suppress(TimeoutError, Error):
            return (await self._client.jetstream(timeout=0.1 * BROKER_WAIT_S).stream_info(stream)).config.no_ack
        return False

    async def _responds(self) -> bool:
        with suppress(TimeoutError, Error):
            await asyncio.wait_for(self._client.flush(), 0.1 * BROKER_WAIT_S)
            return True
        return False

    async def close(self) -> None:
        if self._client.servers:
            await self._client.close()
