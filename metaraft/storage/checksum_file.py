"""The file that stores the page checksums of a database (`metaraft.rows.page_checksums`) across restarts.

    file   = record with the whole table | a record for each later commit
    record = transaction u64 | size u64 | content | crc u32

The content of a commit is its page numbers, and then their checksums. Each CRC32C continues the previous one, so no
record of an abandoned commit can follow a newer one.

* The file only saves time: if it lacks more than the last commit, the next start verifies the whole database. So no
  commit waits for its sync, and no error in writing it stops the member.
* A small database is verified quickly, so its commits are not synced at all.
"""

import os
import struct
import threading
import time
from array import array
from collections.abc import Mapping
from contextlib import suppress
from math import inf
from pathlib import Path

import trio
from awscrt.checksums import crc32c

from cluster.disk import sync_file, write_file
from cluster.limits import MIB
from metaraft.rows.page_checksums import PageChecksums
from metaraft.storage.stamp import SMALL_DATABASE_BYTES_MAX

COMMITS_BYTES_MIN = MIB
"""The file is rewritten once its commits are larger than both this size and the whole table."""

RETRY_S = 60.0
"""The backoff after the file could not be rewritten, usually because the drive is full."""

_HEADER, _CRC = struct.Struct("=QQ"), struct.Struct("=I")


def checksum_file_path(database: Path) -> Path:
    return database.with_suffix(".sums")


class ChecksumFile:
    """Loads and saves one table. All methods block."""

    def __init__(self, database: Path, checksums: PageChecksums) -> None:
        self.path = checksum_file_path(database)
        self._checksums = checksums
        self._end = 0  # where the next record goes, or 0 if the file lacks a commit
        self._crc = 0
        self._retry_at = -inf
        self._is_unsynced = False
        self._syncing = threading.Lock()

    def load(self, transaction: int) -> None:
        """Fill the empty table with the valid records up to this transaction."""
        checksums = self._checksums
        with suppress(OSError), self.path.open("rb") as file:
            size = os.fstat(file.fileno()).st_size
            while len(header := file.read(_HEADER.size)) == _HEADER.size:
                written_by, length = _HEADER.unpack(header)
                if written_by > transaction or not 0 < length < size:
                    return
                crc = crc32c(content := file.read(length), crc32c(header, self._crc))
                if file.read(_CRC.size) != _CRC.pack(crc):
                    return
                values = memoryview(content).cast("I")
                if self._end:
                    checksums.grow(max(numbers := values[: len(values) // 2]))
                    entries = checksums.entries
                    for number, checksum in zip(numbers, values[len(numbers) :], strict=True):
                        entries[number] = checksum
                else:
                    checksums.grow(len(values) - 1)
                    checksums.entries[: len(values)] = values
                checksums.publish(written_by)
                self._end, self._crc = file.tell(), crc

    def drop_later_records(self) -> None:
        """Remove what follows the loaded records, such as the record of a commit that a power cut has undone."""
        with suppress(OSError):
            if 0 < self._end < self.path.stat().st_size:
                os.truncate(self.path, self._end)

    def append(self, changed: Mapping[int, int], last_page: int, page_bytes: int) -> None:
        """Save the `changed` entries of the table's newest transaction."""
        if end := self._end:
            record, crc = self._encode(array("I", [*changed, *changed.values()]), self._crc)
            self._end = 0
            with suppress(OSError), self.path.open("r+b", buffering=0) as file:
                if os.pwrite(file.fileno(), record, end) == len(record):
                    self._end, self._crc = end + len(record), crc
        if not 0 < self._end <= 4 * last_page + max(4 * last_page, COMMITS_BYTES_MIN):
            self.rewrite(last_page)
        if last_page * page_bytes > SMALL_DATABASE_BYTES_MAX:
            self._is_unsynced = True
            if self._syncing.acquire(blocking=False):
                trio.lowlevel.start_thread_soon(self._sync, lambda _: self._syncing.release())

    def rewrite(self, last_page: int) -> None:
        """Replace the file by one with the whole table."""
        if time.monotonic() < self._retry_at:
            return
        record, crc = self._encode(self._checksums.entries[: last_page + 1], 0)
        try:
            write_file(self.path, record, 0o600)
            self._end, self._crc = len(record), crc
        except OSError:
            self._retry_at = time.monotonic() + RETRY_S
            with suppress(OSError):
                self.path.with_name(f"{self.path.name}.new").unlink()

    def move_over(self, other: ChecksumFile) -> None:
        """Rename this file to the name of `other`, whose database was replaced by this file's database."""
        try:
            self.path.replace(other.path)
        except OSError:
            self._end = 0
        self.path = other.path

    def _encode(self, values: array[int] | memoryview, previous_crc: int) -> tuple[bytes, int]:
        header = _HEADER.pack(self._checksums.transaction, 4 * len(values))
        crc = crc32c(content := memoryview(values).cast("B"), crc32c(header, previous_crc))
        return b"".join((header, content, _CRC.pack(crc))), crc

    def _sync(self) -> None:
        while self._is_unsynced:
            self._is_unsynced = False
            with suppress(OSError), self.path.open("rb") as file:
                sync_file(file.fileno())
