"""The shipped compose file under Compose: its containers stay one cluster, whichever volume is lost."""

import http.client
import json
import sys
import time
from collections import Counter
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from tests.deploy.debian import ROOT
from tests.deploy.engine import WAIT_S, Failed, s3_client
from tests.load import load_in_threads
from tests.manual import file_of, runs
from tests.polling import block_until
from tests.seeded import random_bytes

PORTS = {1: 9000, 2: 9100, 3: 9200}
KEY = {"TRILITH_ROOT_ACCESS_KEY": "root-key", "TRILITH_ROOT_SECRET_KEY": "root-secret"}
READY, MAY_STOP = "cluster/read?caught-up=true", "cluster?maintenance=true"

LOOKUP_S = 2.5
"""Longer than the timeout of a connection between nodes."""


def probe(host, check):
    """The status of a health check, or None without a response."""
    try:
        with closing(http.client.HTTPConnection("127.0.0.1", PORTS[host], timeout=30)) as connection:
            connection.request("GET", f"/minio/health/{check}")
            return connection.getresponse().status
    except OSError, http.client.HTTPException:
        return None


def wait_for(check, *hosts):
    for host in hosts or PORTS:
        block_until(lambda host=host: probe(host, check) == 200 or time.sleep(1), timeout_s=WAIT_S)


class Hosts:
    """The project, and the objects whose writes it has acknowledged."""

    def __init__(self, engine, folder, image):
        (folder / "secret").write_text(random_bytes(32).hex() + "\n")
        self.engine, self.project = engine, engine.compose(ROOT / "compose.yaml", folder, image, **KEY)
        self.clients = {
            host: s3_client(f"http://127.0.0.1:{port}", *KEY.values(), read_timeout=60) for host, port in PORTS.items()
        }
        self.stored, self.counts = [], Counter()

    def container(self, host):
        return self.project.container(f"trilith-{host}")

    def wait_logged(self, host, text):
        block_until(lambda: text in self.container(host).logs() or time.sleep(1), timeout_s=WAIT_S)

    def put(self, host, key):
        self.clients[host].put_object(Bucket="default", Key=key, Body=key.encode() * 5000)
        self.stored.append(key)

    def get(self, host, key):
        assert self.clients[host].get_object(Bucket="default", Key=key)["Body"].read() == key.encode() * 5000

    def attempt(self, host, prefix, number):
        """A host may be unreachable or respond with 503, but gives no wrong answer."""
        for request in (partial(self.get, host, self.stored[-1]), partial(self.put, host, f"{prefix}{host}-{number}")):
            try:
                request()
                self.counts[200] += 1
            except ClientError as error:
                if error.response["ResponseMetadata"]["HTTPStatusCode"] != 503:
                    raise
                self.counts[503] += 1
            except BotoCoreError:
                self.counts["no response"] += 1

    def empty(self, *hosts):
        """Stop all containers, and remove the volumes of these hosts."""
        self.project("stop")
        for host in hosts:
            self.container(host).remove()
            self.engine("volume", "rm", f"{self.project.name}_data-{host}")

    def check_whole(self):
        """Each host has a member and a disk, may stop, and serves each object."""
        wait_for(READY)
        wait_for(MAY_STOP)
        facts = json.loads(self.container(1).retry("trilith", "status", "--json"))
        assert [(len(one["members"]), len(one["disks"])) for one in facts["hosts"]] == [(1, 1)] * 3
        for host in PORTS:
            for key in self.stored:
                self.get(host, key)
        sys.stderr.write(f"{len(self.stored)} objects; responses: {dict(self.counts)}\n")
        return facts["cluster_id"]


def slow_name_server(hosts, folder, image):
    """Start a name server that the containers use from their next start on."""
    script, network = Path(__file__).with_name("slow_names.py").read_text(), f"{hosts.project.name}_default"
    options = (f"--network={network}", "--user=0", "--no-healthcheck", "--entrypoint=python3")
    server = hosts.engine.start(*options, image, "-c", script, str(LOOKUP_S))
    address = server.inspect()["NetworkSettings"]["Networks"][network]["IPAddress"]
    (folder / "resolv.conf").write_text(f"nameserver {address}\n")
    for host in PORTS:
        hosts.project.override(f"trilith-{host}", volumes=[f"{folder}/resolv.conf:/etc/resolv.conf:ro"])
    return server


@pytest.mark.sample("first", rest="soak")
@pytest.mark.parametrize("turns", [[1], PORTS], ids=["first", "all"])
def test_each_volume_is_emptied_in_turn_while_names_resolve_late_and_slowly(engine, folder, image, turns):
    hosts = Hosts(engine, folder, image)
    hosts.project.up()
    for host in PORTS:
        hosts.container(host).wait_healthy()
    hosts.put(1, "first")
    cluster_id, names = hosts.check_whole(), slow_name_server(hosts, folder, image)
    for emptied in turns:
        hosts.empty(emptied)
        names.run("touch", "/tmp/unknown")
        with load_in_threads(*(partial(hosts.attempt, host, f"{emptied}/") for host in PORTS), pause_s=1):
            hosts.project.up()
            hosts.wait_logged(emptied, "waiting for trilith-")
            assert [probe(emptied, check) for check in ("live", "ready", READY)] == [200, 503, 503]
            names.run("rm", "/tmp/unknown")
            wait_for(READY)
        assert hosts.check_whole() == cluster_id


def test_an_upgrade_that_follows_the_probes_fails_no_write(engine, folder, image, old_image):
    hosts, served = Hosts(engine, folder, old_image), [*PORTS]
    hosts.project.up()
    wait_for("ready")

    def write(writer, number):
        targets = [*served]
        hosts.put(targets[number % len(targets)], f"{writer}-{number}")

    def await_writes():
        before = [*rounds]
        block_until(lambda: all(now > then + 1 for now, then in zip(rounds, before, strict=True)))

    with load_in_threads(partial(write, "a"), partial(write, "b"), pause_s=0.1) as rounds:
        for host in PORTS:
            wait_for(MAY_STOP, host)
            served.remove(host)  # as a load balancer drains a host
            await_writes()
            hosts.project.override(f"trilith-{host}", image=image)
            hosts.project.up(f"trilith-{host}")
            wait_for(READY, host)
            served.append(host)
        await_writes()
    hosts.check_whole()


def test_the_second_host_is_needed_and_two_empty_hosts_wait_for_a_recovery(engine, folder, image):
    hosts = Hosts(engine, folder, image)
    hosts.project.up()
    wait_for(READY)
    hosts.put(1, "first")
    hosts.check_whole()

    assert hosts.container(1).stop() == 0
    wait_for(READY, 2, 3)
    assert [probe(host, MAY_STOP) for host in (2, 3)] == [412, 412]
    with pytest.raises(Failed, match=r"(?s)the cluster needs this host.*nothing was stopped"):
        hosts.container(2).run("script", "-qec", "trilith down", "/dev/null", given="n\n")

    hosts.empty(1, 2)
    hosts.project.up()
    hosts.wait_logged(3, "cannot join while")
    assert [probe(host, READY) for host in PORTS] == [503] * 3
    hosts.container(3).stop()
    script = "trilith recover /data --yes; echo exit code $?"  # two disks are missing
    assert "exit code 8" in hosts.project("run", "--rm", "-T", "--entrypoint=sh", "trilith-3", "-c", script)
    hosts.project.up()
    wait_for("ready")
    for disk in json.loads(hosts.container(3).run("sh", "-c", "trilith status --json || true"))["chunkds"]:
        if not disk["host"]:
            hosts.container(3).retry("trilith", "disk", "remove", disk["name"])
    hosts.check_whole()


@runs("docs/run/containers.md", "Docker Compose")
def test_the_first_start_builds_the_image_once_for_all_services_and_an_upgrade_builds_it_again(engine, folder, image):
    (folder / "secret").touch()
    name = f"localhost/trilith-test:{folder.name}"
    project = engine.compose(ROOT / "compose.yaml", folder, name, DOCKER_BUILDKIT="0")
    services = json.loads(project("config", "--format=json"))["services"]
    assert [name for name, service in services.items() if "build" in service] == ["trilith-1"]
    with project.terminal() as terminal:
        for label, place in (("first", "openssl rand"), ("second", "docker compose build")):
            (folder / "Dockerfile").write_text(f"FROM {image}\nLABEL build={label}\n")
            terminal.follow("docs/run/containers.md", place)
            assert [project.container(one).inspect()["Config"]["Labels"]["build"] for one in services] == [label] * 3
            assert [probe(host, "cluster/read") for host in PORTS] == [200] * 3


@runs("docs/run/server.md", "With Docker Compose")
def test_the_compose_file_of_a_server_starts_and_saves_a_backup(engine, folder, minio_image):
    text = file_of("docs/run/server.md", "yaml").replace("/mnt/backup", "./backup").replace('"900', '"127.0.0.1:900')
    (folder / "compose.yaml").write_text(text)
    (folder / ".env").write_text("ROOT_PASSWORD=-")  # Compose lists the services only with a value
    with engine.compose(folder / "compose.yaml", folder, minio_image).terminal() as terminal:
        terminal.follow("docs/run/server.md", "With Docker Compose")
    assert any((folder / "backup").iterdir())
