"""Shared memory between processes on one host: one process fills it and passes its descriptor, and others map it.

The file is sealed against shrinking, so no reader can be killed by SIGBUS. Sources: memfd_create(2), file sealing in
fcntl(2), and MADV_COLLAPSE in madvise(2).
"""

import ctypes
import mmap
import os
import platform
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Self

from cluster.disk import check_libc_result
from cluster.errors import Refused
from cluster.limits import MIB
from cluster.linux import IS_LINUX, fcntl, libc

_HUGE_PAGE_BYTES = 2 * MIB
_MAP_FIXED, _MADV_COLLAPSE = 0x10, 25  # from linux/mman.h; Python defines neither

# From linux/memfd.h and linux/fcntl.h. Python builds for old systems, such as conda's, lack these and memfd_create.
_MFD_CLOEXEC, _MFD_ALLOW_SEALING = 1, 2
_F_ADD_SEALS, _F_GET_SEALS, _F_SEAL_SHRINK = 1033, 1034, 2


class SharedMemory(mmap.mmap):
    """A zero-initialized shared memory buffer. `file` is its descriptor, which stays open as long as this object
    exists."""

    file: int

    def __new__(cls, size: int) -> Self:
        """Allocate `size` bytes of shared memory. Raises OSError, also if the system cannot protect memory files
        against shrinking (file sealing)."""
        file = create_memory_file()
        try:
            os.ftruncate(file, size)
            fcntl.fcntl(file, _F_ADD_SEALS, _F_SEAL_SHRINK)
            made = super().__new__(cls, file, size, trackfd=False)
        except BaseException:
            os.close(file)
            raise
        made.file = file
        return made

    def use_huge_pages(self) -> None:
        """Move the memory into huge pages, if the system has any (Linux 6.1). Blocks, and must be called before the
        first use.

        A direct write then has 4 segments instead of 2,048, and is twice as fast on a virtual disk (measured). The
        kernel needs a mapping that is aligned to huge pages, which `mmap.mmap` cannot create.
        """
        size = len(self)
        if mmap.PAGESIZE != 4096 or size % _HUGE_PAGE_BYTES:
            return
        try:
            for offset in range(0, size, _HUGE_PAGE_BYTES):  # MADV_COLLAPSE skips ranges that have no page at all
                os.pwrite(self.file, b"\0", offset)
            reserved = mmap.mmap(-1, size + _HUGE_PAGE_BYTES, mmap.MAP_PRIVATE)
        except OSError:
            return
        with reserved:  # closing the reserved address range also unmaps the memory that was mapped over it
            start = ctypes.addressof(ctypes.c_char.from_buffer(reserved))
            start += -start % _HUGE_PAGE_BYTES
            access = mmap.PROT_READ | mmap.PROT_WRITE
            if libc.mmap(start, size, access, mmap.MAP_SHARED | _MAP_FIXED, self.file, 0) == start:
                libc.madvise(start, size, _MADV_COLLAPSE)

    def __del__(self) -> None:
        os.close(self.file)


def memory_barrier() -> None:
    """Make other processes observe this thread's earlier reads and writes before its later ones.

    x86-64 keeps reads in order, and writes in order, but ARM64 does neither. Python has no fence. However, ARM64 never
    moves an atomic acquire before an earlier release, so releasing a lock and acquiring it again is a full barrier.
    """
    with (lock := threading.Lock()):
        pass
    with lock:
        pass


read_barrier: Callable[[], object] = int if platform.machine() == "x86_64" else memory_barrier
"""Keeps this thread's earlier reads before its later reads. x86-64 always does, so `int` stands for doing nothing."""


def create_memory_file() -> int:
    """Create an empty anonymous file in memory and return its descriptor. Protecting it against shrinking (file
    sealing) needs Linux 3.17. Raises OSError."""
    with suppress(AttributeError, OSError):  # an old C library or kernel lacks memfd_create
        return check_libc_result(libc.memfd_create(b"trilith", _MFD_CLOEXEC | _MFD_ALLOW_SEALING))
    name = f"/dev/shm/trilith-{os.urandom(16).hex()}"  # noqa: S108 - unpredictable, and opened exclusively
    file = os.open(name, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    os.unlink(name)
    return file


def map_passed_file(fd: int, size: int, offset: int = 0) -> mmap.mmap:
    """Map `size` bytes of another process's shared memory read-only, starting at the page-aligned `offset`.

    Raises Refused (BadMemory) unless the descriptor is shared memory that is large enough and is sealed against
    shrinking.
    """
    try:
        if not fcntl.fcntl(fd, _F_GET_SEALS) & _F_SEAL_SHRINK:
            raise Refused("BadMemory", "the passed shared memory is not sealed, so it could shrink while it is read")
        return mmap.mmap(fd, size, mmap.MAP_SHARED | mmap.MAP_POPULATE, mmap.PROT_READ, offset=offset, trackfd=False)
    except (OSError, ValueError, OverflowError) as error:  # the file is not shared memory, or is too short
        raise Refused("BadMemory", f"the passed file is not shared memory of {size} bytes: {error}") from error


if IS_LINUX:
    libc.mmap.restype = ctypes.c_size_t
    libc.mmap.argtypes = ctypes.c_size_t, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long
    libc.madvise.argtypes = ctypes.c_size_t, ctypes.c_size_t, ctypes.c_int
