"""Batches the items of many tasks into one commit."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

import trio

from cluster.errors import OutcomeUnknown, TrilithError

BATCH_ITEMS_MAX = 48
BATCH_WAIT_S = 0.1
"""How long a batch waits for another item before it is committed. A batch with `BATCH_ITEMS_MAX` items is committed
immediately."""


@dataclass(slots=True)
class _Batch[T]:
    items: list[T] = field(default_factory=list)
    timer: trio.CancelScope = field(default_factory=trio.CancelScope)
    ended: trio.Event = field(default_factory=trio.Event)
    error: TrilithError | None = field(default_factory=lambda: OutcomeUnknown("Interrupted", "the batch was cancelled"))


class CommitBatcher[T]:
    """Collects items into batches for `commit`. The task that adds the first item of a batch commits that batch."""

    def __init__(self, commit: Callable[[tuple[T, ...]], Awaitable[object]]) -> None:
        self._commit = commit
        self._open = _Batch[T]()

    async def add(self, item: T) -> None:
        """Add an item, and return once its batch is committed. Raises the batch's error if the commit fails."""
        if len(self._open.items) == BATCH_ITEMS_MAX or self._open.timer.cancel_called or self._open.ended.is_set():
            self._open = _Batch()
        batch = self._open
        batch.items.append(item)
        batch.timer.deadline = trio.current_time() + (BATCH_WAIT_S if len(batch.items) < BATCH_ITEMS_MAX else 0)
        await (self._commit_batch_after_delay(batch) if len(batch.items) == 1 else batch.ended.wait())
        if batch.error is not None:
            raise batch.error

    async def _commit_batch_after_delay(self, batch: _Batch[T]) -> None:
        try:
            with batch.timer:
                await trio.sleep_forever()
            await self._commit(tuple(batch.items))
            batch.error = None
        except TrilithError as error:
            batch.error = error
        finally:
            batch.ended.set()
