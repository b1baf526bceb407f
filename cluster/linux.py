"""Linux-only modules and system calls. A cluster needs Linux, but the `trilith` command also runs on macOS and Windows.

The command imports most Trilith modules, if only for a help text. Those modules therefore get `fcntl`, `pwd`,
`resource` and the C library from here, and use nothing Linux-specific at import time.
"""

import ctypes
import errno
import mmap
import os
import struct
import sys

from cluster.errors import Refused

if sys.platform == "win32":
    fcntl = libc = pwd = resource = _libc_with_gil = None
else:
    import fcntl as fcntl  # noqa: PLC0414 - re-exported
    import pwd as pwd  # noqa: PLC0414
    import resource as resource  # noqa: PLC0414

    libc = ctypes.CDLL(None, use_errno=True)
    _libc_with_gil = ctypes.PyDLL(None)

IS_LINUX = sys.platform == "linux"

_NEWER_CALLS = {"x86_64": (318, 327, 328, 435, 439), "aarch64": (278, 286, 287, 435, 439)}
"""The syscall numbers of getrandom, preadv2, pwritev2, clone3 and faccessat2, by architecture.

glibc and awscrt try these calls before falling back to older ones.
"""

_PR_SET_SECCOMP, _PR_SET_NO_NEW_PRIVS, _MODE_FILTER = 22, 38, 2  # constants from linux/prctl.h
_LOAD_NUMBER, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x15, 0x06  # BPF opcodes from linux/bpf_common.h
_FAIL, _ALLOW = 0x0005_0000, 0x7FFF_0000  # filter results from linux/seccomp.h


def require_linux() -> None:
    """Check that this process runs on Linux. Raises Refused (NeedsLinux) otherwise."""
    if not IS_LINUX:
        raise Refused(
            "NeedsLinux",
            "this command needs Linux: run it on a host of the cluster, or in the container image `trilith` (docker "
            "run -p 9000:9000 -v store:/data trilith)",
        )


def is_in_page_cache(address: int, size: int) -> bool:
    """Return whether this part of a mapped file can be read without waiting for a drive. Keeps the GIL.

    The answer is False if a sandbox refuses mincore(2), and True if the process neither owns the file nor may write it.
    """
    size += (skipped := address % mmap.PAGESIZE)
    pages = (ctypes.c_char * -(-size // mmap.PAGESIZE))()
    _libc_with_gil.mincore(ctypes.c_void_p(address - skipped), ctypes.c_size_t(size), pages)
    return 0 not in pages.raw


def report_blocked_syscalls_as_enosys() -> None:
    """Make glibc fall back to older system calls if a seccomp profile blocks the newer ones.

    Call this before starting any thread. Docker before 20.10.10 returns EPERM for unknown calls, but glibc falls back
    only after ENOSYS, and so could not even start a thread. The calls stay blocked; only their error changes.
    """
    if IS_LINUX and sys.maxsize > 2**32:
        newer = _NEWER_CALLS.get(os.uname().machine, ())
        # Probe the newer system calls. With these invalid arguments, a call that reaches the kernel does nothing.
        refused = [one for one in newer if libc.syscall(one, -1, 0, 0, 0, 0) < 0 and ctypes.get_errno() == errno.EPERM]
        if refused:
            make_syscalls_fail(refused, errno.ENOSYS)


def make_syscalls_fail(numbers: list[int], code: int) -> None:
    """Install a seccomp(2) filter that makes these system calls fail with the errno `code`.

    The filter applies to this thread and to all threads and processes that it starts. Does nothing without seccomp.
    """
    steps = [(_LOAD_NUMBER, 0, 0, 0)]
    for number in numbers:
        steps += (_JUMP_IF_EQUAL, 0, 1, number), (_RETURN, 0, 0, _FAIL | code)
    steps.append((_RETURN, 0, 0, _ALLOW))
    bpf_program = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    libc.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    libc.prctl(_PR_SET_SECCOMP, _MODE_FILTER, struct.pack("HP", len(steps), ctypes.addressof(bpf_program)), 0, 0)
