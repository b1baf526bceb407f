"""Ctrl-C while a command waits for members that are connected and silent."""

import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from cluster.exit_codes import CommandExit
from metaraft.members.replacement_state import read_replacement_plan
from tests.metaraft.cluster import cluster_folder
from tests.polling import TIMEOUT_S


@pytest.mark.probe
@pytest.mark.parametrize(
    "command",
    [
        ["backup", "add", "file", "--metadata-only"],
        ["member", "replace", "meta-3"],
        ["level"],
    ],
)
def test_an_interrupted_command_has_its_own_exit_code_and_leaves_no_file(command: list[str], tmp_path: Path) -> None:
    with cluster_folder() as config, socket.socket(socket.AF_UNIX) as silent:
        silent.settimeout(TIMEOUT_S)
        silent.bind(f"{config.base}/s/1")
        silent.listen()
        process = subprocess.Popen(
            [sys.executable, "-P", "-m", "api.cli.main", *command, "--dir", config.base],
            cwd=tmp_path,
            stdin=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
        )
        try:
            with silent.accept()[0]:
                process.send_signal(signal.SIGINT)
                told = process.communicate(timeout=TIMEOUT_S)[1]
        finally:
            process.kill()
            process.wait()
        assert process.returncode == CommandExit.INTERRUPTED
        assert b"Traceback" not in told
        assert b"KeyboardInterrupt" not in told
        assert list(tmp_path.iterdir()) == []
        assert read_replacement_plan(config, config.member[2]) is None
