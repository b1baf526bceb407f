"""How much of its log a leader must keep for members that install a snapshot. Pure.

For each slot that uses a snapshot, the leader keeps the entries after that snapshot. It keeps them until the slot has
caught up to the snapshot, or has been silent for `KEEP_S`.
"""

from collections.abc import Callable

KEEP_S = 60.0
"""How long snapshot and log are kept for a member that sends no requests (chosen)."""


class LogRetention:
    def __init__(self, keep_s: float = KEEP_S) -> None:
        self._keep_s = keep_s
        self._retained: dict[int, tuple[int, float]] = {}  # slot -> (last index of its snapshot, expiry)

    def use(self, slot: int, index: int, now: float) -> None:
        """A slot requested a snapshot that ends at `index` or later."""
        self._retained[slot] = index, now + self._keep_s

    def lowest(self, now: float, match: Callable[[int], int]) -> int | None:
        """The index to keep the log from, if any. `match` returns the last index that a slot is known to have."""
        retained = self._retained.items()
        return min((index for slot, (index, until) in retained if now < until and match(slot) < index), default=None)
