"""The stewards of three hosts with HTTPS divide their work, and one of them is killed."""

import json
import signal
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest

from cluster.limits import MIB
from metaraft.protocol.commands.lifecycle import SCAN_RANGES_MAX
from tests.api.steward.shares import assert_divided, is_fair
from tests.driver import wait
from tests.probe.disaster import Operator

pytestmark = pytest.mark.simulated

KEYS = 200
STRIPES = 400
"""Each kind of work has some 200 pieces. A part below a fifth would be four standard deviations from a third."""


def s3(server, *request):
    response = server.https(server.folder / "tls/public-ca.pem").s3(*request)
    assert response.status == 200, response
    return response


def second_site(site):
    """The host of another cluster. Its bucket `data` is the target `far` of the site."""
    url = f"https://{(far := site.new_server()).address}:9000"
    far.init("--public-url", url, "--members", "1")
    far.up()
    s3(far, "PUT", "/data")
    far.run("bucket", "set", "data", "--versioning")
    access_key, secret = far.root_key()
    login = ("--login", access_key, "--password-file", site.file("secret", secret))
    site.run("target", "add", "far", f"s3+{url}/data", *login, "--ca", far.folder / "tls/public-ca.pem")
    return far


def write(site, bucket, keys, size):
    def write_one(key):
        s3(site.servers[0], "PUT", f"/{bucket}/{key}", Random(f"{key} {size}").randbytes(size))

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(write_one, range(keys)))


def history(server):
    return [(one.value("Key"), one.value("ETag")) for one in s3(server, "GET", "/data?versions=").tree.all("Version")]


def lines(server, pattern):
    texts = [file.read_text() for file in server.folder.glob(pattern)]
    return [json.loads(line) for text in texts for line in text.split("\n")[:-1] if line.startswith("{")]


def logged(site, event, field):
    """The sum of a field in the log of each host's steward."""
    logs = {server.address: lines(server, "run/steward-*.log") for server in site.servers}
    return Counter({host: sum(one[field] for one in log if one["event"] == event) for host, log in logs.items()})


def divide_a_replication(site, far):
    def senders():
        writes = [one for one in lines(far, "audit/*.jsonl") if one.get("operation") == "PutObject"]
        return Counter(one["client"] for one in writes if one["resource"].rpartition("/")[2].isdigit())

    write(site, "data", KEYS, 10_000)
    site.run("replication", "add", "data", "far")
    site.run("replication", "list", "data", "--wait")
    assert_divided("replication", wait(senders, lambda sent: sent.total() == KEYS))


def divide_a_rewrite(site):
    write(site, "first", KEYS, 10_001)
    site.run("bucket", "set", "first", "--encrypt", "--existing")
    done = wait(lambda: logged(site, "versions_rewritten", "versions"), lambda done: done.total() == KEYS)
    assert_divided("rewrite", done)


def divide_a_repair(site):
    site.run("bucket", "set", "stripes", "--coded", "2+1")
    write(site, "stripes", STRIPES, MIB)
    site.wait_ok()
    before, third = logged(site, "replicas_made", "replicas"), site.servers[2]
    disk = next(one for one in site.status()["chunkds"] if one["host"] == third.address)
    third.run("process", "stop", disk["name"])
    site.run("disk", "remove", disk["name"])
    wait(lambda: (logged(site, "replicas_made", "replicas") - before).total() > STRIPES / 3, timeout_s=180)
    site.wait_ok()
    assert_divided("coded repair", logged(site, "replicas_made", "replicas") - before)


def kill_a_steward(site, far):
    """The steward is paused before the rewrite begins, so it certainly dies with work of both kinds."""
    first, second, _ = site.servers
    write(site, "second", KEYS, 10_002)
    site.run("target", "set", "far", "--bandwidth", "50KiB")
    for size in range(20_000, 20_005):
        write(site, "data", 30, size)
    second.signal(steward := second.node("steward"), signal.SIGSTOP)
    assert len(history(far)) < KEYS + 150
    site.run("bucket", "set", "second", "--encrypt", "--existing")
    second.signal(steward)
    site.run("replication", "list", "data", "--wait")
    assert history(far) == history(first)
    wait(lambda: site.status()["rewrites"] == [])
    assert all("x-amz-server-side-encryption" in s3(first, "HEAD", f"/second/{key}").headers for key in range(KEYS))


def start(site):
    Operator(site).start(3)
    for bucket in ("stripes", "data", "first", "second"):
        s3(site.servers[0], "PUT", f"/{bucket}")
    wait_fair(site)


def wait_fair(site):
    wait(lambda: is_fair([one["slices"] for one in site.status()["services"] if one["slices"]], 3))


def assert_whole(site):
    wait_fair(site)
    site.wait_ok()
    assert "no differences" in site.run("check", "--read").stdout


def test_each_steward_does_its_part_of_a_repair(site):
    start(site)
    divide_a_repair(site)
    assert_whole(site)


def test_each_steward_does_its_part_of_a_rewrite_and_a_replication_and_a_killed_one_loses_nothing(site):
    start(site)
    divide_a_rewrite(site)
    divide_a_replication(site, far := second_site(site))
    kill_a_steward(site, far)
    assert_whole(site)


def test_each_steward_scans_its_ranges_of_one_bucket(site):
    start(site)
    write(site, "data", 1200, 1000)
    site.run("lifecycle", "set", "data", "--expire-date", "2020-01-01", "--yes")
    wait(lambda: site.status()["lifecycle"], lambda found: found["expired"] == 1200 and not found["backlog"])
    assert history(site.servers[0]) == []

    def ranges():
        logs = ((server.address, lines(server, "run/steward-*.log")) for server in site.servers)
        return Counter(host for host, log in logs for one in log if one["event"] == "lifecycle_range_done")

    assert_divided("lifecycle", wait(ranges, lambda done: done.total() == SCAN_RANGES_MAX))
