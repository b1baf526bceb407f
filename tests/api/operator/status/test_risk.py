"""The status says that no data is at risk, or that a drive may be replaced, only if that holds for all chunks."""

import errno
import signal
import time
from itertools import combinations, permutations

import pytest
import trio

from api.host.folders import folder as host_folder
from api.operator.status import risk
from api.steward.repair import scanner, started_disks
from api.steward.repair.reconciler import Reconciler
from api.steward.repair.repair import Repair
from chunkd.store.store import Store
from cluster.disk import Disk
from cluster.limits import MIB
from metaraft.protocol.model import ErasureCoded, Replicated
from metaraft.protocol.redundancy import chunk_redundancy
from metaraft.protocol.zones import Zones
from tests.driver import Site, wait
from tests.driver.drives import restart_with
from tests.driver.site import hang


def large_server(drives=4, **options):
    """A server that has more small objects than the status reads."""
    risk.PAGE_FILES_MAX = 4
    (site := Site()).start(drives=drives, **options)
    for number in range(20):
        site.put(f"small-{number}", 5000)
    site.wait_ok()
    return site, site.servers[0].drives


def unplug(site, drive):
    """Restart the server without one of its drives."""
    with site.stopped():
        site.servers[0].command.remove(drive.folder)


def abort(drive):
    drive.failing_syncs = 10**9
    host_folder.has_file_system_aborted = lambda path: path == drive.folder


def shows(site, text):
    return wait(site.status, lambda facts: text in str(facts["reasons"]))


def known(site, fact):
    """The first value of a fact of the status that is not "not known yet"."""
    return wait(lambda: site.status()[fact], lambda value: value is not None)


@pytest.mark.parametrize("layout", ["abcd", "abcde", "aabbcc", "aaabcd", "aab"])
@pytest.mark.parametrize("scheme", [*map(Replicated, (1, 2, 3)), *(ErasureCoded(2, m) for m in (1, 2))], ids=str)
def test_no_complete_chunk_has_a_lower_margin_than_the_status_assumes(layout, scheme):
    zones = Zones({bytes([number]): zone for number, zone in enumerate(layout)})
    if isinstance(scheme, ErasureCoded):
        stripes = ([[disk] for disk in disks] for disks in permutations(zones.by_disk, scheme.disks))
        placements = [one for one in stripes if zones.is_stripe_durable(scheme, one)]
    else:
        sets = combinations(zones.by_disk, scheme.n)
        placements = [[disks] for disks in sets if not zones.has_avoidable_zone_sharing(scheme, disks)]
    for failed in (disks for count in range(4) for disks in combinations(zones.by_disk, count)):
        assumed = risk._margin_of_complete_chunks(zones, scheme, failed)
        for placement in placements:
            left = [{*disks}.difference(failed) for disks in placement]
            assert assumed < 0 or chunk_redundancy(scheme, left).state != "lost"
            assert assumed < 1 or zones.survives_domain_loss(scheme, left)


@pytest.mark.simulated
def test_a_scheme_behind_many_small_objects_is_at_risk_and_keeps_its_second_drive():
    site, drives = large_server()
    site.run("bucket", "add", "thin", "--coded=3+1")
    body = site.put("large", 2 * MIB, bucket="thin")
    unplug(site, drives[3])
    shows(site, "but data is at risk")
    assert known(site, "needs_failed_disks") is False
    abort(drives[2])
    shows(site, "Do not replace this drive, because some objects have no other copy")
    time.sleep(20)
    assert "mount an empty drive" not in str(site.status()["reasons"]) + site.servers[0].running.said
    assert site.http.s3("GET", "/thin/large").body == body


@pytest.mark.simulated
def test_one_lost_drive_puts_no_data_at_risk_and_a_scan_proves_that_again_after_writes():
    scanner.SAMPLED_MAX = 5
    site, drives = large_server(drives=3)
    assert known(site, "at_risk") is False
    unplug(site, drives[2])
    shows(site, "no data is at risk")
    answers = []
    for number in range(60):
        site.put(number, 5000)
        time.sleep(1)
        answers.append(site.status()["at_risk"])
    assert {*answers[30:]} == {False}


@pytest.mark.simulated
@pytest.mark.parametrize("copies", [2, 3])
def test_a_scan_proves_nothing_about_a_chunk_that_needs_the_lost_drive_or_about_the_next_outage(copies):
    site, drives = large_server(drives=3)
    site.run("bucket", "add", "other", f"--copies={copies}")
    for number in range(10):
        site.put(number, 5000, bucket="other")
    risk.read_first_chunks.__code__ = risk.read_schemes_without_chunks.__code__  # no row that is read shows a fault
    unplug(site, drives[2])
    site.put("later")
    time.sleep(30)
    assert site.status()["at_risk"] is (None if copies == 2 else False)

    Reconciler.repair_all = hang
    restart_with(site, drives)
    time.sleep(60)
    unplug(site, drives[2])
    time.sleep(30)
    assert shows(site, "it is not known yet whether data is at risk")["at_risk"] is None


def image_before(site, drive, bucket="files", count=20):
    """Take an image of a drive, and then store `count` objects."""
    with site.stopped():
        image = drive.copy_contents()
    site.wait_ok()
    for number in range(count):
        site.put(number, bucket=bucket)
    site.wait_ok()
    return image


def start_from(site, drive, image):
    """Restart the server with the image on the drive. Repair waits until the result is called."""
    is_held, usual = [True], Reconciler.repair_all

    async def delayed(*given):
        while is_held:  # noqa: ASYNC110
            await trio.sleep(1)
        return await usual(*given)

    Reconciler.repair_all = delayed
    with site.stopped():
        drive.swap_contents(image)
    wait(site.status, lambda facts: facts.get("ready"))
    return is_held.clear


@pytest.mark.simulated
@pytest.mark.parametrize("page", [4, 1000])
def test_a_drive_that_starts_from_an_older_image_proves_nothing_until_it_has_its_files_again(page):
    site, drives = large_server(drives=3)
    risk.PAGE_FILES_MAX = started_disks.PAGE_MAX = page
    repair = start_from(site, drives[1], image_before(site, drives[1]))
    site.run("process", "stop", "chunk-3", "--force")
    for _ in range(30):
        time.sleep(1)
        assert site.status()["at_risk"] is not False
    repair()
    shows(site, "no data is at risk")


@pytest.mark.simulated
def test_an_absent_disk_does_not_make_up_for_the_files_that_an_older_image_lacks():
    site, drives = large_server(timings={"absent_after_s": 20})
    site.run("bucket", "add", "two", "--copies=2")
    for number in range(20):
        site.put(number, bucket="two")
    image = image_before(site, drives[1], count=0)
    unplug(site, drives[3])
    time.sleep(90)
    repair = start_from(site, drives[1], image)
    time.sleep(30)
    assert site.status()["at_risk"] is not False
    repair()
    shows(site, "no data is at risk")


@pytest.mark.simulated
@pytest.mark.parametrize("copies", [1, 2])
def test_the_files_that_an_older_image_lacks_show_before_a_replica_scan_has_ended(copies):
    site, drives = large_server(drives=3)
    site.run("bucket", "add", "thin", f"--copies={copies}")
    repair = start_from(site, drives[1], image_before(site, drives[1], "thin"))
    facts = shows(site, "too few replicas")
    assert (facts["state"], facts["classes"][0]["survives_disks"]) == ("degraded", 0)
    repair()
    if copies == 1:
        shows(site, "objects are lost")
    else:
        site.wait_ok()


@pytest.mark.simulated
def test_a_restarted_disk_is_scanned_during_a_long_repair_and_counts_under_the_next_steward():
    site, drives = large_server(drives=3)
    Reconciler.repair_all, started_disks.PAGE_MAX = hang, 4
    restart_with(site, drives)
    assert known(site, "at_risk") is False
    time.sleep(10)
    started_disks.StartedDiskScan.step = hang
    site.run("process", "restart", "steward-1", "--force")
    site.run("process", "stop", "chunk-3", "--force")
    assert shows(site, "chunk-3")["at_risk"] is False


@pytest.mark.simulated
def test_a_drive_that_fails_during_a_repair_is_kept_until_a_scan_shows_that_no_object_needs_it():
    site, drives = large_server()
    site.run("bucket", "add", "two", "--copies=2")
    for number in range(30):
        site.put(number, 5000, bucket="two")
    risk.read_first_chunks.__code__ = risk.read_schemes_without_chunks.__code__  # no row that is read shows a fault
    site.fail_in("steward-1", Repair, "create_files")
    drives[3].erase()
    wait(lambda: "rebuilding" in site.servers[0].running.said)
    wait(site.status, lambda facts: all(one["state"] == "ok" for one in facts["chunkds"]) and facts["under_replicated"])
    abort(drives[2])
    shows(site, "Do not replace this drive yet")
    time.sleep(20)
    assert "empty drive" not in str(site.status()["reasons"])
    site.run("process", "restart", "steward-1", "--force")
    shows(site, "Unmount it, and mount an empty drive")


@pytest.mark.simulated
def test_a_failed_drive_is_not_given_up_if_the_quorum_needs_it_because_another_is_missing():
    site, drives = large_server()
    unplug(site, drives[0])
    shows(site, "no data is at risk")
    abort(drives[1])
    server = site.servers[0].running
    wait(lambda: "the next start then prints the recovery command" in server.said)
    wait(lambda: "If the metadata is lost, run" in server.said)
    assert [text for text in ("Wait for the repair", "Unmount it") if text in server.said] == []


@pytest.mark.simulated
def test_without_a_quorum_a_failed_drive_is_not_up_and_its_removal_is_not_offered():
    site, drives = large_server()
    Store.check_mount = lambda _store: None  # only the supervisor detects the fault
    for name in ("meta-1", "meta-2"):
        site.run("process", "stop", name, "--force")
    abort(drives[3])
    shows(site, "has failed")
    text = site.run("status", code=None)
    assert f"{len(drives) - 1} of {len(drives)} disks" in text
    assert "disk remove" not in text


@pytest.mark.simulated
def test_a_single_copy_is_at_risk_and_its_missing_drive_is_not_given_up():
    site, drives = large_server()
    site.run("bucket", "add", "single", "--copies=1")
    assert (wait(site.status, lambda facts: facts["at_risk"]))["state"] == "ok"
    for number in range(20):
        site.put(number, 5000, bucket="single")
    risk.PAGE_FILES_MAX = 1000
    unplug(site, drives[3])
    assert shows(site, "Try to bring the failed disks back before you replace any")["needs_failed_disks"]


@pytest.mark.simulated
def test_the_number_of_disks_that_may_be_lost_follows_the_weakest_bucket_and_the_failures():
    site, drives = large_server()

    def may_be_lost(count):
        wait(lambda: site.status()["classes"][0]["survives_disks"] == count)

    may_be_lost(2)
    site.run("bucket", "add", "thin", "--coded=3+1")
    site.put("large", 2 * MIB, bucket="thin")
    may_be_lost(1)
    unplug(site, drives[3])
    shows(site, "but data is at risk")
    may_be_lost(0)


@pytest.mark.simulated
def test_the_state_is_not_ok_while_objects_wait_to_leave_their_single_copy():
    site, _ = large_server()
    site.run("bucket", "add", "single", "--copies=1")
    site.put("large", 2 * MIB, bucket="single")
    site.run("process", "stop", "steward-1", "--force")
    site.run("bucket", "set", "single", "--coded=2+2")
    assert not shows(site, "objects may have only one copy until they are converted")["protection"]["survives_drive"]
    site.run("process", "start", "steward-1")
    site.wait_ok()
    assert site.status()["protection"]["survives_drive"]


@pytest.mark.simulated
def test_the_free_space_of_a_read_only_disk_is_not_usable():
    (site := Site()).start("--members=1", command="up", drives=4)
    before = wait(lambda: site.status()["usable_bytes"])
    site.fail_in("chunk-4", Disk, "create_new", OSError(errno.EROFS, "Read-only file system"))
    wait(lambda: site.put(time.time(), 2 * MIB) and site.status()["chunkds"][3]["state"] == "read_only")
    assert site.status()["usable_bytes"] < 0.8 * before


@pytest.mark.simulated
def test_no_host_may_stop_while_objects_wait_to_leave_their_single_copy():
    (site := Site()).start(hosts=3)
    site.run("bucket", "add", "single", "--copies=1")
    site.put("large", 2 * MIB, bucket="single")
    for server in site.servers:
        server.signal(server.node("steward"), signal.SIGSTOP)
    site.run("bucket", "set", "single", "--copies=3")
    needed = {one["needed"] for one in shows(site, "may have only one copy")["hosts"]}
    assert needed == {"objects may have only one copy until they are converted"}


@pytest.mark.simulated
def test_a_scan_counts_the_chunks_that_are_down_to_one_replica_as_fragile():
    site, _ = large_server(drives=2, timings={"absent_after_s": 20})
    site.run("process", "stop", "chunk-2", "--force")  # without its drive, the scan could record nothing
    wait(lambda: (site.status().get("repair") or {}).get("fragile") == 20)
