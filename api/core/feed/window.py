"""Tracks the unfinished changes that a feed follower has in memory, and decides which change to deliver next. Does no
I/O.

Rules:

* A change is attempted only after all earlier changes of its key are finished.
* A key whose change has failed is retried with backoff, and does not delay other keys. Retries use at most half of the
  concurrent deliveries.
* After `DOWN_AFTER_FAILURES` consecutive first attempts have failed, the target counts as down. Only one attempt is
  then made at a time, with pauses, until an attempt succeeds.
* The cursor stays before the oldest unfinished change. Finished changes use no memory, however far ahead of the cursor
  they are.
"""

import heapq
import math
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable

from metaraft.protocol.feed import Change
from trilith._backoff import Backoff

CHANGES_MAX = 10_000
"""The number of undelivered changes at which the follower of a change feed stops reading more. They use about 6 MB with
object keys of 100 bytes."""

READY_MAX = 500
"""The number of object keys waiting for their first delivery attempt at which the follower of a change feed stops
reading more changes."""

DOWN_AFTER_FAILURES = 8

BACKOFF = Backoff(0.1, 5.0)

PROBE_S_MAX = 1.0
"""The longest pause between delivery attempts while the target is down."""

RETRIES_PER_S_MAX = 50
"""The approximate maximum rate of retries. If many keys are failing, their backoff grows beyond `BACKOFF.longest_s` to
stay at this rate."""


class DeliveryWindow:
    """The delivery queue of one subscription, which covers the changes from its cursor to the last change that was
    read."""

    def __init__(self, cursor: int, parallel: int) -> None:
        self._parallel = parallel
        self._skipped = cursor  # changes up to this revision are skipped
        self._last: Change | None = None
        # The sequence number of each unfinished change, keyed by the change's revision.
        self._unfinished: OrderedDict[int, int] = OrderedDict()
        self._keys: dict[str, deque[Change]] = {}  # each key is in exactly one of `_ready`, `_retries` and `_running`
        self._ready: deque[str] = deque()
        self._retries: list[tuple[float, str]] = []  # a heap, ordered by the time of the next attempt
        self._running: set[str] = set()
        self._failures: dict[str, int] = {}  # how often the oldest unfinished change of each object key has failed
        self._retrying = 0
        self._consecutive_failures = 0
        self._probe_at = 0.0

    @property
    def cursor(self) -> int:
        """The revision of the change feed up to which no change is still waiting for delivery."""
        if self._unfinished:
            return max(self._skipped, next(iter(self._unfinished)) - 1)
        return max(self._skipped, 0 if self._last is None else self._last.revision)

    @property
    def finished_changes_after_cursor(self) -> int:
        """The number of finished changes after the cursor."""
        if self._last is None or not self._unfinished:
            return 0
        return self._last.number + 1 - next(iter(self._unfinished.values())) - len(self._unfinished)

    @property
    def failing(self) -> int:
        """The number of object keys whose latest delivery attempt has failed."""
        return len(self._failures)

    @property
    def has_capacity(self) -> bool:
        return len(self._unfinished) < CHANGES_MAX and len(self._ready) < READY_MAX

    @property
    def next_attempt_at(self) -> float:
        """The time at which `take_next_change` will return a change, unless the state changes before then."""
        if self._consecutive_failures >= DOWN_AFTER_FAILURES:
            return self._probe_at if self._keys and not self._running else math.inf
        if len(self._running) >= self._parallel:
            return math.inf
        return -math.inf if self._ready else self._next_retry_time

    @property
    def _next_retry_time(self) -> float:
        return self._retries[0][0] if self._retries and self._retrying < max(1, self._parallel // 2) else math.inf

    def add(self, changes: Iterable[Change], wants: Callable[[Change], bool]) -> None:
        """Add the next changes of the feed. Changes for which `wants` returns false count as finished immediately."""
        for change in changes:
            self._last = change
            if change.revision > self._skipped and wants(change):
                self._unfinished[change.revision] = change.number
                if change.key not in self._keys:
                    self._keys[change.key] = deque()
                    self._ready.append(change.key)
                self._keys[change.key].append(change)

    def take_next_change(self, now: float) -> Change | None:
        """Return a change to deliver now, or None if none is due. The caller must then call `finish` or `fail`."""
        if self.next_attempt_at > now:
            return None
        if self._consecutive_failures >= DOWN_AFTER_FAILURES and self._ready:
            key = self._ready.pop()  # try the newest object key, in case the target rejects only a series of older keys
        elif self._consecutive_failures >= DOWN_AFTER_FAILURES or self._next_retry_time <= now:
            _, key = heapq.heappop(self._retries)
            self._retrying += 1
        else:
            key = self._ready.popleft()
        self._running.add(key)
        return self._keys[key][0]

    def finish(self, change: Change) -> None:
        """Record that a change was delivered."""
        self._end_delivery_attempt(change)
        self._consecutive_failures = 0
        self._unfinished.pop(change.revision, None)
        self._keys[change.key].popleft()
        self._queue_next_change_of_key(change.key)

    def fail(self, change: Change, now: float) -> None:
        """Record that the delivery of a change has failed, and schedule a retry."""
        key = change.key
        self._end_delivery_attempt(change)
        if key not in self._failures or self._consecutive_failures >= DOWN_AFTER_FAILURES:
            self._consecutive_failures += 1
            self._probe_at = now + Backoff(BACKOFF.first_s, PROBE_S_MAX).delay_after_failures(
                self._consecutive_failures - DOWN_AFTER_FAILURES + 1
            )
        if change.revision <= self._skipped:
            self._queue_next_change_of_key(key)
            return
        failures = self._failures[key] = self._failures.get(key, 0) + 1
        longest_s = max(BACKOFF.longest_s, len(self._failures) / RETRIES_PER_S_MAX)
        heapq.heappush(self._retries, (now + Backoff(BACKOFF.first_s, longest_s).delay_after_failures(failures), key))

    def skip_to_cursor(self, cursor: int) -> None:
        """Discard the unfinished changes up to a cursor without delivering them."""
        if cursor <= self.cursor:
            return
        self._skipped = cursor
        while self._unfinished and next(iter(self._unfinished)) <= cursor:
            self._unfinished.popitem(last=False)
        freed = [key for key, changes in self._keys.items() if changes[0].revision <= cursor]
        idle = set(freed) - self._running
        self._ready = deque(key for key in self._ready if key not in idle)
        self._retries = sorted(retry for retry in self._retries if retry[1] not in idle)
        for key in freed:
            if key in idle:
                self._queue_next_change_of_key(key)

    def _end_delivery_attempt(self, change: Change) -> None:
        self._running.remove(change.key)
        self._retrying -= change.key in self._failures

    def _queue_next_change_of_key(self, key: str) -> None:
        """Queue the next change of a key for its first attempt, after dropping any skipped changes."""
        self._failures.pop(key, None)
        changes = self._keys[key]
        while changes and changes[0].revision <= self._skipped:
            changes.popleft()
        if changes:
            self._ready.append(key)
        else:
            del self._keys[key]
