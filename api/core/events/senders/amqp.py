"""Sends messages to an exchange of an AMQP 0-9-1 broker, such as RabbitMQ.

Messages are persistent. A message counts as acknowledged if the broker confirms it and has not returned it, because a
broker also confirms a message that reached no queue.

AMQP does not deduplicate messages, so two rules keep duplicates rare:
* A broker that is low on memory or disk space blocks the connection, and accepts the pending messages later. So the
  connection stays open, and a retry of such a message only waits for the original's confirmation.
* If one queue of an exchange rejects a message, the other queues still accept it. So the entire target then pauses.
"""

import asyncio
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from itertools import count, takewhile
from typing import Any

import pika
from pika.adapters.asyncio_connection import AsyncioConnection
from pika.channel import Channel
from pika.frame import Method
from pika.spec import Basic, BasicProperties, Connection

from api.core.events.senders import Destination, Message, Sender
from api.core.events.senders.broker import (
    BrokerError,
    BrokerUrl,
    invalid_url_error,
    open_threaded_sender,
    parse_url,
    set_future_result_if_pending,
)
from api.core.events.senders.pace import Overloaded
from api.core.events.senders.relay import route_to_broker
from api.runtime.outbound.tls import tls_context
from trilith._backoff import Backoff

_URL_FORMAT = (
    "amqp://HOST[:PORT][,HOST...][/VHOST]?queue=NAME or ?exchange=NAME[&routing_key=KEY], or amqps://... for TLS"
)
_NAME_BYTES_MAX = 255
_PERSISTENT = 2

_FULL_QUEUE_BACKOFF, _FULL_EXCHANGE_BACKOFF = Backoff(0.25, 5.0), Backoff(5.0, 600.0)
"""The backoff after the broker rejects a message, for a target that is a queue and for one that is an exchange."""


def connect(destination: Destination) -> AbstractAsyncContextManager[Sender]:
    return open_threaded_sender(*(partial(_Connection, destination, *server) for server in check(destination).servers))


def check(destination: Destination) -> BrokerUrl:
    port = 5671 if destination.url.startswith("amqps:") else 5672
    url = parse_url(destination.url, form=_URL_FORMAT, port=port, options=["queue", "exchange", "routing_key"])
    named = {option for option, value in url.options.items() if value}
    if named not in ({"queue"}, {"exchange"}, {"exchange", "routing_key"}):
        raise invalid_url_error("it must specify either a queue or an exchange", _URL_FORMAT)
    if any(len(name.encode()) > _NAME_BYTES_MAX for name in (url.path, *url.options.values())):
        raise invalid_url_error(
            f"a virtual host, queue, exchange or routing key is longer than {_NAME_BYTES_MAX} bytes", _URL_FORMAT
        )
    return url


def _connection_parameters(to: Destination, host: str, port: int, virtual_host: str) -> pika.ConnectionParameters:
    parameters = pika.ConnectionParameters(host, port, virtual_host, client_properties={"connection_name": "trilith"})
    if to.user:
        parameters.credentials = pika.PlainCredentials(to.user, to.secret)
    elif to.certificate:
        parameters.credentials = pika.credentials.ExternalCredentials()
    if to.url.startswith("amqps:"):
        parameters.ssl_options = pika.SSLOptions(tls_context(to.ca, to.certificate), host)
    return parameters


class _Connection:
    def __init__(self, destination: Destination, host: str, port: int) -> None:
        self._destination = destination
        self._server = host, port
        self._url = check(destination)
        self._exchange = self._url.options.get("exchange", "")
        self._routing_key = self._url.options.get("queue") or self._url.options.get("routing_key", "")
        self._connection: AsyncioConnection | None = None
        self._channel: Channel | None = None
        self._tags = count(1)
        self._waiting: dict[int, tuple[str, asyncio.Future[Any]]] = {}
        """The message id and the future of each unconfirmed message, keyed by AMQP delivery tag. Tag 0 is used while
        the connection is opening or closing."""
        self._published: dict[Message, asyncio.Future[Any]] = {}
        """The futures of published messages whose result no caller has received yet."""
        self._blocked: asyncio.Future[str] = asyncio.Future()
        """A future that is set to the broker's reason while the broker blocks the connection."""

    @property
    def is_open(self) -> bool:
        return self._channel is not None and self._channel.is_open

    async def open(self) -> None:
        async with route_to_broker(*self._server) as route:
            await self._open(*route)

    async def _open(self, host: str, port: int) -> None:
        parameters = _connection_parameters(self._destination, *self._server, self._url.path or "/")
        parameters.host, parameters.port = host, port  # TLS still verifies the original server name
        opened = self._register_future(0)
        self._connection = connection = AsyncioConnection(
            parameters, partial(set_future_result_if_pending, opened), self._on_closed, self._on_closed
        )
        await opened
        connection.add_on_connection_blocked_callback(self._on_connection_blocked)
        connection.add_on_connection_unblocked_callback(self._on_connection_unblocked)
        channel = connection.channel(
            on_open_callback=partial(set_future_result_if_pending, opened := self._register_future(0))
        )
        channel.add_on_close_callback(self._on_closed)
        channel.add_on_return_callback(self._on_message_returned)
        await opened
        channel.confirm_delivery(
            self._on_message_confirmed, partial(set_future_result_if_pending, opened := self._register_future(0))
        )
        await opened
        self._channel = channel

    async def publish(self, message: Message) -> None:
        assert self._channel is not None
        blocked, result = self._blocked, self._published.get(message)
        if result is None and not blocked.done():
            properties = BasicProperties("application/json", delivery_mode=_PERSISTENT, message_id=message.id)
            self._channel.basic_publish(self._exchange, self._routing_key, message.body, properties, mandatory=True)
            result = self._published[message] = self._register_future(next(self._tags), message.id)
        if result is not None:
            await asyncio.wait([result, blocked], return_when=asyncio.FIRST_COMPLETED)
        if result is None or not result.done():
            raise BrokerError(
                f"the broker blocks all publishers ({blocked.result()}); free some memory or disk space on the broker"
            )
        self._published.pop(message, None)
        result.result()

    def _on_connection_blocked(self, _: object, frame: Method[Connection.Blocked]) -> None:
        set_future_result_if_pending(self._blocked, str(frame.method.reason))

    def _on_connection_unblocked(self, *_: object) -> None:
        self._blocked = asyncio.Future()

    def _register_future(self, tag: int, message_id: str = "") -> asyncio.Future[Any]:
        self._waiting[tag] = message_id, asyncio.get_running_loop().create_future()
        return self._waiting[tag][1]

    def _on_message_confirmed(self, frame: Method[Basic.Ack | Basic.Nack]) -> None:
        last = frame.method.delivery_tag
        tags = list(takewhile(lambda tag: tag <= last, self._waiting)) if frame.method.multiple else [last]
        self._resolve_futures(tags, self._rejection_error() if isinstance(frame.method, Basic.Nack) else None)

    def _rejection_error(self) -> Overloaded:
        queue = f"a queue of the exchange {self._exchange}" if self._exchange else f"the queue {self._routing_key}"
        text = f"the broker rejected the message, because {queue} is full or down; empty it, or raise its limit"
        return Overloaded("TargetUnavailable", text, _FULL_EXCHANGE_BACKOFF if self._exchange else _FULL_QUEUE_BACKOFF)

    def _on_message_returned(
        self, _channel: object, _method: object, properties: BasicProperties, _body: bytes
    ) -> None:
        tags = [tag for tag, (message_id, _) in self._waiting.items() if message_id == properties.message_id]
        where = f"is bound to the exchange {self._exchange} for the key" if self._exchange else "has the name"
        self._resolve_futures(tags, BrokerError(f"no queue {where} {self._routing_key!r}"))

    def _on_closed(self, _: object, cause: BaseException) -> None:
        self._resolve_futures(
            list(self._waiting), BrokerError(f"no connection to the AMQP broker: {str(cause) or repr(cause)}")
        )

    def _resolve_futures(self, tags: list[int], failure: Exception | None) -> None:
        for tag in tags:
            _, result = self._waiting.pop(tag, ("", None))
            if result is None or result.done():
                continue
            if failure is None:
                result.set_result(None)
            else:
                result.set_exception(failure)
                result.exception()  # marks the exception as retrieved, so that asyncio does not log it

    async def close(self) -> None:
        connection = self._connection
        if connection is None or connection.is_closed:
            return
        try:
            connection.close()
            while not connection.is_closed:
                with suppress(BrokerError):  # the channel closes first, and then the connection
                    await self._register_future(0)
        finally:
            if not connection.is_closed:  # pika has no public way to abort a connection to an unresponsive broker
                connection._adapter_disconnect_stream()
