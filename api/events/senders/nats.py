"""Messages to a subject of NATS.

A stream of JetStream acknowledges each message, and drops a repeated one by its id. With `?jetstream=off` a message is
acknowledged once the server has passed it to the present subscribers, if there are any.
"""

import base64
import re
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from nats.aio.client import Client
from nats.errors import Error, NoServersError
from nats.js.errors import NoStreamResponseError

from api.events.senders import Destination, Message, Sender
from api.events.senders.broker import BrokerError, BrokerUrl, address, in_thread, invalid_url, parse_url
from api.events.senders.relay import route_to
from api.outbound.tls import tls_context
from cluster.limits import BROKER_WAIT_S

_FORM = "nats://HOST[:PORT][,HOST...]/SUBJECT[?jetstream=off], or natss://... for TLS"
_SUBJECT = re.compile(r"[^\s.*>]+(\.[^\s.*>]+)*")
_CREDENTIALS = re.compile(r"BEGIN NATS USER JWT-+\s+(\S+)\s.*\b(SU[A-Z2-7]{56})\b", re.DOTALL)


def connect(destination: Destination) -> AbstractAsyncContextManager[Sender]:
    return in_thread(*(partial(_Connection, destination, *server) for server in check(destination).servers))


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


class _Connection:
    def __init__(self, destination: Destination, host: str, port: int) -> None:
        self._destination = destination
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
                f"nats://{address(host, port)}",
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
        stream = self._client.jetstream(timeout=0.9 * BROKER_WAIT_S)  # before our own timeout, which knows no reason
        subject, unique = self._url.path, f"{message.id}_{message.generation:x}" if message.generation else message.id
        try:
            await stream.publish(subject, message.body, headers={"Nats-Msg-Id": unique, "id": message.id})
        except NoStreamResponseError:
            raise BrokerError(f"no stream of JetStream takes the subject {subject}; add it to a stream") from None
        except TimeoutError:  # the server reports a missing permission apart from the request
            cause = (
                self._error or "the server is silent, or the subject has subscribers but no stream (use ?jetstream=off)"
            )
            raise TimeoutError(f"no stream has acknowledged a message for the subject {subject}: {cause}") from None

    async def close(self) -> None:
        if self._client.servers:
            await self._client.close()
