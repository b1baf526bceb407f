"""Three hosts with two disks each: whichever host is lost, every acknowledged object can be read. Each host is a
network namespace with its own address and folder."""

import json
import os
import shutil
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from http.client import HTTPException
from itertools import count

import pytest

from cluster.config import address
from cluster.process import read_pid
from tests.patience import be_patient
from tests.polling import block_until
from tests.probe.hosts import OK_S, Hosts
from tests.probe.namespaces import NEEDED, address_of, connected_hosts, ip, name_of, trilith
from tests.probe.three_hosts import HOSTS, content, disks, request
from tests.replicas import replicas_on

pytestmark = [pytest.mark.probe, pytest.mark.long, NEEDED]
WRITERS = 3
"""Clients on each host."""

PAUSE_S = 0.3
"""How long the daemons of a slow host stand still at a time."""

ALONE_WRITES = 15
"""Writes that a host gets, one in each `PAUSE_S`, while the daemons of the others stand still."""


@pytest.fixture(scope="module")
def hosts(short_folder):
    """Three hosts, each with a second disk that was added without options."""
    with connected_hosts(len(HOSTS)):
        made = Hosts(short_folder)
        first = made.folders[1]
        try:
            trilith(1, "init", str(first), "--listen", address_of(1))
            be_patient(first)
            trilith(1, "up", str(first), "--detach")
            with made.invitation("--hosts", "2") as token:
                made.join(token, 2, 3)
            for host in HOSTS:
                name = f"chunk-{3 + host}"
                if host != 1:
                    made.run(1, "node", "cert", name, "--new")
                    for file in (first / "tls").glob(f"{name}.*"):
                        shutil.copy(file, made.folders[host] / "tls")
                made.run(host, "node", "add", name)
            made.wait_ok(1)
            yield made
        finally:
            for host in HOSTS:
                if made.folders[host].exists():
                    trilith(host, "down", str(made.folders[host]), check=False)


@contextmanager
def standing_still(hosts, *which):
    """The chunk daemons of these hosts are stopped, and keep their connections."""
    pids = [read_pid(hosts.folders[host] / "run" / f"{node.name}.pid") for host in which for node in disks(hosts, host)]
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


@contextmanager
def writing(hosts, prefix):
    """Clients write through all hosts. Yields the keys that each host has acknowledged, and an event that ends them."""
    acknowledged, ended = {host: [] for host in HOSTS}, threading.Event()

    def write(host, writer):
        for number in count():
            key = f"{prefix}-{host}-{writer}-{number}"
            with suppress(OSError, HTTPException):
                if request(hosts, host, "PUT", key, timeout_s=10).status in (200, 201):
                    acknowledged[host].append(key)
            if ended.wait(0.05):
                return

    with ThreadPoolExecutor(len(HOSTS) * WRITERS) as threads:
        running = [threads.submit(write, host, writer) for host in HOSTS for writer in range(WRITERS)]
        try:
            yield acknowledged, ended
        finally:
            ended.set()
    for writer in running:
        writer.result()


def test_an_added_disk_has_the_zone_of_its_host_and_a_documented_port(hosts):
    zones = {disk["name"]: disk["zone"] for disk in json.loads(hosts.run(1, "node", "list", "--json"))}
    for host in HOSTS:
        assert [zones[node.name] for node in disks(hosts, host)] == [address_of(host)] * 2
        assert all(9010 <= address(node.listen).port <= 9029 for node in disks(hosts, host))


def test_the_steward_spreads_the_replicas_after_a_disk_was_put_into_the_zone_of_its_host(hosts):
    def chunks(host):
        """The chunks on each disk of a host."""
        folders = [hosts.folders[host] / node.directory for node in disks(hosts, host)]
        return [{replica.name for replica in replicas_on(folder)} for folder in folders]

    def lacking():
        by_host = [set.union(*chunks(host)) for host in HOSTS]
        return set.union(*by_host) - set.intersection(*by_host)

    # The new weight stays, so the steward sees a change of the disks even if it has missed the wrong zone.
    hosts.run(2, "node", "set", "chunk-5", "--zone", "rack-5", "--weight", "120")
    numbers = count()

    def write_and_count_on_host_2_twice():
        assert request(hosts, 1, "PUT", f"crowded-{next(numbers)}").status in (200, 201)
        return len(set.intersection(*chunks(2)))

    block_until(write_and_count_on_host_2_twice, lambda twice: twice >= 5, timeout_s=OK_S)
    assert lacking()
    hosts.run(2, "node", "set", "chunk-5", "--zone", address_of(2))
    block_until(lacking, lambda found: not found, timeout_s=OK_S)


@pytest.mark.parametrize("lost", HOSTS)
def test_every_acknowledged_object_survives_a_host_that_is_cut_off_while_another_is_slow(hosts, lost):
    slow, third = (HOSTS[(lost + step) % 3] for step in (0, 1))
    hosts.wait_ok(lost)
    try:
        with writing(hosts, f"lost-{lost}") as (acknowledged, ended):

            def pause_slow_host():
                with standing_still(hosts, slow):
                    ended.wait(PAUSE_S)
                return min(map(len, acknowledged.values()))

            block_until(pause_slow_host, lambda fewest: fewest >= 40, timeout_s=OK_S)
            with ThreadPoolExecutor(ALONE_WRITES) as threads, standing_still(hosts, slow, third):
                alone = []  # writes that only the two disks of one host can acknowledge
                for number in range(ALONE_WRITES):
                    ended.wait(PAUSE_S)
                    alone.append(threads.submit(request, hosts, lost, "PUT", f"alone-{lost}-{number}", timeout_s=10))
                ip("-n", name_of(0), "link", "set", f"port{lost}", "down")
            assert all(write.exception() or write.result().status == 503 for write in alone)
            before = len(acknowledged[third])
            block_until(lambda: len(acknowledged[third]) >= before + 10, timeout_s=OK_S)
        for key in (key for keys in acknowledged.values() for key in keys):
            found = request(hosts, third, "GET", key)
            assert (found.status, found.body) == (200, content(key)), key
    finally:
        ip("-n", name_of(0), "link", "set", f"port{lost}", "up")
