"""Coded buckets take 1.5 times their content, and survive what they promise: on one machine, and on three hosts with
two disks each, which are network namespaces."""

import json
import shutil
from contextlib import contextmanager
from random import Random

import pytest

from api.client.endpoint import Access
from chaos.harness.local_cluster import LocalCluster
from cluster.limits import MIB
from tests.patience import be_patient, patient
from tests.polling import block_until
from tests.probe.conftest import Http
from tests.probe.hosts import OK_S, Hosts
from tests.probe.namespaces import NEEDED, address_of, connected_hosts, entered, trilith
from tests.probe.three_hosts import HOSTS, disks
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
        self._request, self._folders = request, folders
        self._sizes = {}

    def put(self, prefix, count, size):
        for key in (f"{prefix}-{number}" for number in range(count)):
            body = Random(key).randbytes(size)
            block_until(lambda: self._request("PUT", f"/objects/{key}", body).status in (200, 201))  # noqa: B023
            self._sizes[key] = size

    def assert_readable(self):
        for key in self._sizes:
            found = block_until(lambda: self._request("GET", f"/objects/{key}"), lambda one: one.status != 503)  # noqa: B023
            assert found.status == 200, (key, found.body)
            assert found.body == Random(key).randbytes(self._sizes[key]), key

    def files(self):
        """The size of each replica and fragment."""
        return {file: size for folder in self._folders for file, size in stored_sizes(folder).items()}

    def space(self):
        return sum(self.files().values()) / sum(self._sizes.values())

    def wait_for_space(self):
        return block_until(self.space, lambda space: 1.5 < space <= SPACE_MAX, timeout_s=OK_S)


@pytest.mark.guarantee
def test_writes_go_on_without_a_zone_and_take_the_usual_space_after_its_return(folder):
    with LocalCluster(patient(folder, **QUICK_COLLECTION)) as cluster:
        objects = Objects(Http(cluster.access()), [folder])
        cluster.command("bucket", "set", "default", "--coded", "2+1", "--dir", str(folder))
        objects.put("before", 2, 3 * MIB)
        objects.wait_for_space()
        cluster.command("node", "stop", "chunk-1", "--dir", str(folder))
        objects.put("without", 2, 3 * MIB)
        objects.assert_readable()
        assert objects.space() > SPACE_MAX
        cluster.command("node", "start", "chunk-1", "--dir", str(folder))
        objects.wait_for_space()
        cluster.command("node", "stop", "chunk-2", "--dir", str(folder))
        objects.assert_readable()


def add_disk(hosts, host, name):
    if host != 1:
        hosts.run(1, "node", "cert", name, "--new")
        for file in (hosts.folders[1] / "tls").glob(f"{name}.*"):
            shutil.copy(file, hosts.folders[host] / "tls")
    hosts.run(host, "node", "add", name)


@contextmanager
def six_disks(folder):
    with connected_hosts(len(HOSTS)):
        hosts = Hosts(folder)
        try:
            trilith(1, "init", str(hosts.folders[1]), "--listen", address_of(1))
            be_patient(hosts.folders[1], **QUICK_COLLECTION)
            trilith(1, "up", str(hosts.folders[1]), "--detach")
            with hosts.invitation("--hosts", "2") as token:
                hosts.join(token, 2, 3)
            for host in HOSTS:
                add_disk(hosts, host, f"chunk-{3 + host}")
            hosts.wait_ok(1)
            yield hosts
        finally:
            for host in HOSTS:
                if hosts.folders[host].exists():
                    trilith(host, "down", str(hosts.folders[host]), check=False)


@contextmanager
def stopped(hosts, host, name):
    hosts.run(host, "node", "stop", name)
    yield
    hosts.run(host, "node", "start", name)


@NEEDED
@pytest.mark.long
def test_four_plus_two_on_three_hosts_with_two_disks_each_and_then_a_seventh(folder, record_property):
    with six_disks(folder) as hosts:
        keys = json.loads((hosts.folders[1] / "credentials.json").read_text())
        http, client = Http(Access("http://127.0.0.1:9000", keys["access_key"], keys["secret_key"])), 1

        def request(*arguments):
            with entered(client):
                return http(*arguments)

        objects = Objects(request, [hosts.folders[host] for host in HOSTS])
        hosts.run(1, "bucket", "set", "default", "--coded", "4+2")
        objects.put("first", 2, 20 * MIB)
        record_property("space", objects.wait_for_space())

        nodes = [(host, node.name) for host in HOSTS for node in disks(hosts, host)]
        for number, first in enumerate(nodes[:-1]):
            with stopped(hosts, *first):
                for second in nodes[number + 1 :]:
                    with stopped(hosts, *second):
                        objects.assert_readable()
        hosts.wait_ok(1)

        for lost in HOSTS:
            client = lost % 3 + 1
            hosts.lose(lost)
            objects.put(f"without-{lost}", 2, 20 * MIB)
            objects.assert_readable()
            record_property(f"space without host {lost}", objects.space())
            trilith(lost, "up", str(hosts.folders[lost]), "--detach")
            hosts.wait_ok(client)
            record_property(f"space after the return of host {lost}", objects.wait_for_space())

        objects.put("more", STRIPES, 2 * MIB)
        hosts.wait_ok(client)
        objects.wait_for_space()
        before = objects.files().keys()
        add_disk(hosts, 1, "chunk-7")

        def settled():
            repair, files = hosts.status(1)["repair"], objects.files().keys()
            return repair["step"] == "done" and files != before and len(files) == len(before)

        block_until(settled, timeout_s=OK_S)
        moved = objects.files().keys() - before
        record_property("fragments on the seventh disk", f"{len(moved)} of {len(before)}")
        assert {file.disk.name for file in moved} == {"chunk-7"}
        assert len(moved) / len(before) == pytest.approx(1 / 9, rel=0.3)
        objects.assert_readable()
        assert "no differences" in trilith(1, "check", str(hosts.folders[1]), "--read").stdout
