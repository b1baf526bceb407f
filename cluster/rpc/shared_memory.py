"""Memory that processes on one host share: one fills it and passes its file, the others map it and read.

The file can never shrink, so no reader is killed by SIGBUS. Sources: memfd_create(2), and file sealing in fcntl(2).
"""

import fcntl
import mmap
import os
from typing import Self

from cluster.errors import Refused


class SharedMemory(mmap.mmap):
    """Zeros at first. `file` is its descriptor, open as long as this object lives."""

    file: int

    def __new__(cls, size: int) -> Self:
        """Raises OSError, also where the system does not allow such files."""
        file = os.memfd_create("trilith", os.MFD_CLOEXEC | os.MFD_ALLOW_SEALING)
        try:
            os.ftruncate(file, size)
            fcntl.fcntl(file, fcntl.F_ADD_SEALS, fcntl.F_SEAL_SHRINK)
            made = super().__new__(cls, file, size, trackfd=False)
        except BaseException:
            os.close(file)
            raise
        made.file = file
        return made

    def __del__(self) -> None:
        os.close(self.file)


def map_passed_file(fd: int, size: int) -> mmap.mmap:
    """The first bytes of the shared memory with this descriptor, to read. Raises Refused (BadMemory)."""
    try:
        if not fcntl.fcntl(fd, fcntl.F_GET_SEALS) & fcntl.F_SEAL_SHRINK:
            raise Refused("BadMemory", "the passed memory could shrink while it is read")
        return mmap.mmap(fd, size, mmap.MAP_SHARED | mmap.MAP_POPULATE, mmap.PROT_READ, trackfd=False)
    except (OSError, ValueError) as error:  # not such a file, or shorter
        raise Refused("BadMemory", f"the passed file is no shared memory of {size} bytes: {error}") from error
