"""Decides when a version that has failed is tried again. Pure."""

import math
from dataclasses import dataclass

from cluster.backoff import Backoff
from metaraft.protocol.replication import Waiting

KEYS_MAX = 10_000
"""Keys of a link that have a backoff of their own. Additional keys share one."""

_UPLOAD_PAUSES = (1 / 12, 1.0, 9.0)
"""The pauses after uploads that were in vain, which repeat, in multiples of the longest backoff. If that is a minute,
no version is uploaded more than three times in ten minutes."""

_SHARED_PAUSE = 5.0
"""The pause of the keys that share a backoff, in the same unit."""


@dataclass(slots=True)
class _Failures:
    revision: int
    first_at: float
    due_at: float = 0.0
    attempts: int = 0
    uploads: int = 0
    uploaded_at: tuple[float, ...] = (-math.inf,) * len(_UPLOAD_PAUSES)  # the latest ones


class Retries:
    """The failures of one link. `others_at` is the time to retry the failed keys that have no backoff of their own."""

    def __init__(self, backoff: Backoff) -> None:
        self.others_at = -math.inf
        self._backoff = backoff
        self._keys: dict[str, _Failures] = {}

    def is_due(self, waiting: Waiting, now: float, *, with_others: bool) -> bool:
        failures = self._of(waiting)
        return (with_others or not waiting.error) if failures is None else now >= failures.due_at

    def note_failure(self, waiting: Waiting, now: float, *, uploads: int) -> bool:
        """Returns whether the version has failed for so long or so often that the cause is unlikely to pass."""
        longest_s = self._backoff.longest_s
        if waiting.key not in self._keys and len(self._keys) >= KEYS_MAX:
            self.others_at = now + _SHARED_PAUSE * longest_s
            return bool(waiting.error)
        earlier = len(_UPLOAD_PAUSES) - 1 if waiting.failed else 0  # a previous steward may have made them
        failures = self._keys[waiting.key] = self._of(waiting) or _Failures(waiting.revision, now, uploads=earlier)
        failures.attempts += 1
        pause_s = self._backoff.after(failures.attempts)
        for _ in range(uploads):
            pause_s = longest_s * _UPLOAD_PAUSES[failures.uploads % len(_UPLOAD_PAUSES)]
            failures.uploads += 1
            failures.uploaded_at = (*failures.uploaded_at[1:], now)
        failures.due_at = max(now + pause_s, self._allowed_at(failures))
        lasts = failures.attempts >= len(_UPLOAD_PAUSES) and now - failures.first_at >= longest_s
        return lasts or now < self._allowed_at(failures)

    def note_success(self, key: str) -> None:
        self._keys.pop(key, None)

    def hasten(self, now: float) -> bool:
        """Make the keys due that may be uploaded again, and return whether all are. Their next pauses stay as long."""
        for failures in self._keys.values():
            failures.due_at = self._allowed_at(failures)
        return now >= self.others_at and all(now >= failures.due_at for failures in self._keys.values())

    def clear(self) -> None:
        """Forget the failures, which makes all keys due."""
        self.others_at = -math.inf
        self._keys.clear()

    def _allowed_at(self, failures: _Failures) -> float:
        return failures.uploaded_at[0] + sum(_UPLOAD_PAUSES) * self._backoff.longest_s

    def _of(self, waiting: Waiting) -> _Failures | None:
        failures = self._keys.get(waiting.key)
        return failures if failures is not None and failures.revision == waiting.revision else None
