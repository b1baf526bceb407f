"""Ends the processes that a run of the tests leaves behind, however the run ends.

Clusters, engines and containers run in sessions of their own, so no signal to the run reaches them. Their fixtures stop
them, but not if a worker is terminated, crashes, or needs more than the 10 seconds that xdist grants after Ctrl-C. So a
parent of the run adopts all orphans (prctl(2), PR_SET_CHILD_SUBREAPER), and ends them after the run.
"""

import ctypes
import os
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path

GRACE_S = 60
"""How long the processes may take to stop after SIGTERM, and then again after SIGKILL."""

_PR_SET_CHILD_SUBREAPER = 36


def continue_below_reaper():
    """Fork, and return only in the child. The parent exits with the child's code, once it has no descendant left."""
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    if (run := os.fork()) == 0:
        return

    def forward(number, _frame):
        if code is None:
            with suppress(ProcessLookupError):
                os.kill(run, number)

    code = None
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C reaches the run by itself
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, forward)
    while code is None:  # to a test, an orphan that nobody has waited for would seem to be running
        pid, status = os.wait()
        code = os.waitstatus_to_exitcode(status) if pid == run else None
    has_ended_all = _end_children(signal.SIGTERM) or _end_children(signal.SIGKILL)
    sys.exit((128 - code if code < 0 else code) or int(not has_ended_all))


def _end_children(number):
    """Send a signal to each child, also to those that are adopted meanwhile. Returns whether all have ended in time."""
    signalled, deadline = set(), time.monotonic() + GRACE_S
    while time.monotonic() < deadline:
        try:
            while pid := os.waitpid(-1, os.WNOHANG)[0]:
                signalled.discard(pid)
        except ChildProcessError:
            return True
        for pid in {*map(int, Path(f"/proc/self/task/{os.getpid()}/children").read_text().split())} - signalled:
            signalled.add(pid)
            with suppress(OSError):  # the process may have just ended, or the terminal may be closed
                line = Path(f"/proc/{pid}/cmdline").read_text(errors="replace").replace("\0", " ").strip()
                os.write(2, f"{number.name} to process {pid}, which was left running: {line[:100]}\n".encode())
            with suppress(PermissionError):
                os.kill(pid, number)
                os.kill(pid, signal.SIGCONT)  # a test may have paused it
        time.sleep(0.05)
    return False
