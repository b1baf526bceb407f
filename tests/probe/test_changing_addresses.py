"""Hosts with HTTPS get other addresses, or a full system drive, while a client writes. Each host is a network
namespace. The operator types only what the program or the manual says."""

import json
import re
import shlex
import shutil
import subprocess
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from random import Random

import botocore.session
import pytest
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from api.host_sync.registration import own_gate
from cluster.config import FILE_NAME, load
from cluster.local.hosts import ADDRESS_FILE
from tests.folders import short_folder
from tests.load import load_in_threads
from tests.patience import be_patient
from tests.polling import block_until
from tests.probe.hosts import JOIN_S, OK_S, Hosts
from tests.probe.namespaces import NEEDED, address_of, connected_hosts, entered, ip, name_of, trilith
from tests.replicas import replicas_below

pytestmark = [pytest.mark.probe, pytest.mark.long, NEEDED]

MANUAL = Path(__file__).parents[2] / "docs/changing-hosts.md"
BUCKETS = ("coded", "encrypted", "locked", "snapshotted")
CLIENT = 5


def content(key):
    return Random(key).randbytes(300_000 if key.startswith("coded") else 6000)


class Site(Hosts):
    def __init__(self, folder):
        super().__init__(folder)
        self.addresses, self.acknowledged, self.refused = {}, [], []
        self._session, self._clients = botocore.session.get_session(), {}
        self.cleanup = ExitStack()

    def form(self, *others, grown=False):
        public = ("--address", address_of(1), "--public-url", f"https://{address_of(1)}:9000")
        trilith(1, "init", str(self.folders[1]), "--members", "1", "--chunkds", "3", *(() if grown else public))
        be_patient(self.folders[1])
        self.up(1)
        with self.invitation("--count", str(len(others)), *(public if grown else ())) as token:
            for host in others:
                trilith(host, "join", token, str(self.folders[host]), timeout_s=JOIN_S)
        self.addresses = {host: address_of(host) for host in (1, *others)}
        self.wait_ok(1)
        for bucket in BUCKETS:
            self.call(1, "create_bucket", Bucket=bucket)
        self.run(1, "bucket", "set", "coded", "--coded", "2+1")
        self.run(1, "lock", "enable", "locked", "--days", "1", "--yes")
        for number in range(3 * len(BUCKETS)):
            self.write(number, "first")
        self.run(1, "bucket", "snapshot", "snapshotted", "before")

    def up(self, host, *options):
        return trilith(host, "up", str(self.folders[host]), "--detach", *options, check=False)

    def follow(self, host, command):
        done = trilith(host, *shlex.split(command)[1:], check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout + done.stderr

    def readdress(self, host, address):
        ip("-n", name_of(host), "address", "flush", "dev", "lan")
        ip("-n", name_of(host), "address", "add", f"{address}/24", "dev", "lan")
        self.addresses[host] = address

    def call(self, host, operation, **arguments):
        if (url := f"https://{self.addresses[host]}:9000") not in self._clients:
            keys = json.loads((self.folders[1] / "credentials.json").read_text())
            client = self._session.create_client(
                "s3",
                "us-east-1",
                endpoint_url=url,
                aws_access_key_id=keys["access_key"],
                aws_secret_access_key=keys["secret_key"],
                verify=str(self.folders[1] / "tls/public-ca.pem"),
                config=Config(retries={"total_max_attempts": 1}, proxies={}, connect_timeout=3, read_timeout=30),
            )
            self._clients[url] = self.cleanup.enter_context(closing(client))
        with entered(CLIENT):
            return getattr(self._clients[url], operation)(**arguments)

    def write(self, number, prefix="load"):
        bucket, host = BUCKETS[number % len(BUCKETS)], number % 3 + 1
        key, options = (
            f"{bucket}-{prefix}-{number}",
            {"ServerSideEncryption": "AES256"} if bucket == "encrypted" else {},
        )
        try:
            self.call(host, "put_object", Bucket=bucket, Key=key, Body=content(key), **options)
            self.acknowledged.append((bucket, key))
        except (BotoCoreError, ClientError) as error:
            self.refused.append(str(error))

    def wait_writes(self):
        goal = len(self.acknowledged) + 12
        block_until(lambda: len(self.acknowledged) >= goal, timeout_s=OK_S)

    def replicas(self):
        return {replica for folder in self.folders.values() for replica in replicas_below(folder)}

    def assert_known_everywhere(self):
        wanted = {*self.addresses.values()}

        def view(host):
            found, config = self.status(host), load(self.folders[host] / FILE_NAME)
            if "error" in found:  # an API process restarts for a new public URL
                return found
            names = {one["name"] for one in found["hosts"]} | {one["zone"] for one in found["chunkds"]}
            names |= {entry.host for entry in own_gate(config).current().active}
            return found["reasons"], names, config.s3.public_url

        expected = [], wanted, f"https://{self.addresses[1]}:9000"
        for host in self.addresses:
            block_until(lambda host=host: view(host), lambda found: found == expected, timeout_s=OK_S)

    def assert_nothing_lost(self):
        def read(number, bucket, key):
            with suppress(BotoCoreError):
                return self.call(number % len(self.addresses) + 1, "get_object", Bucket=bucket, Key=key)["Body"].read()
            return None

        assert {bucket for bucket, _ in self.acknowledged} == {*BUCKETS}
        for number, (bucket, key) in enumerate(self.acknowledged):
            assert block_until(lambda: read(number, bucket, key)) == content(key)  # noqa: B023
        assert self.call(1, "head_object", Bucket="locked", Key="locked-first-2")["ObjectLockMode"]
        changed = self.run(1, "bucket", "diff", "snapshotted", "before")
        assert ("-load-" in changed, "-first-" in changed) == (True, False)
        print(f"{len(self.acknowledged)} acknowledged writes, none missing; {len(self.refused)} failed")  # noqa: T201


@pytest.fixture
def site():
    with short_folder() as folder, connected_hosts(CLIENT), (made := Site(folder)).cleanup:
        ip("-n", name_of(CLIENT), "address", "add", "10.1.0.5/24", "dev", "lan")
        try:
            yield made
        finally:
            for host, there in made.folders.items():
                if there.exists():
                    trilith(host, "down", str(there), check=False)


def test_one_printed_command_moves_a_host_and_the_manual_moves_all(site):
    site.form(2, 3)
    site.wait_ok(1)
    files = site.replicas()
    with load_in_threads(site.write, pause_s=0.3):
        site.lose(1)
        site.readdress(1, "10.99.0.11")
        site.wait_writes()
        site.lose(3)  # the majority that stores the address needs the member that has moved
        [command] = re.findall(r"`(\S+ up .*--address.*?)`", site.up(1).stderr)
        assert "--address 10.99.0.11" in trilith(1, "status", str(site.folders[1]), check=False).stdout
        for wrong in ("10.99.0.111", address_of(2), "127.0.0.1"):
            assert "BadAddress" in site.up(1, "--address", wrong).stderr
        assert not (site.folders[1] / ADDRESS_FILE).exists()
        assert "is ready" in site.follow(1, command)
        site.up(3)
        site.assert_known_everywhere()
        site.wait_writes()

        site.lose(2)  # the others keep running
        for host in (1, 2, 3):
            site.readdress(host, f"10.1.0.{host}")
        for host, line in re.findall(r"host(\d)\$ (.*--peer.*)", MANUAL.read_text()):
            site.follow(int(host), line.replace("/srv/trilith", str(site.folders[int(host)])))
        site.assert_known_everywhere()
        site.wait_writes()
    site.assert_nothing_lost()
    assert set() < files <= site.replicas()


def test_a_grown_cluster_and_a_host_without_a_member_move_despite_a_kill_and_a_wrong_peer(site):
    site.form(2, 3, 4, grown=True)
    shutil.copytree(site.folders[4], site.folders[CLIENT], ignore=shutil.ignore_patterns("run", "space-*", "packs"))
    assert "HostResponds" in site.up(CLIENT, "--address", address_of(CLIENT)).stderr
    with load_in_threads(site.write, pause_s=0.3):
        for host in (1, 2, 3, 4):
            site.lose(host)
            site.readdress(host, f"10.1.0.{host}")
        assert "--peer ADDRESS" in site.up(1, "--address", "10.1.0.1", "--peer", "10.1.0.99").stderr
        site.lose(1)
        for host in (1, 2, 3, 4):
            done = site.up(host, "--address", f"10.1.0.{host}", *(f"--peer=10.1.0.{peer}" for peer in (1, 2, 3)))
            assert done.returncode == 0, done.stderr
        site.assert_known_everywhere()
        for host in (1, 2, 3, 4):
            site.lose(host)
        for host in (4, 3, 2, 1):
            site.up(host)
        site.assert_known_everywhere()
        site.wait_writes()
    site.assert_nothing_lost()


def test_the_full_system_drive_of_the_leader_fails_no_write(site):
    (folder := site.folders[1]).mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=3g,mode=700", "none", folder], check=True)
    site.cleanup.callback(subprocess.run, ["umount", "--lazy", folder], check=True)
    site.form(2, 3)
    with load_in_threads(site.write, pause_s=0.1):
        subprocess.run(
            ["mount", "-o", f"remount,size={shutil.disk_usage(folder).used + (8 << 20)}", folder], check=True
        )
        with pytest.raises(OSError, match="No space"):
            (folder / "ballast").write_bytes(bytes(64 << 20))
        found = block_until(lambda: site.status(1), lambda found: found["leader"] in ("meta-2", "meta-3"))
        [blamed] = [one["text"] for one in found["findings"] if one["subject"] == "members"]
        assert (found["state"], blamed.startswith(f"meta-1: the drive of {folder}/meta-1 has")) == ("degraded", True)
        for _ in range(5):
            site.wait_writes()
        subprocess.run(["mount", "-o", "remount,size=3g", folder], check=True)
        site.wait_ok(2)
    assert site.refused == []
    site.assert_nothing_lost()
