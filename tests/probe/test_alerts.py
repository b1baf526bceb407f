"""What reaches the webhook of a whole cluster, and when. Also the logs and the advice of such a cluster."""

import posix
import time

import pytest

from chaos.sim.machine.network import NETWORK
from chaos.sim.machine.programs import boot
from chaos.sim.machine.scheduler import WORLD
from cluster.limits import MIB
from tests.driver import Site, wait

pytestmark = pytest.mark.simulated


class Alerted(Site):
    def __init__(self, *words, **options):
        super().__init__()
        self.start(*words, **options)
        self.put("k")
        self.messages = []
        self.hook = self.webhook(lambda posted: self.messages.append(posted.json) or 200)
        self.run("settings", "set", f"alerts.webhook={self.hook.url}")

    def told(self, change, field="text"):
        return [one[field] for message in self.messages for one in message[change]]

    def hears(self, text):
        began = time.monotonic()
        wait(lambda: self.told("begun"), lambda texts: text in str(texts))
        assert time.monotonic() - began < 60

    def hears_each_end(self):
        self.wait_ok()
        time.sleep(55)
        assert sorted(self.told("ended", "id")) == sorted(self.told("begun", "id")), (
            self.told("begun"),
            self.told("ended"),
        )
        assert len({*self.told("begun", "id")}) == len(self.told("begun")), self.told("begun")

    def probe(self, check, server=None):
        return self.operator("GET", f"/minio/health/{check}", server=server).status


def test_a_lost_host_and_a_lost_quorum_are_announced_once():
    site = Alerted(hosts=3)
    time.sleep(6)
    first, second, third = site.servers
    first.cut_power()
    site.hears(f"the host {first.host.address} is down")
    for server in (second, third):
        assert [site.probe(check, server) for check in ("status", "cluster/read?caught-up=true")] == [503, 200]
    logs = site.run("logs", "--grep", '"ready"', server=third, code=8)
    assert f"{second.host.address} chunk-" in logs
    assert f"logs are missing from {first.host.address}" in logs
    second.cut_power()
    site.hears("no leader has a majority")
    for server in (first, second):
        boot(server.host)
        site.launch(server)
    site.hears_each_end()


def test_a_planned_restart_under_load_sends_nothing():
    site = Alerted(hosts=3, timings={"horizon_s": 8, "renew_s": 2})
    site.run("bucket", "add", "coded", "--coded", "2+1")
    site.put("k", 3 * MIB, "coded")
    site.servers.reverse()
    with site.stopped(site.servers[2]):
        for _ in range(10):
            time.sleep(7)
            site.put("k")
    site.wait_ok()
    site.run("process", "restart", "chunk-1", server=site.servers[2])
    time.sleep(25)
    assert not site.messages, site.told("begun")


def test_a_failed_backup_is_announced_once_by_two_processes_that_restart():
    site = Alerted("--apis=2")
    drive = site.new_drive("saved")
    site.run("backup", "add", drive.folder / "b", "--every", "1h")
    free_space, drive.free_bytes = drive.free_bytes, 0
    assert site.run("backup", "add", drive.folder / "b", code=None).returncode
    site.hears("backup")
    with site.stopped():
        pass
    time.sleep(40)
    drive.free_bytes = free_space
    site.run("backup", "add", drive.folder / "b")
    site.hears_each_end()
    assert len(site.messages) == 2
    site.run("alert", "test")
    site.hook.is_down = True
    site.run("alert", "test", code=5)
    assert site.messages[2]["state"] == "test"


def test_a_joining_host_gets_no_command_and_a_slow_link_is_told_from_a_slow_drive():
    def advice():
        return [one["text"] for one in site.status()["findings"] if one["subject"] == "speed"]

    (site := Site()).begin(hosts=3)
    for _ in range(30):
        time.sleep(0.5)
        found = site.status()["findings"]
        assert not [one for one in found if one["subject"] in ("hosts", "members", "disks") and one["command"]], found
    site.wait_ok()
    assert not advice()
    NETWORK.delays_s[site.servers[0].host, site.servers[2].host] = 0.05
    site.servers[1].drives[0].sync_s = 0.3
    site.http.s3("PUT", "/files")
    for number in range(80):
        site.put(number, 10)
        time.sleep(0.5)
    link, drive = advice()
    assert drive.startswith("the drive of meta-2 needs")
    assert f"to {site.servers[2].host.address} is slow" in link


def test_a_missing_folder_gets_one_advice_which_works():
    (site := Site()).start(drives=4)
    site.put("k")
    (drive := site.servers[0].drives[1]).erase()
    posix.rmdir(drive.folder)
    wait(site.status, lambda found: not any(one["up"] for one in found["members"] if one["name"] == "meta-2"))
    found = wait(site.status, lambda found: "or an empty one there" in str(found["reasons"]))
    assert not [one for one in found["findings"] if "is down" in one["text"] or "replace" in one["command"]]
    posix.mkdir(drive.folder)
    site.wait_ok()


def test_a_refilled_folder_gets_no_command_and_a_frozen_disk_does_not_count():
    (site := Site()).start(drives=4)
    site.put("k")
    with site.stopped():
        site.servers[0].drives[1].erase()
    found = wait(
        site.status, lambda found: "is rebuilding the data on" in str(found["reasons"]) and found["state"] == "degraded"
    )
    assert not [one for one in found["findings"] if one["severity"] == "degraded" and one["command"]]
    site.wait_ok()
    site.servers[0].drives[3].frozen_until = WORLD.now + 30
    wait(lambda: site.put("k") and "frozen" in str(site.status()["reasons"]))
    assert "3 of 4 disks" in site.run("status", code=None)
    site.wait_ok()
