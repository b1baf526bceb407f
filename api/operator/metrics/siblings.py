"""Collects the metrics of all API processes that share an operator port.

The kernel passes each connection to any one of these processes, so successive scrapes reach different processes. Each
process therefore serves its metrics to the others on a Unix socket. A response has the metrics of all processes,
labelled by process, so sums are correct and no counter appears to decrease. A process that does not respond is reported
as down, and its series are missing. When it responds again, its series resume with its own counts.
"""

import socket
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path

import msgspec
import trio

from api.operator.metrics.process import ProcessMetrics
from cluster.config import Config, UnixAddress, parse_address
from cluster.containment import log_or_reraise_connection_error
from cluster.errors import UNDECODABLE, TrilithError
from cluster.identity import NodeIdentity
from cluster.limits import MIB
from cluster.local.hosts import local_nodes_only
from cluster.log import get_logger
from cluster.rpc.sockets import Listener, dial, open_listener

TIMEOUT_S = 2.0
"""The timeout for reading another API process's metrics, after which it counts as down. Prometheus waits ten
seconds."""

BYTES_MAX = 4 * MIB
"""The maximum size of another API process's metrics. The usual size is some tens of kilobytes."""

_ACCEPT_PAUSE_S = 0.1
"""The pause before accepting connections again after the process ran out of file descriptors."""

type ReadMetrics = Callable[[], Awaitable[dict[str, ProcessMetrics | None]]]
"""A function that returns the metrics of all API processes by name, like
`SiblingMetrics.read_metrics_of_all_processes`."""

_log = get_logger("metrics")
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(ProcessMetrics).decode


class SiblingMetrics:
    """Exchanges metrics with the other API processes on the same operator port. `read` returns this process's
    metrics."""

    def __init__(self, config: Config, me: NodeIdentity, read: Callable[[], ProcessMetrics]) -> None:
        self._config = config
        self._me = me
        self.read = read
        self._names: tuple[str, ...] | None = None

    async def run(self) -> None:
        """Serve the metrics of this process to the other API processes until cancelled. Returns if there are none."""
        if not await self._sibling_names():
            return
        try:
            async with (
                open_listener(self._socket_address(self._me.name), self._me) as listener,
                trio.open_nursery() as nursery,
            ):
                while True:
                    try:
                        sock = await listener.accept()
                    except OSError:
                        await trio.sleep(_ACCEPT_PAUSE_S)
                        continue
                    nursery.start_soon(self._send_metrics_to_sibling, listener, sock)
        except (TrilithError, OSError) as error:
            reason = error.message if isinstance(error, TrilithError) else str(error)
            _log.warning("metrics_not_shared", reason=reason)

    async def _send_metrics_to_sibling(self, listener: Listener, sock: socket.socket) -> None:
        try:
            with trio.move_on_after(TIMEOUT_S), closing(await listener.authenticate(sock)) as connection:
                await connection.send_all(_encode(self.read()))
        # `log_or_reraise_connection_error` re-raises the errors that must propagate.
        except BaseException as error:  # noqa: BLE001
            log_or_reraise_connection_error(error, expected=(TrilithError, trio.BrokenResourceError))

    async def read_metrics_of_all_processes(self) -> dict[str, ProcessMetrics | None]:
        """Return the metrics of all API processes by name, starting with this one. Unresponsive processes map to
        None."""
        found: dict[str, ProcessMetrics | None] = {self._me.name: self.read()}
        async with trio.open_nursery() as nursery:
            for name in await self._sibling_names():
                found[name] = None
                nursery.start_soon(self._fetch_sibling_metrics, name, found)
        return found

    async def _fetch_sibling_metrics(self, name: str, found: dict[str, ProcessMetrics | None]) -> None:
        body = bytearray()
        with trio.move_on_after(TIMEOUT_S):
            try:
                connection = await dial(self._socket_address(name), name, self._me)
                try:
                    while len(body) <= BYTES_MAX and (piece := bytes(await connection.receive())):
                        body += piece
                finally:
                    connection.close()
                found[name] = _decode(body)
            except (TrilithError, trio.BrokenResourceError, *UNDECODABLE) as error:
                _log.info("sibling_without_metrics", sibling=name, reason=str(error))

    def _socket_address(self, name: str) -> UnixAddress:
        """Return the address of a process's metrics socket, which is in the same folder as the members' sockets.

        Raises Refused (BadAddress) if the path is too long.
        """
        member = parse_address(self._config.member[0].listen, self._config.base)
        folder = Path(member.path).parent if isinstance(member, UnixAddress) else self._config.path(self._config.run)
        found = parse_address(f"unix:{folder}/{name}.metrics")
        assert isinstance(found, UnixAddress)
        return found

    async def _sibling_names(self) -> tuple[str, ...]:
        if self._names is None:
            self._names = await trio.to_thread.run_sync(self._find_sibling_names)
        return self._names

    def _find_sibling_names(self) -> tuple[str, ...]:
        """Return the names of the other API processes on this host with the same listen address. May block on DNS."""
        listens = {node.name: node.operator_listen for node in self._config.api}
        same = [name for name, listen in listens.items() if listen == listens[self._me.name] and name != self._me.name]
        if not same:
            return ()
        here = {node.name for node in local_nodes_only(self._config).api}
        return tuple(name for name in same if name in here)
