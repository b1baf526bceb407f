"""Makes the command behave on Windows as it does on other systems."""

import ctypes
import os
import sys
import threading
from io import TextIOWrapper

from cluster.exit_codes import CommandExit

assert sys.platform == "win32"

_STD_OUTPUT_HANDLES, _VIRTUAL_TERMINAL = (-11, -12), 4  # constants from winbase.h and consoleapi.h

_CLEANUP_S = 3.0
"""How long an interrupted command may take to clean up before the process is terminated."""


def prepare_console() -> None:
    """Set up the Windows console: use UTF-8 for files and pipes too, enable escape sequences, and make Ctrl-C always
    stop the command."""
    for stream in () if os.environ.get("PYTHONIOENCODING") else (sys.stdout, sys.stderr):
        if isinstance(stream, TextIOWrapper):
            stream.reconfigure(encoding="utf-8", errors="backslashreplace")
    kernel, mode = ctypes.windll.kernel32, ctypes.c_uint()
    for handle in map(kernel.GetStdHandle, _STD_OUTPUT_HANDLES):
        if kernel.GetConsoleMode(handle, ctypes.byref(mode)):
            kernel.SetConsoleMode(handle, mode.value | _VIRTUAL_TERMINAL)
    kernel.SetConsoleCtrlHandler(_exit_after_cleanup_timeout, True)


@ctypes.WINFUNCTYPE(ctypes.c_int, ctypes.c_uint)
def _exit_after_cleanup_timeout(_event: int) -> bool:
    """Handle Ctrl-C by starting a timer that terminates the process. On Windows, Ctrl-C does not interrupt a wait for a
    socket or a lock, so KeyboardInterrupt could be delayed for minutes."""
    timer = threading.Timer(_CLEANUP_S, os._exit, [CommandExit.INTERRUPTED])
    timer.daemon = True
    timer.start()
    return False  # False passes the event on to Python's own handler
