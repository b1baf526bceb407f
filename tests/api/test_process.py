"""The API as a process: its log, shutdown and exit codes."""

import json
import signal
import socket
import subprocess
from pathlib import Path

import pytest

from cluster.exit_codes import RoleExit
from tests.api.lone_process import command, configuration, running, status

pytestmark = pytest.mark.probe


def test_it_serves_without_a_quorum_and_shuts_down_gracefully(tmp_path: Path) -> None:
    with running(configuration(tmp_path)) as (process, ready, log):
        for port in ("object", "operator"):
            assert status(ready[port] + "/minio/health/live") == 200
            assert status(ready[port] + "/minio/health/cluster") == 503
            assert status(ready[port] + "/minio/health/ready") == 503
        assert status(ready["object"] + "/objects/a") == 503  # who may read it is not known
        host, port = ready["object"].removeprefix("http://").split(":")
        with socket.create_connection((host, int(port))) as idle, socket.create_connection((host, int(port))) as slow:
            slow.sendall(b"PUT /objects/a HTTP/1.1\r\n")
            process.send_signal(signal.SIGTERM)
            assert process.wait(30) == RoleExit.DONE
            assert idle.recv(1) == b""
        secret = json.loads((tmp_path / "credentials.json").read_text())["secret_key"]
        assert secret not in log.read_text()


def test_configuration_errors_are_reported_with_an_exit_code_that_prevents_restarts(tmp_path: Path) -> None:
    def refused(config: Path, code: str, *arguments: str, node: str = "api-1") -> None:
        done = subprocess.run(
            command(config, *arguments, node=node), stderr=subprocess.PIPE, timeout=60, check=False, text=True
        )
        assert done.returncode == RoleExit.CONFIG, done.stderr
        line = json.loads(done.stderr.splitlines()[-1])
        assert line["code"] == code
        assert line["reason"]

    config = configuration(tmp_path)
    refused(tmp_path / "missing.toml", "BadConfig")
    refused(config, "UnknownNode", node="nobody")
    refused(config, "BadConfig", node="meta-1")
    refused(config, "InsecureListen", "--object-listen", "0.0.0.0:0")
    refused(config, "BadAddress", "--object-listen", "nonsense")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        refused(config, "CannotListen", "--operator-listen", f"127.0.0.1:{taken.getsockname()[1]}")
    (tmp_path / "cluster.key").rename(tmp_path / "away.key")
    refused(config, "NoClusterKey")
    (tmp_path / "credentials.json").chmod(0o644)
    refused(config, "NoKeys")
