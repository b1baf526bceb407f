"""The two ways to three hosts, as the manual describes them: from nothing, and from a running cluster on one machine.
Each host is a network namespace, and so is the remote client."""

import json
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import botocore.session
import pytest
from botocore.config import Config

from api.client.endpoint import Access
from api.client.s3 import S3Client
from api.minio_admin.encryption import encrypt
from api.minio_config.stored import read_stored
from cluster.config import FILE_NAME, load
from cluster.identity import read_credentials
from cluster.process import read_pid
from tests.load import load_in_threads
from tests.patience import be_patient
from tests.polling import block_until
from tests.probe.namespaces import NEEDED, address_of, command_line, connected_hosts, entered, name_of, trilith
from tests.seeded import random_bytes
from tests.stored import unpack

pytestmark = [pytest.mark.probe, pytest.mark.long, NEEDED]

CLIENT = 6
PATIENCE_S = 400
SURVIVES = "survives the loss of any one of {} hosts"
ROOT = {"TRILITH_ROOT_ACCESS_KEY": "admin", "TRILITH_ROOT_SECRET_KEY": "a-long-secret"}


class Hosts:
    """The hosts with their folders. `typed` has the commands that change something."""

    def __init__(self, folder: Path) -> None:
        self.folders = {host: folder / f"host-{host}" for host in range(1, CLIENT)}
        self.typed: list[str] = []

    def run(self, host: int, *arguments: str, **options: Any) -> str:
        """Run a command on the cluster of a host; returns all its output."""
        self.typed.append(arguments[0])
        done = trilith(host, *arguments, "--dir", str(self.folders[host]), check=False, timeout_s=PATIENCE_S, **options)
        assert done.returncode == 0, f"{arguments}: {done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    @contextmanager
    def invitation(self, *arguments: str, host: int = 1, is_used: bool = True) -> Iterator[tuple[str, str]]:
        """The token of an invitation, and what it has printed before. Unless it `is_used`, it is killed afterwards."""
        self.typed.append(arguments[0])
        line = command_line(host, *arguments, "--dir", str(self.folders[host]))
        with subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
            try:
                printed = ""
                while " join trilith1." not in (last := process.stdout.readline()):
                    assert last, printed
                    printed += last
                yield last.split()[-2], printed
                if is_used:
                    printed += process.communicate(timeout=PATIENCE_S)[0]
                    assert process.returncode == 0, printed
            finally:
                process.kill()

    def status(self, host: int) -> dict[str, Any]:
        return json.loads(trilith(host, "status", str(self.folders[host]), "--json", check=False).stdout or "{}")

    def wait_safe(self, host: int, count: str = "three") -> dict[str, Any]:
        """Wait until the status says that any one host may be lost."""

        def is_safe(facts: dict[str, Any]) -> bool:
            return facts.get("state") == "ok" and SURVIVES.format(count) in facts["protection"]["summary"]

        return block_until(lambda: self.status(host), is_safe, timeout_s=PATIENCE_S)

    def pids(self, host: int) -> dict[str, int | None]:
        return {file.stem: read_pid(file) for file in sorted((self.folders[host] / "run").glob("*.pid"), reverse=True)}

    def lose(self, host: int) -> None:
        """Kill all processes of a host, its supervisor first."""
        for pid in filter(None, self.pids(host).values()):
            with suppress(ProcessLookupError):  # a node ends by itself after its supervisor
                os.kill(pid, signal.SIGKILL)


@pytest.fixture
def hosts(folder: Path) -> Iterator[Hosts]:
    made = Hosts(folder)
    with connected_hosts(CLIENT):
        try:
            yield made
        finally:
            for host, own in made.folders.items():
                if own.exists():
                    trilith(host, "down", str(own), check=False)


def s3(endpoint: str, access_key: str, secret_key: str, authority: Path | None = None) -> Any:
    """A client with the default number of retries of the AWS CLI."""
    return botocore.session.get_session().create_client(
        "s3",
        endpoint_url=endpoint,
        aws_access_key_id=access_key,
        aws_secret_access_key=secret_key,
        region_name="us-east-1",
        verify=authority and str(authority),
        config=Config(retries={"mode": "standard", "total_max_attempts": 3}, proxies={}),
    )


def trust(hosts: Hosts, printed: str, folder: Path) -> Path:
    """Run the printed line on the client, and return the file of the authority."""
    [line] = [line for line in printed.splitlines() if line.startswith("curl ")]
    hosts.typed.append("curl")
    shell = ["ip", "netns", "exec", name_of(CLIENT), "sh", "-c", f'{line} && echo "$AWS_CA_BUNDLE"']
    done = subprocess.run(
        shell, cwd=folder, env={"PATH": os.environ["PATH"]}, capture_output=True, text=True, check=True
    )
    return Path(done.stdout.strip())


@pytest.mark.skipif(shutil.which("curl") is None, reason="the client needs curl")
def test_from_nothing_to_three_hosts_that_a_remote_client_reaches_over_tls(hosts: Hosts, tmp_path: Path) -> None:
    def disks(host: int) -> list[str]:
        return [word for name in "ab" for word in ("--disk", str(tmp_path / f"{host}-{name}"))]

    first = ("--address", address_of(1), "--public-url", f"https://{address_of(1)}:9000")
    printed = hosts.run(1, "up", "--detach", *first, *disks(1), env=os.environ | ROOT)
    with hosts.invitation("host", "add", "--count", "2") as (token, _):
        for host in (2, 3):
            hosts.run(host, "join", token, *disks(host))
    authority = trust(hosts, printed, tmp_path)
    assert hosts.typed == ["up", "host", "join", "join", "curl"]

    facts = hosts.wait_safe(2)
    assert sorted(disk["zone"] for disk in facts["chunkds"]) == [address_of(host) for host in (1, 1, 2, 2, 3, 3)]
    assert all((tmp_path / f"{host}-{name}" / "format").exists() for host in (1, 2, 3) for name in "ab")
    data = random_bytes(300_000)
    with entered(CLIENT):
        clients = {host: s3(f"https://{address_of(host)}:9000", *ROOT.values(), authority) for host in (1, 2, 3)}
        for host, client in clients.items():
            client.put_object(Bucket="default", Key=str(host), Body=data)
        hosts.lose(1)
        assert [clients[3].get_object(Bucket="default", Key=key)["Body"].read() for key in "123"] == [data] * 3

    with hosts.invitation("host", "add", host=2) as (token, _):  # the first host is not special
        hosts.run(4, "join", token)
    with entered(CLIENT):
        client = s3(f"https://{address_of(4)}:9000", *ROOT.values(), authority)
        assert client.get_object(Bucket="default", Key="1")["Body"].read() == data


def quick_start(hosts: Hosts, *options: str) -> None:
    hosts.run(1, "init", *options)
    be_patient(hosts.folders[1])
    hosts.run(1, "up", "--detach")


def one_member(hosts: Hosts) -> None:
    quick_start(hosts, "--members", "1")


def released(hosts: Hosts) -> None:
    hosts.folders[1].mkdir(parents=True)
    unpack("cluster-2", hosts.folders[1])
    be_patient(hosts.folders[1])
    hosts.run(1, "up", "--detach", "--port", "9000")
    refused = trilith(1, "node", "invite", "--listen", address_of(1), "--dir", str(hosts.folders[1]), check=False)
    assert "trilith level --raise" in refused.stderr
    hosts.run(1, "level", "--raise", "3")


@pytest.mark.parametrize("start", [quick_start, one_member, released])
def test_a_cluster_on_one_machine_grows_under_writes(hosts: Hosts, start: Any) -> None:
    start(hosts)
    hosts.run(1, "bucket", "add", "copies")
    hosts.run(1, "bucket", "add", "coded", "--coded", "2+1")
    folder, before = hosts.folders[1], hosts.pids(1)
    keys = read_credentials(folder / "credentials.json")
    data = random_bytes(1_200_000)
    stored: list[tuple[str, int]] = []

    def check(client: Any, bucket: str, number: int) -> None:
        assert client.get_object(Bucket=bucket, Key=str(number))["Body"].read() == data[number:]

    with entered(1):
        client = s3("http://127.0.0.1:9000", keys.access_key, keys.secret_key)

        def write(number: int) -> None:
            for bucket in ("copies", "coded"):
                client.put_object(Bucket=bucket, Key=str(number), Body=data[number:])
                stored.append((bucket, number))
                check(client, bucket, (number + 1) // 2)

        with load_in_threads(write, pause_s=0.5) as rounds:
            block_until(lambda: rounds[0] > 2)
            invite = ("node", "invite", "--listen", address_of(1))
            with hosts.invitation(*invite, is_used=False):
                pass
            with hosts.invitation(*invite) as (token, _):
                hosts.run(2, "join", token)
                assert not hosts.status(1)["protection"]["survives_host"]
                hosts.run(3, "join", token)
            facts = hosts.wait_safe(1)
    assert sorted(member["host"] for member in facts["members"]) == [address_of(host) for host in (1, 2, 3)]
    assert {(disk["zone"], disk["host"]) for disk in facts["chunkds"]} == {(address_of(n),) * 2 for n in (1, 2, 3)}
    [member] = [member["name"] for member in facts["members"] if member["host"] == address_of(1)]
    assert [path.name for path in folder.glob("meta-*")] == [member]
    assert hosts.pids(1).items() <= before.items()  # nothing was restarted

    hosts.lose(1)
    with entered(3):
        client = s3(
            json.loads((hosts.folders[3] / "endpoints.json").read_text())["object"], keys.access_key, keys.secret_key
        )
        for bucket, number in stored:
            check(client, bucket, number)
        client.put_object(Bucket="copies", Key="after", Body=data)
    hosts.run(1, "up", "--detach", "--members", "1" if start is one_member else "3")
    hosts.run(1, "disk", "add")
    assert [disk["zone"] for disk in hosts.wait_safe(2)["chunkds"]].count(address_of(1)) == 4


@pytest.mark.skipif(shutil.which("curl") is None, reason="the client needs curl")
def test_a_running_cluster_opens_to_clients_and_grows_to_five_members(hosts: Hosts, tmp_path: Path) -> None:
    quick_start(hosts, "--transport", "tcp")
    keys = read_credentials(hosts.folders[1] / "credentials.json")
    options = ("--address", address_of(1), "--public-url", "https://s3.example.com", "--count", "4", "--members", "5")
    with hosts.invitation("host", "add", *options) as (token, printed):
        lines = [command_line(host, "join", token, str(hosts.folders[host])) for host in (2, 3, 4, 5)]
        for process in [subprocess.Popen(line, stderr=subprocess.PIPE, text=True) for line in lines]:
            errors = process.communicate(timeout=PATIENCE_S)[1]
            assert process.returncode == 0, errors
    facts = hosts.wait_safe(5, "five")
    assert sorted(member["host"] for member in facts["members"]) == [address_of(host) for host in range(1, 6)]
    stewards = [one["host"] for one in facts["services"] if (one["role"], one["state"]) == ("steward", "up")]
    assert sorted(stewards) == [address_of(host) for host in range(1, 6)]
    assert load(hosts.folders[5] / FILE_NAME).s3.public_url == "https://s3.example.com"
    authority = trust(hosts, printed, tmp_path)
    with entered(CLIENT):
        for host in range(1, 6):
            client = s3(f"https://{address_of(host)}:9000", keys.access_key, keys.secret_key, authority)
            client.put_object(Bucket="default", Key=str(host), Body=b"x")


def test_a_server_with_one_folder_gains_its_copies_with_its_third_host(hosts: Hosts) -> None:
    content, first = random_bytes(100_000).hex(), hosts.folders[1]
    (first / "photos").mkdir(parents=True)

    def set_config(host: int, line: bytes) -> None:
        with entered(host), S3Client(Access("http://127.0.0.1:9000", "minioadmin", "minioadmin"), region="") as admin:
            admin.send("PUT", "/minio/admin/v3/set-config-kv", encrypt("minioadmin", line), {}).body()

    with subprocess.Popen(command_line(1, "server", str(first))) as server:
        try:
            block_until((first / "endpoints.json").exists)
            hosts.run(1, "put", "-", "photos/k", input=content)
            set_config(1, b"scanner speed=slow")
            failing = ("host", "add", "--address", address_of(1), "--secret-file", str(first / "missing"))
            assert "BadSecret" in trilith(1, *failing, "--dir", str(first), check=False).stderr
            disks = json.loads(trilith(1, "disk", "list", "--json", "--dir", str(first)).stdout)
            assert [disk["host"] for disk in disks] == [address_of(1)]
            with hosts.invitation("host", "add", "--address", address_of(1)) as (token, _):
                for host in (2, 3):
                    trilith(host, "join", token, str(hosts.folders[host]), timeout_s=PATIENCE_S)

            def is_safe(facts: dict[str, Any]) -> bool:
                is_rewritten = "former protection" not in str(facts.get("protection"))
                return (facts.get("copies"), facts.get("bucket_copies")) == (3, [3]) and is_rewritten

            block_until(lambda: hosts.wait_safe(3), is_safe, timeout_s=PATIENCE_S)
            set_config(3, b"site region=lab")
            block_until(lambda: load(first / FILE_NAME).s3.region == "lab")
            block_until(
                lambda: read_stored(load(first / FILE_NAME)).keys() == {"MINIO_SCANNER_SPEED", "MINIO_SITE_REGION"}
            )
        finally:
            server.terminate()
    assert hosts.run(3, "cat", "photos/k") == content
