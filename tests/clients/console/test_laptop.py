"""An administrator runs three hosts from a fourth machine, by the command and in Chromium. Each is a namespace."""

import json
import os
import re
import shlex
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster.config import FILE_NAME, load
from tests.clients.environments import environment
from tests.patience import be_patient
from tests.polling import block_until
from tests.probe.hosts import Hosts
from tests.probe.namespaces import NEEDED, address_of, connected_hosts, name_of, trilith
from tests.seeded import random_bytes

pytestmark = [pytest.mark.clients, NEEDED]

HERE = Path(__file__).parent
LAPTOP = 4
PATIENCE_S = 400
PUBLIC_URL = f"https://{address_of(1)}:9000"


@pytest.fixture
def hosts() -> Iterator[Hosts]:
    """The quick start with its three disks, grown by two hosts with one disk each."""
    with tempfile.TemporaryDirectory(prefix="tl-") as folder, connected_hosts(LAPTOP):
        made = Hosts(Path(folder))
        try:
            made.run(1, "init", "--apis=1")
            be_patient(made.folders[1])
            made.run(1, "up", "--detach")
            with made.invitation("--address", address_of(1), "--public-url", PUBLIC_URL, "--count", "2") as token:
                made.join(token, 2, 3)
            made.wait_ok(1)
            yield made
        finally:
            for host in (1, 2, 3):
                trilith(host, "down", str(made.folders[host]), check=False)


def on_laptop(*words: str, code: int = 0, typed: str = "") -> subprocess.CompletedProcess[str]:
    without_keys = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    done = trilith(LAPTOP, *words, check=False, input=typed, env=without_keys)
    assert done.returncode == code, (words, done.stdout, done.stderr)
    return done


def disks() -> dict[str, dict]:
    return {one["name"]: one for one in json.loads(on_laptop("disk", "list", "--json").stdout)}


def is_ready(host: int, port: int) -> bool:
    """Whether the laptop gets a response over TLS."""
    url = f"https://{address_of(host)}:{port}/minio/health/ready"
    return subprocess.call(["ip", "netns", "exec", name_of(LAPTOP), "curl", "-fsk", "--noproxy", "*", url]) == 0


def browse(host: int, key: dict[str, str], *arguments: str) -> None:
    line = ["ip", "netns", "exec", name_of(host), environment("console", HERE / "requirements.txt"), HERE / "laptop.py"]
    keys = {"AWS_ACCESS_KEY_ID": key["access_key"], "AWS_SECRET_ACCESS_KEY": key["secret_key"]}
    subprocess.run([*line, *arguments], env=os.environ | keys, timeout=3 * PATIENCE_S, check=True)


def test_disks_are_drained_and_removed_from_a_machine_that_is_no_host(hosts: Hosts, tmp_path: Path) -> None:
    key = json.loads(hosts.run(1, "user", "add", "ann", "--no-rights", "--json"))
    hosts.run(1, "policy", "attach", "ClusterAdministrator", "--user", "ann")
    printed = trilith(1, "certificate", "list", "--dir", str(hosts.folders[1]))
    pin = re.search(r"trilith login \S+ --pin (\S+)", printed.stdout + printed.stderr)[1]
    urls = ",".join(f"https://{address_of(host)}:9000" for host in (2, 3, 1))
    login = ("login", urls, "--pin", pin, "--access-key", key["access_key"], "--secret-key-file", "-")
    assert "s3.public_operator=true" in on_laptop(*login, typed=key["secret_key"]).stderr
    assert "PortClosed" in on_laptop("status", code=5).stderr

    hosts.run(3, "settings", "set", "s3.public_operator=true")
    block_until(lambda: all(is_ready(host, 9001) for host in (1, 2, 3)), timeout_s=PATIENCE_S)
    assert f"https://{address_of(2)}:9001" in on_laptop(*login, typed=key["secret_key"]).stdout
    scraping = hosts.run(1, "metrics", "scrape-config")
    assert "scheme: https" in scraping
    assert "public-ca.pem" in scraping

    (tmp_path / "note.txt").write_text("written on the laptop")
    for number in range(30):
        (tmp_path / f"{number}.bin").write_bytes(random_bytes(100_000 + number))
    on_laptop("put", "-r", str(tmp_path), "default/")
    assert all(address_of(host) in on_laptop("host", "list").stdout for host in (1, 2, 3))
    first = disks()["chunk-1"]
    assert (first["host"], first["folder"]) == (address_of(1), str(hosts.folders[1] / "chunk-1"))
    assert f"on {address_of(1)} (--dir {hosts.folders[1]})" in on_laptop("disk", "replace", "chunk-1", code=1).stderr

    assert "NotDrained" in on_laptop("disk", "remove", "chunk-1", "--yes", code=1).stderr
    assert "is being drained" in on_laptop("disk", "drain", "chunk-1", typed="y\n").stdout
    block_until(disks, lambda found: found["chunk-1"]["chunks_left"] == 0, timeout_s=PATIENCE_S)
    removed = on_laptop("disk", "remove", "chunk-1", "--yes").stdout
    trilith(1, *shlex.split(re.search(rf"shell on {address_of(1)}: run `trilith (.*)`", removed)[1]))
    assert "chunk-1" not in [node.name for node in load(hosts.folders[1] / FILE_NAME).chunkd]

    browse(1, key, "http://127.0.0.1:9001")
    browse(LAPTOP, key, f"https://{address_of(2)}:9001", pin.removeprefix("sha256//"), "chunk-2", "chunk-3")
    assert sorted(one["host"] for one in disks().values()) == [address_of(host) for host in (1, 2, 3)]
    hosts.run(1, "down")  # it starts with the section of the removed disk, and does not take that disk back
    hosts.run(1, "up", "--detach")
    hosts.wait_ok(1)
    assert "chunk-2" not in disks()
    assert json.loads(on_laptop("check", "--json", "--read").stdout)["read"]["replicas"] == 90
    assert "NoSuchBucket" in on_laptop("check", "--read", "missing", code=3).stderr
    hosts.lose(2)
    block_until(disks, lambda found: sum(one["up"] for one in found.values()) == 2, timeout_s=PATIENCE_S)
    assert "did not respond" in on_laptop("check", code=5).stderr

    hosts.run(2, "up", "--detach")
    hosts.run(1, "settings", "remove", "s3.public_operator")
    block_until(
        lambda: all(is_ready(host, 9000) and not is_ready(host, 9001) for host in (1, 2, 3)), timeout_s=PATIENCE_S
    )
