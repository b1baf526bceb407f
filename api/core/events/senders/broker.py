"""What the senders for brokers share: their URLs, and a thread for their libraries, none of which runs under trio."""

import asyncio
import contextlib
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Protocol
from urllib.parse import parse_qsl, unquote, urlsplit

import trio

from api.core.events.senders import Message, Sender
from api.core.events.senders.pace import Overloaded, Paced
from cluster.errors import Refused, Unavailable
from cluster.limits import BROKER_WAIT_S

_PARALLEL_MAX = 1024
"""Messages in progress to one target, of all its buckets."""

_SERVERS_IN_WAIT = 3
"""Up to this many servers share `BROKER_WAIT_S` to accept a connection. Additional ones get as long as these."""


@dataclass(frozen=True, slots=True)
class BrokerUrl:
    """`SCHEME://HOST[:PORT][,HOST[:PORT]...]/PATH?OPTION=VALUE`. An IPv6 host has no brackets here."""

    servers: tuple[tuple[str, int], ...]
    path: str
    options: Mapping[str, str]


def parse_url(url: str, *, form: str, port: int, options: Collection[str] = ()) -> BrokerUrl:
    """Split a URL, whose servers have `port` unless they name one. `form` shows the operator a right URL."""
    rest, _, query = url.partition("://")[2].partition("?")
    hosts, _, path = rest.partition("/")
    try:
        servers = [urlsplit(f"//{host}") for host in hosts.split(",")]
        found = tuple((server.hostname or "", server.port or port) for server in servers)
    except ValueError as error:
        raise invalid_url(str(error), form) from None
    if not all(host for host, _ in found):
        raise invalid_url("a host is missing", form)
    given = dict(parse_qsl(query, keep_blank_values=True))
    if unknown := sorted(given.keys() - set(options)):
        raise invalid_url(f"there is no option {unknown[0]!r}", form)
    return BrokerUrl(found, unquote(path), given)


def invalid_url(reason: str, form: str) -> Refused:
    return Refused("InvalidArgument", f"the target's URL is not valid: {reason}. Its form is {form}")


class BrokerError(Exception):
    """A failure in words for the operator."""


def set_if_pending[T](result: asyncio.Future[T], value: T) -> None:
    if not result.done():
        result.set_result(value)


class Connection(Protocol):
    """One connection to a broker, which lives in asyncio. It is opened once, and is closed also if that failed."""

    @property
    def is_open(self) -> bool: ...

    async def open(self) -> None: ...

    async def publish(self, message: Message) -> None:
        """Return once the broker has acknowledged the message. After TimeoutError the next server is used."""

    async def close(self) -> None: ...


@contextlib.asynccontextmanager
async def in_thread(*servers: Callable[[], Connection]) -> AsyncIterator[Sender]:
    """A sender whose connections live in an asyncio loop of their own. Each of `servers` makes a connection."""
    loop, stopped = asyncio.new_event_loop(), asyncio.Event()
    publisher = _Publisher(servers)

    def run() -> None:
        with asyncio.Runner(loop_factory=lambda: loop) as runner:
            runner.run(stopped.wait())
            runner.run(publisher.disconnect())

    thread = threading.Thread(target=run, name="broker", daemon=True)
    thread.start()
    try:
        yield Paced(_Sender(loop, publisher), _PARALLEL_MAX, BROKER_WAIT_S)
    finally:
        loop.call_soon_threadsafe(stopped.set)
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(thread.join, BROKER_WAIT_S)


class _Publisher:
    """Publishes through one connection at a time. All that wait for a connection share one attempt to open it."""

    def __init__(self, servers: Collection[Callable[[], Connection]]) -> None:
        self._servers = deque(servers)  # the next one to try is the first
        self._connection: Connection | None = None
        self._opening: asyncio.Task[Connection] | None = None
        self._silent = False

    async def publish(self, message: Message) -> Unavailable | None:
        """Returns the error if the message was not acknowledged."""
        try:
            connection = await self._connected()
            try:
                await asyncio.wait_for(connection.publish(message), BROKER_WAIT_S)
            except TimeoutError:
                self._silent |= connection is self._connection  # a cut link closes no socket
                raise
        except Overloaded as error:
            return error
        except Exception as error:  # noqa: BLE001 - no failure of a library may end the steward
            kind = Overloaded if isinstance(error, TimeoutError) else Unavailable
            return kind("TargetUnavailable", _reason(error, BROKER_WAIT_S))
        return None

    async def _connected(self) -> Connection:
        if self._opening is None or self._opening.done():
            if self._connection is not None and self._connection.is_open and not self._silent:
                return self._connection
            self._opening = asyncio.create_task(self._reconnect())
            self._opening.add_done_callback(lambda task: task.cancelled() or task.exception())  # if nobody waits
        return await asyncio.shield(self._opening)

    async def _reconnect(self) -> Connection:
        await self.disconnect()
        reasons, wait_s = [], BROKER_WAIT_S / min(len(self._servers), _SERVERS_IN_WAIT)
        for _ in range(len(self._servers)):
            self._connection = connection = self._servers[0]()
            self._servers.rotate(-1)
            try:
                await asyncio.wait_for(connection.open(), wait_s)
            except (BrokerError, OSError) as error:
                reasons.append(_reason(error, wait_s))
                await self.disconnect()
            else:
                self._silent = False
                return connection
        raise BrokerError("; ".join(dict.fromkeys(reasons)))

    async def disconnect(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            with contextlib.suppress(Exception):  # it is broken, or of no additional use
                await asyncio.wait_for(connection.close(), 1)


def _reason(error: Exception, wait_s: float) -> str:
    is_silence = isinstance(error, TimeoutError)
    return str(error) or (f"the broker did not respond within {wait_s:.2g} s" if is_silence else repr(error))


@dataclass(frozen=True, slots=True)
class _Sender:
    loop: asyncio.AbstractEventLoop
    publisher: _Publisher

    async def send(self, message: Message) -> None:
        done, token = trio.Event(), trio.lowlevel.current_trio_token()
        result = asyncio.run_coroutine_threadsafe(self.publisher.publish(message), self.loop)
        result.add_done_callback(lambda _: token.run_sync_soon(done.set))
        try:
            await done.wait()
        finally:
            result.cancel()
        if error := result.result():
            raise error
