"""Bounds the memory of bodies that are read whole.

Each body counts only the bytes that have arrived, so a slow client takes little from others.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from api.runtime.admission.request_slots import LARGE_BYTES
from cluster.errors import Unavailable
from cluster.fairness import current_caller, is_within_share
from cluster.limits import MIB
from cluster.memory import memory_budget

DOCUMENTS_BYTES_MAX = 64 * MIB
"""Of all documents that a process is reading (8 of the largest)."""

_BYTES_MIN = 9 * MIB
"""One caller's share of this has room for the largest document."""


class DocumentMemory:
    """Buffers for documents, with at most `most` bytes together, or fewer within a small memory budget."""

    def __init__(self, most: int, small_bytes: int = 0) -> None:
        """A document of up to `small_bytes` is never refused."""
        self._small_bytes = small_bytes
        self._most = most
        self._bytes = 0
        self._held: dict[str, int] = {}  # bytes by caller

    @property
    def most(self) -> int:
        """The bytes that all buffers may have."""
        return memory_budget.size(1 / 4, self._most, min(self._most, _BYTES_MIN))

    @contextmanager
    def buffer(self) -> Iterator[bytearray]:
        """An empty buffer, to be filled by `append`. Its bytes are counted until the context ends."""
        data = bytearray()
        try:
            yield data
        finally:
            self._bytes -= len(data)
            if left := self._held.pop(caller := current_caller.get(), 0) - len(data):
                self._held[caller] = left

    def append(self, data: bytearray, piece: bytes) -> None:
        """Append bytes to a buffer. Raises Unavailable (SlowDown)."""
        caller, free = current_caller.get(), self.most - self._bytes
        held = self._held.get(caller, 0)
        is_large = len(data) + len(piece) > self._small_bytes
        if is_large and (len(piece) > free or not is_within_share(caller, held, free)):
            raise Unavailable(
                "SlowDown",
                f"documents that are being read have {self._bytes} bytes; try again",
                limit={"documents_bytes_max": self.most},
                retry_after_s=1,
            )
        self._bytes += len(piece)
        self._held[caller] = held + len(piece)
        data += piece


document_memory = DocumentMemory(DOCUMENTS_BYTES_MAX, LARGE_BYTES)
"""For the XML and JSON documents of this process."""
