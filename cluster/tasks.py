"""Helpers for running work concurrently, in other trio tasks or in threads."""

import contextvars
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial

import trio

from cluster.errors import TrilithError

_STEP_S = 0.5


@asynccontextmanager
async def open_unwrapping_nursery() -> AsyncIterator[trio.Nursery]:
    """Open a nursery that re-raises a TrilithError or OSError of its block unwrapped, after cancelling the tasks."""
    failure: TrilithError | OSError | None = None
    async with trio.open_nursery() as nursery:
        try:
            yield nursery
        except (TrilithError, OSError) as error:
            failure = error
            nursery.cancel_scope.cancel()
    if failure is not None:
        raise failure


@asynccontextmanager
async def open_first_error_nursery() -> AsyncIterator[trio.Nursery]:
    """Open a nursery that re-raises the first TrilithError of its block or tasks, instead of an exception group.

    The group is raised unchanged if it contains other kinds of exceptions. If an enclosing scope is cancelled, the
    cancellation is raised instead of the errors, because that scope would otherwise pass them on still wrapped in a
    group.
    """
    try:
        async with trio.open_nursery() as nursery:
            yield nursery
    except BaseExceptionGroup as errors:
        if errors.split((TrilithError, trio.Cancelled))[1] is not None:
            raise
        raise next(leaf_exceptions(errors.subgroup(trio.Cancelled) or errors)) from None


@contextmanager
def repeat_in_thread(step: Callable[[], object], interval_s: float) -> Iterator[None]:
    """Call `step` every `interval_s` in a background thread, while the context is active."""
    ended = threading.Event()

    def repeat() -> None:
        while not ended.wait(interval_s):
            step()

    thread = threading.Thread(target=repeat, daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def leaf_exceptions(error: BaseException) -> Iterator[BaseException]:
    """Yield the individual exceptions in a nested exception group, or the exception itself if it is not a group."""
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            yield from leaf_exceptions(inner)
    else:
        yield error


def split_timeout_into_short_waits(seconds: float, step_s: float = _STEP_S) -> Iterator[float]:
    """Yield short wait durations that add up to `seconds`, for a timeout that ignores time spent frozen.

    A frozen process, as in a paused container, loses only one step. A single long wait would expire as soon as the
    process resumes, before the processes that were frozen with it can react.
    """
    while seconds > 0:
        yield min(seconds, step_s)
        seconds -= step_s


async def cancel_after_unfrozen_time(scope: trio.CancelScope, seconds: float) -> None:
    """Cancel a scope after `seconds`, not counting time during which this process is frozen."""
    for wait_s in split_timeout_into_short_waits(seconds, min(_STEP_S, seconds / 5)):
        await trio.sleep(wait_s)
    scope.cancel()


@contextmanager
def move_on_after_unfrozen_time(seconds: float, *, shield: bool = False) -> Iterator[trio.CancelScope]:
    """Time out like `trio.move_on_after`, but without counting time during which this process is frozen.

    Use it for shutdown steps, which get no second attempt.
    """
    scope, timing = trio.CancelScope(shield=shield), trio.CancelScope()

    async def run_timer() -> None:
        with timing:
            await cancel_after_unfrozen_time(scope, seconds)

    trio.lowlevel.spawn_system_task(run_timer)  # a nursery would put the block's errors into a group
    try:
        with scope:
            yield scope
    finally:
        timing.cancel()


async def in_thread[*A, T](call: Callable[[*A], T], *arguments: *A) -> T:
    """Run a function in a thread, like `trio.to_thread.run_sync` but with less overhead.

    A call that has begun is awaited even after a cancellation. The caller must limit the number of threads. Trio's
    function also renames the thread twice and passes through the event loop once more, which doubles the cost
    (measured).
    """
    await trio.lowlevel.checkpoint_if_cancelled()
    on_loop = trio.lowlevel.current_trio_token().run_sync_soon
    trio.lowlevel.start_thread_soon(
        partial(contextvars.copy_context().run, call, *arguments),
        partial(on_loop, trio.lowlevel.reschedule, trio.lowlevel.current_task()),
    )
    return await trio.lowlevel.wait_task_rescheduled(lambda _: trio.lowlevel.Abort.FAILED)  # type: ignore[no-any-return]


async def acquire_limiter_token(limiter: trio.CapacityLimiter) -> None:
    """Acquire a token of the limiter, without yielding to the event loop if one is free."""
    try:
        limiter.acquire_nowait()
    except trio.WouldBlock:
        await limiter.acquire()


async def in_limited_thread[*A, T](limiter: trio.CapacityLimiter, call: Callable[[*A], T], *arguments: *A) -> T:
    """Run a function with `in_thread` while holding a token of the limiter."""
    await acquire_limiter_token(limiter)
    try:
        return await in_thread(call, *arguments)
    finally:
        limiter.release()
