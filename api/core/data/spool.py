"""Collects the next chunk of a slow upload in a temporary file, so that the upload holds no transfer memory.

Rules:

* The file has no name and is never synced, so a crash leaves nothing behind, and most of it stays in the page cache.
* The file is encrypted with a key that exists only in memory, because the object may be encrypted.
* The bytes are verified when they are read back.
* A drive that is nearly full, read-only or hung gets no bytes. The upload then uses transfer memory.
"""

import os
import weakref
import zlib
from collections.abc import Callable
from math import inf
from pathlib import Path
lazy import tempfile

import trio
lazy from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from cluster.config import Config
from cluster.disk import total_and_free_bytes
from cluster.errors import Unavailable
from cluster.fairness import drive_stalled_at
from cluster.limits import DRIVE_WAIT_S

_THREADS_MAX = 4

_BACKOFF_S = 10.0
"""How long no upload starts a spool after a write to one has failed."""


class SpoolFolder:
    """The folder for the spools of one process."""

    def __init__(self, path: Path, config: Config) -> None:
        self.path = path
        self.limits = config.limits
        self.failed_at = -inf
        self._timings = config.timings
        self._threads = trio.CapacityLimiter(_THREADS_MAX)

    def maybe_start_spool(self) -> Spool | None:
        """Return an empty spool, or None if the drive has recently refused a write."""
        return Spool(self) if trio.current_time() >= self.failed_at + _BACKOFF_S else None

    @property
    def write_timeout_s(self) -> float:
        """How long a write may take before the upload uses memory instead. It is short while any drive is stalled."""
        is_stalled = trio.current_time() < drive_stalled_at.get() + _BACKOFF_S
        return self._timings.slow_replica_s if is_stalled else self._timings.transfer_idle_s

    async def run_in_thread[*A, T](self, timeout_s: float, work: Callable[[*A], T], *arguments: *A) -> T:
        """Run a file operation. Raises OSError if it fails or the drive hangs."""
        with trio.move_on_after(timeout_s):
            return await trio.to_thread.run_sync(work, *arguments, limiter=self._threads, abandon_on_cancel=True)
        raise TimeoutError("the drive does not respond")


def _close_in_thread(fd: int) -> None:
    """Close an unnamed file in the background, because freeing its blocks waits for the drive."""
    trio.lowlevel.start_thread_soon(lambda: os.close(fd), lambda _outcome: None)


class _UnnamedFile:
    """A file that is created by its first write. It closes with its last reference, which an abandoned thread may
    hold. All methods block."""

    def __init__(self, folder: SpoolFolder) -> None:
        self._folder = folder
        self._fd = -1

    def write(self, data: bytes, offset: int) -> bool:
        total, free = total_and_free_bytes(self._folder.path)
        if self._folder.limits.is_disk_nearly_full(total, free):
            return False
        if self._fd < 0:
            with tempfile.TemporaryFile(dir=self._folder.path, buffering=0) as file:
                self._fd = os.dup(file.fileno())
            weakref.finalize(self, _close_in_thread, self._fd).atexit = False
        return os.pwrite(self._fd, data, offset) == len(data)

    def read(self, length: int, offset: int) -> bytes:
        return os.pread(self._fd, length, offset)


class Spool:
    """A queue of `size` bytes that is first filled and then emptied. `waited_s` is the time between the appends."""

    def __init__(self, folder: SpoolFolder) -> None:
        self.size = 0
        self.waited_s = 0.0
        self._appended_at = trio.current_time()
        self._folder = folder
        self._file = _UnnamedFile(folder)
        cipher = Cipher(algorithms.AES(os.urandom(32)), modes.CTR(bytes(16)))
        self._encryptor, self._decryptor = cipher.encryptor(), cipher.decryptor()
        self._offset = self._written_crc = self._read_crc = 0

    async def append(self, data: memoryview) -> bool:
        """Append bytes, and return whether the drive accepted them. After a refusal, the spool can only be read."""
        self.waited_s += trio.current_time() - self._appended_at
        try:
            is_written = await self._folder.run_in_thread(self._folder.write_timeout_s, self._write, data, self.size)
        except OSError:
            is_written = False
        self._appended_at = trio.current_time()
        if is_written:
            self.size += len(data)
            self._written_crc = zlib.crc32(data, self._written_crc)
        else:
            self._folder.failed_at = self._appended_at
        return is_written

    def _write(self, data: memoryview, offset: int) -> bool:
        return self._file.write(self._encryptor.update(data), offset)

    async def take(self, most: int) -> memoryview:
        """Remove and return up to `most` bytes.

        Raises Unavailable (SlowDown) if the drive fails. Corrupt bytes raise that error with the last piece.
        """
        length = min(most, self.size)
        try:
            data = self._decryptor.update(
                await self._folder.run_in_thread(DRIVE_WAIT_S, self._file.read, length, self._offset)
            )
        except OSError as error:
            raise _lost_error(str(error)) from error
        self.size -= length
        self._offset += length
        self._read_crc = zlib.crc32(data, self._read_crc)
        if len(data) < length or (not self.size and self._read_crc != self._written_crc):
            raise _lost_error("the file is corrupt")
        return memoryview(data)


def _lost_error(reason: str) -> Unavailable:
    text = f"the server cannot read the upload's temporary file ({reason}); retry the upload"
    return Unavailable("SlowDown", text, retry_after_s=1.0)
