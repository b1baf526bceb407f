"""Three hosts that run the same command, in any order, become a cluster, and go on after a restart."""

import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.polling import block_until
from tests.probe.namespaces import NEEDED, address_of, command_line, connected_hosts, trilith

pytestmark = [pytest.mark.probe, NEEDED]

HOSTS = (1, 2, 3)
FORMED_S = 300


class Host:
    """`trilith autojoin` on one host. It is killed when it prints a line that begins with `killed_at`."""

    def __init__(self, folder: Path, host: int, listed=HOSTS, killed_at: str = "") -> None:
        self._killed_at = killed_at
        names = ",".join(map(address_of, listed))
        options = ("--hosts", names, "--secret-file", str(folder / "secret"), "--apply", str(folder / "site.toml"))
        line = command_line(host, "host", str(folder / f"host-{host}"), *options)
        self.process = subprocess.Popen(
            line, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, start_new_session=True
        )
        self.ready = threading.Event()
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            sys.stderr.write(f"{self.process.pid}: {line}")
            if self._killed_at and line.startswith(self._killed_at):
                os.killpg(self.process.pid, signal.SIGKILL)
            if line == "Trilith is ready.\n":
                self.ready.set()
        self.process.stdout.close()

    def end(self) -> int:
        """End the host in order; returns its exit code."""
        self.process.send_signal(signal.SIGTERM)
        try:
            return self.process.wait(60)
        finally:
            self.process.kill()
            self._reader.join()


@contextmanager
def running(folder: Path, *hosts: int) -> Iterator[None]:
    """The hosts, from the time when all are ready until the context is left."""
    started = [Host(folder, host) for host in hosts]
    try:
        for host in started:
            block_until(lambda host=host: host.ready.is_set() or host.process.poll() is not None, timeout_s=FORMED_S)
            assert host.ready.is_set()
        block_until(lambda: not any(folder.glob("*/joining.json")), timeout_s=FORMED_S)
        yield
    finally:
        codes = [host.end() for host in started]
    assert codes == [0] * len(started)


def test_three_hosts_with_a_secret_form_a_cluster(short_folder: Path, tmp_path: Path) -> None:
    short_folder.mkdir()
    (short_folder / "secret").write_text("0123456789abcdef" * 2 + "\n")
    (short_folder / "site.toml").write_text('[bucket.coded]\ncoded = "2+1"\n')  # which needs all three hosts
    data = tmp_path / "data"
    data.write_bytes(b"kept" * 10_000)
    with connected_hosts(len(HOSTS)):
        with running(short_folder, 3, 2, 1):
            trilith(2, "put", str(data), "default/kept", "--dir", str(short_folder / "host-2"))
            block_until(lambda: "coded" in trilith(3, "ls", "--dir", str(short_folder / "host-3")).stdout)
        with running(short_folder, *HOSTS):
            members = json.loads(trilith(1, "member", "list", "--json", "--dir", str(short_folder / "host-1")).stdout)
            trilith(3, "get", "default/kept", str(tmp_path / "read"), "--dir", str(short_folder / "host-3"))
    assert sorted(member["address"].split(":")[1] for member in members) == [address_of(host) for host in HOSTS]
    assert (tmp_path / "read").read_bytes() == data.read_bytes()


@pytest.mark.long
def test_four_hosts_with_lists_in_different_orders_form_one_cluster_although_each_is_killed(short_folder):
    (folder := short_folder.with_name("four")).mkdir()
    (folder / "secret").write_text("0123456789abcdef" * 2)
    (folder / "site.toml").write_text("[bucket.photos]\n")
    kills = {1: "made cluster", 2: "adding its disk", 3: "joining the cluster", 4: "adding its disk"}
    with connected_hosts(len(kills)), ExitStack() as stack:

        def start(host, killed_at=""):
            started = Host(folder, host, [host, *kills.keys() - {host}], killed_at)
            stack.callback(started.end)
            return started

        def has_formed():
            for host, one in hosts.items():
                if one.process.poll() == -signal.SIGKILL:
                    hosts[host] = start(host)
            return all(one.ready.is_set() for one in hosts.values()) and not any(folder.glob("*/joining.json"))

        hosts = {host: start(host, line) for host, line in kills.items()}
        block_until(has_formed, timeout_s=2 * FORMED_S)
        listed = json.loads(trilith(4, "host", "list", "--json", "--dir", str(folder / "host-4")).stdout)
    assert sorted((len(one["members"]), len(one["disks"])) for one in listed) == [(0, 1), (1, 1), (1, 1), (1, 1)]
