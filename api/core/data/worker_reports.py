"""Collects the states of the workers of all processes.

Each process sends its worker states with every poll of a chunk daemon, which keeps the last report in memory
(`chunkd.pollers`). So reports cause no metadata write, and need neither a quorum nor synchronized clocks.
"""

import time
from contextlib import suppress
from dataclasses import dataclass, field

import msgspec
import trio

from api.core.data.nodes import Nodes
from api.runtime.workers.states import GarbageCollectionBacklog, LostObjects, Phase, WorkerState, WorkerStates
from chunkd.protocol.client import ChunkClient
from chunkd.protocol.failure_detector import DOWN_S
from chunkd.protocol.messages import WorkerReport
from cluster.errors import UNDECODABLE, TrilithError
from cluster.waits import ResourcePressure

QUERIED_DAEMONS_MAX = 3
"""The number of chunk daemons that are queried for worker reports. Each daemon has the reports of all processes that
can reach it."""

WAIT_S = 1.0
"""The timeout for sending or fetching worker reports. The daemon answers from memory."""


@dataclass(frozen=True, slots=True)
class ClusterWorkerStates:
    """The states of the background workers of all processes, by process name. Times are Unix times on this host's
    clock.

    A process that is missing has not reported, so its state is unknown. `steward` is the process that holds the newest
    steward lease, if known, and `garbage` is its garbage collection backlog. `limited` and `restarts_stalled` combine
    the `WorkerStates` fields of the same names from all processes.
    """

    by_process: dict[str, list[WorkerState]]
    steward: str | None
    garbage: GarbageCollectionBacklog | None = None
    limited: tuple[tuple[str, str], ...] = ()
    phases: dict[str, Phase] = field(default_factory=dict)
    restarts_stalled: bool = False
    # Maps the name of each removed chunk daemon to the name of a steward that runs on the same host.
    removed_disks: dict[str, str] = field(default_factory=dict)
    lost: LostObjects | None = None  # the lost objects that the active steward has found
    started_s: dict[str, float] = field(default_factory=dict)  # each process's start time, on its own clock
    pressures: dict[str, ResourcePressure] = field(default_factory=dict)
    joining: frozenset[str] = frozenset()  # the addresses of hosts that are joining the cluster
    alerts: dict[str, bytes] = field(default_factory=dict)
    previous_alerts: tuple[bytes, ...] = ()  # the alerts of processes that have exited or stopped reporting
    unknown_proxies: tuple[str, ...] = ()
    settings_checked_at: dict[str, float] = field(default_factory=dict)
    unsupervised: frozenset[str] = frozenset()


async def read_workers(nodes: Nodes, *, is_command: bool = False) -> ClusterWorkerStates:
    """Fetch the newest worker report of each process from the chunk daemons. Never raises an error.

    `is_command` means that the caller is a CLI command. A command may share its name with a process, so it adds no
    report of its own.
    """
    reports = [] if is_command or nodes.is_extra else [WorkerReport(nodes.me.name, 0.0, nodes.workers.encode())]
    now, age_s_max = time.time(), DOWN_S + nodes.polls.round_duration_s(len(nodes.up()))

    async def fetch_reports(node: ChunkClient) -> None:
        with suppress(TrilithError):  # the daemon is down
            reports.extend(await node.worker_reports(deadline=trio.current_time() + WAIT_S))

    async with trio.open_nursery() as nursery:
        for node in sorted(nodes.responding_daemons(), key=nodes.is_failing)[:QUERIED_DAEMONS_MAX]:
            nursery.start_soon(fetch_reports, node)
    found: dict[str, WorkerStates] = {}
    previous = []
    for report in sorted(reports, key=lambda report: report.age_s):
        with suppress(*UNDECODABLE):
            if report.age_s >= age_s_max:
                previous.append(decode_worker_report(report.workers, now).alerts)
            elif report.process not in found:
                found[report.process] = decode_worker_report(report.workers, now - report.age_s)
    epoch, steward = max(((one.epoch, name) for name, one in found.items()), default=(0, ""))
    # Skip stewards with an older lease epoch: they have been replaced, but have not noticed yet.
    by_process = {name: one.states for name, one in sorted(found.items()) if one.epoch in (0, epoch)}
    limited = tuple(sorted({each for one in found.values() for each in one.limited}))
    phases = {name: one.phase for name, one in found.items()}
    stalled = any(one.restarts_stalled for one in found.values())
    removed = {disk: name for name, one in found.items() for disk in one.removed_disks}
    garbage = found[steward].garbage if epoch else None
    lost = found[steward].lost if epoch else None
    holder, started_s = steward if epoch else None, {name: one.started_s for name, one in found.items()}
    proxies = tuple(sorted({one.unknown_proxy[0] for one in found.values() if one.unknown_proxy}))
    return ClusterWorkerStates(
        by_process,
        holder,
        garbage,
        limited,
        phases,
        stalled,
        removed,
        lost,
        started_s,
        unknown_proxies=proxies,
        pressures={name: one.pressure for name, one in found.items() if one.pressure},
        joining=frozenset(one.joining for one in found.values() if one.joining),
        alerts={name: one.alerts for name, one in found.items() if one.alerts},
        previous_alerts=tuple(filter(None, previous)),
        settings_checked_at={name: one.settings_checked_at for name, one in found.items()},
        unsupervised=frozenset(name for name, one in found.items() if one.is_unsupervised),
    )


async def publish_workers(nodes: Nodes, *, is_last: bool = False) -> None:
    """Send this process's worker report to the daemons without waiting for the next poll. Never raises an error.

    `is_last` means that the process is shutting down gracefully.
    """

    async def send(node: ChunkClient) -> None:
        with suppress(TrilithError):
            await node.status(deadline=trio.current_time() + WAIT_S, workers=nodes.workers.encode(), is_last=is_last)

    async with trio.open_nursery() as nursery:
        for node in nodes.responding_daemons():
            nursery.start_soon(send, node)


def decode_worker_report(encoded: bytes, sent_at: float) -> WorkerStates:
    """Decode a worker report, and convert its times to the clock on which the report was sent at `sent_at`."""
    workers = msgspec.msgpack.decode(encoded, type=WorkerStates)
    for state in workers.states:
        for name in ("succeeded_at", "error_at", "failing_since", "due_at", "stuck_since"):
            if (at := getattr(state, name)) is not None:
                setattr(state, name, at - workers.encoded_at + sent_at)
    if workers.garbage is not None and workers.garbage.due_at is not None:
        workers.garbage.due_at += sent_at - workers.encoded_at
    workers.settings_checked_at += sent_at - workers.encoded_at
    return workers
