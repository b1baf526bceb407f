"""Sends messages to a list or a hash in Redis or Valkey. Any reply that is not an error acknowledges the message.

In a list, each event is appended. In a hash, the field `BUCKET/KEY` holds the latest event of each object, until the
object is deleted. Every command used here has a one-line reply (Redis serialization protocol, version 2), so no library
is needed.

For a target with the format `minio`, a list has MinIO's `access` format, and a hash has its `namespace` format.
"""

import asyncio
import re
from collections import deque
from contextlib import AbstractAsyncContextManager
from functools import partial

import msgspec

from api.core.events.senders import GAP_EVENT, Destination, Message, Sender
from api.core.events.senders.broker import (
    BrokerError,
    BrokerUrl,
    invalid_url_error,
    open_threaded_sender,
    parse_url,
    set_future_result_if_pending,
)
from api.core.events.senders.relay import route_to_broker
from api.runtime.outbound.tls import tls_context

_URL_FORMAT = "redis://HOST[:PORT][/DATABASE]?list=KEY or ?hash=KEY, or rediss://... for TLS"
_DELETION_EVENTS = ("ObjectRemoved:Delete", "LifecycleExpiration:Delete")


def connect(destination: Destination) -> AbstractAsyncContextManager[Sender]:
    return open_threaded_sender(partial(_Connection, destination))


def check(destination: Destination) -> BrokerUrl:
    url = parse_url(destination.url, form=_URL_FORMAT, port=6379, options=["list", "hash"])
    if len(url.options) != 1 or not all(url.options.values()):
        raise invalid_url_error("it must specify either a list or a hash", _URL_FORMAT)
    if not re.fullmatch("[0-9]{0,9}", url.path):
        raise invalid_url_error("the database must be a number", _URL_FORMAT)
    return url


def redis_command_for_message(message: Message, structure: str, key: str) -> tuple[str | bytes, ...]:
    """Return the Redis command that stores a message in a `list` or a `hash`.

    Consumers of a hash or of MinIO's format expect no test event, so for that the command only checks the type of the
    Redis key. A notice about missed events has the field `BUCKET/`, which no object has.
    """
    body = msgspec.json.decode(message.body)
    if structure == "list" and "EventName" not in body:
        return "RPUSH", key, message.body
    if body.get("Event") == GAP_EVENT:
        entry = msgspec.json.encode([{"Event": [], "EventTime": body["Time"], "Gap": body}])
        return ("RPUSH", key, entry) if structure == "list" else ("HSET", key, message.key, message.body)
    if not (records := body.get("Records")):
        return "LLEN" if structure == "list" else "HLEN", key
    if structure == "list":
        return "RPUSH", key, msgspec.json.encode([{"Event": records, "EventTime": records[0]["eventTime"]}])
    if records[0]["eventName"].endswith(_DELETION_EVENTS):
        return "HDEL", key, message.key
    return "HSET", key, message.key, msgspec.json.encode({"Records": records})


class _Connection:
    def __init__(self, destination: Destination) -> None:
        self._destination = destination
        self._url = check(destination)
        self._writer: asyncio.StreamWriter | None = None
        self._replies: deque[asyncio.Future[str]] = deque()  # pending replies, in command order
        self.is_open = False

    async def open(self) -> None:
        to, (host, port) = self._destination, self._url.servers[0]
        tls = tls_context(to.ca, to.certificate) if to.url.startswith("rediss:") else None
        try:
            async with route_to_broker(host, port) as route:
                reader, self._writer = await asyncio.open_connection(*route, ssl=tls, server_hostname=tls and host)
        except OSError as error:
            raise BrokerError(f"no connection to Redis: {error}") from error
        self.is_open, self._reading = True, asyncio.create_task(self._read_replies(reader))
        if to.user or to.secret:
            await self._send_command("AUTH", *filter(None, [to.user]), to.secret)
        if self._url.path:
            await self._send_command("SELECT", self._url.path)

    async def publish(self, message: Message) -> None:
        [(structure, key)] = self._url.options.items()
        await self._send_command(*redis_command_for_message(message, structure, key))

    async def _send_command(self, *arguments: str | bytes) -> None:
        if self._writer is None or not self.is_open:
            raise BrokerError("Redis has closed the connection")
        encoded = [word.encode() if isinstance(word, str) else word for word in arguments]
        self._writer.write(
            b"*%d\r\n" % len(arguments) + b"".join(b"$%d\r\n%b\r\n" % (len(one), one) for one in encoded)
        )
        self._replies.append(reply := asyncio.Future[str]())
        line = await reply
        if not re.fullmatch(r"\+OK|:[0-9]+", line):
            if line.startswith("-READONLY"):  # after a failover, a new connection may reach the new primary
                self.is_open = False
            # Drops the echoed arguments, which may include a password.
            reason = line.partition(", with args")[0].lstrip("-")[:300]
            raise BrokerError(f"Redis did not accept {encoded[0].decode()}: {reason}")

    async def _read_replies(self, reader: asyncio.StreamReader) -> None:
        reason = "the connection was closed"
        try:
            while (line := await reader.readline()) and self._replies:
                set_future_result_if_pending(self._replies.popleft(), line.decode(errors="replace").strip())
        except (OSError, ValueError) as error:  # ValueError: a line of more than 64 KiB
            reason = str(error)
        self.is_open = False
        for reply in self._replies:
            set_future_result_if_pending(reply, f"-{reason}")

    async def close(self) -> None:
        if self._writer is not None:
            self._writer.transport.abort()
            await self._reading
