"""Shows our modules only what Windows or macOS has. Libraries see the real system."""

import builtins
import ctypes
import fcntl
import re
import sys
from types import ModuleType, SimpleNamespace

OURS = ("api", "chaos", "chunkd", "cluster", "metaraft", "trilith")
NOT_INSTALLED = ("pyeclib", "pysyncobj", "setproctitle")

NOT_ON_MACOS = {
    "os": r"O_(DIRECT|NOATIME|PATH|TMPFILE)|(RWF|POSIX_FADV|MFD|CLONE|memfd|pidfd|sched|posix_f).*|fdatasync|pipe2"
    r"|[gs]etres.id|.*xattr|eventfd|splice|copy_file_range",
    "fcntl": r"F_(.*PIPE_SZ|.*SEAL.*)",
    "mmap": r"MAP_POPULATE|MADV_(.*HUGEPAGE|REMOVE|DONTFORK)",
    "select": r"epoll|EPOLL.*",
    "signal": r"pidfd.*|SIGRT.*|SIGPWR",
    "socket": r"SO_PEERCRED|TCP_(USER_TIMEOUT|KEEPIDLE|CORK)|.*_CLOEXEC",
    "time": r"CLOCK_BOOTTIME",
}
NOR_ON_WINDOWS = {
    "os": r"O_(CLOEXEC|DIRECTORY|NOFOLLOW|NONBLOCK)|p(read|write)v?|(read|write)v|f?statvfs.*|ST_.*|[gs]et.*[ug]id"
    r"|.*groups|.?chown|fork|register_at_fork|killpg|nice|sysconf|uname|major|minor|SEEK_(DATA|HOLE)|WNOHANG",
    "mmap": r"(MAP|PROT|MADV)_.*",
    "select": r"poll|POLL.*|PIPE_BUF",
    "signal": r"SIG(?!_|ABRT|FPE|ILL|INT|SEGV|TERM).*|alarm|pause|pthread.*|setitimer",
    "socket": r"AF_UNIX|SO_REUSEPORT|.*_fds",
    "time": r"CLOCK_.*|clock_.*|tzset",
    "ctypes": r"CDLL",
}


def pretend(platform: str) -> None:
    """From now on, our modules import `sys`, `os` and others as they are on `win32` or `darwin`."""
    tables, missing = [NOT_ON_MACOS], {*NOT_INSTALLED}
    added = {"sys": {"platform": platform}, "ctypes": {"CDLL": lambda *_, **__: object()}}
    if platform == "win32":
        tables.append(NOR_ON_WINDOWS)
        missing |= {"fcntl", "grp", "pwd", "resource", "syslog", "termios"}
        console = dict.fromkeys(("GetStdHandle", "GetConsoleMode", "SetConsoleCtrlHandler"), lambda *_: 0)
        windll = SimpleNamespace(kernel32=SimpleNamespace(**console))
        added |= {"ctypes": {"WINFUNCTYPE": ctypes.CFUNCTYPE, "windll": windll}, "os": {"O_BINARY": 0}}

    class Partial(ModuleType):
        def __getattr__(self, name):
            if name in added.get(self.__name__, ()):
                return added[self.__name__][name]
            if any(re.fullmatch(table.get(self.__name__, ""), name) for table in tables):
                raise AttributeError(f"{platform} has no {self.__name__}.{name}")
            return getattr(sys.modules[self.__name__], name)

    def imported(name, variables=None, *others, real=builtins.__import__, **named):
        if (variables or {}).get("__name__", "").partition(".")[0] not in OURS:
            return real(name, variables, *others, **named)
        if name.partition(".")[0] in missing:
            raise ModuleNotFoundError(f"{platform} has no {name}; see cluster/linux.py")
        if (platform, name) == ("win32", "msvcrt"):
            return SimpleNamespace(LK_NBLCK=fcntl.LOCK_EX | fcntl.LOCK_NB, locking=_locking)
        module = real(name, variables, *others, **named)
        return Partial(name) if name in added or name in NOT_ON_MACOS else module

    builtins.__import__ = imported


def _locking(fd, mode, _size):
    try:
        fcntl.flock(fd, mode)
    except BlockingIOError:
        raise PermissionError from None
