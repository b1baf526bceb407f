"""The interface through which a transfer reports its progress."""

from typing import Protocol


class Meter(Protocol):
    """Counts the bytes of a transfer. Several threads may call `add`."""

    def start(self, name: str, total: int | None) -> None:
        """Begin a new file, or a new attempt."""

    def add(self, count: int) -> None:
        """Count more bytes. A negative count takes back bytes that will be sent again."""


class NoMeter:
    """A meter that shows nothing."""

    def start(self, name: str, total: int | None) -> None:
        """Do nothing."""

    def add(self, count: int) -> None:
        """Do nothing."""
