"""Handles a quota that shows only when a write fails with EDQUOT.

That is a quota of a user or a group, the quota of a network share, and a btrfs quota that `cluster.btrfs` cannot read,
as under Synology's kernel. The free space already includes the quotas of projects and of ZFS datasets.

* After such a failure the disk has no free space, until a trial write shows that several chunks fit again.
* On btrfs even a deletion needs space within the quota, because a member must record it first. So a disk there holds
  some space as ballast, and frees it at the failure. The ballast is a file without a name, which no copy or crash
  leaves behind.
"""

import errno
import threading
import time
from contextlib import suppress
from pathlib import Path

from cluster.disk import DISK_FULL_ERRNOS, Disk, is_on_btrfs, write_all
from cluster.limits import CHUNK_BYTES, MIB

BALLAST_BYTES = 64 * MIB
"""Several times the space that a member needs to leave its read-only state."""

TRIAL_INTERVAL_S = 10.0

_FREE_BYTES_MIN = 16 * BALLAST_BYTES  # a drive with less free space cannot spare the ballast


class HiddenQuota:
    """Tracks whether an unknown quota of the disk in `folder` is exhausted. All methods block and are thread-safe."""

    def __init__(self, disk: Disk, folder: Path) -> None:
        self.is_exhausted = False
        self._disk = disk
        self._folder = folder
        self._ballast: int | None = None
        self._trial_at = 0.0
        self._guard = threading.Lock()

    def hold_ballast(self) -> None:
        """Allocate the ballast, if the file system needs one. Call this at the start."""
        with self._guard, suppress(OSError):
            is_due = self._ballast is None and not self.is_exhausted and self._needs_ballast()
            if is_due and (error := self._try_to_allocate(0)):
                self.is_exhausted = error.errno == errno.EDQUOT

    def record_failure(self) -> None:
        """Record that a write has failed with EDQUOT."""
        with self._guard:
            self.is_exhausted, self._trial_at = True, time.monotonic() + TRIAL_INTERVAL_S
            self._free_ballast()

    def check_again(self) -> None:
        """Find out whether an exhausted quota has space again, unless the last trial is recent. Raises OSError if the
        drive fails."""
        if self.is_exhausted and self._guard.acquire(blocking=False):
            try:
                if time.monotonic() >= self._trial_at:
                    self._trial_at = time.monotonic() + TRIAL_INTERVAL_S
                    self.is_exhausted = self._try_to_allocate(2 * CHUNK_BYTES) is not None
            finally:
                self._guard.release()

    def close(self) -> None:
        with self._guard:
            self._free_ballast()

    def _needs_ballast(self) -> bool:
        return is_on_btrfs(self._folder) and self._disk.available_bytes(self._folder) >= _FREE_BYTES_MIN

    def _try_to_allocate(self, extra_bytes: int) -> OSError | None:
        """Allocate the ballast and `extra_bytes`, and keep the ballast if it is needed. Returns the error if they do
        not fit."""
        disk, is_needed = self._disk, self._needs_ballast()
        size = BALLAST_BYTES * is_needed
        try:
            self._ballast = disk.create_unnamed(self._folder)
            if size:
                disk.allocate(self._ballast, 0, size + extra_bytes)
            if extra_bytes:  # ZFS allocates nothing in advance, and compresses zeros
                write_all(disk, self._ballast, [disk.random_bytes(MIB)] * (extra_bytes // MIB), size)
                disk.fdatasync(self._ballast)
                disk.truncate(self._ballast, size)
        except OSError as error:
            self._free_ballast()
            if error.errno not in (*DISK_FULL_ERRNOS, errno.EROFS):
                raise
            return error
        if not is_needed:
            self._free_ballast()
        return None

    def _free_ballast(self) -> None:
        ballast, self._ballast = self._ballast, None
        if ballast is not None:
            with suppress(OSError):  # NFS reports a failed write again here
                self._disk.close(ballast)
