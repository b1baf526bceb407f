"""Tracks the processes that poll this daemon's status. Does no I/O; the caller passes the time.

API processes and stewards have no address that another host could call, and they appear only in the configuration of
their own host. But each of them polls every daemon. So a daemon reports which of these processes it expects and which
have polled it, and the cluster status combines the reports of all daemons. A daemon also forwards what each process
reports about its workers.
"""

import math
import os

from chunkd.protocol.failure_detector import DOWN_S
from chunkd.protocol.messages import PollerReport, WorkerReport
from cluster.config import ChunkdConfig, Config
from cluster.local.listed_hosts import LISTED_VARIABLE
from cluster.rpc.server import Peer

LAST_REPORT_KEPT_S = 60.0
"""How long a disconnected process's last report on its background work is still forwarded. The report may list alerts
that the process has just sent."""


class Pollers:
    """Tracks which processes poll this daemon: the last poll time and worker report of each open connection."""

    def __init__(self, config: Config, own: ChunkdConfig) -> None:
        self._config = config
        self._folders = {"": config.home, own.name: str(config.path(own.directory))}
        self._folders |= {member.name: str(config.path(member.directory)) for member in config.member}
        self._command = "autojoin" if os.environ.get(LISTED_VARIABLE) else "server" if config.is_server else "up"
        self._polled_at: dict[Peer, float] = {}
        self._workers: dict[Peer, tuple[float, bytes]] = {}
        self._gone: dict[str, tuple[float, bytes]] = {}
        self._stopped: dict[str, Peer] = {}
        self._first_poll_at: float | None = None

    def record_connection(self, peer: Peer, is_open: bool) -> None:
        """Record that a connection opened or closed. A process counts as gone as soon as its connection closes."""
        if not is_open:
            self._polled_at.pop(peer, None)
            if last := self._workers.pop(peer, None):
                self._gone[peer.name] = last

    def worker_reports(self, now: float) -> list[WorkerReport]:
        """Return the latest worker report of each process. The report of a disconnected process has an infinite age."""
        self._gone = {name: last for name, last in self._gone.items() if now - last[0] < LAST_REPORT_KEPT_S}
        gone = [WorkerReport(name, math.inf, workers) for name, (_, workers) in self._gone.items()]
        return gone + [WorkerReport(peer.name, now - at, workers) for peer, (at, workers) in self._workers.items()]

    def record_poll(self, peer: Peer, now: float, workers: bytes = b"", *, is_last: bool = False) -> PollerReport:
        """Record a status poll, and return the `PollerReport` to include in the response."""
        if is_last:
            self._stopped[peer.name] = peer
        elif workers and self._stopped.get(peer.name, peer) is not peer:  # an extra API process sends no worker report
            del self._stopped[peer.name]
        if workers:
            self._workers[peer] = now, workers
        if self._first_poll_at is None:
            self._first_poll_at = now
        self._polled_at = {other: at for other, at in self._polled_at.items() if now - at < DOWN_S} | {peer: now}
        return PollerReport(
            apis=tuple(node.name for node in self._config.api),
            stewards=tuple(node.name for node in self._config.steward),
            heard=tuple({other.name for other in self._polled_at}),
            is_complete=now - self._first_poll_at >= DOWN_S,
            folders=self._folders,
            stopped=tuple(self._stopped),
            command=self._command,
        )
