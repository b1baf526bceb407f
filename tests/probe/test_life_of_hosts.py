"""The life of a cluster under load, by the commands of the manual: quick start, three hosts, loss and replacement of
the first, a fourth host, and the removal of one. Each host is a network namespace."""

import subprocess
from contextlib import suppress
from functools import partial
from http.client import HTTPException

import pytest

from tests.folders import short_folder
from tests.load import load_in_threads
from tests.patience import be_patient
from tests.polling import block_until
from tests.probe.hosts import HOSTS, JOIN_S, OK_S, Hosts
from tests.probe.namespaces import NEEDED, address_of, command_line, connected_hosts, trilith
from tests.probe.three_hosts import content, request

pytestmark = [pytest.mark.probe, pytest.mark.long, NEEDED]


class Life(Hosts):
    """Hosts with the commands that the operator has typed, and the objects that each host has acknowledged."""

    def __init__(self, folder):
        super().__init__(folder)
        self.typed = []
        self.serving = set()
        self.acknowledged = {host: [] for host in HOSTS}

    def line(self, host, *words):
        self.typed.append(words)
        return command_line(host, *words, "--dir", str(self.folders[host]))

    def invite(self, host, *words, joining):
        """Run a command that prints a `join` line, and that line on the new hosts."""
        with subprocess.Popen(self.line(host, "host", *words), stdout=subprocess.PIPE, text=True) as process:
            try:
                token = process.stdout.readline().split()[-2]
                self.typed += [("join",)] * len(joining)
                self.join(token, *joining)
                assert process.wait(JOIN_S) == 0
            finally:
                process.kill()
        self.serving |= {*joining}

    def write(self, host, number):
        if host in self.serving:
            with suppress(OSError, HTTPException):
                if request(self, host, "PUT", key := f"{host}-{number}", timeout_s=30).status in (200, 201):
                    self.acknowledged[host].append(key)

    def all_write(self):
        """Wait until each serving host has acknowledged further writes."""
        for host, goal in [(host, len(self.acknowledged[host]) + 3) for host in self.serving]:
            block_until(partial(len, self.acknowledged[host]), goal.__le__, timeout_s=OK_S)

    def is_safe(self, host, *hosts):
        """Wait until the status on a host says that the cluster has these hosts, of which any one may be lost."""
        self.wait_ok(host)
        found = self.status(host)
        assert found["protection"]["survives_host"], found["protection"]
        assert [(one["name"], one["state"]) for one in found["hosts"]] == [(address_of(one), "up") for one in hosts]
        self.all_write()


@pytest.fixture
def life():
    with short_folder() as folder, connected_hosts(len(HOSTS)):
        made = Life(folder)
        try:
            yield made
        finally:
            for host in HOSTS:
                if made.folders[host].exists():
                    trilith(host, "down", str(made.folders[host]), check=False)


def test_nine_commands_and_no_lost_write(life):
    trilith(1, "init", str(life.folders[1]))  # `up` would do the same, but with the timings of a quiet machine
    be_patient(life.folders[1])
    life.typed.append(("up",))
    trilith(1, "up", str(life.folders[1]), "--detach")
    life.serving.add(1)
    with load_in_threads(*(partial(life.write, host) for host in HOSTS), pause_s=0.5):
        life.all_write()
        life.invite(1, "add", "--address", address_of(1), "--count", "2", joining=(2, 3))
        life.is_safe(2, 1, 2, 3)

        life.lose(1)
        life.serving.remove(1)
        life.all_write()
        remedy = f"host replace {address_of(1)}"
        block_until(lambda: life.status(2)["reasons"], lambda reasons: any(remedy in reason for reason in reasons))
        [lost] = [name for name, host in life.members(2).items() if host == address_of(1)]
        for wrong in (("member", "replace", lost), ("host", "remove", address_of(1))):
            refused = trilith(2, *wrong, "--yes", "--dir", str(life.folders[2]), check=False)
            assert refused.returncode
            assert remedy in refused.stderr
        life.invite(2, "replace", address_of(1), joining=(4,))
        life.is_safe(3, 2, 3, 4)
        returned = trilith(1, "member", "list", "--dir", str(life.folders[1]), check=False)
        assert "leader" not in returned.stdout, "the replaced host is locked out"

        life.invite(4, "add", joining=(5,))
        life.is_safe(5, 2, 3, 4, 5)
        line = life.line(3, "host", "remove", address_of(2), "--yes")
        removed = subprocess.run(line, capture_output=True, text=True, timeout=JOIN_S, check=False)
        assert removed.stdout == f"{address_of(2)} is removed and locked out\n", removed.stderr
        assert "trilith key rotate-root" in removed.stderr
        assert "trilith cluster-key remove --end-sessions" in removed.stderr
        life.serving.remove(2)
        life.is_safe(4, 3, 4, 5)
        assert sorted(life.members(3).values()) == [address_of(host) for host in (3, 4, 5)]
        assert "is removed" in life.run(5, "host", "remove", address_of(2), "--yes")
    assert len(life.typed) == 9

    life.lose(2)
    life.run(4, "check")
    life.lose(3)  # no host of the first three remains
    for key in (key for keys in life.acknowledged.values() for key in keys):
        found = block_until(partial(request, life, 5, "GET", key), lambda response: response.status != 503)
        assert (found.status, found.body) == (200, content(key)), key


def test_a_lost_host_of_four_is_removed_with_its_member(life):
    trilith(1, "init", str(life.folders[1]), "--address", address_of(1))
    be_patient(life.folders[1])
    trilith(1, "up", str(life.folders[1]), "--detach")
    life.invite(1, "add", "--count", "3", joining=(2, 3, 4))
    for number in range(8):
        life.write(2, number)
    assert life.acknowledged[2]
    life.lose(1)
    assert life.run(2, "host", "remove", address_of(1), "--yes") == f"{address_of(1)} is removed and locked out\n"
    life.serving.clear()
    life.is_safe(3, 2, 3, 4)
    assert sorted(life.members(4).values()) == [address_of(host) for host in (2, 3, 4)]
    for key in life.acknowledged[2]:
        assert request(life, 4, "GET", key).body == content(key)
