"""Exponential backoff."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Backoff:
    """An exponential backoff: the delay starts at `first_s` and doubles with each failure, up to `longest_s`."""

    first_s: float
    longest_s: float

    def delay_after_failures(self, failures: int) -> float:
        """Return the delay in seconds after `failures` consecutive failures, or 0 if there were none."""
        doublings = min(failures - 1, 64)  # capped, because a float overflows after 1,023 doublings
        return min(self.first_s * 2.0**doublings, self.longest_s) if failures else 0.0
