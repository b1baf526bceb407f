"""The last success and the last error of each worker. They are kept in memory, and begin again with each lease."""

from typing import Literal

import msgspec
import trio

from cluster.waits import Pressure

FAILING_S = 10.0
"""A worker is failing once its errors in a row span this time (longer than an election or a restart)."""

STUCK_S = 300.0
"""A worker is stuck after this time without progress (ten times the deadline of a call to a disk)."""

UNKNOWN_PROXY_S = 86400.0
"""How long the status names an unknown proxy after its last request."""

_ERROR_CHARACTERS_MAX = 300

type Phase = Literal["starting", "serving", "waiting", "leaving"]
"""Where an API process is in the restarts for new settings (`api.steward.host_sync.restart_order`)."""


class WorkerState(msgspec.Struct, array_like=True):
    """One worker. `failures` counts the errors since the last success, of which the first was at `failing_since`.
    Progress is expected from `due_at` on. Times are those of trio, until `api.core.data.worker_reports` converts them.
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
        """Only `failing` and `stuck` need an operator."""
        if self.stuck_since is not None:
            return "stuck"
        if self.failing_since is not None and self.error_at is not None:
            return "failing" if self.error_at - self.failing_since >= FAILING_S else "retrying"
        return "paused" if self.is_paused else "starting" if self.succeeded_at is None else "ok"

    def note_success(self) -> None:
        self.succeeded_at, self.failures, self.failing_since = trio.current_time(), 0, None

    def note_error(self, error: str) -> None:
        self.error = error[:_ERROR_CHARACTERS_MAX].encode(errors="replace").decode()  # a path may have surrogates
        self.error_at = trio.current_time()
        self.failures += 1
        if self.failing_since is None:
            self.failing_since = self.error_at


class GarbageState(msgspec.Struct, array_like=True):
    """The `chunks` that are due for deletion, of which the oldest became due at `due_at`, and the rate of deletion.
    `skipped_disks` have some of these chunks, and were down, failing or too slow."""

    chunks: int = 0
    per_s: float = 0.0
    due_at: float | None = None
    skipped_disks: list[bytes] = []


class LostObjects(msgspec.Struct, array_like=True):
    """The number of versions and uploads with lost chunks, and the first `names`. A search may not be complete yet.
    `oldest` and `newest` are the revisions at which these objects were written, or 0 if they are not known."""

    count: int = 0
    names: list[str] = []
    is_complete: bool = False
    oldest: int = 0
    newest: int = 0


class WorkerStates(msgspec.Struct, array_like=True):
    """The workers of one process. `epoch` is that of the steward's lease, or 0 if the process does not hold it."""

    states: list[WorkerState] = []
    epoch: int = 0
    encoded_at: float = 0.0
    garbage: GarbageState | None = None
    limited: list[tuple[str, str]] = []
    """The kinds and names of the users and buckets whose rate limits have just refused requests."""
    phase: Phase = "serving"
    restarts_stalled: bool = False
    """Whether this process waits for its restart, and the restarts before it have stopped advancing."""
    removed_disks: list[str] = []
    """The chunk daemons that a steward's host keeps although their disks were removed."""
    lost: LostObjects | None = None
    started_s: float = 0.0
    """When an API process has started, as Unix time on its own clock."""
    pressure: Pressure | None = None
    joining: str = ""
    """The address of an API process's host, while that host joins the cluster."""
    alerts: bytes = b""
    """An encoded `api.operator.alerts.ledger.Published`, if this process sends alerts."""
    unknown_proxy: tuple[str, float] | None = None
    """The last private address that has forwarded a request without being a trusted proxy, and the time."""
    settings_checked_at: float | None = None
    """When the process last found that it uses its host's present settings. An earlier release reports None."""
    is_unsupervised: bool = False
    """Whether the process uses earlier settings, and has no supervisor that would start it again."""

    def add(self, name: str) -> WorkerState:
        self.states.append(WorkerState(name))
        return self.states[-1]

    def encode(self) -> bytes:
        """The report for other processes."""
        self.encoded_at = now = trio.current_time()
        if self.unknown_proxy is not None and now - self.unknown_proxy[1] > UNKNOWN_PROXY_S:
            self.unknown_proxy = None
        for state in self.states:
            state.stuck_since = state.due_at if state.due_at is not None and now - state.due_at >= STUCK_S else None
        return msgspec.msgpack.encode(self)
