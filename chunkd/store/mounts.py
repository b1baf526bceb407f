"""Checks whether a disk's file system accepts writes, without a write that would wake or wear its drive."""

import errno
import os

from chunkd.store.layout import Layout
from cluster.volumes import has_file_system_aborted, missing_durability_error


def predict_write_error(layout: Layout) -> OSError | None:
    """Return the error that a write to the disk would get, or None if the disk is writable.

    The error is EROFS if the condition may be temporary, and EIO if the file system has shut down.
    """
    try:
        # Checking the mount flags is not enough: an ext4 that has aborted its journal stays mounted `rw`.
        os.close(os.open(layout.format, os.O_WRONLY | os.O_CLOEXEC))
    except OSError as error:
        if error.errno == errno.EROFS and has_file_system_aborted(layout.root):
            return OSError(errno.EIO, "the file system has stopped after an error")
        if error.errno == errno.EROFS:
            return error
        if os.access(layout.root, os.R_OK) and not os.access(layout.root, os.W_OK):
            return OSError(errno.EROFS, f"user {os.getuid()} has no permission to write to the disk's directory")
    return missing_durability_error(layout.root)
