"""Runs an extra API process, which the main API process starts under load (see `api.operator.extras`).

The extra process serves the connections that the main process passes to it, and sends its metrics to the main process.
"""

import math
import os
import signal
import socket
import ssl
import time
from collections.abc import Callable
from contextlib import closing, suppress

import structlog
import trio

from api.app import ApiComponents, build_api_process
from api.operator.extras.counts import Counts
from api.operator.extras.messages import (
    CONNECTIONS_PER_MESSAGE_MAX,
    FROM_PUBLIC_PORT,
    REPORT_S,
    ExtraProcessReport,
    ExtraProcessSetup,
    ReportReply,
    receive,
    send,
)
from api.operator.metrics.process import ProcessMetrics
from api.operator.metrics.siblings import TIMEOUT_S
from api.process import GRACEFUL_SHARE, start_services
from api.runtime.server.certificates import ReloadingCertificate
from api.runtime.server.lifetime import begin_shutdown, tune_memory_management
from api.runtime.server.server import serve
from api.runtime.server.sockets import AcceptedConnection, Listener
from api.runtime.workers.worker import run_workers
from cluster.errors import Refused, TrilithError
from cluster.exit_codes import RoleExit
from cluster.identity import load_identity
from cluster.idle import run_idle_tracker
from cluster.local.key_files import EXTRA_MARK
from cluster.local.public import CERTIFICATE, KEY
from cluster.log import get_logger
from cluster.memory import memory_budget
from cluster.outside_proxy import apply_outbound_config
from cluster.process import release_freed_memory
from cluster.rpc.catch_up import catch_up_key_registry
from cluster.rpc.streams import Connection
from cluster.tasks import move_on_after_unfrozen_time

_START_TIMEOUT_S = 30.0
"""The startup timeout. An extra process exits if it has not reached the metadata members within this time."""

_DISK_WAIT_S = 3.0
"""How long startup waits for chunk daemons that do not respond."""

_log = get_logger("api")


async def run_extra_process(number: int, channel_fd: int, link_fd: int) -> RoleExit:
    """Serve until the main API process closes the socket over which it passes connections, then finish the open
    requests."""
    structlog.contextvars.bind_contextvars(extra=number)
    with closing(Connection(socket.socket(fileno=link_fd))) as link:
        try:
            setup = await receive(link, ExtraProcessSetup)
            memory_budget.own_bytes = setup.budget_bytes
            apply_outbound_config(setup.config.outbound)
            tune_memory_management()
            extra = _ExtraProcess(setup, socket.socket(fileno=channel_fd), link)
        except trio.BrokenResourceError:
            return RoleExit.DONE
        except Refused as error:
            _log.error("refused_to_start", code=error.code, reason=error.message)
            return RoleExit.CONFIG
        await extra.run(number)
    return RoleExit.DONE


class _PassedConnectionListener(Listener):
    """A listener that receives its client connections from the main API process, as file descriptors.

    It calls `stop` when the main process closes the socket.
    """

    public_tls: ssl.SSLContext | None = None

    def __init__(self, channel: socket.socket, tls: ssl.SSLContext | None, stop: Callable[[], None]) -> None:
        super().__init__(channel, tls)
        self._stop = stop

    def accept_pending_connections(self, most: int) -> list[AcceptedConnection]:
        found: list[AcceptedConnection] = []
        with suppress(BlockingIOError):
            while len(found) < most:
                origin, passed, _, _ = socket.recv_fds(self.socket, 1, CONNECTIONS_PER_MESSAGE_MAX)
                if not origin:
                    self._stop()
                    break
                tls = self.public_tls if origin == FROM_PUBLIC_PORT else self.tls
                found += [(socket.socket(fileno=descriptor), tls) for descriptor in passed]
        return found


class _MetricsRequest:
    """An extra API process's request for the combined metrics of all API processes of its node. If `due` is set, the
    next report to the main process includes this request."""

    def __init__(self) -> None:
        self.due, self.answered = trio.Event(), trio.Event()
        self.metrics: ProcessMetrics | None = None


class _ExtraProcess:
    """The state and main loop of an extra API process.

    The constructor raises Refused (BadKeys) if the TLS certificate or a key is invalid.
    """

    def __init__(self, setup: ExtraProcessSetup, channel: socket.socket, link: Connection) -> None:
        config, node = setup.config, setup.node
        self._config, self._link = config, link
        tls = ReloadingCertificate(node.tls_cert, node.tls_key).context if node.tls_cert else None
        self._channel = _PassedConnectionListener(channel, tls, self._stop)
        self._public_files = [str(config.unresolved_path(config.identity.tls) / name) for name in (CERTIFICATE, KEY)]
        self._apps = apps = _build_components_like_main_process(setup)
        apps.router.admin.read_metrics = self._fetch_node_metrics
        self._stopping, self._metrics_request = trio.Event(), _MetricsRequest()
        self._is_terminated = False
        self._cpu_s = self._loop_cpu_s = 0.0

    async def run(self, number: int) -> None:
        apps, config, nodes = self._apps, self._config, self._apps.nodes
        apps.key_updates.name += f"{EXTRA_MARK}{number}"
        await catch_up_key_registry(config, nodes.me)
        async with trio.open_nursery() as services:
            services.cancel_scope.relative_deadline = _START_TIMEOUT_S
            await start_services(services, apps, config, nodes.me)
            await services.start(apps.key_updates.run, nodes.workers)
            await apps.process.bucket_made.wait()
            with trio.move_on_after(_DISK_WAIT_S):
                await nodes.wait_for_first_status()
            services.cancel_scope.deadline = math.inf
            # Wake the tasks that wait for request tracing to start, because `trilith trace` may already be running. The
            # first status of the chunk daemons did not wake them, since it arrived before any daemon could relay trace
            # records.
            nodes.traced.unpark_all()
            services.start_soon(run_idle_tracker, config)
            services.start_soon(run_workers, [apps.key_uses.worker()], config.timings, nodes.workers)
            services.start_soon(apps.adapt_request_limit)
            services.start_soon(apps.operations.feeds.cancel_waits_on_stop, self._stopping)
            services.start_soon(self._record_shutdown_signals)
            services.start_soon(self._send_reports_to_main_process)
            release_freed_memory()
            port = apps.object, [self._channel], apps.connections, apps.ids
            await serve("own", *port, stopping=self._stopping, graceful_s=GRACEFUL_SHARE * config.timings.shutdown_s)
            await apps.writer.finish()
            with move_on_after_unfrozen_time(1), suppress(TrilithError):
                await self._fetch_node_metrics()  # sends the final counters to the main process
                await apps.key_uses.report()
            services.cancel_scope.cancel()

    def _stop(self) -> None:
        if not self._stopping.is_set():
            begin_shutdown(self._stopping, self._config.timings.shutdown_s)

    async def _record_shutdown_signals(self) -> None:
        """Record SIGTERM and SIGINT without stopping.

        The main process coordinates the shutdown, because it may still be passing connections to this process.
        """
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            async for _ in signals:
                self._is_terminated = True

    async def _send_reports_to_main_process(self) -> None:
        self._loop_cpu_s = time.thread_time()
        certificate, key = self._public_files
        while True:
            # This file check blocks the event loop, which is acceptable because every TLS handshake makes the same
            # check.
            if self._channel.public_tls is None and os.path.exists(certificate):  # noqa: ASYNC240
                with suppress(Refused):  # without the certificate, the main process serves the public port itself
                    self._channel.public_tls = ReloadingCertificate(certificate, key).context
            self._metrics_request, metrics_request = _MetricsRequest(), self._metrics_request
            with suppress(trio.BrokenResourceError):
                await send(self._link, self._build_report_for_main_process(wants_metrics=metrics_request.due.is_set()))
                reply = await receive(self._link, ReportReply)
                metrics_request.metrics = reply.metrics
                if reply.surplus is not None:
                    self._apps.connections.surplus = reply.surplus
            metrics_request.answered.set()
            with trio.move_on_after(REPORT_S):
                await self._metrics_request.due.wait()

    async def _fetch_node_metrics(self) -> dict[str, ProcessMetrics | None]:
        """Send a report to the main process immediately, and return the metrics of the entire node from its reply."""
        (metrics_request := self._metrics_request).due.set()
        with move_on_after_unfrozen_time(TIMEOUT_S):
            await metrics_request.answered.wait()
        return {self._apps.process.name: metrics_request.metrics}

    def _build_report_for_main_process(self, *, wants_metrics: bool) -> ExtraProcessReport:
        apps, cpu_s, loop_cpu_s = self._apps, time.process_time(), time.thread_time()
        report = ExtraProcessReport(
            metrics=apps.siblings.read(),
            workers=apps.nodes.workers.encode(),
            cpu_s=cpu_s - self._cpu_s,
            loop_cpu_s=loop_cpu_s - self._loop_cpu_s,
            active=apps.connections.count_busy_connections(),
            has_public_certificate=self._channel.public_tls is not None,
            is_dispensable=not apps.connections.open and apps.audit.is_flushed,
            is_terminated=self._is_terminated,
            wants_metrics=wants_metrics,
        )
        Counts(apps.counters, apps.connections, apps.rates).clear()
        self._cpu_s, self._loop_cpu_s, apps.nodes.workers.unknown_proxy = cpu_s, loop_cpu_s, None
        return report


def _build_components_like_main_process(setup: ExtraProcessSetup) -> ApiComponents:
    """Build the components of an extra process, so that clients and other nodes see it as the main API process."""
    config, name = setup.config, setup.node.name
    apps = build_api_process(config, name, load_identity(config, name), setup.credentials, setup.cluster_key)
    apps.nodes.is_extra = True
    apps.process.ports["object"], apps.process.ports["operator"] = setup.ports
    apps.process.since -= setup.up_s
    return apps
