"""Hosts in network namespaces that form one cluster."""

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from cluster.process import read_pid
from tests.polling import block_until
from tests.probe.namespaces import command_line, trilith

HOSTS = (1, 2, 3, 4, 5)
JOIN_S = 500
OK_S = 180


class Hosts:
    """The hosts with their folders."""

    def __init__(self, folder: Path) -> None:
        self.folders = {host: folder / f"host-{host}" for host in HOSTS}

    def run(self, host: int, *arguments: str) -> str:
        """Run a command on the cluster of a host; returns its output."""
        done = trilith(host, *arguments, "--dir", str(self.folders[host]), check=False)
        assert done.returncode == 0, f"{arguments}: {done.stdout}{done.stderr}"
        return done.stdout

    @contextmanager
    def invitation(self, *options: str) -> Iterator[str]:
        """The token of an invitation by host 1, which must end by itself after the context."""
        line = command_line(1, "node", "invite", *options, "--dir", str(self.folders[1]))
        with subprocess.Popen(line, stdout=subprocess.PIPE, text=True) as process:
            try:
                assert process.stdout is not None
                yield process.stdout.readline().split()[-2]
                assert process.wait(60) == 0
            finally:
                process.kill()

    def join(self, token: str, *hosts: int) -> None:
        """Let hosts join at the same time."""
        started = [
            subprocess.Popen(
                command_line(host, "join", token, str(self.folders[host]), "--apis=1"),
                stderr=subprocess.PIPE,
                text=True,
            )
            for host in hosts
        ]
        for process in started:
            _, errors = process.communicate(timeout=JOIN_S)
            assert process.returncode == 0, errors

    def interrupt(self, token: str, host: int) -> None:
        """Kill `join` and its commands while it replaces a member."""
        line = command_line(host, "join", token, str(self.folders[host]), "--apis=1")
        with subprocess.Popen(line, stderr=subprocess.DEVNULL, start_new_session=True) as process:
            block_until(lambda: any(self.folders[host].glob("*.replacing")) or process.poll() is not None)
            assert process.poll() is None
            os.killpg(process.pid, signal.SIGKILL)

    def lose(self, host: int) -> None:
        """Kill all processes of a host, its supervisor first."""
        files = sorted((self.folders[host] / "run").glob("*.pid"), key=lambda file: file.stem != "supervisor")
        for pid in [read_pid(file) for file in files]:
            if pid is not None:
                with suppress(ProcessLookupError):  # a node ends by itself after its supervisor
                    os.kill(pid, signal.SIGKILL)

    def status(self, host: int) -> dict[str, object]:
        """The status, or an object with `error` while the host's API does not respond."""
        found: dict[str, object] = json.loads(
            trilith(host, "status", str(self.folders[host]), "--json", check=False).stdout
        )
        return found

    def wait_ok(self, host: int) -> None:
        """Wait until all is up and all replicas are made. Raises TimeoutError."""
        block_until(lambda: self.status(host), lambda found: found.get("state") == "ok", timeout_s=OK_S)

    def members(self, host: int) -> dict[str, str]:
        """The hosts of the voters."""
        members = json.loads(self.run(host, "member", "list", "--json"))
        assert {member["state"] for member in members} == {"voter"}
        return {member["name"]: member["address"].split(":")[1] for member in members}
