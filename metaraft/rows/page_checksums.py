"""The table with the checksum of each page of a member's database, in memory that it shares with direct readers.

LMDB has no page checksums. A checksum inside a page would not be enough either: a drive that loses a write keeps the
earlier page, whose own checksum is right.

* Only the member writes the table, after each commit. It sets `transaction` last.
* An entry changes only when LMDB writes that page again, and LMDB writes no page that an open transaction can see. So
  the table is right for every open transaction up to `transaction`, and readers need no lock.
* Entries 0 and 1 belong to the two headers of the file. The entry of a free page has no meaning.
"""

import mmap
import os
from collections.abc import Buffer
from typing import Self

from awscrt.checksums import crc64nvme

from cluster.limits import KIB
from cluster.rpc.shared_memory import SharedMemory, map_passed_file, memory_barrier

CHECKSUM_MASK = 0xFFFFFFFF

_TRANSACTION_BYTES, _ENTRY_BYTES = 8, 4

_GROWTH_BYTES = 64 * KIB  # the entries for 64 MiB of pages


def page_checksum(page: Buffer) -> int:
    """Return the checksum of a page, which is half of its CRC-64.

    CRC32C would miss an outdated row: a row ends in its own CRC32C, so all valid rows of one size add the same to it.
    """
    return crc64nvme(page) & CHECKSUM_MASK


class PageChecksums:
    """One process's view of the table. `entries` is indexed by page number.

    `file` is the descriptor of the shared memory, or None if a sandbox forbids shared memory.
    """

    entries: memoryview

    is_updating = False
    """Whether a thread of this process is committing, so that the table will soon cover a newer transaction."""

    def __init__(self, memory: mmap.mmap | bytearray, file: int | None) -> None:
        self.file = file
        self._first_memory = memory  # a `SharedMemory` owns `file`
        self._use(memory)

    @classmethod
    def create(cls) -> Self:
        """Create an empty table, for the process that writes it."""
        try:
            return cls(memory := SharedMemory(mmap.PAGESIZE), memory.file)
        except OSError:
            return cls(bytearray(mmap.PAGESIZE), None)

    @classmethod
    def of_other_process(cls, file: int) -> Self:
        """Map the table that a member has passed. The caller keeps `file` open. Raises Refused (BadMemory) if it is no
        shared memory."""
        return cls(map_passed_file(file, os.fstat(file).st_size), file)

    @property
    def transaction(self) -> int:
        """The id of the newest LMDB transaction whose pages are in the table."""
        return self._transaction[0]

    def publish(self, transaction: int) -> None:
        """Let readers use the entries for this transaction."""
        memory_barrier()
        self._transaction[0] = transaction

    def grow(self, last_page: int) -> None:
        """Extend the table to the pages up to `last_page`. Raises OSError if there is no memory for them."""
        if last_page < len(self.entries):
            return
        size = -(-(_TRANSACTION_BYTES + _ENTRY_BYTES * (last_page + 1)) // _GROWTH_BYTES) * _GROWTH_BYTES
        if self.file is None:
            self._use(bytearray(self._memory).ljust(size, b"\0"))
        else:
            os.ftruncate(self.file, size)
            self._use(mmap.mmap(self.file, size, trackfd=False))

    def entries_up_to(self, last_page: int) -> memoryview:
        """Return `entries`, after mapping the table again if another process has made it grow to this page."""
        if last_page >= len(entries := self.entries) and self.file is not None:
            memory = mmap.mmap(self.file, 0, mmap.MAP_SHARED, mmap.PROT_READ, trackfd=False)
            entries = self.entries = memoryview(memory)[_TRANSACTION_BYTES:].cast("I")
        return entries

    def _use(self, memory: mmap.mmap | bytearray) -> None:
        self._memory = memory
        self.entries = memoryview(memory)[_TRANSACTION_BYTES:].cast("I")
        self._transaction = memoryview(memory)[:_TRANSACTION_BYTES].cast("Q")
