"""Erasure-coded buckets take 1.5 times their content, and survive what they promise: on one machine, and on three hosts
with two disks each."""

from contextlib import contextmanager
from itertools import combinations, pairwise
from random import Random

import pytest

from chaos.harness.local_cluster import LocalCluster
from cluster.limits import MIB
from tests.driver import NEEDED, Http, wait
from tests.long_timeouts import init_cluster
from tests.probe.three_hosts import disks, six_disks
from tests.replicas import stored_sizes

pytestmark = pytest.mark.probe

SPACE_MAX = 1.55
"""The bytes on the disks, in multiples of the content."""

STRIPES = 100
"""Enough that chance alone does not change the share of a disk by 30 %: that would be four standard deviations."""

QUICK_COLLECTION = {"horizon_s": 6.0, "renew_s": 1.0, "trash_s": 0.0}


class Objects:
    """The objects in the bucket `default`, and the chunk files below some folders."""

    def __init__(self, request, folders):
        self.request, self._folders = request, folders
        self._sizes = {}

    def put(self, prefix, count, size):
        for key in (f"{prefix}-{number}" for number in range(count)):
            body = Random(key).randbytes(size)
            wait(lambda: self.request("PUT", f"/objects/{key}", body).status in (200, 201))  # noqa: B023
            self._sizes[key] = size

    def assert_readable(self):
        for key in self._sizes:
            found = wait(lambda: self.request("GET", f"/objects/{key}"), lambda one: one.status != 503)  # noqa: B023
            assert found.status == 200, (key, found.body)
            assert found.body == Random(key).randbytes(self._sizes[key]), key

    def files(self):
        """The size of each replica and fragment."""
        return {file: size for folder in self._folders for file, size in stored_sizes(folder).items()}

    def space(self):
        return sum(self.files().values()) / sum(self._sizes.values())

    def wait_for_space(self):
        return wait(self.space, lambda space: 1.5 < space <= SPACE_MAX, timeout_s=180)


@pytest.mark.guarantee
def test_writes_go_on_without_a_zone_and_take_the_usual_space_after_its_return(folder):
    with LocalCluster(init_cluster(folder, **QUICK_COLLECTION)) as cluster:
        objects = Objects(Http(cluster.access()), [folder])
        cluster.run_command("bucket", "set", "default", "--coded", "2+1", "--dir", str(folder))
        objects.put("before", 2, 3 * MIB)
        objects.wait_for_space()
        cluster.run_command("process", "stop", "chunk-1", "--dir", str(folder))
        objects.put("without", 2, 3 * MIB)
        objects.assert_readable()
        assert objects.space() > SPACE_MAX
        cluster.run_command("process", "start", "chunk-1", "--dir", str(folder))
        objects.wait_for_space()
        cluster.run_command("process", "stop", "chunk-2", "--dir", str(folder))
        objects.assert_readable()


@contextmanager
def stopped(server, name):
    server.run("process", "stop", name)
    yield
    server.run("process", "start", name)


def coded_hosts(site):
    """Three hosts with two disks each."""
    six_disks(site, QUICK_COLLECTION)
    site.run("bucket", "set", "default", "--coded", "4+2")
    return Objects(site.http, [server.folder for server in site.servers])


@pytest.mark.parametrize(
    "extent", [pytest.param("some", marks=pytest.mark.simulated), pytest.param("all", marks=[NEEDED, pytest.mark.soak])]
)
def test_four_plus_two_survives_two_disks_or_a_host(site, extent):
    objects, count = coded_hosts(site), 2 if extent == "all" else 1
    objects.put("first", count, 20 * MIB)
    objects.wait_for_space()
    pairs = [*combinations([(server, node.name) for server in site.servers for node in disks(server)], 2)]
    for first, second in pairs if extent == "all" else pairs[::6]:
        with stopped(*first), stopped(*second):
            objects.assert_readable()
    site.wait_ok()

    for lost, client in [*pairwise(site.servers * 2)][: 3 if extent == "all" else 1]:
        objects.request = client.http
        lost.lose()
        objects.put(f"without-{lost.address}", count, 20 * MIB)
        objects.assert_readable()
        lost.up()
        client.wait_ok()
        objects.wait_for_space()
    assert "no differences" in site.run("check", "--read").stdout


@pytest.mark.simulated
def test_a_seventh_disk_gets_its_share_of_four_plus_two(site):
    def settled():
        repair, files = site.status()["repair"], objects.files().keys()
        return repair["step"] == "done" and files != before and len(files) == len(before)

    objects = coded_hosts(site)
    objects.put("more", STRIPES, 2 * MIB)
    site.wait_ok()
    objects.wait_for_space()
    before = objects.files().keys()
    site.run("disk", "add", "--name", "chunk-7")
    wait(settled, timeout_s=180)
    moved = objects.files().keys() - before
    assert {file.disk.name for file in moved} == {"chunk-7"}
    assert len(moved) / len(before) == pytest.approx(1 / 9, rel=0.3)
    objects.assert_readable()
    assert "no differences" in site.run("check", "--read").stdout
