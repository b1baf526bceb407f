"""Decides when a version that has failed is tried again. Pure."""

import math
from dataclasses import dataclass

from cluster.backoff import Backoff
from metaraft.protocol.replication import Waiting

KEYS_MAX = 10_000
"""Keys of a link that have a backoff of their own. Further keys share one (chosen)."""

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


class Retries:
    """The failures of one link. `others_at` is the time to retry the failed keys that have no backoff of their own."""

    def __init__(self, backoff: Backoff) -> None:
        self.others_at = -math.inf
        self._backoff = backoff
        self._keys: dict[str, _Failures] = {}

    def is_due(self, waiting: Waiting, now: float, *, with_others: bool) -> bool:
        failures = self._of(waiting)
        return (with_others or not waiting.error) if failures is None else now >= failures.due_at

    def note_failure(self, waiting: Waiting, now: float, *, has_uploaded: bool) -> bool:
        """Returns whether the version has failed for so long that the cause is unlikely to pass by itself."""
        longest_s = self._backoff.longest_s
        if waiting.key not in self._keys and len(self._keys) >= KEYS_MAX:
            self.others_at = now + _SHARED_PAUSE * longest_s
            return bool(waiting.error)
        failures = self._keys[waiting.key] = self._of(waiting) or _Failures(waiting.revision, now)
        failures.attempts += 1
        pause_s = self._backoff.after(failures.attempts)
        if has_uploaded:
            pause_s = longest_s * _UPLOAD_PAUSES[failures.uploads % len(_UPLOAD_PAUSES)]
            failures.uploads += 1
        failures.due_at = now + pause_s
        return failures.attempts >= len(_UPLOAD_PAUSES) and now - failures.first_at >= longest_s

    def note_success(self, key: str) -> None:
        self._keys.pop(key, None)

    def hasten(self) -> None:
        """Make all keys due. Their next pauses stay as long."""
        self.others_at = -math.inf
        for failures in self._keys.values():
            failures.due_at = -math.inf

    def clear(self) -> None:
        """Forget the failures, when the backlog is empty."""
        self._keys.clear()

    def _of(self, waiting: Waiting) -> _Failures | None:
        failures = self._keys.get(waiting.key)
        return failures if failures is not None and failures.revision == waiting.revision else None
