"""Signals during `trilith join` and `trilith autojoin`, on real processes."""

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from api.host.joining.join import JoinState, _save_join_state
from api.host.joining.protocol import JoinGrant, JoinToken, encode_token
from cluster.config import FILE_NAME
from cluster.exit_codes import CommandExit
from cluster.local.restored import JOINING_FILE
from cluster.process import process_start_time
from tests.ports import own_address
from tests.procfs import children_of

pytestmark = pytest.mark.probe

TIMEOUT_S = 120


@contextmanager
def started(*arguments: str) -> Iterator[subprocess.Popen[bytes]]:
    line = [sys.executable, "-P", "-m", "api.cli.main", *arguments]
    with subprocess.Popen(line, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


def exit_code_after(process: subprocess.Popen[bytes], number: signal.Signals) -> int:
    process.send_signal(number)
    assert b"Traceback" not in process.communicate(timeout=TIMEOUT_S)[1]
    return process.returncode


def token_for(port: int) -> str:
    return encode_token(JoinToken("127.0.0.1", port, b"c" * 32, b"s" * 16, 0))


def test_ctrl_c_while_join_waits_for_the_invitation_leaves_only_the_file_to_resume_from(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(TIMEOUT_S)
        with started("join", token_for(silent.getsockname()[1]), str(tmp_path)) as join, silent.accept()[0]:
            assert exit_code_after(join, signal.SIGINT) == CommandExit.INTERRUPTED
    assert [path.name for path in tmp_path.iterdir()] == [JOINING_FILE]


@pytest.mark.real_starts
def test_ctrl_c_while_join_starts_the_supervisor_ends_the_supervisor(tmp_path: Path) -> None:
    _save_join_state(
        tmp_path, JoinState({}, "127.0.0.1", "zone", (1,), JoinGrant("", "", {}, "", "", "chunk-2", (), ()))
    )
    os.mkfifo(tmp_path / FILE_NAME)  # the supervisor blocks while it reads its configuration
    with started("join", token_for(1), str(tmp_path)) as join, (tmp_path / FILE_NAME).open("wb"):
        [supervisor] = children_of(join.pid)
        assert exit_code_after(join, signal.SIGINT) == CommandExit.INTERRUPTED
        assert process_start_time(supervisor) is None
    assert (tmp_path / JOINING_FILE).exists()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
@pytest.mark.real_starts
def test_a_signal_ends_host_and_its_supervisor_without_an_error(tmp_path: Path, number: signal.Signals) -> None:
    (tmp_path / "secret").write_text("0123456789abcdef" * 2)
    os.mkfifo(tmp_path / FILE_NAME)  # as above
    options = ("--hosts", f"first,{socket.gethostname()}", "--secret-file", str(tmp_path / "secret"))
    with started("autojoin", str(tmp_path), *options) as host, (tmp_path / FILE_NAME).open("wb"):
        [supervisor] = children_of(host.pid)
        assert exit_code_after(host, number) == CommandExit.OK
        assert process_start_time(supervisor) is None


def test_no_command_makes_a_second_cluster_on_a_host_that_waits(tmp_path: Path) -> None:
    def refusal(*words: str) -> str:
        with started(*words) as command:
            text = command.communicate(timeout=TIMEOUT_S)[1].decode()
            assert command.returncode, text
            return text

    (tmp_path / "secret").write_text("0123456789abcdef" * 2)
    folder, options = str(tmp_path / "c"), ("--hosts=192.0.2.77,192.0.2.78", f"--secret-file={tmp_path}/secret")
    with started("autojoin", folder, *options, f"--s3-listen={own_address(1)}") as host:
        assert b"none of 192.0.2.77" in host.stderr.readline()
        for verb in ("status", "up", "init", "server", "down"):
            assert "not part of a cluster yet: none of 192.0.2.77" in refusal(verb, folder)
    with started("init", folder, "--members=1") as init:
        assert init.wait(TIMEOUT_S) == 0
    assert "has a cluster of its own" in refusal("autojoin", folder, *options)
