"""Runs the concurrent tasks of one round of garbage collection, and throttles them with pauses between their steps."""

from collections.abc import Awaitable, Callable, Hashable

import msgspec
import trio

from api.runtime.workers.throttle import SLEEP_PER_STEP
from api.runtime.workers.worker import record_step_progress
from cluster.errors import TrilithError


class GarbageRoundCounts(msgspec.Struct):
    """Counts the work of one garbage collection round.

    Replicas count as `deleted`, as `kept` because a writer stored or reused them too recently, or as `waiting` for a
    daemon that is down, has failed or is slow.
    """

    uploads: int = 0
    references: int = 0
    deleted: int = 0
    kept: int = 0
    waiting: int = 0


class Throttle:
    """Throttles a garbage collection task by pausing after each step.

    The pause shrinks from three times the step's work to zero within `period_s`. By then new work is due, so a task
    that is still running has a growing backlog.
    """

    def __init__(self, period_s: float) -> None:
        self._period_s = period_s
        self._until = trio.current_time() + period_s

    async def pause_after_step(self, work_s: float) -> None:
        """Pause after a step that kept a member or a disk busy for `work_s` seconds."""
        left_s = max(0.0, self._until - trio.current_time())
        pause_s = left_s and min(left_s, SLEEP_PER_STEP * work_s * left_s / self._period_s)
        record_step_progress(pause_s)
        await trio.sleep(pause_s)


type Task = Callable[[Throttle], Awaitable[None]]


class GarbageRound:
    """The tasks of one garbage collection round, at most one per name. The first TrilithError of a task cancels all
    tasks, and is stored in `error`."""

    def __init__(self, nursery: trio.Nursery, epoch: int, tally: GarbageRoundCounts) -> None:
        self.epoch = epoch
        self.tally = tally
        self.error: TrilithError | None = None
        self.running: set[Hashable] = set()
        self._nursery = nursery
        self._next: dict[Hashable, Task] = {}
        self._waiting = trio.lowlevel.ParkingLot()

    def start(self, name: Hashable, task: Task, throttle: Throttle) -> None:
        """Start a task. If a task of that name is running, the new task runs after it and inherits its throttle."""
        self._next[name] = task
        if name not in self.running:
            self.running.add(name)
            self._nursery.start_soon(self._run_tasks, name, throttle)

    async def wait_until(self, condition: Callable[[], bool]) -> None:
        """Wait for a condition, which is checked whenever a task ends or calls `wake_waiting_tasks`."""
        while not condition():
            await self._waiting.park()

    def wake_waiting_tasks(self) -> None:
        """Wake the tasks in `wait_until`."""
        self._waiting.unpark_all()

    async def _run_tasks(self, name: Hashable, throttle: Throttle) -> None:
        try:
            while task := self._next.pop(name, None):
                await task(throttle)
        except TrilithError as error:
            self.error = self.error or error
            self._nursery.cancel_scope.cancel()
        else:
            self.running.remove(name)
            self.wake_waiting_tasks()
