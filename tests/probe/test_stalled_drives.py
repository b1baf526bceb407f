"""Drives that stall, as they do while they spin up. All times are simulated."""

import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
import trio

from api.host.folders import folder as host_folder
from chaos.sim.machine.files import drive_of_file
from cluster.limits import DRIVE_GIVE_UP_S, DRIVE_WAIT_S, MIB
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.disks import RegisterDisk
from metaraft.storage.database import Store
from tests.driver import Site, wait
from tests.driver.drives import assert_has, leave_upload, schemes

pytestmark = pytest.mark.simulated

SIZES = 100, 20_000, MIB


def filled(**options):
    """A cluster with the default timeouts of Raft, and its objects."""
    raft = {"heartbeat_s": 0.1, "election_timeout_min_s": 0.5, "election_timeout_max_s": 1, "leader_fallback_s": 1}
    (site := Site()).start(timings=raft, **options)
    objects = {f"old-{size}": site.put(f"old-{size}", size) for size in SIZES}
    site.wait_ok()
    return site, objects


def seconds_of(*requests):
    """Send the requests concurrently, and return how long each one took."""

    def timed(request):
        began = time.monotonic()
        request()
        return time.monotonic() - began

    with ThreadPoolExecutor(len(requests)) as threads:
        return [*threads.map(timed, requests)]


def reads(site, objects):
    return [partial(assert_has, site, {key: body}) for key, body in objects.items()]


def writes(site):
    def delete():
        assert site.http.s3("DELETE", "/files/new-100").status == 204

    return [*(partial(site.put, f"new-{size}", size) for size in SIZES), delete, partial(leave_upload, site)]


def mirrors(site):
    return [one["mirror"]["folder"] for one in site.status()["members"]]


def leaders_drive(site):
    return site.servers[0].drives[int(site.status()["leader"][-1]) - 1]


@pytest.mark.parametrize("stalls_s", [(30,), (40, 40, 40, 40), (8, 16, 24, 32), (32, 24, 16, 8)], ids=str)
def test_all_requests_wait_for_drives_that_spin_up(stalls_s):
    site, objects = filled(drives=len(stalls_s))
    requests = [*reads(site, objects), *writes(site)]
    for drive, seconds in zip(site.servers[0].drives, stalls_s, strict=True):
        drive.stall(seconds)
    took_s = seconds_of(*requests, lambda: (time.sleep(13), seconds_of(*requests)))
    assert min(stalls_s) < max(took_s) < max(stalls_s) + 5
    site.wait_ok()


def test_requests_that_queue_for_memory_or_admission_wait_too():
    site, _ = filled(limits={"transfer_memory_bytes_max": 24 * MIB, "requests_in_flight_max": 6})
    site.servers[0].drives[0].stall(30)
    assert min(seconds_of(*(partial(site.put, number, 5 * MIB) for number in range(8)))) >= 29


def test_reads_use_the_first_drives_that_respond():
    site, objects = filled(drives=4)
    objects |= {number: site.put(number, SIZES[1 + number % 2]) for number in range(8)}
    site.wait_ok()
    for drive, seconds in zip(site.servers[0].drives, (100, 13, 13, 100), strict=True):
        drive.stall(seconds)
    assert max(took_s := seconds_of(*reads(site, objects))) < 16, took_s


def test_requests_give_up_on_a_drive_that_hangs():
    def refused(method, key, body=b""):
        assert site.http.s3(method, f"/files/{key}", body).status == 503

    site, objects = filled()
    site.servers[0].drives[0].stall(90)
    puts = [partial(refused, "PUT", size, bytes(size)) for size in SIZES[:2]]
    assert all(DRIVE_WAIT_S <= one < 60 for one in seconds_of(*puts, partial(refused, "GET", f"old-{MIB}")))
    assert max(seconds_of(*puts)) < 1
    site.wait_ok()
    assert_has(site, objects)


def test_a_stall_of_the_leaders_drive_delays_no_head_and_writes_only_until_the_election():
    def heads():
        for _ in range(40):
            assert max(seconds_of(lambda: site.http.s3("HEAD", "/files/old-100").headers["etag"])) < 1
            time.sleep(0.2)

    site, _ = filled(drives=4)
    leaders_drive(site).stall(20)
    overwrite = partial(site.put, "old-100", 100)  # the leader's database cannot answer for a key with a pending write
    assert max(seconds_of(heads, overwrite, lambda: (time.sleep(0.1), seconds_of(*writes(site))))[1:]) < 8


def test_a_leader_whose_database_hangs_hands_over():
    def commit(store, usual=Store.commit):
        while store._directory.is_relative_to(drive.folder) and time.monotonic() < until:
            time.sleep(1)
        usual(store)

    site, _ = filled(drives=4)
    drive, until = leaders_drive(site), 0
    with site.stopped():
        Store.commit = commit
    site.wait_ok()
    drive, until = leaders_drive(site), time.monotonic() + 100
    assert max(seconds_of(lambda: [(site.put(number, 100), time.sleep(1)) for number in range(8)])) < 25
    assert leaders_drive(site) is not drive


@pytest.mark.parametrize(("drives", "seconds"), [(1, 70), (4, 70), (1, DRIVE_GIVE_UP_S + 30)])
def test_a_stall_moves_no_mirror_and_recommends_no_replacement(drives, seconds):
    def scan(path, usual=host_folder._scan_folder):
        drive_of_file(path).begin_io_call()
        return usual(path)

    (site := Site()).start(drives=drives)
    host_folder._scan_folder, before = scan, wait(lambda: mirrors(site), all)
    drive = site.servers[0].drives[drives // 2]
    (drive.folder / "note").touch()  # causes a scan
    drive.stall(seconds)
    site.http.s3("PUT", "/files/k")
    until, told = time.monotonic() + seconds + 15, set()
    while time.monotonic() < until:
        told |= {*site.status()["reasons"]}
        time.sleep(3)
    assert any("hangs" in one for one in told)
    assert not [one for one in told if "replace" in one or "empty" in one]
    site.wait_ok()
    assert mirrors(site) == before or seconds > DRIVE_GIVE_UP_S


def test_a_bucket_that_is_created_during_the_first_start_waits_for_all_disks():
    async def commit(meta, command, usual=MetaClient.commit, *, deadline, **named):
        delay_s = 3 * int(command.disk.node[-1]) if isinstance(command, RegisterDisk) else 0
        await trio.sleep(delay_s)
        return await usual(meta, command, deadline=deadline + delay_s, **named)

    MetaClient.commit = commit
    (site := Site()).begin(drives=4)
    assert wait(lambda: site.http.s3("PUT", "/files").status, lambda status: status != 503, retried=(OSError,)) == 200
    site.wait_ok()
    wait(lambda: site.run("bucket", "show", "files", code=None).returncode == 0)  # the supervisor is ready last
    assert schemes(site, "files") == ["2+2"]
