"""Decides when a version that failed to replicate is retried. Does no I/O.

A failed version is retried until it succeeds or is deleted, and the later versions of its key wait for it.
"""

import math
from dataclasses import dataclass

from metaraft.protocol.replication import BacklogEntry
from trilith._backoff import Backoff

KEYS_MAX = 10_000
"""The maximum number of keys per link with their own backoff. All other failed keys share one backoff."""

_UPLOAD_PAUSES = (1 / 12, 1.0, 9.0)
"""The repeating sequence of pauses before a version is uploaded again after a failed attempt has wasted an upload, in
multiples of the maximum backoff.

With a maximum backoff of one minute, no version is uploaded more than three times in ten minutes.
"""

_SHARED_PAUSE = 5.0
"""The retry pause for the failed keys that share one backoff because too many keys have failed to give each its own, in
multiples of the maximum backoff."""


@dataclass(slots=True)
class _KeyFailures:
    revision: int
    first_at: float
    due_at: float = 0.0
    attempts: int = 0
    uploads: int = 0
    uploaded_at: tuple[float, ...] = (-math.inf,) * len(_UPLOAD_PAUSES)  # times of the most recent uploads


class RetrySchedule:
    """The retry schedule for the failed keys of one link. `others_at` is the retry time for keys without their own
    backoff."""

    def __init__(self, backoff: Backoff) -> None:
        self.others_at = -math.inf
        self._backoff = backoff
        self._keys: dict[str, _KeyFailures] = {}

    def is_due(self, waiting: BacklogEntry, now: float, *, with_others: bool) -> bool:
        failures = self._failures_of_key(waiting)
        return (with_others or not waiting.error) if failures is None else now >= failures.due_at

    def record_failure(self, waiting: BacklogEntry, now: float, *, uploads: int) -> bool:
        """Record a failed attempt and schedule the retry.

        Returns whether the version has failed for so long or so often that the cause is probably permanent.
        """
        longest_s = self._backoff.longest_s
        if waiting.key not in self._keys and len(self._keys) >= KEYS_MAX:
            self.others_at = now + _SHARED_PAUSE * longest_s
            return bool(waiting.error)
        # If the version is already marked as failed, assume that a previous steward has uploaded it repeatedly.
        earlier = len(_UPLOAD_PAUSES) - 1 if waiting.failed else 0
        failures = self._keys[waiting.key] = self._failures_of_key(waiting) or _KeyFailures(
            waiting.revision, now, uploads=earlier
        )
        failures.attempts += 1
        pause_s = self._backoff.delay_after_failures(failures.attempts)
        for _ in range(uploads):
            pause_s = longest_s * _UPLOAD_PAUSES[failures.uploads % len(_UPLOAD_PAUSES)]
            failures.uploads += 1
            failures.uploaded_at = (*failures.uploaded_at[1:], now)
        failures.due_at = max(now + pause_s, self._next_upload_allowed_at(failures))
        lasts = failures.attempts >= len(_UPLOAD_PAUSES) and now - failures.first_at >= longest_s
        return lasts or now < self._next_upload_allowed_at(failures)

    def record_success(self, key: str) -> None:
        self._keys.pop(key, None)

    def retry_all_keys_early(self, now: float) -> bool:
        """Make each key due as soon as the limit on repeated uploads allows, and return whether all keys are due now.

        The backoff for their later failures is not reset.
        """
        for failures in self._keys.values():
            failures.due_at = self._next_upload_allowed_at(failures)
        return now >= self.others_at and all(now >= failures.due_at for failures in self._keys.values())

    def clear(self) -> None:
        """Forget all failures, which makes all keys due."""
        self.others_at = -math.inf
        self._keys.clear()

    def _next_upload_allowed_at(self, failures: _KeyFailures) -> float:
        return failures.uploaded_at[0] + sum(_UPLOAD_PAUSES) * self._backoff.longest_s

    def _failures_of_key(self, waiting: BacklogEntry) -> _KeyFailures | None:
        failures = self._keys.get(waiting.key)
        return failures if failures is not None and failures.revision == waiting.revision else None
