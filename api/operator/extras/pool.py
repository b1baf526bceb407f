"""Runs in the first API process: starts and stops additional API processes as the load changes, and passes client
connections to them."""

import math
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from copy import replace
from dataclasses import dataclass, field
from itertools import count
from operator import attrgetter
from pathlib import Path

import trio

from api.core.data.worker_reports import decode_worker_report
from api.operator.extras.counts import Counts, add_gauges
from api.operator.extras.load import ROUND_S, wait_until_process_is_busy
from api.operator.extras.messages import (
    CONNECTIONS_PER_MESSAGE_MAX,
    FROM_OBJECT_PORT,
    FROM_PUBLIC_PORT,
    ExtraProcessReport,
    ExtraProcessSetup,
    ReportReply,
    receive,
    send,
)
from api.operator.extras.sizing import (
    PROCESS_BYTES,
    ProcessDemand,
    budget_per_process,
    connections_to_shed,
    processes_max,
)
from api.operator.metrics.process import ProcessMetrics
from api.operator.process import ApiProcessState
from api.runtime.server.public_port import public_port_error
from api.runtime.server.sockets import AcceptedConnection
from api.runtime.workers.states import WorkerState, WorkerStates
from cluster.config import FILE_NAME, ApiConfig, Config
from cluster.identity import Credentials
from cluster.installed import is_version_replaced
from cluster.local.exits import ExitStatus, describe_process_exit
from cluster.local.supervisor import role_command
from cluster.log import get_logger
from cluster.machine import is_memory_nearly_exhausted
from cluster.memory import memory_budget
from cluster.rpc.streams import Connection
from cluster.tasks import cancel_after_unfrozen_time, open_unwrapping_nursery

FAILURE_BACKOFF_S = 10.0
"""The backoff before another extra API process is started after one has failed. It grows linearly with consecutive
failures."""

_SILENT_ROUNDS_MAX = 60
"""The number of load measurement intervals (`ROUND_S`) without a report after which an extra API process is killed.

No intervals are counted while the whole host is paused.
"""

_EMPTY_ROUNDS = 3
"""The number of load measurement intervals (`ROUND_S`) for which an unneeded extra process keeps running after its last
connection has closed.

It uses this time to finish writing replicas and to deliver traces.
"""

_STOP_SHARE = 0.8
"""The fraction of the timeout `shutdown_s` after which an extra API process that is still stopping is killed."""

_log = get_logger("extras")


@dataclass(eq=False)
class _ExtraProcess:
    number: int
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)  # cancelling this scope kills the process
    ended: trio.Event = field(default_factory=trio.Event)
    pid: int = 0
    channel: socket.socket | None = None  # the socket over which client connections are passed
    report: ExtraProcessReport | None = None
    workers: WorkerStates = field(default_factory=WorkerStates)
    active: int = 0  # active connections at the last load measurement, plus those passed since
    # The number of client connections that this process must close to balance the load; sent in the reply to its next
    # report.
    surplus: float | None = None
    silent_rounds: int = 0
    empty_rounds: int = 0
    stopping: trio.Event = field(default_factory=trio.Event)

    def try_pass_connections(self, arrivals: list[AcceptedConnection], *, is_public: bool) -> bool:
        """Pass connections to the extra process and close them in this one. Return False if it cannot accept them."""
        # The connections are counted even if passing them to this extra process fails, so that the next connections go
        # to other processes.
        self.active += len(arrivals)
        if self.channel is None or self.report is None or (is_public and not self.report.has_public_certificate):
            return False
        origin = FROM_PUBLIC_PORT if is_public else FROM_OBJECT_PORT
        try:
            socket.send_fds(self.channel, [origin], [client.fileno() for client, _ in arrivals])
        except OSError:  # the process has exited, or its socket buffer is full
            return False
        for client, _ in arrivals:
            client.close()
        return True


@dataclass(eq=False)
class ExtraProcessPool(trio.abc.AsyncResource):
    """The pool of extra API processes. The constructor's arguments are components of the first process."""

    config: Config
    node: ApiConfig
    credentials: Credentials
    cluster_key: bytes
    process: ApiProcessState
    counts: Counts
    workers: WorkerStates
    own_metrics: Callable[[], ProcessMetrics]
    on_crash: Callable[[], object]

    def __post_init__(self) -> None:
        self._connections = self.counts.connections
        self._budget_bytes = memory_budget.own_bytes
        self._processes_max = self._wanted = 1
        self._extras: list[_ExtraProcess] = []
        self._accepting: list[_ExtraProcess] = []
        self._published_workers: list[WorkerState] = []
        self._active = self._failures = 0
        self._cpu_s = self._loop_cpu_s = 0.0  # total CPU time of all extra processes so far
        self._paused_until = -math.inf

    async def run(self, cores: float) -> None:
        """Scale the pool with the load until cancelled, which kills the extra processes.

        `cores` is the number of cores that this process has just used.
        """
        self._connections.pass_on = self._distribute_connections
        async with trio.open_nursery() as nursery:
            while True:
                self._processes_max, demand = processes_max(self.config.limits, self._budget_bytes), ProcessDemand()
                self._resize_pool_and_balance_load(demand, cores, nursery)
                while self._extras:
                    began, cpu_s = trio.current_time(), time.thread_time() + self._loop_cpu_s
                    await trio.sleep(ROUND_S)
                    cores = (time.thread_time() + self._loop_cpu_s - cpu_s) / (trio.current_time() - began)
                    self._resize_pool_and_balance_load(demand, cores, nursery)
                memory_budget.own_bytes = self._budget_bytes
                cores = await wait_until_process_is_busy(self._connections)

    async def aclose(self) -> None:
        """Let the extra processes complete their open requests, and wait until they have exited."""
        self._paused_until = math.inf
        for extra in self._extras:
            self._stop_extra_process(extra)
        while self._extras:
            await self._extras[0].ended.wait()

    def metrics(self) -> ProcessMetrics:
        """Return the combined metrics of the first process and all extra processes."""
        total = self.own_metrics()
        total.extra_cpu_s = self._cpu_s
        for extra in self._extras:
            if extra.report is not None:
                total.extra_pids.append(extra.pid)
                add_gauges(total, extra.report.metrics)
        return total

    def _distribute_connections(self, arrivals: list[AcceptedConnection], is_public: bool) -> list[AcceptedConnection]:
        """Distribute new connections among the API processes, and return those that this process keeps.

        Connections are passed in batches, because each message wakes a process. The batch size grows with the number of
        connections in the current measurement interval.
        """
        kept: list[AcceptedConnection] = []
        while arrivals:
            size = min(CONNECTIONS_PER_MESSAGE_MAX, 1 + self._active // 8)
            run, arrivals = arrivals[:size], arrivals[size:]
            extra = min(self._accepting, key=attrgetter("active"), default=None)
            if extra is None or extra.active > self._active or not extra.try_pass_connections(run, is_public=is_public):
                self._active += len(run)
                kept += run
        return kept

    def _resize_pool_and_balance_load(self, demand: ProcessDemand, cores: float, nursery: trio.Nursery) -> None:
        self._active = self._connections.count_busy_connections()
        for extra in self._extras:
            extra.active = extra.report.active if extra.report else 0
            extra.silent_rounds += 1
            if extra.silent_rounds > _SILENT_ROUNDS_MAX:
                extra.scope.cancel()
        running = [extra for extra in self._extras if not extra.stopping.is_set()]
        active = self._active + sum(extra.active for extra in running)
        # Run no extra processes while the public port is closed: they would pass the health checks that must then fail.
        most = 1 if public_port_error(self.workers, "object") else self._processes_max
        self._wanted = min(most, demand.processes_wanted(min(self._wanted, 1 + len(running)), cores, active))
        for _ in range(self._wanted - 1 - len(self._extras)):
            self._maybe_start_extra_process(nursery)
        for extra in running[self._wanted - 1 :]:
            self._retire_extra_process(extra)
        self._accepting = [extra for extra in running[: self._wanted - 1] if extra.report and extra.silent_rounds == 1]
        self._connections.surplus, *others = connections_to_shed(
            [self._active, *(extra.active for extra in self._accepting)]
        )
        self._active -= int(self._connections.surplus)
        for extra, surplus in zip(self._accepting, others, strict=True):
            extra.surplus, extra.active, extra.empty_rounds = surplus, extra.active - surplus, 0
        self._add_extra_processes_to_status()

    def _maybe_start_extra_process(self, nursery: trio.Nursery) -> None:
        if trio.current_time() < self._paused_until or is_version_replaced():
            return
        if memory_budget.can_allocate(PROCESS_BYTES) and not is_memory_nearly_exhausted():
            memory_budget.own_bytes = budget_per_process(self._budget_bytes, self._processes_max)
            taken = {extra.number for extra in self._extras}
            self._extras.append(extra := _ExtraProcess(next(number for number in count(1) if number not in taken)))
            nursery.start_soon(self._supervise_extra_process, extra)

    def _retire_extra_process(self, extra: _ExtraProcess) -> None:
        is_empty = extra.report is None or (extra.report.is_dispensable and extra.silent_rounds == 1)
        extra.surplus, extra.empty_rounds = math.inf, extra.empty_rounds + 1 if is_empty else 0
        if extra.empty_rounds >= _EMPTY_ROUNDS:
            self._stop_extra_process(extra)

    def _stop_extra_process(self, extra: _ExtraProcess) -> None:
        extra.stopping.set()
        if extra.channel is not None:
            extra.channel.close()
        self._accepting = [other for other in self._accepting if other is not extra]

    def _add_extra_processes_to_status(self) -> None:
        """Add the extra processes' load, and their failing or stuck workers, to the status of this process."""
        ports = [extra.report.metrics.ports["object"] for extra in self._extras if extra.report]
        self.process.extras = [(port.requests, port.connections) for port in ports]
        own = self.workers
        for state in self._published_workers:
            own.states.remove(state)
        self._published_workers, own.limited = [], self.counts.rates.reached
        for extra in self._extras:
            troubled = (state for state in extra.workers.states if state.failures or state.stuck_since)
            self._published_workers += [replace(state, name=f"{state.name}_extra_{extra.number}") for state in troubled]
            own.limited = sorted({*own.limited, *extra.workers.limited})
        own.states += self._published_workers

    async def _supervise_extra_process(self, extra: _ExtraProcess) -> None:
        try:
            exit_status: ExitStatus = await self._run_process(extra)
        except OSError as error:
            exit_status = error
        if extra.stopping.is_set() and not (exit_status and extra.report):
            self._failures = 0
            _log.info("extra_process_ended", extra=extra.number)
        else:
            self._failures += 1
            self._paused_until = max(self._paused_until, trio.current_time() + FAILURE_BACKOFF_S * self._failures)
            _log.warning(
                "extra_process_failed", extra=extra.number, reason=f"the process {describe_process_exit(exit_status)}"
            )
            if extra.report:  # the failed process was already serving requests, so it may have accepted uploads
                self.on_crash()
        self._stop_extra_process(extra)
        self._extras.remove(extra)
        extra.ended.set()

    async def _run_process(self, extra: _ExtraProcess) -> int:
        """Start an extra process, handle its reports until it exits, and return its exit code.

        Raises OSError if the process cannot be started.
        """
        with ExitStack() as stack:
            extra.channel, their_channel = map(stack.enter_context, socket.socketpair())
            ours, theirs = map(stack.enter_context, socket.socketpair())
            extra.channel.setblocking(False)
            link, passed = stack.enter_context(closing(Connection(ours))), (their_channel.fileno(), theirs.fileno())
            arguments = map(str, ("--extra", extra.number, *passed))
            command = role_command("api", Path(self.config.base, FILE_NAME), self.node.name, *arguments)
            with their_channel, theirs:
                child = await trio.lowlevel.open_process(command, stdin=subprocess.DEVNULL, pass_fds=passed)
            extra.pid = child.pid
            _log.info("extra_process_started", extra=extra.number, pid=child.pid)
            try:
                with extra.scope:
                    async with open_unwrapping_nursery() as nursery:
                        nursery.start_soon(self._kill_if_stop_times_out, extra)
                        with suppress(trio.BrokenResourceError):
                            await self._handle_reports(extra, link)
                        await child.wait()
                        nursery.cancel_scope.cancel()
            finally:
                child.kill()
        return await child.wait()

    async def _kill_if_stop_times_out(self, extra: _ExtraProcess) -> None:
        await extra.stopping.wait()
        await cancel_after_unfrozen_time(
            extra.scope, _STOP_SHARE * self.config.timings.shutdown_s if extra.report else 0
        )

    async def _handle_reports(self, extra: _ExtraProcess, link: Connection) -> None:
        given = self.config, self.node, self.credentials, self.cluster_key
        ports, up_s = (self.process.ports["object"], self.process.ports["operator"]), self.process.facts().up_s
        await send(link, ExtraProcessSetup(*given, ports, up_s, memory_budget.own_bytes))
        while True:
            extra.report = report = await receive(link, ExtraProcessReport)
            extra.workers, extra.silent_rounds = decode_worker_report(report.workers, trio.current_time()), 0
            self.counts.add(report.metrics)
            self._cpu_s += report.cpu_s
            self._loop_cpu_s += report.loop_cpu_s
            if proxy := extra.workers.unknown_proxy:
                self.workers.unknown_proxy = proxy[0], trio.current_time()
            if report.is_terminated:
                self._stop_extra_process(extra)
            surplus, extra.surplus = extra.surplus, None
            await send(link, ReportReply(surplus, self.metrics() if report.wants_metrics else None))
