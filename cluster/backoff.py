"""Exponential backoff."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Backoff:
    """A pause that starts at `first_s` and doubles with each additional failure, up to `longest_s`."""

    first_s: float
    longest_s: float

    def after(self, failures: int) -> float:
        """The pause in seconds after this many failures in a row; 0 after none."""
        doublings = min(failures - 1, 64)  # a float overflows after 1,023
        return min(self.first_s * 2.0**doublings, self.longest_s) if failures else 0.0
