"""Code shared by the broker senders: URL parsing, and an asyncio thread for their libraries, which do not run on
trio."""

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
from api.core.events.senders.pace import Overloaded, ThrottledSender
from cluster.errors import Refused, Unavailable
from cluster.limits import BROKER_WAIT_S

_PARALLEL_MAX = 1024
"""The maximum number of messages in flight to one target, across all buckets."""

_SERVERS_SHARING_TIMEOUT = 3
"""The number of servers among which `BROKER_WAIT_S` is divided to get the connect timeout of each server.

With more servers than this, each server still gets the same timeout.
"""


@dataclass(frozen=True, slots=True)
class BrokerUrl:
    """A parsed broker URL, `SCHEME://HOST[:PORT][,HOST[:PORT]...]/PATH?OPTION=VALUE`. IPv6 hosts are stored without
    brackets."""

    servers: tuple[tuple[str, int], ...]
    path: str
    options: Mapping[str, str]


def parse_url(url: str, *, form: str, port: int, options: Collection[str] = ()) -> BrokerUrl:
    """Parse a broker URL. `port` is the default port, and `form` is the expected format, which errors show."""
    rest, _, query = url.partition("://")[2].partition("?")
    hosts, _, path = rest.partition("/")
    try:
        servers = [urlsplit(f"//{host}") for host in hosts.split(",")]
        found = tuple((server.hostname or "", server.port or port) for server in servers)
    except ValueError as error:
        raise invalid_url_error(str(error), form) from None
    if not all(host for host, _ in found):
        raise invalid_url_error("a host is missing", form)
    given = dict(parse_qsl(query, keep_blank_values=True))
    if unknown := sorted(given.keys() - set(options)):
        raise invalid_url_error(f"the option {unknown[0]!r} is not supported", form)
    return BrokerUrl(found, unquote(path), given)


def invalid_url_error(reason: str, form: str) -> Refused:
    return Refused("InvalidArgument", f"the target's URL is not valid: {reason}. The expected format is {form}")


class BrokerError(Exception):
    """A broker failure with a message that is meant for the operator."""


def set_future_result_if_pending[T](result: asyncio.Future[T], value: T) -> None:
    if not result.done():
        result.set_result(value)


class Connection(Protocol):
    """One connection to a broker, which runs in asyncio. It is opened once, and is closed even if opening failed."""

    @property
    def is_open(self) -> bool: ...

    async def open(self) -> None: ...

    async def publish(self, message: Message) -> None:
        """Publish a message, and return once the broker has acknowledged it. A TimeoutError causes a switch to the next
        server."""

    async def close(self) -> None: ...


@contextlib.asynccontextmanager
async def open_threaded_sender(*servers: Callable[[], Connection]) -> AsyncIterator[Sender]:
    """Yield a sender whose connections run on an asyncio loop in a separate thread. `servers` are connection
    factories."""
    loop, stopped = asyncio.new_event_loop(), asyncio.Event()
    publisher = _Publisher(servers)

    def run() -> None:
        with asyncio.Runner(loop_factory=lambda: loop) as runner:
            runner.run(stopped.wait())
            runner.run(publisher.disconnect())

    thread = threading.Thread(target=run, name="broker", daemon=True)
    thread.start()
    try:
        yield ThrottledSender(_ThreadedSender(loop, publisher), _PARALLEL_MAX, BROKER_WAIT_S)
    finally:
        loop.call_soon_threadsafe(stopped.set)
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(thread.join, BROKER_WAIT_S)


class _Publisher:
    """Publishes through one connection at a time. All tasks that wait for a connection share one attempt to open it."""

    def __init__(self, servers: Collection[Callable[[], Connection]]) -> None:
        self._servers = deque(servers)  # ordered so that the next server to try is first
        self._connection: Connection | None = None
        self._opening: asyncio.Task[Connection] | None = None
        self._is_unresponsive = False

    async def publish(self, message: Message) -> Unavailable | None:
        """Publish a message. Return None if the broker acknowledged it, and otherwise the error."""
        try:
            connection = await self._ensure_connected()
            try:
                await asyncio.wait_for(connection.publish(message), BROKER_WAIT_S)
            except TimeoutError:
                # A broken network link does not close the socket.
                self._is_unresponsive |= connection is self._connection
                raise
        except Overloaded as error:
            return error
        except Exception as error:  # noqa: BLE001 - a failure in a library must not stop the steward
            kind = Overloaded if isinstance(error, TimeoutError) else Unavailable
            return kind("TargetUnavailable", _describe_error(error, BROKER_WAIT_S))
        return None

    async def _ensure_connected(self) -> Connection:
        if self._opening is None or self._opening.done():
            if self._connection is not None and self._connection.is_open and not self._is_unresponsive:
                return self._connection
            self._opening = asyncio.create_task(self._reconnect())
            # Retrieve the task's exception, so that asyncio does not log it as never retrieved.
            self._opening.add_done_callback(lambda task: task.cancelled() or task.exception())
        return await asyncio.shield(self._opening)

    async def _reconnect(self) -> Connection:
        await self.disconnect()
        reasons, wait_s = [], BROKER_WAIT_S / min(len(self._servers), _SERVERS_SHARING_TIMEOUT)
        for _ in range(len(self._servers)):
            self._connection = connection = self._servers[0]()
            self._servers.rotate(-1)
            try:
                await asyncio.wait_for(connection.open(), wait_s)
            except (BrokerError, OSError) as error:
                reasons.append(_describe_error(error, wait_s))
                await self.disconnect()
            else:
                self._is_unresponsive = False
                return connection
        raise BrokerError("; ".join(dict.fromkeys(reasons)))

    async def disconnect(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            with contextlib.suppress(Exception):  # the connection is broken or is being discarded anyway
                await asyncio.wait_for(connection.close(), 1)


def _describe_error(error: Exception, wait_s: float) -> str:
    is_silence = isinstance(error, TimeoutError)
    return str(error) or (f"the broker did not respond within {wait_s:.2g} s" if is_silence else repr(error))


@dataclass(frozen=True, slots=True)
class _ThreadedSender:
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
