"""The health of one disk: ok, failed or read-only, with the reason.

A failed fsync or write is never retried: what the kernel did with the dirty pages is unknown (PostgreSQL's "fsyncgate",
2018). The disk then stays `failed` until the process exits. It accepts no puts but serves reads, since readers verify
each block. A read-only disk accepts puts again once its file system is writable.

The daemon checks the drive through the file `format`, which the kernel serves from its cache, so that no check wakes a
sleeping drive. It exits if the drive is shut down, emptied or unmounted, and starts again when the drive is back. A
drive counts as frozen if no write thread has become free for five seconds, and then gets no new puts.
"""

import errno
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from chunkd.protocol.messages import DiskState
from cluster.disk import DISK_FULL_ERRNOS
from cluster.errors import TrilithError, Unavailable

OUT_OF_RESOURCES = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
"""Error codes caused by this process or the machine, not by the disk."""


class DiskHealth:
    """The health state of a disk. Being full is not a state here, because `Store` reads the free space each time.

    `errors` counts the failed disk calls and corrupt replicas since the daemon started.
    """

    def __init__(self, on_change: Callable[[DiskState, str], None] | None = None) -> None:
        self.state: DiskState = "ok"
        self.reason = ""
        self.errors = 0
        self.on_quota_exceeded: Callable[[], None] = lambda: None
        self._on_change = on_change
        self._is_final = False

    def check_writable(self) -> None:
        """Check that the disk accepts writes. Raises Unavailable (DiskFailed, DiskReadOnly) otherwise."""
        if self.state == "failed":
            raise Unavailable("DiskFailed", f"the disk has failed and accepts no writes: {self.reason}")
        if self.state == "read_only":
            raise Unavailable("DiskReadOnly", f"the disk's file system is read-only: {self.reason}")

    def mark_failed(self, error: OSError, operation: str) -> None:
        """Mark the disk as failed until the process exits, whatever the error, because later writes would depend on the
        operation that failed."""
        self.classify_error(error, operation)
        self._is_final = True
        if self.state == "ok":
            self._set_state("failed", f"{operation}: {error.strerror or error}")

    def mark_writable(self) -> None:
        """Record that the read-only file system is writable again. If `mark_failed` was called meanwhile, the disk's
        state becomes `failed` instead of `ok`."""
        if self._is_final:
            self._set_state("failed", self.reason)
        else:
            self._set_state("ok", "")

    def classify_error(self, error: OSError, operation: str) -> TrilithError:
        """Return the error to raise for a failed write, fsync or rename. If the failure is persistent, also change the
        disk's state."""
        what = f"{operation}: {error.strerror or error}"
        if error.errno == errno.EDQUOT:
            self.on_quota_exceeded()
        if error.errno in DISK_FULL_ERRNOS:
            return Unavailable("DiskFull", f"no space left: {what}")
        if error.errno in OUT_OF_RESOURCES:
            return Unavailable("Overloaded", f"out of file descriptors or memory: {what}")
        self.errors += 1
        if error.errno == errno.EROFS:
            self._set_state("read_only", what)
            return Unavailable("DiskReadOnly", f"the disk's file system is read-only: {what}")
        self._set_state("failed", what)
        return Unavailable("DiskFailed", f"the disk has failed: {what}")

    @contextmanager
    def classifying_errors(self, operation: str) -> Iterator[None]:
        """Convert an OSError raised in the `with` block to the error that `classify_error` returns."""
        try:
            yield
        except OSError as error:
            raise self.classify_error(error, operation) from error

    def _set_state(self, state: DiskState, reason: str) -> None:
        if self.state != "failed":
            self.state, self.reason = state, reason
            if self._on_change is not None:
                self._on_change(state, reason)
