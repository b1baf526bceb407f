"""Messages to a subject of NATS JetStream. The stream acknowledges each one, and drops a repeated one by its id."""

import re
from contextlib import AbstractAsyncContextManager

from nats.aio.client import Client
from nats.errors import Error, NoServersError
from nats.js.errors import NoStreamResponseError

from api.events.senders import Destination, Message, Sender
from api.events.senders.broker import BrokerError, BrokerUrl, address, in_thread, invalid_url, parse_url
from api.outbound.tls import tls_context
from cluster.limits import BROKER_WAIT_S

_FORM = "nats://HOST[:PORT][,HOST...]/SUBJECT, or natss://... for TLS"
_SUBJECT = re.compile(r"[^\s.*>]+(\.[^\s.*>]+)*")


def connect(destination: Destination) -> AbstractAsyncContextManager[Sender]:
    return in_thread(lambda: _Connection(destination))


def check(destination: Destination) -> BrokerUrl:
    url = parse_url(destination.url, form=_FORM, port=4222)
    if not _SUBJECT.fullmatch(url.path):
        raise invalid_url("it needs a subject without spaces and wildcards", _FORM)
    return url


class _Connection:
    def __init__(self, destination: Destination) -> None:
        self._destination = destination
        self._url = check(destination)
        self._client = Client()
        self._error: Exception | None = None

    @property
    def is_open(self) -> bool:
        return self._client.is_connected

    async def open(self) -> None:
        await self._url.open_any(self._open)

    async def _open(self, host: str, port: int) -> None:
        self._client, to = Client(), self._destination
        try:
            await self._client.connect(
                f"nats://{address(host, port)}",
                name="trilith",
                tls=tls_context(to.ca, to.certificate) if to.url.startswith("natss:") else None,
                user=to.user or None,
                password=to.secret if to.user else None,
                token=None if to.user else to.secret or None,
                error_cb=self._note,
                allow_reconnect=False,
                max_reconnect_attempts=1,  # which also limits the attempts at a first connection
                reconnect_time_wait=0,
            )
        except (Error, OSError) as error:
            await self.close()
            cause = self._error if isinstance(error, NoServersError) else error
            raise BrokerError(f"no connection to NATS: {str(cause) or repr(cause)}") from error

    async def _note(self, error: Exception) -> None:
        self._error = error

    async def publish(self, message: Message) -> None:
        stream = self._client.jetstream(timeout=2 * BROKER_WAIT_S)
        try:
            await stream.publish(self._url.path, message.body, headers={"Nats-Msg-Id": message.id})
        except NoStreamResponseError:
            raise BrokerError(f"no stream of JetStream takes the subject {self._url.path}") from None

    async def close(self) -> None:
        if self._client.servers:
            await self._client.close()
