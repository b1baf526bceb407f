"""The stewards of three hosts with HTTPS divide their work, and one of them is killed. Run with -s to see the parts."""

import json
import os
import signal
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from random import Random

import pytest

from api.client.endpoint import Access
from api.client.s3 import S3Client
from cluster.limits import MIB
from cluster.process import read_pid
from tests.api.replication.sites import ENABLED
from tests.api.steward.shares import assert_divided, is_fair
from tests.patience import be_patient
from tests.polling import block_until
from tests.probe.disaster import CLIENT, site
from tests.probe.hosts import OK_S
from tests.probe.namespaces import NEEDED, address_of, trilith
from tests.probe.three_hosts import HOSTS

pytestmark = [pytest.mark.probe, pytest.mark.long, NEEDED]

KEYS = 200
STRIPES = 400
"""Each kind of work has some 200 pieces. A part below a fifth would be four standard deviations from a third."""


def client(folder, host):
    keys, authority = json.loads((folder / "credentials.json").read_text()), str(folder / "tls" / "public-ca.pem")
    url = f"https://{address_of(host)}:9000"
    return S3Client(Access(url, keys["access_key"], keys["secret_key"], ca_file=authority))


@contextmanager
def second_site(hosts):
    """The folder of a cluster on the client's host. Its bucket `data` is the target `far` of the hosts."""
    folder, url = hosts.root / "far", f"https://{address_of(CLIENT)}:9000"
    trilith(CLIENT, "init", str(folder), "--public-url", url)
    be_patient(folder)
    try:
        trilith(CLIENT, "up", str(folder), "--detach")
        with client(folder, CLIENT) as s3:
            s3.call("PUT", "/data").body()
            s3.send("PUT", "/data", ENABLED, {"versioning": ""}).body()
        keys = json.loads((folder / "credentials.json").read_text())
        (secret := hosts.root / "secret").write_text(keys["secret_key"])
        login = ("--login", keys["access_key"], "--password-file", str(secret))
        hosts.run(1, "target", "add", "far", f"s3+{url}/data", *login, "--ca", str(folder / "tls" / "public-ca.pem"))
        yield folder
    finally:
        trilith(CLIENT, "down", str(folder), check=False)


def write(hosts, bucket, keys, size):
    def write_some(start):
        with client(hosts.folders[1], 1) as s3:
            for key in range(start, keys, 4):
                s3.send("PUT", f"/{bucket}/{key}", Random(f"{key} {size}").randbytes(size), {}).body()

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(write_some, range(4)))


def history(folder, host):
    with client(folder, host) as s3:
        return [(one.value("Key"), one.value("ETag")) for one in s3.document("/data", {"versions": ""}).all("Version")]


def lines(folder, pattern):
    texts = [file.read_text() for file in folder.glob(pattern)]
    return [json.loads(line) for text in texts for line in text.split("\n")[:-1] if line.startswith("{")]


def logged(hosts, event, field):
    """The sum of a field in the log of each host's steward."""
    logs = {address_of(host): lines(hosts.folders[host], "run/steward-*.log") for host in HOSTS}
    return Counter({host: sum(one[field] for one in log if one["event"] == event) for host, log in logs.items()})


def divide_a_replication(hosts, far):
    def senders():
        writes = [one for one in lines(far, "audit/*.jsonl") if one.get("operation") == "PutObject"]
        return Counter(one["client"] for one in writes if one["resource"].rpartition("/")[2].isdigit())

    write(hosts, "data", KEYS, 10_000)
    hosts.run(1, "replication", "add", "data", "far")
    hosts.run(1, "replication", "list", "data", "--wait")
    assert_divided("replication", block_until(senders, lambda sent: sent.total() == KEYS))


def divide_a_rewrite(hosts):
    write(hosts, "first", KEYS, 10_001)
    hosts.run(1, "bucket", "set", "first", "--encrypt", "--existing")
    done = block_until(lambda: logged(hosts, "versions_rewritten", "versions"), lambda done: done.total() == KEYS)
    assert_divided("rewrite", done)


def divide_a_repair(hosts):
    hosts.run(1, "bucket", "set", "stripes", "--coded", "2+1")
    write(hosts, "stripes", STRIPES, MIB)
    hosts.wait_ok(1)
    before = logged(hosts, "replicas_made", "replicas")
    disk = next(one for one in hosts.status(1)["chunkds"] if one["host"] == address_of(3))
    hosts.run(3, "process", "stop", disk["name"])
    hosts.run(1, "disk", "remove", disk["name"])
    block_until(lambda: (logged(hosts, "replicas_made", "replicas") - before).total() > STRIPES / 3, timeout_s=OK_S)
    hosts.wait_ok(1)
    assert_divided("coded repair", logged(hosts, "replicas_made", "replicas") - before)


def kill_a_steward(hosts, far):
    """The steward is paused before the rewrite begins, so it certainly dies with work of both kinds."""
    write(hosts, "second", KEYS, 10_002)
    hosts.run(1, "target", "set", "far", "--bandwidth", "50KiB")
    for size in range(20_000, 20_005):
        write(hosts, "data", 30, size)
    [pid_file] = hosts.folders[2].glob("run/steward-*.pid")
    os.kill(pid := read_pid(pid_file), signal.SIGSTOP)
    assert len(history(far, CLIENT)) < KEYS + 150
    hosts.run(1, "bucket", "set", "second", "--encrypt", "--existing")
    os.kill(pid, signal.SIGKILL)
    hosts.run(1, "replication", "list", "data", "--wait")
    assert history(far, CLIENT) == history(hosts.folders[1], 1)
    block_until(lambda: hosts.status(1)["rewrites"] == [])
    with client(hosts.folders[1], 1) as s3:
        assert all("x-amz-server-side-encryption" in s3.headers("HEAD", f"/second/{key}") for key in range(KEYS))


def wait_fair(hosts):
    block_until(lambda: is_fair([one["slices"] for one in hosts.status(1)["services"] if one["slices"]], 3))


def test_each_steward_does_its_part_and_a_killed_one_loses_nothing():
    with site() as hosts:
        hosts.start(3)
        with client(hosts.folders[1], 1) as s3:
            for bucket in ("stripes", "data", "first", "second"):
                s3.call("PUT", f"/{bucket}").body()
        wait_fair(hosts)
        divide_a_repair(hosts)
        divide_a_rewrite(hosts)
        with second_site(hosts) as far:
            divide_a_replication(hosts, far)
            kill_a_steward(hosts, far)
        wait_fair(hosts)
        hosts.wait_ok(1)
        assert "no differences" in hosts.run(1, "check", "--read")
