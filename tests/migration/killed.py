"""`python -m tests.migration.killed PATTERN COUNT WORD...` runs `trilith WORD...`, and freezes it at a chosen moment.

The moment is just before a request, a rename or a removal, when COUNT of them have matched the pattern. The test then
calls `kill_all`. With the pattern `FIRST => SECOND`, the matches of SECOND count only after FIRST has matched.
"""

import itertools
import os
import re
import signal
import sys
from contextlib import suppress

from api.cli.main import main
from tests.polling import kill

FROZEN = "frozen at the moment"


def kill_all(leader):
    """Kill all processes of a session. The second round kills a process that was started during the first."""
    for _ in range(2):
        kill(_session_of(leader))


def _session_of(leader):
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with suppress(ProcessLookupError):
            if os.getsid(pid) == leader:
                yield pid


def _run(pattern, count, *words):
    matches, said = itertools.count(1), os.readlink("/proc/self/fd/2")

    first, _, pattern = pattern.rpartition(" => ")

    def hook(event, arguments):
        nonlocal first
        if event in ("http.client.send", "os.rename", "os.remove", "os.rmdir", "shutil.rmtree"):
            text = f"{event} {bytes(arguments[1][:2000]) if event == 'http.client.send' else arguments}"
            if first:
                first = "" if re.search(first, text) else first
            elif re.search(pattern, text) and next(matches) == int(count):
                with open(said, "a") as file:
                    file.write(f"{FROZEN}\n")
                signal.raise_signal(signal.SIGSTOP)  # after os.kill, this thread could still send the request

    os.setsid()
    sys.addaudithook(hook)
    main(words)


if __name__ == "__main__":
    _run(*sys.argv[1:])
