"""Sends messages to a NATS subject.

A JetStream stream acknowledges each message, and drops duplicates by their id. With `?jetstream=off`, a message counts
as acknowledged once the server has passed it to the current subscribers, if there are any.

Subscribers also receive each message that no stream acknowledges, so retries would flood them. After such a message,
nothing is published until the server lists a stream for the subject, and that stream sends acknowledgements. The list
alone is not reliable: it omits the streams of other accounts and domains, and the user may lack the permission to read
it. So one message is published every `RETRY_S` regardless.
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
from api.core.events.senders.broker import BrokerError, BrokerUrl, invalid_url_error, open_threaded_sender, parse_url
from api.core.events.senders.relay import route_to_broker
from api.runtime.outbound.tls import tls_context
from cluster.limits import BROKER_WAIT_S
from cluster.ports import format_listen_address

_URL_FORMAT = "nats://HOST[:PORT][,HOST...]/SUBJECT[?jetstream=off], or natss://... for TLS"
_SUBJECT = re.compile(r"[^\s.*>]+(\.[^\s.*>]+)*")
_CREDENTIALS = re.compile(r"BEGIN NATS USER JWT-+\s+(\S+)\s.*\b(SU[A-Z2-7]{56})\b", re.DOTALL)
_STREAM_LOOKUP_SUBJECT = "$JS.API.STREAM.NAMES"

RETRY_S = 600.0


def connect(destination: Destination) -> AbstractAsyncContextManager[Sender]:
    stream = _StreamState()
    return open_threaded_sender(
        *(partial(_Connection, destination, stream, *server) for server in check(destination).servers)
    )


def check(destination: Destination) -> BrokerUrl:
    url = parse_url(destination.url, form=_URL_FORMAT, port=4222, options=["jetstream"])
    if url.options.get("jetstream", "on") not in ("on", "off"):
        raise invalid_url_error("the option jetstream must be on or off", _URL_FORMAT)
    if not _SUBJECT.fullmatch(url.path):
        raise invalid_url_error("it must specify a subject without spaces or wildcards", _URL_FORMAT)
    return url


def _auth_arguments(destination: Destination) -> dict[str, Any]:
    """Return the NATS library's authentication arguments for a password, a token, or the content of a `.creds` file."""
    if (found := _CREDENTIALS.search(destination.secret)) is None:
        return (
            {"user": destination.user, "password": destination.secret}
            if destination.user
            else {"token": destination.secret or None}
        )
    # The private key is the NATS credentials' seed without its type prefix and its checksum.
    key = Ed25519PrivateKey.from_private_bytes(base64.b32decode(found[2], padded=False)[2:34])
    return {"user_jwt_cb": found[1].encode, "signature_cb": lambda nonce: base64.b64encode(key.sign(nonce.encode()))}


@dataclass(slots=True)
class _StreamState:
    """What is known about the subject's JetStream stream, shared by all connections of a sender.

    `is_listed` says whether the server lists the stream, and is None until the first acknowledgement. A stream that
    works but is not listed is never considered missing. `missing_until` is the `time.monotonic` time until which the
    stream is considered missing.
    """

    is_listed: bool | None = None
    missing_until: float = 0.0


class _Connection:
    def __init__(self, destination: Destination, stream: _StreamState, host: str, port: int) -> None:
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
        async with route_to_broker(*self._server) as route:
            await self._open(*route)

    async def _open(self, host: str, port: int) -> None:
        destination = self._destination
        try:
            await self._client.connect(
                f"nats://{format_listen_address(host, port)}",
                name="trilith",
                tls=tls_context(destination.ca, destination.certificate)
                if destination.url.startswith("natss:")
                else None,
                tls_hostname=self._server[0],
                **_auth_arguments(destination),
                error_cb=self._on_error,
                allow_reconnect=False,
                max_reconnect_attempts=1,  # also limits the attempts for the first connection
                reconnect_time_wait=0,
            )
        except (Error, OSError) as error:
            cause = self._error if isinstance(error, NoServersError) else error
            raise BrokerError(f"no connection to NATS: {str(cause) or repr(cause)}") from error

    async def _on_error(self, error: Exception) -> None:
        self._error = error

    async def publish(self, message: Message) -> None:
        if self._url.options.get("jetstream") == "off":
            await self._publish_to_subscribers(message)
        else:
            await self._publish_to_stream(message)

    async def _publish_to_subscribers(self, message: Message) -> None:
        """Publish a message without JetStream, and check that the server did not refuse it.

        The server handles a connection in order, so a refusal arrives before the reply to a later ping.
        """
        before = self._error
        await self._client.publish(self._url.path, message.body)
        for _ in range(2):  # flush twice: the library's first ping overtakes the buffered message
            await self._client.flush(int(BROKER_WAIT_S))
        if self._error is not before or not self.is_open:
            raise BrokerError(f"NATS did not accept a message for the subject {self._url.path}: {self._error}")

    async def _publish_to_stream(self, message: Message) -> None:
        subject, unique = self._url.path, f"{message.id}_{message.generation:x}" if message.generation else message.id
        # This timeout is shorter than the overall timeout `BROKER_WAIT_S`, because the overall timeout cannot report
        # why a message failed.
        known, wait_s = self._stream, 0.8 * BROKER_WAIT_S
        advice = "add the subject to a stream, or add ?jetstream=off to the URL to reach only the current subscribers"
        missing = f"no JetStream stream captures the subject {subject}; {advice}"
        if time.monotonic() < known.missing_until:
            if not (name := await self._find_stream_name(wait_s)):
                raise BrokerError(missing)
            if await self._stream_has_no_ack_option(name):
                raise BrokerError(
                    f"the stream {name} has the option no_ack; turn it off, or add ?jetstream=off to the URL"
                )
        known.missing_until = 0.0
        try:
            headers = {"Nats-Msg-Id": unique, "id": message.id}
            await self._client.jetstream(timeout=wait_s).publish(subject, message.body, headers=headers)
        except NoStreamResponseError:
            raise BrokerError(missing) from None
        # A publish that the server denies also times out, because its error arrives separately from the request.
        except TimeoutError:
            is_refused = f'publish to "{subject.lower()}"' in str(self._error).lower()
            if known.is_listed is not False and not is_refused and await self._is_server_responsive():
                known.missing_until = time.monotonic() + RETRY_S
            cause = self._error if is_refused else f"if the subject has no stream, {advice}"
            raise TimeoutError(f"no stream has acknowledged a message for the subject {subject}: {cause}") from None
        if known.is_listed is None:
            known.is_listed = False
            with suppress(TimeoutError):
                known.is_listed = bool(await self._find_stream_name(0.1 * BROKER_WAIT_S))

    async def _find_stream_name(self, wait_s: float) -> str:
        """Return the name of the subject's stream, or "". Raises TimeoutError on a timeout or if the lookup is not
        permitted."""
        try:
            return await self._client.jetstream(timeout=wait_s).find_stream_name_by_subject(self._url.path)
        except TimeoutError:
            cause = self._error or "the server did not respond"
            raise TimeoutError(
                f"no stream has acknowledged a message, and the lookup {_STREAM_LOOKUP_SUBJECT} found no stream: "
                f"{cause}"
            ) from None
        except Error:
            return ""

    async def _stream_has_no_ack_option(self, stream: str) -> bool:
        """Return whether a stream is known to have `no_ack` set. Returns False if the user may not read its
        configuration."""
        with suppress(TimeoutError, Error):
            return (await self._client.jetstream(timeout=0.1 * BROKER_WAIT_S).stream_info(stream)).config.no_ack
        return False

    async def _is_server_responsive(self) -> bool:
        with suppress(TimeoutError, Error):
            await asyncio.wait_for(self._client.flush(), 0.1 * BROKER_WAIT_S)
            return True
        return False

    async def close(self) -> None:
        if self._client.servers:
            await self._client.close()
