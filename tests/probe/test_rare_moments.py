"""Faults at moments that only the simulator can choose. Seeds of `trilith chaos simulate whole` have found them all."""

import signal
import time

import pytest

from api import process
from chaos.sim.machine.programs import boot
from chaos.sim.machine.scheduler import WORLD
from tests.driver import Site, wait

pytestmark = pytest.mark.simulated


def test_a_delete_whose_sync_has_failed_is_not_visible_until_a_power_cut():
    site = Site()
    site.start()
    site.put("k", 100)
    time.sleep(3)
    (server,) = site.servers
    server.drives[0].failing_syncs = 1000
    assert site.http.s3("DELETE", "/files/k").status == 503
    seen = wait(lambda: site.http.s3("GET", "/files/k").status, lambda status: status != 503)
    server.cut_power()
    server.drives[0].failing_syncs = 0
    boot(server.host)
    site.launch(server)
    site.wait_ok()
    assert (seen, site.http.s3("GET", "/files/k").status) == (200, 200)


def test_an_api_process_ends_in_order_if_it_is_stopped_during_its_start():
    start_services, stopped = process.start_services, []

    async def start_late(*given):
        if not stopped:
            stopped.append(WORLD.process)
            WORLD.send_signal(WORLD.process, signal.SIGTERM)
        await start_services(*given)

    process.start_services = start_late
    Site().begin()
    wait(lambda: stopped and stopped[0].code is not None)
    assert stopped[0].code == 0
