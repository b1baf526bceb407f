"""The isolated Podman of the tests."""

import os
import shutil
import signal
from contextlib import ExitStack
from subprocess import PIPE, Popen

import pytest

from tests.deploy import podman
from tests.polling import TIMEOUT_S


@pytest.mark.skipif(os.getuid() != 0 or not shutil.which("podman"), reason="needs root and `.ci/packages deploy`")
def test_its_background_processes_end_with_it_and_others_keep_running(folder):
    def start(*prefix):
        process = processes.enter_context(Popen([*prefix, "sh", "-c", "echo; exec cat"], stdin=PIPE, stdout=PIPE))
        process.stdout.readline()
        return process

    with ExitStack() as processes:
        with podman.isolated(folder) as line:
            background, other = start(*line[:-1]), start()
        assert background.wait(TIMEOUT_S) == -signal.SIGKILL
        assert other.poll() is None
