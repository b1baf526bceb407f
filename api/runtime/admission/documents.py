"""Limits the memory used by request bodies that are read entirely into memory, such as XML and JSON documents.

Only the bytes that have arrived count towards the limit, so a slow client uses little of the memory that others need.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from api.runtime.admission.request_slots import LARGE_DOCUMENT_BYTES
from cluster.errors import Unavailable
from cluster.fairness import current_caller, is_within_fair_share
from cluster.limits import MIB
from cluster.memory import memory_budget

DOCUMENTS_BYTES_MAX = 64 * MIB
"""The limit on the total size of the XML and JSON request bodies that a process is reading into memory. It allows 8
bodies of the maximum size."""

_BYTES_MIN = 9 * MIB
"""The lower bound of the memory limit for XML and JSON request bodies. It is chosen so that the fraction available to
one caller still fits the largest allowed body."""


class RequestBodyMemoryLimit:
    """Provides buffers for XML and JSON request bodies, and limits their total size to `bytes_max` bytes, or less under
    a small memory budget."""

    def __init__(self, bytes_max: int, small_bytes: int = 0) -> None:
        """Set the memory limit to `bytes_max`. A request body of up to `small_bytes` is never refused."""
        self._small_bytes = small_bytes
        self._configured_bytes_max = bytes_max
        self._bytes = 0
        self._bytes_by_caller: dict[str, int] = {}  # buffered bytes, keyed by caller

    @property
    def bytes_max(self) -> int:
        """The limit on the total size of all buffers, in bytes."""
        return memory_budget.bytes_for_budget_share(
            1 / 4, self._configured_bytes_max, min(self._configured_bytes_max, _BYTES_MIN)
        )

    @contextmanager
    def buffer(self) -> Iterator[bytearray]:
        """Yield an empty buffer to fill with `append`. Its bytes count towards the limit until the context exits."""
        data = bytearray()
        try:
            yield data
        finally:
            self._bytes -= len(data)
            if left := self._bytes_by_caller.pop(caller := current_caller.get(), 0) - len(data):
                self._bytes_by_caller[caller] = left

    def append(self, data: bytearray, piece: bytes) -> None:
        """Append bytes to a buffer.

        Raises Unavailable (SlowDown) if the memory limit or the caller's share of it is exhausted.
        """
        caller, free = current_caller.get(), self.bytes_max - self._bytes
        held = self._bytes_by_caller.get(caller, 0)
        is_large = len(data) + len(piece) > self._small_bytes
        if is_large and (len(piece) > free or not is_within_fair_share(caller, held, free)):
            raise Unavailable(
                "SlowDown",
                f"the server is busy reading {self._bytes} bytes of other request bodies; try again",
                limit={"documents_bytes_max": self.bytes_max},
                retry_after_s=1,
            )
        self._bytes += len(piece)
        self._bytes_by_caller[caller] = held + len(piece)
        data += piece


document_memory = RequestBodyMemoryLimit(DOCUMENTS_BYTES_MAX, LARGE_DOCUMENT_BYTES)
"""The memory limit shared by all XML and JSON request bodies of this process."""
