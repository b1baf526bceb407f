"""The unfinished changes that a follower has in memory, and which of them to attempt next. Pure.

Rules:
* A change is attempted only after all earlier changes of its key are finished.
* A key whose change has failed waits with backoff, and holds back no other key. Repeated attempts take at most half of
  the parallel places.
* After `DOWN_AFTER` first attempts in a row have failed, the target counts as down: one attempt is made at a time, with
  pauses, until one succeeds.
* The cursor is before the oldest unfinished change. Finished changes take no memory, however far they are ahead.
"""

import heapq
import math
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable

from cluster.backoff import Backoff
from metaraft.protocol.feed import Change

CHANGES_MAX = 10_000
"""No more changes are read while this many are unfinished: some 6 MB with keys of 100 bytes."""

READY_MAX = 500
"""No more changes are read while this many keys wait for their first attempt."""

DOWN_AFTER = 8

BACKOFF = Backoff(0.1, 5.0)

PROBE_S_MAX = 1.0
"""The longest pause between attempts at a target that is down."""

RETRIES_PER_S_MAX = 50
"""With many failing keys, their backoff grows beyond `BACKOFF.longest_s` to keep about this rate."""


class Window:
    """The changes of one subscription between its cursor and the last one that was read."""

    def __init__(self, cursor: int, parallel: int) -> None:
        self._parallel = parallel
        self._skipped = cursor  # changes up to here are given up
        self._last: Change | None = None
        self._unfinished: OrderedDict[int, int] = OrderedDict()  # the number of each change, by its revision
        self._keys: dict[str, deque[Change]] = {}  # each key is in one of the next three
        self._ready: deque[str] = deque()
        self._retries: list[tuple[float, str]] = []  # a heap, by the time of the next attempt
        self._running: set[str] = set()
        self._failures: dict[str, int] = {}  # of the first change of a key
        self._retrying = 0
        self._streak = 0
        self._probe_at = 0.0

    @property
    def cursor(self) -> int:
        """All changes up to this revision are finished."""
        if self._unfinished:
            return max(self._skipped, next(iter(self._unfinished)) - 1)
        return max(self._skipped, 0 if self._last is None else self._last.revision)

    @property
    def ahead(self) -> int:
        """The number of finished changes after the cursor."""
        if self._last is None or not self._unfinished:
            return 0
        return self._last.number + 1 - next(iter(self._unfinished.values())) - len(self._unfinished)

    @property
    def failing(self) -> int:
        """The number of keys whose latest attempt has failed."""
        return len(self._failures)

    @property
    def has_room(self) -> bool:
        return len(self._unfinished) < CHANGES_MAX and len(self._ready) < READY_MAX

    @property
    def next_attempt_at(self) -> float:
        """When `take` has a change, unless something else happens before."""
        if self._streak >= DOWN_AFTER:
            return self._probe_at if self._keys and not self._running else math.inf
        if len(self._running) >= self._parallel:
            return math.inf
        return -math.inf if self._ready else self._retry_at

    @property
    def _retry_at(self) -> float:
        return self._retries[0][0] if self._retries and self._retrying < max(1, self._parallel // 2) else math.inf

    def add(self, changes: Iterable[Change], wants: Callable[[Change], bool]) -> None:
        """Add the next changes of the feed. Those that are not wanted are finished at once."""
        for change in changes:
            self._last = change
            if change.revision > self._skipped and wants(change):
                self._unfinished[change.revision] = change.number
                if change.key not in self._keys:
                    self._keys[change.key] = deque()
                    self._ready.append(change.key)
                self._keys[change.key].append(change)

    def take(self, now: float) -> Change | None:
        """A change to attempt now. `finish` or `fail` must follow."""
        if self.next_attempt_at > now:
            return None
        if self._streak >= DOWN_AFTER and self._ready:
            key = self._ready.pop()  # the newest, in case that the target only rejects a run of keys
        elif self._streak >= DOWN_AFTER or self._retry_at <= now:
            _, key = heapq.heappop(self._retries)
            self._retrying += 1
        else:
            key = self._ready.popleft()
        self._running.add(key)
        return self._keys[key][0]

    def finish(self, change: Change) -> None:
        """Note that an attempt has succeeded."""
        self._end_attempt(change)
        self._streak = 0
        self._unfinished.pop(change.revision, None)
        self._keys[change.key].popleft()
        self._go_on(change.key)

    def fail(self, change: Change, now: float) -> None:
        """Note that an attempt has failed."""
        key = change.key
        self._end_attempt(change)
        if key not in self._failures or self._streak >= DOWN_AFTER:
            self._streak += 1
            self._probe_at = now + Backoff(BACKOFF.first_s, PROBE_S_MAX).after(self._streak - DOWN_AFTER + 1)
        if change.revision <= self._skipped:
            self._go_on(key)
            return
        failures = self._failures[key] = self._failures.get(key, 0) + 1
        longest_s = max(BACKOFF.longest_s, len(self._failures) / RETRIES_PER_S_MAX)
        heapq.heappush(self._retries, (now + Backoff(BACKOFF.first_s, longest_s).after(failures), key))

    def skip(self, cursor: int) -> None:
        """Give up the changes up to a cursor."""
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
                self._go_on(key)

    def _end_attempt(self, change: Change) -> None:
        self._running.remove(change.key)
        self._retrying -= change.key in self._failures

    def _go_on(self, key: str) -> None:
        """Let the next change of a key that is not skipped have its first attempt."""
        self._failures.pop(key, None)
        changes = self._keys[key]
        while changes and changes[0].revision <= self._skipped:
            changes.popleft()
        if changes:
            self._ready.append(key)
        else:
            del self._keys[key]
