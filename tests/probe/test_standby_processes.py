"""A standby on real processes with HTTPS: there and back between different layouts, and its speed."""

import json
import os
import shutil
import socket
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import trio

from chaos.bench.large.build import build_cluster, object_content, object_key
from cluster.local.public import CA_CERTIFICATE, CERTIFICATE, KEY, add_certificate_names
from tests.driver.commands import wait
from tests.driver.standbys import assert_objects, standby_facts, wait_for_state, wait_until_caught_up
from tests.seeded import random_bytes

pytestmark = [pytest.mark.probe, pytest.mark.real_starts]


def serve(site, server, *options):
    """Start a server whose clients find it by its folder."""
    server.command = ["server", *(drive.folder for drive in server.drives), *options]
    site.launch(server)
    server.command = []


def certificate_option(site, server):
    (folder := site.mode.root / f"certs-{server.address}").mkdir(exist_ok=True)
    add_certificate_names(folder, [server.address], [server.address])
    (folder / "public.crt").write_bytes((folder / CERTIFICATE).read_bytes() + (folder / CA_CERTIFICATE).read_bytes())
    shutil.copy(folder / KEY, folder / "private.key")
    return f"--certs-dir={folder}"


def follow(site, primary, standby, *options):
    added = json.loads(primary.run("standby", "add", "other", "--json").stdout)
    assert f"https://{primary.address}:9000" in added["urls"]
    serve(site, standby, f"--standby={added['token']}", *options)
    standby.running.wait_for("is a standby")
    return wait_until_caught_up(standby)["received_bytes"]


def put(server, bodies, key, size):
    bodies[key] = random_bytes(size)
    assert server.http.s3("PUT", f"/files/{key}", bodies[key]).status == 200


def promote(standby, old_hosts, bodies):
    assert "has all its changes" in standby.run("standby", "promote", "--yes")
    assert_objects(standby.http, bodies)
    for one in old_hosts:
        assert one.http.s3("GET", "/files/large").status == 503
    put(standby, bodies, f"at-{standby.address}", 1_000_000)
    standby.run("resume", "--yes")
    standby.wait_ok()
    for one in old_hosts:
        one.down()


@pytest.mark.long
@pytest.mark.sample("3-1-1", rest="soak")
@pytest.mark.parametrize(("hosts", "drives", "standby_drives"), [(1, 1, 4), (1, 4, 1), (3, 1, 1)])
def test_a_site_moves_to_its_standby_and_back_and_the_second_copy_has_only_the_difference(
    site, hosts, drives, standby_drives
):
    first, *others = site.servers = [site.new_server(drives) for _ in range(hosts)]
    second, bodies = site.new_server(standby_drives), {}
    if others:  # its standby takes over the cluster's own CA
        first.form(*others, options=["--apis=1", f"--public-url=https://{first.address}:9000"])
    else:
        serve(site, first, certificate_option(site, first))
    first.wait_ok()
    wait(lambda: first.run("bucket", "add", "files", code=None).returncode == 0)
    put(first, bodies, "large", 20_000_000)
    assert follow(site, first, second, *[] if others else [certificate_option(site, second)]) > 20_000_000
    put(first, bodies, "small", 20_000)
    assert "the drill has passed" in second.run("standby", "drill")
    promote(second, site.servers, bodies)

    assert 1_000_000 < follow(site, second, first, certificate_option(site, first)) < 2_000_000
    promote(first, [second], bodies)
    first.run("check", "--read")


def test_a_server_stops_quietly_while_it_waits_for_its_primary(site):
    standby = site.new_server(is_alone=True)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        site.start()
        token = site.run("standby", "add", "other", f"--origin=http://127.0.0.1:{silent.getsockname()[1]}").stdout
        running = standby.begin("server", standby.new_drive("standby").folder, f"--standby={token.strip()}")
        with silent.accept()[0]:
            assert (running.stop(), running.said.strip()) == (0, "contacting the primary")


def start_local_standby(site, primary):
    standby, token = site.new_server(is_alone=True), primary.run("standby", "add", "other").stdout.strip()
    standby.drives = [standby.new_drive("standby")]
    serve(site, standby, "--address=127.0.0.1:0", f"--standby={token}")
    standby.running.wait_for("is a standby")
    return standby


@pytest.mark.bench
def test_a_million_objects_are_served_within_30_seconds_of_a_promotion(site):
    first, objects = site.new_server(is_alone=True), 1_000_000
    trio.run(build_cluster, first.folder, objects, print)
    first.up()
    second = start_local_standby(site, first)
    second.running.stop()
    # The standby gets the packs in advance, and then only has to look up each chunk.
    shutil.rmtree(packs := second.folder / "chunk-1/packs", ignore_errors=True)
    shutil.copytree(first.folder / "chunk-1/packs", packs)
    serve(site, second, "--address=127.0.0.1:0")
    wait_for_state(second, timeout_s=1800)
    began = time.monotonic()
    second.run("standby", "promote", "--yes")
    assert_objects(second.http, {object_key(1): object_content(1)}, "default")
    print(f"first read after {(took_s := time.monotonic() - began):.1f} s")
    assert_objects(second.http, {object_key(one): object_content(one) for one in range(1, objects, 5000)}, "default")
    assert took_s < 30


@pytest.mark.bench
def test_a_standby_lags_by_less_than_5_seconds_and_adds_at_most_a_tenth_to_the_cost_of_a_put(site):
    site.start()
    first, lags, puts = site.servers[0], [], 1500

    def cpu_s():
        stats = (Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in first.pids().values())
        return sum(int(one[11]) + int(one[12]) for one in stats) / os.sysconf("SC_CLK_TCK")

    def cost_ms(standby=None):
        before, began = cpu_s(), time.monotonic()
        with ThreadPoolExecutor(8) as pool:
            sent = []
            for number in range(puts):
                time.sleep(max(0, began + number / 100 - time.monotonic()))
                sent.append(pool.submit(first.http.s3, "PUT", f"/files/{began}-{number}", random_bytes(16_384)))
                if standby and not number % 73:
                    lags.append(pool.submit(standby_facts, standby))
        assert {one.result().status for one in sent} == {200}
        return 1000 * (cpu_s() - before) / puts

    second, alone, followed = start_local_standby(site, first), [], []
    for _ in range(4):
        wait_until_caught_up(second)
        followed.append(cost_ms(second))
        with second.paused("api-1"):
            alone.append(cost_ms())
    lag_s = max(one.result()["lag_s"] for one in lags)
    print(f"CPU ms per PUT: {alone} alone, {followed} with a standby; lag at most {lag_s} s")
    assert lag_s < 5
    assert statistics.median(followed) <= 1.1 * statistics.median(alone)
