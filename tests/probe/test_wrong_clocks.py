"""A server that is switched off, or boots with a wrong clock, needs no command to catch up."""

import time

import pytest

from chaos.sim.machine.scheduler import WORLD
from cluster.limits import MIB
from tests.driver import wait
from tests.replicas import stored_sizes

pytestmark = pytest.mark.simulated

DAY_S = 86_400


def set_clock(site, offset_s):
    site.servers[0].host.offset_s = WORLD.process.host.offset_s = offset_s


def test_the_first_minutes_after_a_downtime_make_up_for_garbage_collection_and_the_scrub(site):
    site.start()
    site.put("film", 2 * MIB)
    site.http.s3("DELETE", "/files/film")
    for _ in range(8):
        site.put("kept")
        time.sleep(10)
    with site.stopped():
        assert max(stored_sizes(site.folder).values()) > MIB
        set_clock(site, 15 * DAY_S)
    time.sleep(70)
    assert max(stored_sizes(site.folder).values()) < MIB
    assert site.status()["chunkds"][0]["scrubbed_ms"] > 1000 * (time.time() - 100)


def test_schedules_and_settings_work_after_a_clock_that_was_ahead(site):
    site.start()
    site.put("k")
    site.run("backup", "add", folder := site.new_drive("saved").folder / "b", "--every=1d")
    with site.stopped():
        set_clock(site, 366 * DAY_S)
    wait(lambda: [*folder.glob("*/runs/2027*")])
    time.sleep(5)
    set_clock(site, 0)
    wait(lambda: len([*folder.glob("*/runs/2026*")]) == 2)
    assert site.run("backup", "list", folder).count("2027-") == 1
    site.wait_ok()
    time.sleep(60)
    assert "restart one host" in site.run("settings", "set", "clock.trust_synchronized=true")
    assert site.status()["api"]["up_s"] < 60


def test_the_status_reports_an_old_backup_without_a_schedule_until_it_is_forgotten(site):
    site.start()
    drive = site.new_drive("saved").folder
    for name in ("offsite", "2026-01-01"):
        site.run("backup", "add", drive / name)
    with site.stopped():
        set_clock(site, 9 * DAY_S)
    site.wait_ok()
    site.run("backup", "add", drive / "2026-01-10")
    [note] = [one for one in site.status()["notes"] if " is old" in one]
    assert f"{drive}/offsite is old: it began 9 days ago" in note
    site.run("backup", "unschedule", drive / "offsite", "--forget")
    assert "offsite" not in str(site.status())
