"""Three hosts with two disks each: whichever host is lost, every acknowledged object can be read."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import count

import pytest

from cluster.config import parse_address
from tests.driver import wait
from tests.load import load_in_threads
from tests.probe.three_hosts import content, disks, six_disks
from tests.replicas import replicas_on

pytestmark = pytest.mark.simulated

WRITERS = 3
"""Clients on each host."""

PAUSE_S = 0.3
"""How long the daemons of a slow host stand still at a time."""

ALONE_WRITES = 15
"""Writes that a host gets, one in each `PAUSE_S`, while the daemons of the others stand still."""


@contextmanager
def standing_still(*servers):
    """The chunk daemons of these hosts are stopped, and keep their connections."""
    with ExitStack() as stack:
        for server in servers:
            stack.enter_context(server.paused(*(node.name for node in disks(server))))
        yield


def put(server, key):
    return server.http("PUT", f"/objects/{key}", content(key), timeout_s=10)


def test_an_added_disk_has_the_zone_of_its_host_and_the_steward_spreads_the_replicas_after_a_wrong_zone(site):
    def chunks(server):
        """The chunks on each disk of a host."""
        return [{replica.name for replica in replicas_on(server.folder / node.directory)} for node in disks(server)]

    def lacking():
        by_host = [set.union(*chunks(server)) for server in site.servers]
        return set.union(*by_host) - set.intersection(*by_host)

    def write_and_count_on_host_2_twice():
        assert put(one, f"crowded-{next(numbers)}").status in (200, 201)
        return len(set.intersection(*chunks(two)))

    (one, two, _), numbers = six_disks(site), count()
    zones = {disk["name"]: disk["zone"] for disk in json.loads(one.run("disk", "list", "--json").stdout)}
    for server in site.servers:
        assert [zones[node.name] for node in disks(server)] == [server.address] * 2
        assert all(9010 <= parse_address(node.listen).port <= 9029 for node in disks(server))

    # The new weight stays, so the steward sees a change of the disks even if it has missed the wrong zone.
    two.run("disk", "set", "chunk-5", "--zone", "rack-5", "--weight", "120")
    wait(write_and_count_on_host_2_twice, lambda twice: twice >= 5, pause_s=0.2)
    assert lacking()
    two.run("disk", "set", "chunk-5", "--zone", two.address)
    wait(lacking, lambda found: not found, timeout_s=180)


@pytest.mark.sample("0", rest="soak")
@pytest.mark.parametrize("place", range(3))
def test_every_acknowledged_object_survives_a_host_that_is_cut_off_while_another_is_slow(site, place):
    def write(server, writer, number):
        if server.put(f"/default/{(key := f'{server.address}-{writer}-{number}')}", content(key), timeout_s=10):
            acknowledged[server].append(key)

    def pause_slow_host():
        with standing_still(slow):
            time.sleep(PAUSE_S)
        return min(map(len, acknowledged.values()))

    lost, slow, third = (six_disks(site) * 2)[place : place + 3]
    acknowledged = {server: [] for server in site.servers}
    writers = [partial(write, server, writer) for server in site.servers for writer in range(WRITERS)]
    lost.wait_ok()
    with load_in_threads(*writers, pause_s=0.2):
        wait(pause_slow_host, lambda fewest: fewest >= 40, pause_s=0.05)
        with ThreadPoolExecutor(ALONE_WRITES) as threads, standing_still(slow, third):
            alone = []  # writes that only the two disks of one host can acknowledge
            for number in range(ALONE_WRITES):
                time.sleep(PAUSE_S)
                alone.append(threads.submit(put, lost, f"alone-{number}"))
            lost.set_link(is_up=False)
        assert all(write.exception() or write.result().status == 503 for write in alone)
        before = len(acknowledged[third])
        wait(lambda: len(acknowledged[third]) >= before + 10, pause_s=0.2)
    for key in (key for keys in acknowledged.values() for key in keys):
        found = third.http("GET", f"/objects/{key}")
        assert (found.status, found.body) == (200, content(key)), key
