"""The supervisor's standard error, which is a container's log or the journal."""

import os
import signal
import subprocess

import pytest

from cluster.process import read_pid
from tests.driver import TRILITH
from tests.polling import TIMEOUT_S, block_until

pytestmark = [pytest.mark.probe, pytest.mark.real_starts]


def test_it_has_the_warnings_of_roles_and_may_block(folder):
    line, pid_file = [*TRILITH, "server", folder, "--address", "127.0.0.1:0"], folder / "run/chunk-1.pid"
    with subprocess.Popen(line, stderr=subprocess.PIPE, bufsize=0) as server:
        try:
            assert any(b"Trilith is ready" in one for one in server.stderr)
            os.kill(pid := read_pid(pid_file), signal.SIGSTOP)
            assert any(b'"disk_down"' in one for one in server.stderr)
            filling = os.open(f"/proc/{server.pid}/fd/2", os.O_WRONLY | os.O_NONBLOCK)
            with open(filling, "wb", buffering=0) as pipe:
                while pipe.write(b"x"):
                    pass
            os.kill(pid, signal.SIGKILL)
            block_until(lambda: read_pid(pid_file) not in (None, pid))
            server.terminate()
            assert server.wait(TIMEOUT_S) == 0
        finally:
            server.kill()
