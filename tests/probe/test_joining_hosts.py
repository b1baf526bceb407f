"""From nothing to a cluster on three hosts in five commands; then one is lost, one is added, and one replaces it."""

import json

import pytest

from tests.driver import NEEDED, Http, join, wait
from tests.seeded import random_bytes
from trilith._client.settings import ConnectionSettings

pytestmark = pytest.mark.probe


@pytest.fixture
def hosts(site):
    """Three hosts that have become a cluster by five commands."""
    one, two, three = site.hosts(3)
    one.init("--address", one.address)
    one.up()
    with one.invitation("host", "add", "--count", "2") as token:
        join(token, two, three)
    return site.servers


def addresses(*servers):
    return [server.address for server in servers]


@NEEDED
def test_one_scrape_configuration_reads_all_hosts(hosts):
    def scrape_config(server):
        done = server.run("metrics", "scrape-config")
        return sorted(json.loads(done.stdout.partition("targets: ")[2])), done.stderr

    one, _, three = hosts
    everyone = [f"{server.address}:9001" for server in hosts]
    targets, messages = scrape_config(one)
    assert targets == everyone
    assert "the operator port of this host listens on loopback only" in messages
    assert f"no connection to {everyone[1]}, {everyone[2]}:" in messages

    assert "other hosts are not stopped" in three.down().stdout
    three.up("--admin-listen", "0.0.0.0", "--insecure-listen")
    three.wait_ok()
    assert not (three.folder / "metrics.token").exists()
    token, scraper = (
        (one.folder / "metrics.token").read_text().strip(),
        Http(ConnectionSettings(f"http://{everyone[2]}", "", ""), one),
    )
    assert b"trilith_api_up{" in scraper("GET", "/metrics", key=False, authorization=f"Bearer {token}").body
    targets, messages = scrape_config(three)
    assert targets == everyone
    assert "the operator port of this host" not in messages


@pytest.mark.simulated
def test_the_status_names_the_host_of_each_process_also_of_a_stopped_one_and_what_the_layout_survives(hosts):
    one, two, three = hosts
    two.wait_ok()
    cluster, _, here = two.run("status", "--all").stdout.partition("processes of this host:")
    places = {line.split()[0]: line.split()[-1] for line in cluster.splitlines() if "  on " in line}
    for kind in ("meta", "chunk", "api", "steward"):
        assert sorted(places[f"{kind}-{number}"] for number in (1, 2, 3)) == addresses(*hosts)
    assert [name for name in places if name.startswith("chunk-")] == ["chunk-1", "chunk-2", "chunk-3"]
    assert "survives the loss of any one of three hosts" in cluster
    assert (here.count(" api-"), here.count(" steward-")) == (1, 1)

    names = sorted(name for name in three.pids() if name.startswith(("api-", "steward-")))
    assert len(names) == 2
    for name in reversed(names):  # the API last, because `process stop` asks it
        three.run("process", "stop", name)
    there = f"--dir {three.folder}` on {three.address}"
    reasons = [f"{name} is down; run `trilith process restart {name} {there}" for name in names]
    wait(one.status, lambda found: found["reasons"] == reasons)
    for name in names:
        three.run("process", "start", name)
    one.wait_ok()


@pytest.mark.simulated
def test_the_cluster_key_is_replaced_on_all_hosts_by_one_command(hosts):
    def keys():
        return {(server.folder / "cluster.key").read_text() for server in hosts}

    [before] = keys()
    hosts[1].wait_ok()
    hosts[1].run("cluster-key", "rotate")
    wait(keys, lambda found: len(found) == 1 and before not in found)


@NEEDED
@pytest.mark.guarantee
def test_three_hosts_survive_the_loss_of_one(site, hosts, tmp_path):
    one, two, three = hosts
    assert sorted(two.members().values()) == addresses(*hosts)
    data = site.file("data", random_bytes(300_000))
    two.run("put", data, "default/before")
    two.lose()
    for server in (one, three):
        server.run("get", "default/before", read := tmp_path / server.address)
        assert read.read_bytes() == data.read_bytes()
    three.run("put", data, "default/after")
    assert wait(three.status, lambda found: found["leader"])["state"] == "degraded"  # it may respond late


@pytest.mark.simulated
def test_a_host_is_added_and_another_one_replaces_the_lost_one(site, hosts, tmp_path):
    one, two, three, four, five = *hosts, site.new_server(), site.new_server()
    data = site.file("data", random_bytes(300_000))
    two.lose()
    one.run("put", data, "default/kept")
    with one.invitation("host", "add") as token:
        join(token, four)
    assert four.address not in four.members().values()

    with one.invitation("host", "replace", two.address) as token:
        joining = five.begin("join", token, five.folder, "--apis=1")
        wait(lambda: any(five.folder.glob("*.replacing")) or joining.process.poll() is not None, pause_s=0.02)
        assert joining.process.poll() is None
        joining.kill()
        join(token, five)
    assert sorted(five.members().values()) == addresses(one, three, five)
    five.wait_ok()
    disks = json.loads(five.run("disk", "list", "--json").stdout)
    assert sorted(disk["zone"] for disk in disks) == addresses(one, three, four, five)
    five.run("get", "default/kept", tmp_path / "read")
    assert (tmp_path / "read").read_bytes() == data.read_bytes()

    three.down()
    three.up()
    three.wait_ok()
