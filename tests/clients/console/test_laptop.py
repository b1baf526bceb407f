"""An administrator runs three hosts from a fourth machine, by the command and in Chromium. Each is a namespace."""

import json
import os
import re
import shlex
import subprocess
import time
from pathlib import Path

import pytest

from chaos.harness.namespaces import host_address, namespace_name
from cluster.config import FILE_NAME, load
from tests.clients.environments import environment
from tests.driver import NEEDED, Site, join, trilith
from tests.polling import block_until
from tests.seeded import random_bytes

pytestmark = [pytest.mark.clients, NEEDED]

HERE = Path(__file__).parent
LAPTOP = 4
TIMEOUT_S = 400
PUBLIC_URL = f"https://{host_address(1)}:9000"


@pytest.fixture
def hosts(monkeypatch):
    """The quick start with its three disks, grown by two hosts with one disk each."""
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    with Site() as site:
        first, *others = site.hosts(3)
        first.init("--apis=1")
        first.up()
        public = ("--address", first.address, "--public-url", PUBLIC_URL)
        with first.invitation("host", "add", *public, "--count", "2") as token:
            join(token, *others)
        first.wait_ok()
        yield site.servers


def on_laptop(*words, code=0, typed=""):
    return trilith(*words, code=code, input=typed, enter=("ip", "netns", "exec", namespace_name(LAPTOP)))


def wait_for(condition) -> None:
    """Each look starts programs, so there is one a second."""
    block_until(lambda: condition() or time.sleep(1), timeout_s=TIMEOUT_S)


def disks() -> dict[str, dict]:
    return {one["name"]: one for one in json.loads(on_laptop("disk", "list", "--json").stdout)}


def is_ready(host: int, port: int) -> bool:
    """Whether the laptop gets a response over TLS."""
    url = f"https://{host_address(host)}:{port}/minio/health/ready"
    return subprocess.call(["ip", "netns", "exec", namespace_name(LAPTOP), "curl", "-fsk", "--noproxy", "*", url]) == 0


def browse(host: int, key: dict[str, str], *arguments: str) -> None:
    line = [
        "ip",
        "netns",
        "exec",
        namespace_name(host),
        environment("console", HERE / "requirements.txt"),
        HERE / "laptop.py",
    ]
    keys = {"AWS_ACCESS_KEY_ID": key["access_key"], "AWS_SECRET_ACCESS_KEY": key["secret_key"]}
    subprocess.run([*line, *arguments], env=os.environ | keys, timeout=3 * TIMEOUT_S, check=True)


def test_disks_are_drained_and_removed_from_a_machine_that_is_no_host(hosts, tmp_path: Path) -> None:
    one, two, three = hosts
    key = json.loads(one.run("user", "add", "ann", "--no-permissions", "--json").stdout)
    one.run("policy", "attach", "ClusterAdministrator", "--user", "ann")
    printed = one.run("certificate", "list")
    pin = re.search(r"trilith login \S+ --pin (\S+)", printed)[1]
    urls = ",".join(f"https://{host_address(host)}:9000" for host in (2, 3, 1))
    login = ("login", urls, "--pin", pin, "--access-key", key["access_key"], "--secret-key-file", "-")
    assert "s3.public_operator=true" in on_laptop(*login, typed=key["secret_key"]).stderr
    assert "PortClosed" in on_laptop("status", code=5).stderr

    three.run("settings", "set", "s3.public_operator=true")
    wait_for(lambda: all(is_ready(host, 9001) for host in (1, 2, 3)))
    assert f"https://{host_address(2)}:9001" in on_laptop(*login, typed=key["secret_key"]).stdout
    scraping = one.run("metrics", "scrape-config")
    assert "scheme: https" in scraping
    assert "public-ca.pem" in scraping

    (tmp_path / "note.txt").write_text("written on the laptop")
    for number in range(30):
        (tmp_path / f"{number}.bin").write_bytes(random_bytes(100_000 + number))
    on_laptop("put", "-r", str(tmp_path), "default/")
    assert all(host_address(host) in on_laptop("host", "list").stdout for host in (1, 2, 3))
    first = disks()["chunk-1"]
    assert (first["host"], first["folder"]) == (host_address(1), str(one.folder / "chunk-1"))
    assert f"on {host_address(1)} (--dir {one.folder})" in on_laptop("disk", "replace", "chunk-1", code=1).stderr

    assert "NotDrained" in on_laptop("disk", "remove", "chunk-1", "--yes", code=1).stderr
    assert "is being drained" in on_laptop("disk", "drain", "chunk-1", typed="y\n").stdout
    wait_for(lambda: disks()["chunk-1"]["chunks_left"] == 0)
    removed = on_laptop("disk", "remove", "chunk-1", "--yes").stdout
    one.run(*shlex.split(re.search(rf"shell on {host_address(1)} and run `trilith (.*)`", removed)[1]))
    assert "chunk-1" not in [node.name for node in load(one.folder / FILE_NAME).chunkd]

    browse(1, key, "http://127.0.0.1:9001")
    browse(LAPTOP, key, f"https://{host_address(2)}:9001", pin.removeprefix("sha256//"), "chunk-2", "chunk-3")
    assert sorted(disk["host"] for disk in disks().values()) == [host_address(host) for host in (1, 2, 3)]
    one.run("down")  # it starts with the section of the removed disk, and does not take that disk back
    one.run("up", "--detach")
    one.wait_ok()
    assert "chunk-2" not in disks()
    assert json.loads(on_laptop("check", "--json", "--read").stdout)["read"]["replicas"] == 90
    assert "NoSuchBucket" in on_laptop("check", "--read", "missing", code=3).stderr
    two.lose()
    wait_for(lambda: sum(disk["up"] for disk in disks().values()) == 2)
    assert "did not respond" in on_laptop("check", code=5).stderr

    two.run("up", "--detach")
    one.run("settings", "remove", "s3.public_operator")
    wait_for(lambda: all(is_ready(host, 9000) and not is_ready(host, 9001) for host in (1, 2, 3)))
