"""Hosts with HTTPS get other addresses, or a full system drive, while a client writes. The operator types only what the
program or the manual says."""

import re
import shlex
import shutil
from base64 import b64encode
from hashlib import md5
from http.client import HTTPException
from random import Random

import pytest

from api.steward.host_sync.registration import own_peer_check
from cluster.config import FILE_NAME, load
from cluster.local.hosts import ADDRESS_FILE
from tests.driver import NEEDED, join, trilith, wait
from tests.load import load_in_threads
from tests.manual import runs, steps, typed
from tests.replicas import replicas_below

pytestmark = pytest.mark.probe

IN_THE_MANUAL = "docs/run/hosts.md", "Change IP addresses"
BUCKETS = ("coded", "encrypted", "locked", "snapshotted")


def content(key):
    return Random(key).randbytes(300_000 if key.startswith("coded") else 6000)


class Client:
    """Forms a cluster of these hosts with a bucket of each kind, and writes through the first three."""

    def __init__(self, servers, *, grown=False):
        self._servers, self.acknowledged, self.refused = servers, [], []
        first, *others = servers
        public = ("--address", first.address, "--public-url", f"https://{first.address}:9000")
        first.init("--members", "1", "--chunkds", "3", *(() if grown else public))
        first.up()
        with first.invitation("host", "add", "--count", len(others), *(public if grown else ())) as token:
            for server in others:
                join(token, server, options=())
        first.wait_ok()
        for bucket in BUCKETS:
            assert self._call(0, "PUT", f"/{bucket}").status == 200
        first.run("bucket", "set", "coded", "--coded", "2+1")
        first.run("lock", "enable", "locked", "--days", "1", "--yes")
        for number in range(3 * len(BUCKETS)):
            self.write(number, "first")
        first.run("bucket", "snapshot", "snapshotted", "before")

    def _call(self, place, *request):
        first = self._servers[0]
        return (
            self._servers[place].https(first.folder / "tls/public-ca.pem", first.root_key()).s3(*request, timeout_s=30)
        )

    def write(self, number, prefix="load"):
        bucket = BUCKETS[number % len(BUCKETS)]
        body = content(key := f"{bucket}-{prefix}-{number}")
        headers = {"content-md5": b64encode(md5(body).digest()).decode()}
        headers |= {"x-amz-server-side-encryption": "AES256"} if bucket == "encrypted" else {}
        try:
            response = self._call(number % 3, "PUT", f"/{bucket}/{key}", body, headers)
        except (OSError, HTTPException) as error:
            self.refused.append(error)
        else:
            self.acknowledged.append((bucket, key)) if response.status == 200 else self.refused.append(response)

    def wait_writes(self):
        goal = len(self.acknowledged) + 12
        wait(lambda: len(self.acknowledged) >= goal, timeout_s=180)

    def assert_nothing_lost(self):
        assert {bucket for bucket, _ in self.acknowledged} == {*BUCKETS}
        for number, (bucket, key) in enumerate(self.acknowledged):
            request = number % len(self._servers), "GET", f"/{bucket}/{key}"
            assert wait(lambda: self._call(*request), retried=(OSError, HTTPException)).body == content(key)  # noqa: B023
        assert self._call(0, "HEAD", "/locked/locked-first-2").headers["x-amz-object-lock-mode"]
        changed = self._servers[0].run("bucket", "diff", "snapshotted", "before").stdout
        assert ("-load-" in changed, "-first-" in changed) == (True, False)


def assert_known_everywhere(servers):
    def view(server):
        found, config = server.status(), load(server.folder / FILE_NAME)
        if found["state"] == "silent":  # an API process restarts for a new public URL
            return found
        names = {one["name"] for one in found["hosts"]} | {one["zone"] for one in found["chunkds"]}
        names |= {entry.host for entry in own_peer_check(config).current_registry().active}
        return found["reasons"], names, config.s3.public_url

    expected = [], {server.address for server in servers}, f"https://{servers[0].address}:9000"
    for server in servers:
        wait(lambda server=server: view(server), lambda found: found == expected, timeout_s=180)


def follow(server, command):
    return trilith(*shlex.split(command)[1:], server=server)


@NEEDED
@pytest.mark.long
@runs(*IN_THE_MANUAL)
def test_one_printed_command_moves_a_host_and_the_manual_moves_all(site):
    def replicas():
        return {replica for server in servers for replica in replicas_below(server.folder)}

    one, two, three = servers = site.hosts(3)
    client, network = Client(servers), one.address.rpartition(".")[0]
    one.wait_ok()
    files = replicas()
    with load_in_threads(client.write, pause_s=0.3):
        one.lose()
        one.readdress(f"{network}.51")
        client.wait_writes()
        three.lose()  # the majority that stores the address needs the member that has moved
        [command] = re.findall(r"`(\S+ up .*--address.*?)`", one.up(code=None).stderr)
        assert f"--address {one.address}" in one.run("status", one.folder, code=None).stdout
        for wrong in (f"{network}.111", two.address, "127.0.0.1"):
            assert "BadAddress" in one.up("--address", wrong, code=None).stderr
        assert not (one.folder / ADDRESS_FILE).exists()
        assert "is ready" in follow(one, command)
        three.up(code=None)
        assert_known_everywhere(servers)
        client.wait_writes()

        two.lose()  # the others keep running
        for number, server in enumerate(servers, 1):
            server.readdress(f"10.1.0.{number}")
        for server, step in zip(servers, steps(*IN_THE_MANUAL), strict=True):
            follow(server, typed(step.command, {"/srv/trilith": server.folder}))
        assert_known_everywhere(servers)
        client.wait_writes()
    client.assert_nothing_lost()
    assert set() < files <= replicas()


@pytest.mark.simulated
def test_a_grown_cluster_and_a_host_without_a_member_move_despite_a_kill_and_a_wrong_peer(site):
    *servers, twin = site.hosts(5)
    client, one = Client(servers, grown=True), servers[0]
    left_out = shutil.ignore_patterns("run", "space-*", "packs")
    shutil.copytree(servers[3].folder, twin.folder, ignore=left_out, dirs_exist_ok=True)
    assert "HostResponds" in twin.up("--address", twin.address, code=None).stderr
    with load_in_threads(client.write, pause_s=1):
        for number, server in enumerate(servers, 1):
            server.lose()
            server.readdress(f"10.1.0.{number}")
        assert "--peer ADDRESS" in one.up("--address", one.address, "--peer", "10.1.0.99", code=None).stderr
        one.lose()
        for server in servers:
            server.up("--address", server.address, *(f"--peer={peer.address}" for peer in servers[:3]))
        assert_known_everywhere(servers)
        for server in servers:
            server.lose()
        for server in reversed(servers):
            server.up(code=None)
        assert_known_everywhere(servers)
        client.wait_writes()
    client.assert_nothing_lost()


@pytest.mark.simulated
def test_the_full_system_drive_of_the_leader_fails_no_write(site):
    one, two, _ = site.hosts(3)
    client, [drive] = Client(site.servers), one.drives
    with load_in_threads(client.write, pause_s=0.1):
        free_bytes, drive.free_bytes = drive.free_bytes, 0
        found = wait(one.status, lambda found: found["leader"] in ("meta-2", "meta-3"))
        [blamed] = [finding["text"] for finding in found["findings"] if finding["subject"] == "members"]
        assert found["state"] == "degraded"
        assert blamed.startswith(f"meta-1: the drive of {one.folder}/meta-1 has")
        for _ in range(5):
            client.wait_writes()
        drive.free_bytes = free_bytes
        two.wait_ok()
    assert client.refused == []
    client.assert_nothing_lost()
