"""Work beside the calling task: in other tasks, or in a thread."""

import contextvars
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial

import trio

from cluster.errors import TrilithError

_STEP_S = 0.5


@asynccontextmanager
async def open_tasks() -> AsyncIterator[trio.Nursery]:
    """A nursery whose block may fail. Its TrilithError or OSError cancels the tasks, and is raised as it is, not in a
    group."""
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
async def open_calls() -> AsyncIterator[trio.Nursery]:
    """A nursery whose tasks may fail too. The first TrilithError of the block or of a task is raised as it is, unless
    there are other exceptions. A cancellation from outside goes first, because its scope would leave the errors in a
    group."""
    try:
        async with trio.open_nursery() as nursery:
            yield nursery
    except BaseExceptionGroup as errors:
        if errors.split((TrilithError, trio.Cancelled))[1] is not None:
            raise
        raise next(leaves(errors.subgroup(trio.Cancelled) or errors)) from None


@contextmanager
def repeating(step: Callable[[], object], interval_s: float) -> Iterator[None]:
    """Call `step` in a thread, after each interval."""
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


def leaves(error: BaseException) -> Iterator[BaseException]:
    """The exceptions in a group and in groups within it; or the exception itself."""
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            yield from leaves(inner)
    else:
        yield error


def running_time(seconds: float, step_s: float = _STEP_S) -> Iterator[float]:
    """Short waits that add up to a time limit. A frozen process, as in a paused container, loses only one of them.

    A single wait would end as soon as the process runs again, before those that were frozen with it can react."""
    while seconds > 0:
        yield min(seconds, step_s)
        seconds -= step_s


async def cancel_after(scope: trio.CancelScope, seconds: float) -> None:
    """Cancel a scope after this much `running_time`."""
    for wait_s in running_time(seconds, min(_STEP_S, seconds / 5)):
        await trio.sleep(wait_s)
    scope.cancel()


@contextmanager
def move_on_after_running(seconds: float, *, shield: bool = False) -> Iterator[trio.CancelScope]:
    """As `trio.move_on_after`, but in `running_time`. It is for the steps of a stop, which get no second attempt."""
    scope, timing = trio.CancelScope(shield=shield), trio.CancelScope()

    async def count() -> None:
        with timing:
            await cancel_after(scope, seconds)

    trio.lowlevel.spawn_system_task(count)  # a nursery would put the block's errors into a group
    try:
        with scope:
            yield scope
    finally:
        timing.cancel()


async def in_thread[*A, T](call: Callable[[*A], T], *arguments: *A) -> T:
    """As `trio.to_thread.run_sync`: a call that has begun is awaited even after a cancel. The caller limits the number
    of threads.

    Trio's function also renames the thread twice and passes through the event loop once more. That doubles the cost
    (measured).
    """
    await trio.lowlevel.checkpoint_if_cancelled()
    on_loop = trio.lowlevel.current_trio_token().run_sync_soon
    trio.lowlevel.start_thread_soon(
        partial(contextvars.copy_context().run, call, *arguments),
        partial(on_loop, trio.lowlevel.reschedule, trio.lowlevel.current_task()),
    )
    return await trio.lowlevel.wait_task_rescheduled(lambda _: trio.lowlevel.Abort.FAILED)  # type: ignore[no-any-return]


async def take_token(limiter: trio.CapacityLimiter) -> None:
    """As `limiter.acquire`, without a pass through the event loop if a token is free."""
    try:
        limiter.acquire_nowait()
    except trio.WouldBlock:
        await limiter.acquire()


async def in_limited_thread[*A, T](limiter: trio.CapacityLimiter, call: Callable[[*A], T], *arguments: *A) -> T:
    """As `in_thread`, with a token of the limiter."""
    await take_token(limiter)
    try:
        return await in_thread(call, *arguments)
    finally:
        limiter.release()
