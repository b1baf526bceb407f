"""Exclusive locks on files, on Linux, macOS and Windows."""

import errno
import os
import sys
from pathlib import Path

if sys.platform == "win32":
    import msvcrt
else:
    import fcntl


def lock_file(path: Path, *, busy: Exception | None = None) -> int:
    """Create a file if needed, lock it for this process, and return the descriptor. Closing it releases the lock.

    The lock's owner may rename or remove the file; the next caller then locks a new file of that name. If another
    process holds the lock, this raises `busy`, or by default BlockingIOError.
    """
    if sys.platform == "win32":  # on Windows, an open file cannot be renamed or removed
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_BINARY, 0o600)
        try:
            msvcrt.locking(fd, msvcrt.LK_NBLCK, 1)
        except OSError:
            os.close(fd)
            raise busy or BlockingIOError(errno.EAGAIN, "another process has locked this file", str(path)) from None
        return fd
    while True:
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if is_same_file(path, fd):
                return fd
        except OSError as error:
            os.close(fd)
            if busy and isinstance(error, BlockingIOError):
                raise busy from None
            raise
        os.close(fd)  # the file was removed between open and flock, so try again


def is_same_file(path: Path, fd: int) -> bool:
    """Return whether `path` still refers to the open file `fd`."""
    try:
        return os.path.samestat(path.stat(), os.fstat(fd))
    except FileNotFoundError:
        return False
