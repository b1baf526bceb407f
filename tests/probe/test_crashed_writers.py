"""A chunk that lacks its last replica stays known, however its writer and the daemons end."""

import os
import signal
import threading
from contextlib import ExitStack

import pytest
import trio

from api.core.data.chunk_upload import ChunkUpload
from api.core.data.late_acks import LateAckReporter
from api.core.data.writer import Writer
from api.steward.repair.reconciler import Reconciler
from chaos.sim.machine.programs import boot
from chaos.sim.machine.scheduler import WORLD
from chaos.sim.whole.transcript import process_label
from chunkd.protocol.client import ChunkClient
from cluster.errors import Unavailable
from tests.api.chunk_daemons import replace_put
from tests.driver import Site, hang, wait
from tests.polling import block_until, until
from tests.replicas import replicas_below

pytestmark = pytest.mark.simulated

WHOLE_STOPS = "stop of all", "stop without daemons", "crash in the stop"


class SiteWithSystemDrive(Site):
    """No disk is on the drive of the pid files, so no daemon syncs them at its start."""

    def launch(self, server):
        server.command = [word for word in server.command if word != f"--disk={server.folder}/disk"]
        super().launch(server)


async def refuse(*_given, **_named):
    raise Unavailable("NoConnection", "the daemon has ended")


def held(method, released):
    async def call(*given):
        await until(released.is_set)
        return await method(*given)

    return call


def end(servers, prefix, number):
    def running():
        return [one for server in servers for one in server.processes() if process_label(one).startswith(prefix)]

    ended = running()
    for one in ended:
        WORLD.send_signal(one, number)
    wait(lambda: not any(one in ended for one in running()))


@pytest.mark.sample("hosts-kill", every=3, rest="soak")
@pytest.mark.parametrize("fault", ["kill", "power cut", "stop", "stop, then kill of all daemons", *WHOLE_STOPS])
@pytest.mark.parametrize(
    "layout", [{"drives": 4}, {"hosts": 3}, {"command": "up", "drives": 4}], ids=["drives", "hosts", "up"]
)
def test_the_status_is_not_ok_until_the_unsent_replica_is_made(layout, fault):
    start_put = ChunkUpload._start_put

    def hold_third(self, node, put, began):
        if len(self._running) == 2:
            self._running[put] = None
        else:
            start_put(self, node, put, began)

    def replicas():
        return sum(len(replicas_below(drive.folder)) for server in site.servers for drive in server.drives)

    ChunkUpload._start_put = hold_third
    site = SiteWithSystemDrive() if "command" in layout else Site()
    site.start(**layout)
    wait(lambda: (site.status()["repair"] or {}).get("step") == "done")
    server = site.servers[0]
    repairs = threading.Event()
    for name in ("repair_all", "_restore_chunks_by_id"):
        setattr(Reconciler, name, held(getattr(Reconciler, name), repairs))
    site.put("k")
    assert replicas() == 2
    if fault == "power cut":
        server.cut_power()
        boot(server.host)
        site.launch(server)
    elif fault in WHOLE_STOPS:
        if "crash" in fault:
            Writer.finish = lambda _self: os._exit(1)
        if "daemons" in fault:
            ChunkClient.report_under_replicated = refuse
        with ExitStack() as stack:
            for one in site.servers:
                stack.enter_context(site.stopped(one))
    else:
        end([server], "api-", signal.SIGKILL if fault == "kill" else signal.SIGTERM)
        if "daemons" in fault:
            wait(lambda: any(list(drive.folder.rglob("short")) for drive in server.drives))
            end(site.servers, "chunk-", signal.SIGKILL)
    reasons = wait(lambda: site.status()["reasons"], lambda found: all("too few replicas" in one for one in found))
    assert reasons
    repairs.set()
    block_until(lambda: not site.status()["reasons"])
    assert replicas() == 3
    wait(lambda: not any(list(drive.folder.rglob("short")) for one in site.servers for drive in one.drives))


def test_an_orderly_restart_leaves_no_doubt():
    site = Site()
    site.start(drives=4)
    site.put("k")
    with site.stopped():
        Reconciler._run_replica_scan = hang
    site.wait_ok()


def test_a_writer_records_its_late_replicas_before_it_stops():
    send = ChunkClient.put

    async def slow_third(self, *given, **named):
        await trio.sleep(0.3 * (self.name == "chunk-3"))
        return await send(self, *given, **named)

    replace_put(pytest.MonkeyPatch(), ChunkClient, slow_third)
    LateAckReporter._commit_ack_batch = hang
    site = Site()
    site.start(drives=3)
    wait(lambda: (site.status()["repair"] or {}).get("step") == "done")
    Reconciler.repair_all = Reconciler._restore_chunks_by_id = hang
    site.put("k", 2_000_000)
    end(site.servers, "api-", signal.SIGTERM)
    site.wait_ok()
    site.run("check")


def test_the_status_knows_a_report_that_no_daemon_has_taken():
    send = ChunkClient.put

    def refuse_third(self, *given, **named):
        return (refuse if self.name == "chunk-3" else send)(self, *given, **named)

    replace_put(pytest.MonkeyPatch(), ChunkClient, refuse_third)
    ChunkClient.report_under_replicated = refuse
    site = Site()
    site.start(drives=3)
    wait(lambda: (site.status()["repair"] or {}).get("step") == "done")
    Reconciler.repair_all = hang
    site.put("k", 2_000_000)
    assert any("too few replicas" in one for one in site.status()["reasons"])
