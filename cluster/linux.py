"""What only Linux has. A cluster needs Linux, but the command also runs on macOS and Windows.

The command imports most of our modules, if only for a help text. So they take `fcntl`, `pwd`, `resource` and the C
library from here, and use nothing that is specific to Linux while they are imported.
"""

import ctypes
import errno
import os
import struct
import sys

from cluster.errors import Refused

if sys.platform == "win32":
    fcntl = libc = pwd = resource = None
else:
    import fcntl as fcntl  # noqa: PLC0414 - exported
    import pwd as pwd  # noqa: PLC0414
    import resource as resource  # noqa: PLC0414

    libc = ctypes.CDLL(None, use_errno=True)

IS_LINUX = sys.platform == "linux"

_NEWER_CALLS = {"x86_64": (318, 327, 328, 435, 439), "aarch64": (278, 286, 287, 435, 439)}
"""getrandom, preadv2, pwritev2, clone3 and faccessat2, which glibc and awscrt try before the older calls."""

_PR_SET_SECCOMP, _PR_SET_NO_NEW_PRIVS, _MODE_FILTER = 22, 38, 2  # linux/prctl.h
_LOAD_NUMBER, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x15, 0x06  # linux/bpf_common.h
_FAIL, _ALLOW = 0x0005_0000, 0x7FFF_0000  # linux/seccomp.h


def require_linux() -> None:
    """Raises Refused (NeedsLinux) on another system."""
    if not IS_LINUX:
        raise Refused(
            "NeedsLinux",
            "this needs Linux: run it on a host of the cluster, or in the container image `trilith` "
            "(docker run -p 9000:9000 -v store:/data trilith)",
        )


def report_refused_calls_as_missing() -> None:
    """Let glibc use older system calls where a seccomp profile refuses the newer ones. Call this before any thread.

    Docker before 20.10.10 answers EPERM for a call that it does not know. But glibc falls back only after ENOSYS, and
    so could not even start a thread. The calls stay refused; only their error changes.
    """
    if IS_LINUX and sys.maxsize > 2**32:
        newer = _NEWER_CALLS.get(os.uname().machine, ())
        # With these arguments, a call that reaches the kernel does nothing.
        refused = [one for one in newer if libc.syscall(one, -1, 0, 0, 0, 0) < 0 and ctypes.get_errno() == errno.EPERM]
        if refused:
            fail_calls(refused, errno.ENOSYS)


def fail_calls(numbers: list[int], code: int) -> None:
    """Let system calls fail with this error in this thread and all that it starts, if the kernel has seccomp(2)."""
    steps = [(_LOAD_NUMBER, 0, 0, 0)]
    for number in numbers:
        steps += (_JUMP_IF_EQUAL, 0, 1, number), (_RETURN, 0, 0, _FAIL | code)
    steps.append((_RETURN, 0, 0, _ALLOW))
    program = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    libc.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    libc.prctl(_PR_SET_SECCOMP, _MODE_FILTER, struct.pack("HP", len(steps), ctypes.addressof(program)), 0, 0)
