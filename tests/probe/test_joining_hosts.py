"""From nothing to a cluster on three hosts in five commands; then one is lost, one is added, and one replaces it. Each
host is a network namespace with its own address and folder."""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.patience import be_patient
from tests.polling import block_until
from tests.probe.hosts import HOSTS, Hosts
from tests.probe.namespaces import NEEDED, address_of, connected_hosts, name_of, trilith
from tests.seeded import random_bytes

pytestmark = [pytest.mark.probe, NEEDED]

SCRAPE = """
import http.client, pathlib, sys
connection = http.client.HTTPConnection(sys.argv[1], timeout=60)
token = pathlib.Path(sys.argv[2]).read_text().strip()
connection.request("GET", "/metrics", headers={"Authorization": f"Bearer {token}"})
print(connection.getresponse().read().decode())
"""
"""A program that reads the metrics of a target with the token in a file."""


@pytest.fixture(scope="module")
def hosts(short_folder: Path) -> Iterator[Hosts]:
    """Five hosts, of which three have become a cluster by five commands."""
    with connected_hosts(len(HOSTS)):
        made = Hosts(short_folder)
        first = str(made.folders[1])
        try:
            trilith(1, "init", first, "--listen", address_of(1))
            be_patient(made.folders[1])
            trilith(1, "up", first, "--detach")
            with made.invitation("--hosts", "2") as token:
                made.join(token, 2, 3)
            yield made
        finally:
            for host in HOSTS:
                if made.folders[host].exists():
                    trilith(host, "down", str(made.folders[host]), check=False)


def test_one_scrape_configuration_reads_all_hosts(hosts: Hosts) -> None:
    def scrape_config(host: int) -> tuple[list[str], str]:
        done = trilith(host, "metrics", "scrape-config", "--dir", str(hosts.folders[host]))
        return sorted(json.loads(done.stdout.partition("targets: ")[2])), done.stderr

    everyone = [f"{address_of(host)}:9001" for host in (1, 2, 3)]
    targets, messages = scrape_config(1)
    assert targets == everyone
    assert "the operator port of this host listens on loopback only" in messages
    assert f"no connection to {everyone[1]}, {everyone[2]}:" in messages

    assert "other hosts are not stopped" in trilith(3, "down", str(hosts.folders[3])).stdout
    trilith(3, "up", str(hosts.folders[3]), "--detach", "--admin-listen", "0.0.0.0", "--insecure-listen")
    hosts.wait_ok(3)
    assert not (hosts.folders[3] / "metrics.token").exists()
    token = hosts.folders[1] / "metrics.token"
    line = ["ip", "netns", "exec", name_of(1), sys.executable, "-c", SCRAPE, everyone[2], str(token)]
    assert "trilith_api_up{" in subprocess.run(line, capture_output=True, text=True, check=True).stdout
    targets, messages = scrape_config(3)
    assert targets == everyone
    assert "the operator port of this host" not in messages


def test_the_status_names_the_host_of_each_process_and_what_the_layout_survives(hosts: Hosts) -> None:
    cluster, _, here = hosts.run(2, "status", "--all").partition("processes of this host:")
    places = {line.split()[0]: line.split()[-1] for line in cluster.splitlines() if "  on " in line}
    for kind in ("meta", "chunk", "api", "steward"):
        assert sorted(places[f"{kind}-{number}"] for number in (1, 2, 3)) == [address_of(host) for host in (1, 2, 3)]
    assert [name for name in places if name.startswith("chunk-")] == ["chunk-1", "chunk-2", "chunk-3"]
    assert "survives the loss of any one of three hosts" in cluster
    assert (here.count(" api-"), here.count(" steward-")) == (1, 1)


def test_a_stopped_api_or_steward_is_shown_on_the_other_hosts(hosts: Hosts) -> None:
    names = sorted(file.stem for kind in ("api", "steward") for file in hosts.folders[3].glob(f"run/{kind}-*.pid"))
    assert len(names) == 2
    for name in reversed(names):  # the API last, because `process stop` asks it
        hosts.run(3, "node", "stop", name)
    there = f"--dir {hosts.folders[3]}` on {address_of(3)}"
    reasons = [f"{name} is down; run `trilith process restart {name} {there}" for name in names]
    block_until(lambda: hosts.status(1), lambda found: found["reasons"] == reasons)
    for name in names:
        hosts.run(3, "node", "start", name)
    hosts.wait_ok(1)


def test_the_cluster_key_is_replaced_on_all_hosts_by_one_command(hosts: Hosts) -> None:
    before = (hosts.folders[1] / "cluster.key").read_text()
    hosts.run(2, "cluster-key", "rotate")
    block_until(lambda: len({(hosts.folders[host] / "cluster.key").read_text() for host in (1, 2, 3)} - {before}) == 1)
    block_until(lambda: all((hosts.folders[host] / "cluster.key").read_text() != before for host in (1, 2, 3)))


@pytest.mark.guarantee
def test_three_hosts_survive_the_loss_of_one(hosts: Hosts, tmp_path: Path) -> None:
    assert sorted(hosts.members(2).values()) == [address_of(host) for host in (1, 2, 3)]
    data = tmp_path / "data"
    data.write_bytes(random_bytes(300_000))
    hosts.run(2, "put", str(data), "default/before")
    hosts.lose(2)
    for host in (1, 3):
        hosts.run(host, "get", "default/before", str(tmp_path / f"read-{host}"))
        assert (tmp_path / f"read-{host}").read_bytes() == data.read_bytes()
    hosts.run(3, "put", str(data), "default/after")
    status = block_until(lambda: hosts.status(3), lambda found: found["leader"])  # it may respond late
    assert status["state"] == "degraded"


@pytest.mark.long
def test_a_host_is_added_and_another_one_replaces_the_lost_one(hosts: Hosts, tmp_path: Path) -> None:
    data = tmp_path / "data"
    data.write_bytes(random_bytes(300_000))
    hosts.lose(2)
    hosts.run(1, "put", str(data), "default/kept")
    with hosts.invitation() as token:
        hosts.join(token, 4)
    assert address_of(4) not in hosts.members(4).values()

    with hosts.invitation("--replace", address_of(2)) as token:
        hosts.interrupt(token, 5)
        hosts.join(token, 5)
    assert sorted(hosts.members(5).values()) == [address_of(host) for host in (1, 3, 5)]
    hosts.wait_ok(5)
    disks = json.loads(hosts.run(5, "node", "list", "--json"))
    assert sorted(disk["zone"] for disk in disks) == [address_of(host) for host in (1, 3, 4, 5)]
    hosts.run(5, "get", "default/kept", str(tmp_path / "read"))
    assert (tmp_path / "read").read_bytes() == data.read_bytes()

    trilith(3, "down", str(hosts.folders[3]))
    trilith(3, "up", str(hosts.folders[3]), "--detach")
    hosts.wait_ok(3)
