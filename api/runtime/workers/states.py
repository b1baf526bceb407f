"""Tracks the last success and the last error of each background worker. The state is kept in memory, and is reset each
time the steward acquires its lease."""

import math
from typing import Literal

import msgspec
import trio

from cluster.waits import ResourcePressure

FAILING_S = 10.0
"""How long a worker's consecutive errors must last before the worker counts as failing. It is longer than an election
or a restart."""

STUCK_S = 300.0
"""How long a worker may make no progress before it counts as stuck. It is ten times the deadline of a call to a
disk."""

UNKNOWN_PROXY_S = 86400.0
"""How long the status keeps reporting an untrusted proxy after the proxy's last request."""

_ERROR_CHARACTERS_MAX = 300

type Phase = Literal["starting", "serving", "waiting", "leaving"]
"""The stage of an API process in a rolling restart for new settings (`api.steward.host_sync.restart_order`)."""


class WorkerState(msgspec.Struct, array_like=True):
    """The health of one worker.

    `failures` counts the errors since the last success, and `failing_since` is the time of the first of these errors.
    `due_at` is the time from which progress is expected. All times are on trio's clock, until
    `api.core.data.worker_reports` converts them.
    """

    name: str
    succeeded_at: float | None = None
    error: str = ""
    error_at: float | None = None
    failures: int = 0
    failing_since: float | None = None
    due_at: float | None = None
    stuck_since: float | None = None
    is_paused: bool = False

    @property
    def condition(self) -> Literal["starting", "paused", "ok", "retrying", "failing", "stuck"]:
        """The worker's health as one word. Only `failing` and `stuck` need an operator's attention."""
        if self.stuck_since is not None:
            return "stuck"
        if self.failing_since is not None and self.error_at is not None:
            return "failing" if self.error_at - self.failing_since >= FAILING_S else "retrying"
        return "paused" if self.is_paused else "starting" if self.succeeded_at is None else "ok"

    def record_success(self) -> None:
        self.succeeded_at, self.failures, self.failing_since = trio.current_time(), 0, None

    def record_error(self, error: str) -> None:
        # A file path in the error message may contain Unicode surrogates, which cannot be encoded as UTF-8.
        self.error = error[:_ERROR_CHARACTERS_MAX].encode(errors="replace").decode()
        self.error_at = trio.current_time()
        self.failures += 1
        if self.failing_since is None:
            self.failing_since = self.error_at


class GarbageCollectionBacklog(msgspec.Struct, array_like=True):
    """The backlog of garbage collection.

    `chunks` is the number of chunks that are due for deletion, and `due_at` is when the oldest of them became due.
    `per_s` is the rate of deletion. `skipped_disks` lists the disks that store some of these chunks but were down,
    failing or too slow.
    """

    chunks: int = 0
    per_s: float = 0.0
    due_at: float | None = None
    skipped_disks: list[bytes] = []


class LostObjects(msgspec.Struct, array_like=True):
    """The result of a search for object versions and uploads that have lost chunks. The search may still be running.

    `count` is their number, and `names` lists the first of them. `oldest` and `newest` are the lowest and highest
    revisions at which they were written, or 0 if unknown.
    """

    count: int = 0
    names: list[str] = []
    is_complete: bool = False
    oldest: int = 0
    newest: int = 0


class WorkerStates(msgspec.Struct, array_like=True):
    """The states of all workers of one process, and other status fields that the process publishes.

    `epoch` is the epoch of the steward's lease, or 0 if the process does not hold the lease.
    """

    states: list[WorkerState] = []
    epoch: int = 0
    encoded_at: float = 0.0
    garbage: GarbageCollectionBacklog | None = None
    limited: list[tuple[str, str]] = []
    """The kind and name of each user or bucket whose rate limit has recently refused requests."""
    phase: Phase = "serving"
    restarts_stalled: bool = False
    """Whether this process is waiting to restart in a rolling restart that has stopped making progress."""
    removed_disks: list[str] = []
    """The chunk daemons that still exist on the steward's host although their disks were removed from the cluster."""
    lost: LostObjects | None = None
    started_s: float = 0.0
    """The start time of an API process, as Unix time on the process's own clock."""
    pressure: ResourcePressure | None = None
    joining: str = ""
    """The address of an API process's host while that host is joining the cluster, and otherwise empty."""
    alerts: bytes = b""
    """An encoded `api.operator.alerts.ledger.PublishedAlerts`, if this process sends alerts."""
    unknown_proxy: tuple[str, float] | None = None
    """The most recent private address that forwarded a request without being a trusted proxy, and the time of that
    request."""
    settings_checked_at: float = -math.inf
    """When the process last confirmed that it uses its host's current settings."""
    is_unsupervised: bool = False
    """Whether the process uses outdated settings and has no supervisor that could restart it."""

    def add(self, name: str) -> WorkerState:
        self.states.append(WorkerState(name))
        return self.states[-1]

    def encode(self) -> bytes:
        """Determine which workers are stuck, and return the states of all workers, encoded for other processes."""
        self.encoded_at = now = trio.current_time()
        if self.unknown_proxy is not None and now - self.unknown_proxy[1] > UNKNOWN_PROXY_S:
            self.unknown_proxy = None
        for state in self.states:
            state.stuck_since = state.due_at if state.due_at is not None and now - state.due_at >= STUCK_S else None
        return msgspec.msgpack.encode(self)
