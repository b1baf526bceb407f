"""Three hosts that nobody uses seldom wake, and still notice faults in time. All times are virtual."""

import signal
import time

import pytest

from chaos.sim.machine.event_loop import Poller
from chaos.sim.machine.network import Endpoint
from chaos.sim.machine.scheduler import WORLD
from cluster.limits import Timings
from tests.driver import Site

pytestmark = pytest.mark.simulated

RAFT = "heartbeat_s", "election_timeout_min_s", "election_timeout_max_s", "leader_fallback_s"
SETTLE_S = 30


def count_per_second(seconds):
    """The waits of all event loops, and the writes to all sockets."""
    waits, sends, get_events, send = [], [], Poller.get_events, Endpoint.send
    Poller.get_events = lambda poller, timeout_s: waits.append(timeout_s > 0) or get_events(poller, timeout_s)
    Endpoint.send = lambda *given: sends.append(1) or send(*given)
    time.sleep(seconds)
    Poller.get_events, Endpoint.send = get_events, send
    return sum(waits) / seconds, sum(sends) / seconds


def lease_holder(status):
    return next(one["process"] for one in status["workers"] if one["name"] == "down_disks")


def test_three_hosts_rest_and_wake_for_a_write_a_hung_disk_and_a_hung_steward():
    site = Site()
    site.start(hosts=3, drives=2, timings={name: getattr(Timings(), name) for name in RAFT})
    time.sleep(2 * SETTLE_S)
    before = site.status()
    waits, sends = count_per_second(30)
    after = site.status()
    assert waits < 60, waits
    assert sends < 45, sends
    assert after["state"] == "ok"
    entries = after["members"][0]["commit"] - before["members"][0]["commit"]
    assert entries <= 2, f"{entries} entries are more than the round of garbage collection that follows activity"

    site.put("k")
    time.sleep(SETTLE_S)
    WORLD.send_signal(disk := site.process("chunk-2"), signal.SIGSTOP)
    time.sleep(12.5)
    status = site.status()
    assert [one["name"] for one in status["chunkds"] if not one["up"]] == ["chunk-2"]
    assert lease_holder(status) == lease_holder(before)

    WORLD.send_signal(disk, signal.SIGCONT)
    site.wait_ok()
    time.sleep(SETTLE_S)
    WORLD.send_signal(site.process(lease_holder(before)), signal.SIGSTOP)
    time.sleep(25)
    status = site.status()
    assert lease_holder(status) != lease_holder(before)
    assert sorted(one["slices"] for one in status["services"] if one["role"] == "steward") == [0, 32, 32]
