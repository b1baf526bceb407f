"""Finds out whether the file system of a disk takes writes, without a write that would wake or wear its drive."""

import errno
import os

from chunkd.store.layout import Layout
from cluster.volumes import has_aborted


def write_refusal(layout: Layout) -> OSError | None:
    """The error that a write would get: EROFS if that may change, and EIO if the file system has stopped."""
    try:
        # The flags of the mount do not suffice: an ext4 that has aborted its journal stays mounted `rw`.
        os.close(os.open(layout.format, os.O_WRONLY | os.O_CLOEXEC))
    except OSError as error:
        if error.errno == errno.EROFS and has_aborted(layout.root):
            return OSError(errno.EIO, "the file system has stopped after an error")
        if error.errno == errno.EROFS:
            return error
        if os.access(layout.root, os.R_OK) and not os.access(layout.root, os.W_OK):
            return OSError(errno.EROFS, f"user {os.getuid()} may not write there")
    return None
