"""The loop that runs all background workers, and records the outcome of each step.

A step may fail or be cancelled at any point, so it must be safe to repeat. A worker that another steward must be able
to continue stores its cursor and its progress in the metadata. Its commands carry the epoch of the steward's lease, or
of the steward's assigned part of the work.

The `record_` functions apply to the step that the calling task belongs to. They do nothing outside a worker.
"""

import math
from collections.abc import Awaitable, Callable, Iterable
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial

import trio

from api.runtime.workers.states import FAILING_S, WorkerState, WorkerStates
from cluster.errors import TrilithError
from cluster.idle import sleep_while_idle
from cluster.limits import Timings
from cluster.log import get_logger
from trilith._backoff import Backoff

RECOVERED_AFTER_S = 20.0
"""How long a worker step that runs indefinitely must go without an error for the worker to count as recovered. The
step's tasks retry more often than this, so a lasting failure would have shown again."""

_POLL_S_MIN = 0.5
"""The shortest wait between worker steps that an idle process may lengthen to save CPU time. A shorter wait is only a
pause within ongoing work."""

_log = get_logger("steward")


@dataclass(frozen=True, slots=True)
class Worker:
    """A periodic background job. `step` does the work that is due, and returns the seconds until the next step.

    A step that raises TrilithError or OSError is retried after `timings.reconnect_s`. That backoff doubles up to
    `backoff_s_max`. The first step runs after `delay_s`. `log` is called for failures instead of logging the steward's
    event `job_failed`.

    Before a steward hands its slices of the work over to another steward, it awaits `finish`, and only then cancels the
    step.
    """

    name: str
    step: Callable[[], Awaitable[float]]
    backoff_s_max: float
    delay_s: float = 0.0
    log: Callable[..., object] | None = None
    finish: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint


@dataclass(slots=True)
class _StepContext:
    state: WorkerState
    # The time from which this step's progress counts as a success: once the step has run for longer than the last
    # failed step did.
    proven_at: float
    may_succeed: bool = True
    error_at: float = -math.inf


_current_step = ContextVar[_StepContext | None]("step", default=None)


async def run_workers(workers: Iterable[Worker], timings: Timings, states: WorkerStates | None = None) -> None:
    """Run workers concurrently until cancelled, and keep their states in `states` while they run.

    Returns when a step finds that the steward's lease, or its assignment to a part of the work, has expired.
    """
    states = states or WorkerStates()
    running = [(worker, states.add(worker.name)) for worker in workers]
    try:
        async with trio.open_nursery() as nursery:
            for worker, state in running:
                nursery.start_soon(_run_worker_loop, worker, state, timings, nursery.cancel_scope)
    finally:
        for _, state in running:
            states.states.remove(state)


def record_error(error: TrilithError, subject: str) -> None:
    """Record that the current worker step has failed for one disk, bucket or key, while it continues with the
    others."""
    if step := _current_step.get():
        step.state.record_error(f"{error.code}: {subject}: {error.message}")
        step.may_succeed, step.error_at = False, trio.current_time()


def record_postponed_retry() -> None:
    """Record that the current worker step has postponed the retry of failed work, so that the step does not count as a
    success."""
    if step := _current_step.get():
        step.may_succeed = False


def record_worker_paused(*, is_paused: bool) -> None:
    """Record whether the current worker step is idle because the cluster is paused."""
    if step := _current_step.get():
        step.state.is_paused = is_paused


def record_step_progress(pause_s: float = 0.0) -> None:
    """Record that the current worker step is making progress, and will continue after `pause_s`.

    A step may take hours, so progress can also count as a success.
    """
    if step := _current_step.get():
        step.state.due_at = max(step.state.due_at or 0.0, trio.current_time() + pause_s)
        if step.may_succeed and trio.current_time() >= step.proven_at:
            step.state.record_success()


def record_worker_loop_iteration() -> None:
    """Record that a worker step that runs indefinitely, supervising long-running tasks, has completed one iteration of
    its loop."""
    if step := _current_step.get():
        step.state.due_at = trio.current_time()
        if trio.current_time() >= step.error_at + RECOVERED_AFTER_S:
            step.state.record_success()


async def _run_worker_loop(worker: Worker, state: WorkerState, timings: Timings, all_workers: trio.CancelScope) -> None:
    """Run the steps of one worker in a loop. An error code is logged only once, until a step succeeds or fails with a
    different code."""
    log = worker.log or partial(_log.warning, "job_failed", job=worker.name)
    wait_s, logged, failed_after_s = worker.delay_s, "", 0.0
    while True:
        state.due_at = trio.current_time() + max(0.0, wait_s)
        await (trio.sleep if state.failures or wait_s < _POLL_S_MIN else sleep_while_idle)(max(0.0, wait_s))
        began = trio.current_time()
        _current_step.set(step := _StepContext(state, began + 2 * failed_after_s + FAILING_S))
        try:
            wait_s, logged = await worker.step(), ""
            if step.may_succeed:
                state.record_success()
        except (TrilithError, OSError) as error:
            code = error.code if isinstance(error, TrilithError) else type(error).__name__
            reason = error.message if isinstance(error, TrilithError) else str(error)
            state.record_error(f"{code}: {reason}")
            if code != logged:
                log(code=code, reason=reason)
            if code == "StaleSteward":
                all_workers.cancel()
            wait_s, logged = (
                Backoff(timings.reconnect_s, worker.backoff_s_max).delay_after_failures(state.failures),
                code,
            )
        if state.error_at is not None and state.error_at >= began:
            failed_after_s = state.error_at - began
        elif not state.failures:
            failed_after_s = 0.0
